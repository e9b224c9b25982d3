//! What an event loop knows about a script before it runs: whether it keeps to its declared keys, and whether it may
//! publish. The session needs both to order the script among the other commands of its connection.
//!
//! Only the node that runs a script sees its [habit](Habit), and may be the only one that has its text. That node
//! therefore puts a *report* in front of its reply to a forwarded script: [`MARKER`] and one byte of flags. The usual
//! script, which keeps to its keys and does not publish, has no report. Reports are sent only in format 4.

use std::collections::HashMap;

use rustc_hash::FxBuildHasher;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Request, Router, scripts::Habit};
use crate::{
    commands::{Run, scripting::Script, transactions::request::Call},
    scripting::Sha,
};

/// Scripts in each table of [`Conduct`]. A full table is cleared.
const CONDUCT_LIMIT: usize = 10_000;

/// The first byte of a report. Neither a RESP type nor a trace begins with it.
const MARKER: u8 = b'C';

/// The script has needed keys of other shards. The client's node never forgets this flag.
const STRAYS: u8 = 1;
/// The script is not known to keep to its keys: it has not run to its end on an event loop.
const UNPROVEN: u8 = 2;
const PUBLISHES: u8 = 4;

/// Knowledge about scripts, by [`Router::script_id`].
#[derive(Debug, Default)]
pub(super) struct Conduct {
    /// The flags that other nodes have reported.
    reported: HashMap<u64, u8, FxBuildHasher>,
    /// Whether the text mentions PUBLISH.
    mentions_publish: HashMap<u64, bool, FxBuildHasher>,
}

impl Router {
    /// Whether a script may use keys that it has not declared, as far as this loop knows.
    pub fn may_stray(&mut self, script: &Call<'_>) -> bool {
        let reported = self.conduct.reported.get(&self.script_id(script)).copied();
        match (self.habit(std::slice::from_ref(script)), reported) {
            (Some(Habit::Wanders | Habit::Long), _) | (None, None) => true,
            (_, Some(flags)) => flags & (STRAYS | UNPROVEN) != 0,
            (Some(Habit::Stays), None) => false,
        }
    }

    /// Whether a script may publish: its text mentions PUBLISH, is unknown, or gets that command as an argument.
    pub fn may_publish(&mut self, script: &Call<'_>) -> bool {
        let is_publish =
            |arg: &[u8]| arg.eq_ignore_ascii_case(b"publish") || arg.eq_ignore_ascii_case(b"spublish");
        let reported = self.conduct.reported.get(&self.script_id(script)).copied();
        script.args.iter().skip(3).any(is_publish)
            || reported.map_or_else(|| self.mentions_publish(script), |flags| flags & PUBLISHES != 0)
    }

    /// Puts a report in front of the reply to a peer's request, if that is a script and needs one.
    pub(super) fn attach_report(&mut self, request: &Request<'_>, reply: &mut Vec<u8>) {
        if !matches!(request.command.run, Run::Script(_)) || !self.topology.uses_capacity() {
            return;
        }
        let script = call_of(request);
        let habit = match self.habit(std::slice::from_ref(&script)) {
            Some(Habit::Stays) => 0,
            Some(Habit::Wanders) => STRAYS,
            Some(Habit::Long) | None => UNPROVEN,
        };
        let flags = habit | if self.mentions_publish(&script) { PUBLISHES } else { 0 };
        if flags != 0 {
            reply.splice(..0, [MARKER, flags]);
        }
    }

    /// Records what a peer's reply to a script reports. Returns the reply without the report.
    pub(super) fn take_report<'r>(&mut self, request: &Request<'_>, reply: &'r [u8]) -> &'r [u8] {
        let (flags, reply) = match reply {
            [MARKER, flags, reply @ ..] => (*flags, reply),
            reply => (0, reply),
        };
        let flags = if ringfort_cluster::host::mistake("ignore_script_reports") { 0 } else { flags };
        let id = self.script_id(&call_of(request));
        let known = entry(&mut self.conduct.reported, id);
        *known = flags | (*known & STRAYS);
        reply
    }

    /// Records whether a script that this loop has run over several shards has kept to those of its declared keys.
    pub(super) fn note_conduct(&mut self, script: &Call<'_>, has_strayed: bool) {
        let publishes = if self.mentions_publish(script) { PUBLISHES } else { 0 };
        let flags = publishes | if has_strayed { STRAYS } else { 0 };
        let id = self.script_id(script);
        let known = entry(&mut self.conduct.reported, id);
        *known = flags | (*known & STRAYS);
    }

    /// Whether the text of a script, or the library of a function, mentions PUBLISH. An unknown text may.
    fn mentions_publish(&mut self, script: &Call<'_>) -> bool {
        let id = self.script_id(script);
        if let Some(mentions) = self.conduct.mentions_publish.get(&id) {
            return *mentions;
        }
        let search = |text: &[u8]| text.windows(7).any(|word| word.eq_ignore_ascii_case(b"publish"));
        let name = script.args.at(1);
        let mentions = match script.command.run {
            Run::Script(Script::Sha) => {
                Sha::parse(name).and_then(|sha| self.node.scripts.get(&sha)).map(|text| search(&text))
            }
            Run::Script(Script::Function) => {
                let libraries = self.node.libraries.load();
                let library = libraries.function(name).and_then(|(library, _)| libraries.all.get(library));
                library.map(|library| search(&library.code))
            }
            _ => Some(search(name)),
        };
        let Some(mentions) = mentions else { return true };
        *entry(&mut self.conduct.mentions_publish, id) = mentions;
        mentions
    }

    /// A hash of a script's text or name. A function gets a new one whenever the libraries change.
    fn script_id(&self, script: &Call<'_>) -> u64 {
        let seed = match script.command.run {
            Run::Script(Script::Function) => {
                let (high, low) = self.node.libraries.load().version;
                high.rotate_left(32) ^ low
            }
            _ => 0,
        };
        xxh3_64_with_seed(script.args.at(1), seed)
    }
}

fn call_of<'a>(request: &Request<'a>) -> Call<'a> {
    Call { command: request.command, args: request.args, db: request.db }
}

fn entry<V: Default>(table: &mut HashMap<u64, V, FxBuildHasher>, id: u64) -> &mut V {
    if table.len() >= CONDUCT_LIMIT && !table.contains_key(&id) {
        table.clear();
    }
    table.entry(id).or_default()
}
