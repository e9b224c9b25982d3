//! Speaks with nodes of the release before this one. While the cluster [is mixed](ringfort_cluster::Topology::is_mixed), this
//! node sends all requests in the words of that release, which nodes of this one understand, too.
//!
//! That release has no transactions. So a command whose keys are on several nodes changes them one after the other, the last
//! one first: if a node fails in between, an element that is moved is at both keys rather than at none. If a key has changed
//! since it was fetched, or refuses its change, what was changed is taken back.

use std::{collections::BTreeMap, sync::Arc};

use ringfort_protocol::{Args, OwnedArgs, Resp, elements};

use super::{
    Asker, ConnKey, LogPositions, Owned, Request, Router,
    combine::body,
    coordinator::{Outcome, OwnedCall, Plan},
    pending::Answer,
    replicated::WaitFor,
    scan::NONSENSE,
    script_host::Given,
    task::Steps,
};
use crate::{
    commands::{
        Command, CommandError, Group,
        error::is_error,
        external::GET_EXTERNAL,
        full_name,
        generic::{
            carry::FETCH,
            on_shards,
            released::{self, APPLY, APPLY_IN_BOUNDS, print},
        },
        scratch::Copied,
        transactions::{request::Transaction, shard::SERVED},
        wait::UNTIL_REPLICATED,
    },
    store::log,
};

/// By which nodes of that release ask each other to wait for replicas: `WAIT replicas timeout shard epoch offset …`.
const WAIT: &[u8] = b"WAIT";

/// The reply to [`released::FETCH`] if there is no value.
const NO_VALUE: &[u8] = b"$-1\r\n";

const LATER: CommandError =
    CommandError::other("ERR this command can be used as soon as all nodes of the cluster run this release");

/// Commands on data that nodes of commit 19bdc3d do not know.
const NEWER_COMMANDS: [&str; 8] =
    ["delex", "digest", "increx", "xackdel", "xcfgset", "xdelex", "xidmprecord", "xnack"];

const HALF_DONE: CommandError = CommandError::other(
    "ERR The keys were changed by others at the same time; some of them have been changed by this command, and the others \
     have not. Give them a common hash tag, as in {tag}key",
);

/// A request in the words of that release, and the version of RESP for its reply; `None` if it is the same there.
pub(super) fn request(request: &Request<'_>) -> Option<(OwnedArgs, Resp)> {
    let Request { command, args, resp, .. } = *request;
    let with_name = |name: &str| std::iter::once(name.as_bytes()).chain(args.iter().skip(1)).collect();
    let is = |other: &Command| command.name == other.name;
    Some(if is(&on_shards::READ) {
        (with_name(released::READ.name), resp)
    } else if is(&on_shards::WRITE) {
        (with_name(released::WRITE.name), resp)
    } else if is(&GET_EXTERNAL) {
        (with_name(released::LOOK.name), resp)
    } else if is(&FETCH) && args.len() == 2 {
        // In RESP3, a key without a value would look like a wait that has ended.
        let key = args.at(1);
        ([released::FETCH.name.as_bytes(), key, key].into_iter().collect(), Resp::V2)
    } else if is(&UNTIL_REPLICATED) {
        let (replicas, positions) = (args.at(1), args.slice(2..));
        ([WAIT, replicas, b"0"].into_iter().chain(positions.iter()).collect(), resp)
    } else if is(&SERVED) {
        // Any command waits until the shard is served.
        ([released::READ.name.as_bytes(), args.at(1), b"DBSIZE"].into_iter().collect(), resp)
    } else {
        return None;
    })
}

/// The reply to a request, in the form that it has in this release.
pub(super) fn reply<'a>(command: &Command, bytes: &'a [u8]) -> &'a [u8] {
    if command.name == FETCH.name && bytes == NO_VALUE {
        b"*0\r\n"
    } else if command.name == SERVED.name && bytes.starts_with(b":") {
        b"+OK\r\n"
    } else {
        bytes
    }
}

/// A change that a command makes to one key.
struct Change {
    /// The key, as it was fetched.
    before: Copied,
    /// The effects.
    effects: Vec<OwnedCall>,
}

impl Change {
    fn records(&self) -> Vec<u8> {
        let mut records = Vec::new();
        for OwnedCall { args, db, .. } in &self.effects {
            log::put_record(&mut records, *db, args.as_args().iter());
        }
        records
    }

