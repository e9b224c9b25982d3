//! Permits: until when this node may run the writes that arrive on a link.
//!
//! The calling node renews the permit while the link works. Once the permit has expired or was revoked, no write of that
//! link starts any more, however late it arrives and whatever it has waited for. The permit is checked under the locks
//! of the shards, so a write that has passed the check is applied before any other request can read its keys.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use super::{
    Asker, Router,
    pending::{Pending, PendingId, State},
};
use crate::{
    commands::{Command, CommandError, Run, transactions::shard::Ask},
    node::Node,
};

/// The deadline of a link whose caller grants no permits: a node of an earlier release.
const UNLIMITED: u64 = u64::MAX;

const REVOKED: CommandError =
    CommandError::other("UNKNOWN The link to the node that ran this write broke before it was complete");

/// The permit of one link. All threads of the node may check it.
#[derive(Debug)]
pub(super) struct Permit {
    /// The deadline, by this node's boot clock.
    until: AtomicU64,
    /// The incarnation of this node for which the permit was granted.
    incarnation: AtomicU64,
    is_revoked: AtomicBool,
    /// A write was held back since the last renewal.
    has_refused: AtomicBool,
}

impl Permit {
    /// A permit that holds until it is restricted or revoked.
    pub(super) fn unlimited() -> Self {
        let (incarnation, is_revoked, has_refused) = Default::default();
        Self { until: AtomicU64::new(UNLIMITED), incarnation, is_revoked, has_refused }
    }

    /// From now on the permit needs renewals, and holds only for this incarnation.
    pub(super) fn restrict(&self, incarnation: u64) {
        self.incarnation.store(incarnation, Ordering::SeqCst);
        self.until.store(0, Ordering::SeqCst);
    }

    /// Extends the deadline. Returns whether writes were held back and need a retry.
    pub(super) fn renew(&self, until: u64) -> bool {
        self.until.fetch_max(until, Ordering::SeqCst);
        self.has_refused.swap(false, Ordering::SeqCst)
    }

    /// Ends the permit for good.
    pub(super) fn revoke(&self) {
        self.is_revoked.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::SeqCst)
    }

    /// Whether a write may start now.
    pub(super) fn allows(&self, node: &Node) -> bool {
        self.allows_at(node, node.clock.boot())
    }

    fn allows_at(&self, node: &Node, now: u64) -> bool {
        let until = self.until.load(Ordering::SeqCst);
        let is_current = until == UNLIMITED
            || ringfort_cluster::host::mistake("ignore_permit_deadline")
            || now < until
                && self.incarnation.load(Ordering::SeqCst) == node.incarnation.load(Ordering::Acquire);
        let allows = is_current && !self.is_revoked();
        if !allows {
            self.has_refused.store(true, Ordering::SeqCst);
        }
        allows
    }
}

/// Whether a command needs a permit. Renewals and the steps that follow PREPARE need none: they start nothing new.
pub(super) fn needs_permit(command: &Command) -> bool {
    command.may_write()
        && !matches!(command.run, Run::InShard(ask) if !matches!(ask, Ask::Access | Ask::Stage | Ask::Prepare))
}

/// The permit of the request that a loop is running.
#[derive(Debug, Default)]
pub(super) struct Fence {
    /// `None` for requests of this node's own clients.
    pub(super) permit: Option<Arc<Permit>>,
    /// The boot clock less the coarse clock, as of this turn. The coarse clock is cheap enough to read for each write.
    pub(super) clock_offset: u64,
}

impl Fence {
    /// Whether a command must not start. To be called under the locks of its shards.
    #[inline]
    pub(super) fn stops(&self, node: &Node, command: &Command) -> bool {
        self.permit.as_ref().is_some_and(|permit| {
            needs_permit(command)
                && !permit.allows_at(node, node.clock.coarse().wrapping_add(self.clock_offset))
        })
    }
}

impl Pending {
    /// The permit that this request needs, if any.
    pub(super) fn needed_permit(&self) -> Option<&Arc<Permit>> {
        self.permit.as_ref().filter(|_| needs_permit(self.request.command))
    }
}

impl Router {
    /// The permit for a new request: that of its link, or that of the task whose step it is.
    pub(super) fn permit_for(&self, asker: Asker) -> Option<Arc<Permit>> {
        match asker {
            Asker::Peer { conn, .. } => self.inbound.get(&conn).map(|link| Arc::clone(&link.permit)),
            Asker::Task { task, .. } => self.pending.get(task)?.permit.clone(),
            Asker::Client { .. } | Asker::Nobody => None,
        }
    }

    /// Whether a request needs a permit, and has no valid one.
    pub(super) fn lacks_permit(&self, id: PendingId) -> bool {
        self.pending.get(id).and_then(Pending::needed_permit).is_some_and(|permit| !permit.allows(&self.node))
    }

    /// Whether a request is held back, and has no valid permit.
    pub(super) fn awaits_permit(&self, id: PendingId) -> bool {
        self.pending.get(id).is_some_and(|pending| matches!(pending.state, State::Unrouted))
            && self.lacks_permit(id)
    }

    /// Holds a write back if its permit does not allow it. Returns whether it did.
    pub(super) fn stop_without_permit(&mut self, id: PendingId) -> bool {
        let Some(pending) = self.pending.get(id) else { return false };
        let Some(permit) = pending.needed_permit().filter(|permit| !permit.allows(&self.node)) else {
            return false;
        };
        // A peer's own request is dropped when its link is closed, and the peer learns that it was not run.
        if permit.is_revoked() && !matches!(pending.asker, Asker::Peer { .. }) {
            self.finish(id, REVOKED.into());
        } else {
            self.hold(id);
        }
        true
    }
}
