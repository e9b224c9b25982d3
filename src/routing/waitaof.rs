//! The wait of a WAITAOF that requires replicas. None has an append-only file, so the wait lasts until it is ended.

use ringfort_protocol::Resp;

use super::{Asker, Router, clients::Ending, task::Steps};
use crate::commands::waitaof::NOTHING_SYNCED;

impl Router {
    /// Blocks a client for `millis` milliseconds; 0 means until it is unblocked or disconnects.
    pub fn wait_for_aof(&mut self, asker: Asker, millis: u64) {
        self.begin_for(asker, |steps, _| async move {
            steps.with(move |router, id| router.let_client_wait(id, millis)).await;
            steps.tell_that_it_waits().await;
            match steps.until(Steps::ending).await {
                Ending::Unblocked => Ending::Unblocked.reply(Resp::V2).into(),
                _ => NOTHING_SYNCED.to_vec().into(),
            }
        });
    }
}