    /// Changes the key, if its value has this fingerprint.
    async fn apply(
        &self,
        steps: &Steps,
        request: &Owned,
        command: &'static Command,
        print: &str,
        effects: &[u8],
    ) -> Answer {
        let args = [command.name.as_bytes(), &self.before.name, print.as_bytes(), effects];
        let step = request.step(command, args.into_iter().collect());
        steps.run(Owned { db: self.before.db, ..step }).await
    }

    /// Gives the key the value that it had, if nobody has changed it since. Returns whether that was done.
    async fn take_back(&self, steps: &Steps, request: &Arc<Owned>) -> bool {
        let Copied { db, name, records, .. } = self.before.clone();
        let mut calls = self.effects.clone();
        let args = [FETCH.name.as_bytes(), &name].into_iter().collect();
        calls.push(OwnedCall { command: &FETCH, args, db });
        let (asked, given) =
            (Arc::clone(request), Given { copies: vec![self.before.clone()], answers: BTreeMap::new() });
        let run = move |router: &mut Router, _| {
            router.run_on_given(&asked, &calls, &given, (router.now.wall, 0), None)
        };
        let Ok((replies, ..)) = steps.with(run).await else { return false };
        let after = replies.last().and_then(|reply| elements(reply)?.next()).and_then(body);
        let mut effects = Vec::new();
        log::put_record(&mut effects, db, [&b"DEL"[..], &name].into_iter());
        effects.extend(records.unwrap_or_default());
        self.apply(steps, request, &APPLY, &print(after), &effects).await.reply == b":1\r\n"
    }
}

/// Makes the effects of a command that has run on copies.
pub(super) async fn carry_out(
    steps: &Steps,
    request: &Arc<Owned>,
    copies: Vec<Copied>,
    plan: Plan,
    written: &mut LogPositions,
) -> Outcome {
    let mut left = match changes(request, copies, plan.works.into_values().flat_map(|work| work.calls)) {
        Ok(changes) => changes,
        Err(error) => return Outcome::Refused(error),
    };
    let mut done: Vec<Change> = Vec::new();
    while let Some(change) = left.pop() {
        let may_be_refused = done.is_empty() && !plan.ignores_memory;
        let command = if may_be_refused { &APPLY_IN_BOUNDS } else { &APPLY };
        let before = print(change.before.records.as_deref());
        let answer = change.apply(steps, request, command, &before, &change.records()).await;
        written.extend(answer.written);
        if answer.reply == b":1\r\n" {
            done.push(change);
            continue;
        }
        let outcome = if is_error(&answer.reply) {
            let text = answer.reply.get(1..).unwrap_or_default().trim_ascii_end();
            Outcome::Refused(CommandError::made(String::from_utf8_lossy(text).into_owned()))
        } else {
            Outcome::Stale
        };
        // If nobody knows whether this change was made, an element may be at this key alone.
        if answer.reply.starts_with(b"-UNKNOWN ") {
            return outcome;
        }
        for change in done {
            if !change.take_back(steps, request).await {
                return Outcome::Refused(HALF_DONE);
            }
        }
        return outcome;
    }
    Outcome::Applied(BTreeMap::new())
}

/// What effects do to each key, in the order in which the command names the keys.
fn changes(
    request: &Owned,
    copies: Vec<Copied>,
    effects: impl Iterator<Item = OwnedCall>,
) -> Result<Vec<Change>, CommandError> {
    let mut changes: Vec<Change> =
        copies.into_iter().map(|before| Change { before, effects: Vec::new() }).collect();
    for effect in effects {
        let name = effect.command.names(effect.args.as_args()).next().ok_or(NONSENSE)?.to_vec();
        let is_its = |change: &&mut Change| change.before.db == effect.db && change.before.name == name;
        changes.iter_mut().find(is_its).ok_or(NONSENSE)?.effects.push(effect);
    }
    changes.retain(|change| !change.effects.is_empty());
    let args = request.args.as_args();
    changes.sort_by_key(|change| request.command.names(args).position(|name| name == change.before.name));
    Ok(changes)
}

impl Router {
    /// Whether nodes of the release before this one may be in the cluster.
    pub fn is_mixed(&self) -> bool {
        self.topology.is_mixed()
    }

