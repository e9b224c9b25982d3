//! Commands that take from the first of several keys that has something, and wait for it, where the keys live on several
//! nodes.
//!
//! The keys are tried one after the other, in their order, each where it lives, by the command itself with that key
//! alone, not waiting. When all are empty, each owner is asked to say when one of its keys can be had; when one says
//! so, the others are told to forget it, and all begins anew. So the first key that has something is taken first, as on
//! one node; but it is not atomic, and who waits in this way has no place in the order of those who wait for a key.

use std::sync::Arc;

use ringfort_protocol::{Args, OwnedArgs};

use super::{
    Owned, Route,
    clients::Ending,
    combine::is_null,
    pending::Answer,
    task::{Step, Steps},
};
use crate::commands::{Command, CommandError, Find, Reply, Run, error::is_error, generic::awaited};

const CANNOT_WAIT: CommandError = CommandError::other(
    "CROSSSLOT Keys on different nodes cannot be waited for by this command; give them a common hash tag, as in {tag}key",
);

/// Takes from the first key that has something.
pub(super) async fn first_key(steps: Steps, request: Arc<Owned>) -> Answer {
    let command = request.command;
    let keys: Arc<[usize]> = command.awaited(request.args.as_args()).collect();
    let mut waited = request.waited;
    loop {
        if waited {
            let asked = Arc::clone(&request);
            if let Err(error) = steps.with(move |router, _| router.check_user(&asked.as_request())).await {
                return error.into();
            }
        }
        let mut first = 0;
        while first < keys.len() {
            let alike = alike(&steps, &request, &keys, first).await;
            let args = narrowed(command, request.args.as_args(), &keys, first, alike);
            if !command.takes(args.as_args().len()) {
                // It counts words as keys that are to follow them.
                return CommandError::Syntax.into();
            }
            let answer = steps.attempt(Owned { waited, ..request.step(command, args) }).await;
            if !is_null(&answer.reply) {
                return answer;
            }
            // Each key is tried, however short the time.
            if let Some(ending) = steps.ending().filter(|ending| *ending != Ending::TimedOut) {
                return ending.reply(request.resp).into();
            }
            first += alike;
        }
        if let Some(ending) = steps.ending() {
            return ending.reply(request.resp).into();
        }
        if !request.as_request().may_wait() {
            let mut nothing = Reply::new(request.resp);
            nothing.null_array();
            return nothing.into_bytes().into();
        }
        waited = true;
        if let Some(answer) = wait(&steps, &request, &keys).await {
            return answer;
        }
    }
}

/// How many keys from the `first` on have the same owner.
async fn alike(steps: &Steps, request: &Arc<Owned>, keys: &Arc<[usize]>, first: usize) -> usize {
    let (request, keys) = (Arc::clone(request), Arc::clone(keys));
    steps
        .with(move |router, _| {
            let args = request.args.as_args();
            let mut owners =
                keys[first..].iter().map(|index| router.route(router.node.store.key(args.at(*index)).slot));
            let owner = owners.next();
            1 + owners.take_while(|other| Some(*other) == owner).count()
        })
        .await
}

/// Waits until one of the keys can be had. Returns what is answered if none is.
async fn wait(steps: &Steps, request: &Arc<Owned>, keys: &Arc<[usize]>) -> Option<Answer> {
    let watch = match request.command.run {
        Run::Blocking(blocking) => blocking.kind.and_then(awaited::step_for),
        _ => None,
    };
    let Some(watch) = watch else { return Some(CANNOT_WAIT.into()) };
    let (asked, asked_keys) = (Arc::clone(request), Arc::clone(keys));
    let groups = steps
        .with(move |router, _| {
            let args = asked.args.as_args();
            let mut groups: Vec<(Route, OwnedArgs)> = Vec::new();
            for index in &*asked_keys {
                let name = args.at(*index);
                let route = router.route(router.node.store.key(name).slot);
                match groups.iter_mut().find(|group| group.0 == route) {
                    Some(group) => group.1.push(name),
                    None => groups.push((route, [watch.name.as_bytes(), name].into_iter().collect())),
                }
            }
            groups
        })
        .await;
    steps.tell_that_it_waits().await;
    let part = |(_, args)| Step::from(Owned { waits: true, ..request.step(watch, args) });
    let numbers = steps.send_all(groups.into_iter().map(part).collect()).await;
    let said = steps
        .until(|steps| {
            let said = numbers.iter().find_map(|number| Some((*number, steps.take_reply(*number)?)));
            said.map(Some).or_else(|| steps.ending().map(|_| None))
        })
        .await;
    if let Some((by, answer)) = said {
        if is_error(&answer.reply) {
            return Some(answer);
        }
        for number in numbers.into_iter().filter(|number| *number != by) {
            steps.give_up(number).await;
        }
        return None;
    }
    steps.end(&numbers, Ending::TimedOut).await;
    let (mut has_some, mut unknown) = (false, None);
    for number in numbers {
        let answer = steps.reply(number).await;
        has_some |= !is_null(&answer.reply) && !is_error(&answer.reply);
        if answer.reply.starts_with(b"-UNKNOWN ") {
            unknown = Some(answer);
        }
    }
    // What one had in time is taken, though the time is over before this node knows.
    match steps.ending() {
        Some(Ending::TimedOut) | None if has_some => None,
        Some(Ending::TimedOut) if unknown.is_some() => unknown,
        ending => Some(ending.unwrap_or(Ending::TimedOut).reply(request.resp).into()),
    }
}

/// The arguments of a command with some of the keys that it waits for: so many from the one at `first` on.
pub(super) fn narrowed(
    command: &Command,
    args: Args<'_>,
    keys: &[usize],
    first: usize,
    count: usize,
) -> OwnedArgs {
    let (begin, end) = (keys[0], keys[keys.len() - 1] + 1);
    let is_counted = command.keys.iter().any(|spec| matches!(spec.find, Find::Count { .. }));
    let mut number = itoa::Buffer::new();
    let number = number.format(count).as_bytes();
    let before =
        (0..begin).map(|index| if is_counted && index + 1 == begin { number } else { args.at(index) });
    let chosen = keys[first..first + count].iter().map(|index| args.at(*index));
    before.chain(chosen).chain((end..args.len()).map(|index| args.at(index))).collect()
}
