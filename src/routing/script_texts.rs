//! What all nodes know of scripts: SCRIPT LOAD and its like, and EVALSHA of a script that only another node has seen.

use std::sync::Arc;

use ringfort_protocol::Args;

use super::{
    Executed, LogPositions, Owned, PeerIndex, PendingId, Request, Router,
    combine::body,
    coordinator::OwnedCall,
    functions::about_functions,
    pending::Answer,
    room::Room,
    scripts::NO_SCRIPT,
    task::{Follows, Step, Steps},
    workers::Kill,
};
use crate::{
    commands::{
        Command, CommandError, Reply, Run,
        scripting::{About, CLEAR, GET, KILL, PUT, Script},
    },
    scripting::Sha,
};

/// What a node says of its scripts that are to end.
const NOTHING: &str = "nothing";
const DONE: &str = "done";
const FINAL: &str = "final";

const NOT_BUSY: CommandError = CommandError::other("NOTBUSY No scripts in execution right now.");

const UNKILLABLE: CommandError = CommandError::other(
    "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the script \
     termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.",
);

impl Router {
    /// Answers a request about the scripts that all nodes know.
    pub(super) fn ask_about_scripts(
        &mut self,
        about: About,
        request: &Request<'_>,
        id: Option<PendingId>,
        out: &mut Reply,
    ) -> Executed {
        if about == About::KillHere {
            out.simple(match self.parking.workers.kill() {
                Kill::Nothing => NOTHING,
                Kill::Done => DONE,
                Kill::Final => FINAL,
            });
            return Executed::Done(LogPositions::new());
        }
        let refusal = match about {
            About::Debug => match request.args.at(2).to_ascii_lowercase().as_slice() {
                b"no" => None,
                b"yes" | b"sync" => Some(CommandError::other("ERR There is no debugger for scripts")),
                _ => Some(CommandError::other("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
            },
            About::LoadLibrary | About::RestoreLibraries if self.room_for(&[]) == Room::Full => {
                Some(CommandError::OutOfMemory)
            }
            About::Flush => check_flush(request.args).err(),
            About::Load => self.compile(request.args.at(2)).err(),
            _ => None,
        };
        if let Some(error) = refusal {
            out.error(&error);
            return Executed::Done(LogPositions::new());
        }
        if let Some(id) = id {
            self.begin(id, Follows::Nothing, move |steps, request| tell_about(steps, request, about));
        }
        Executed::Waits
    }

    pub(super) fn peers_alive(&self) -> Vec<PeerIndex> {
        let alive = |(_, queue): &(usize, &super::PeerQueue)| self.topology.is_alive(queue.member);
        self.peers.iter().enumerate().filter(alive).map(|(peer, _)| peer as PeerIndex).collect()
    }
}

fn check_flush(args: Args<'_>) -> Result<(), CommandError> {
    match args.get(2) {
        None => Ok(()),
        Some(how)
            if args.len() == 3
                && (how.eq_ignore_ascii_case(b"async") || how.eq_ignore_ascii_case(b"sync")) =>
        {
            Ok(())
        }
        Some(_) => Err(CommandError::other("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
    }
}

/// Has every node do something, this one included. Returns the replies.
pub(super) async fn at_all_nodes(
    steps: &Steps,
    request: &Owned,
    command: &'static Command,
    arg: Option<&[u8]>,
) -> Vec<Answer> {
    let peers = steps.with(|router, _| router.peers_alive()).await;
    let args = || std::iter::once(command.name.as_bytes()).chain(arg).collect();
    let step = |to| Step { to, ..request.step(command, args()).into() };
    let all = std::iter::once(None).chain(peers.into_iter().map(Some));
    steps.run_all(all.map(step).collect()).await
}

async fn tell_about(steps: Steps, request: Arc<Owned>, about: About) -> Answer {
    let args = request.args.as_args();
    let mut out = Reply::new(request.resp);
    match about {
        About::Load => {
            at_all_nodes(&steps, &request, &PUT, args.get(2)).await;
            out.bulk(Sha::of(args.at(2)).to_string().as_bytes());
        }
        About::Flush => {
            at_all_nodes(&steps, &request, &CLEAR, None).await;
            out.ok();
        }
        About::Exists => {
            out.array(args.len() - 2);
            for digits in args.iter().skip(2) {
                let text = match Sha::parse(digits) {
                    Some(sha) => find(&steps, &request, sha).await,
                    None => None,
                };
                out.flag(text.is_some());
            }
        }
        About::Show => {
            let text = match Sha::parse(args.at(2)) {
                Some(sha) => find(&steps, &request, sha).await,
                None => None,
            };
            match text {
                Some(text) => out.bulk(&text),
                None => out.error(&NO_SCRIPT),
            }
        }
        About::Kill => {
            let answers = at_all_nodes(&steps, &request, &KILL, None).await;
            let is =
                |word: &str| answers.iter().any(|answer| answer.reply == format!("+{word}\r\n").as_bytes());
            if is(DONE) {
                out.ok();
            } else if is(FINAL) {
                out.error(&UNKILLABLE);
            } else {
                out.error(&NOT_BUSY);
            }
        }
        About::Debug => out.ok(),
        _ => about_functions(&steps, &request, about, &mut out).await,
    }
    out.into_bytes().into()
}

/// The text of a script, wherever it was seen. This node knows it then.
async fn find(steps: &Steps, request: &Owned, sha: Sha) -> Option<Arc<[u8]>> {
    if let Some(text) = steps.with(move |router, _| router.node.scripts.get(&sha)).await {
        return Some(text);
    }
    let answers = at_all_nodes(steps, request, &GET, Some(sha.to_string().as_bytes())).await;
    let text: Arc<[u8]> = answers.iter().find_map(|answer| body(&answer.reply))?.into();
    let known = Arc::clone(&text);
    steps.with(move |router, _| router.node.scripts.put(&known)).await;
    Some(text)
}

/// Finds the texts of scripts that are to run, where any node knows them.
pub(super) async fn learn(steps: &Steps, request: &Owned, calls: &[OwnedCall]) {
    for call in calls.iter().filter(|call| matches!(call.command.run, Run::Script(Script::Sha))) {
        if let Some(sha) = Sha::parse(call.args.as_args().at(1)) {
            find(steps, request, sha).await;
        }
    }
}