    /// Refuses a command that needs what nodes of that release lack.
    pub fn check_release(&self, command: &'static Command) -> Result<(), CommandError> {
        if !self.is_mixed() {
            return Ok(());
        }
        let needs_all = match command.group {
            Group::PubSub | Group::Scripting | Group::Transactions => true,
            _ => matches!(
                full_name(command),
                "client|tracking" | "psync" | "replconf" | "replicaof" | "slaveof" | "sync"
            ),
        };
        if needs_all { Err(LATER) } else { Ok(()) }
    }

    /// Refuses a transaction over several shards that a node of an earlier release could not parse. Replicas store its
    /// commands, and a promoted one has to run them.
    pub(super) fn check_known_to_all(&self, request: &Request<'_>) -> Result<(), CommandError> {
        if !self.topology.is_upgrading() {
            return Ok(());
        }
        let calls = Transaction::parse(request.args)?.calls;
        if calls.iter().any(|call| NEWER_COMMANDS.contains(&call.command.name)) { Err(LATER) } else { Ok(()) }
    }

    /// Waits for replicas if a node of that release asks for it. Returns whether it does.
    pub(super) fn wait_for_older_peer(&mut self, conn: ConnKey, id: u32, args: Args<'_>) -> bool {
        if args.at(0) != WAIT {
            return false;
        }
        let asker = Asker::Peer { conn, id };
        let what = match WaitFor::parse(args) {
            Ok(what) => what,
            Err(error) => {
                self.fail(asker, &error);
                return true;
            }
        };
        let words = [UNTIL_REPLICATED.name.as_bytes(), args.at(1)];
        let args: OwnedArgs = words.into_iter().chain(args.iter().skip(3)).collect();
        // The peer expects a number, also if other nodes serve these shards by now.
        let task = self.begin_for(asker, |steps, request| async move {
            steps.attempt(request.step(&UNTIL_REPLICATED, args)).await
        });
        let until = self.now.boot.saturating_add(what.timeout_ms.saturating_mul(1_000_000));
        self.set_deadline(task, (what.timeout_ms > 0).then_some(until));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{acl::UserId, clients::PortKind, commands::transactions::shard::ask};

    fn told(command: &'static Command, words: &[&[u8]]) -> Option<(String, Resp)> {
        let args: OwnedArgs = std::iter::once(command.name.as_bytes()).chain(words.iter().copied()).collect();
        let (db, resp, user, silent, door, tls) = (0, Resp::V3, UserId::NODE, false, PortKind::Client, false);
        let (replica, waits, waited, trace) = (false, false, false, crate::routing::TraceLevel::Off);
        let args = args.as_args();
        let (args, resp) = request(&Request {
            command,
            args,
            db,
            resp,
            user,
            silent,
            door,
            tls,
            replica,
            waits,
            waited,
            trace,
        })?;
        let words: Vec<_> = args.as_args().iter().map(|word| word.escape_ascii().to_string()).collect();
        Some((words.join(" "), resp))
    }

    #[test]
    fn requests_have_the_words_of_the_release_before() {
        let same = |text: &str| Some((text.to_owned(), Resp::V3));
        assert_eq!(told(&on_shards::READ, &[b"\x01\0", b"DBSIZE"]), same(r"among.read \x01\x00 DBSIZE"));
        assert_eq!(told(&on_shards::WRITE, &[b"\x01\0", b"FLUSHDB"]), same(r"among.write \x01\x00 FLUSHDB"));
        assert_eq!(told(&GET_EXTERNAL, &[b"key", b"=f"]), same("follow.look key =f"));
        assert_eq!(told(&UNTIL_REPLICATED, &[b"1", b"2", b"3", b"4"]), same("WAIT 1 0 2 3 4"));
        assert_eq!(told(&FETCH, &[b"key"]), Some(("carry.fetch key key".into(), Resp::V2)));
        let served = ask(&SERVED, ringfort_cluster::ShardId(7), std::iter::empty());
        assert_eq!(told(&SERVED, &[served.as_args().at(1)]), same(r"among.read \x07\x00 DBSIZE"));
        assert_eq!(told(crate::commands::find(b"get").unwrap(), &[b"key"]), None);
    }

    #[test]
    fn replies_get_the_form_of_this_release() {
        assert_eq!(reply(&FETCH, NO_VALUE), b"*0\r\n");
        assert_eq!(reply(&SERVED, b":12\r\n"), b"+OK\r\n");
        assert_eq!(reply(&SERVED, b"-ERR no\r\n"), b"-ERR no\r\n");
        assert_eq!(reply(crate::commands::find(b"get").unwrap(), NO_VALUE), NO_VALUE);
    }
}
