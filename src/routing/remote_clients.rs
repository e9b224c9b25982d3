//! Asks the other nodes about their clients, for CLIENT LIST, KILL, UNBLOCK and TRACKING REDIRECT.

use std::sync::Arc;

use super::{
    Asker, Owned, PendingId, Router,
    combine::body,
    pending::Answer,
    task::{Step, Steps},
};
use crate::commands::{
    Reply,
    client::remote::{Query, REMOTE},
    session::Later,
};

/// How long a query waits for other nodes, in nanoseconds. The reply leaves out nodes that have not answered by then.
const TIMEOUT_NS: u64 = 2_000_000_000;

impl Router {
    /// Runs a query on all other nodes that are alive, and replies to `asker`.
    pub fn query_clients(&mut self, asker: Asker, query: Query) {
        self.begin_for(asker, |steps, request| run(steps, request, query));
    }

    /// Leaves the reply of a task to the event loop.
    fn reply_later(&mut self, task: PendingId, later: Later) {
        if let Some(pending) = self.pending.get_mut(task) {
            self.for_later.push((std::mem::replace(&mut pending.asker, Asker::Nobody), later));
        }
    }
}

async fn run(steps: Steps, request: Arc<Owned>, mut query: Query) -> Answer {
    let peers = steps
        .with(|router, task| {
            router.set_deadline(task, Some(router.now.boot + TIMEOUT_NS));
            router.peers_alive()
        })
        .await;
    let step = |peer| Step { to: Some(peer), ..request.step(&REMOTE, query.request()).into() };
    let mut unanswered = steps.send_all(peers.into_iter().map(step).collect()).await.len();
    while unanswered > 0 && !query.is_complete() {
        let Ok((_, answer)) = steps.next(true).await else {
            tracing::debug!(unanswered, "the reply to a CLIENT command leaves out nodes that did not answer");
            break;
        };
        unanswered -= 1;
        // A node that has died, or runs an earlier release, replies with an error.
        if let Some(reply) = body(&answer.reply) {
            query.add(reply);
        }
    }
    if let Some(mode) = query.tracking() {
        let later = Later::Track(mode);
        steps.with(move |router, task| router.reply_later(task, later)).await;
        return Answer::default();
    }
    let mut out = Reply::new(query.resp);
    query.write(&mut out);
    out.into_bytes().into()
}
