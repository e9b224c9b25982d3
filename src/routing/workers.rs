//! Work that is too long for an event loop runs on a worker: a thread with a router of its own. It gets its shards for as
//! long as it takes ([`Store::lend`](crate::store::Store::lend)), so only those wait for it who need these.

use std::{
    any::Any,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use crossbeam_channel::{Receiver, Sender};

use super::{Parking, PendingId, Router};
use crate::{env::blocking, node::Node, runtime::lock::lock};

/// Threads that work.
pub const WORKERS: usize = 4;

/// What a worker does.
type Work = Box<dyn FnOnce(&mut Router) + Send>;

/// What has come of it: for which task, by which of its numbers.
pub(super) type Finished = (PendingId, usize, Box<dyn Any + Send>);

/// What is to be done, and what is being done.
#[derive(Debug)]
pub struct Workers {
    give: Sender<Work>,
    take: Receiver<Work>,
    running: Mutex<Vec<Arc<Run>>>,
}

impl Default for Workers {
    fn default() -> Self {
        let (give, take) = crossbeam_channel::unbounded();
        Self { give, take, running: Mutex::default() }
    }
}

/// A script that runs on a worker.
#[derive(Debug, Default)]
pub(super) struct Run {
    /// In which life of the node it began: another one may have its shards by now.
    pub(super) incarnation: u64,
    /// It has flushed or swapped databases, which cannot be undone.
    pub(super) is_final: AtomicBool,
    /// Somebody wants it to end.
    pub(super) is_killed: AtomicBool,
}

/// What came of an attempt to end the scripts of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kill {
    /// None runs.
    Nothing,
    /// They end soon.
    Done,
    /// One has made changes that cannot be taken back.
    Final,
}

impl Run {
    pub(super) fn new(node: &Node) -> Arc<Self> {
        Arc::new(Self { incarnation: node.member().incarnation.0, ..Self::default() })
    }

    /// Whether it is to end.
    pub(super) fn must_end(&self, node: &Node) -> bool {
        self.is_killed.load(Ordering::Relaxed) || self.incarnation != node.member().incarnation.0
    }
}

impl Workers {
    pub(super) fn give(&self, work: Work) {
        blocking::send(&self.give, work);
    }

    pub(super) fn begin(&self, run: &Arc<Run>) {
        lock(&self.running).push(Arc::clone(run));
    }

    pub(super) fn end(&self, run: &Arc<Run>) {
        lock(&self.running).retain(|other| !Arc::ptr_eq(other, run));
    }

    /// Whether a script runs.
    pub(super) fn runs_scripts(&self) -> bool {
        !lock(&self.running).is_empty()
    }

    /// Ends the scripts that run, but those that have made changes which cannot be taken back.
    pub fn kill(&self) -> Kill {
        let running = lock(&self.running);
        let (finals, others): (Vec<_>, Vec<_>) =
            running.iter().partition(|run| run.is_final.load(Ordering::Relaxed));
        others.iter().for_each(|run| run.is_killed.store(true, Ordering::Relaxed));
        match (others.is_empty(), finals.is_empty()) {
            (false, _) => Kill::Done,
            (true, false) => Kill::Final,
            (true, true) => Kill::Nothing,
        }
    }
}

/// Does what is to be done, one thing after the other, for as long as the node runs.
pub fn work(node: Arc<Node>, parking: Arc<Parking>, seed: u64) {
    let mut router = Router::new(node, parking, usize::MAX, seed);
    let parking = Arc::clone(&router.parking);
    while let Some(work) = blocking::receive(&parking.workers.take) {
        router.do_work(work);
    }
}

impl Router {
    fn do_work(&mut self, work: Work) {
        self.turn();
        self.refresh();
        work(self);
        self.announce_changes();
        self.publish();
    }

    /// Does what is to be done for workers, on this thread. Returns whether there was anything.
    #[cfg(test)]
    pub(super) fn do_all_work(&mut self) -> bool {
        let parking = Arc::clone(&self.parking);
        let mut worker = Self::new(Arc::clone(&self.node), Arc::clone(&parking), usize::MAX, 1);
        let mut any = false;
        while let Ok(work) = parking.workers.take.try_recv() {
            worker.do_work(work);
            any = true;
        }
        any
    }
}
