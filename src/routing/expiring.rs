//! Active expiry: removes keys whose time is over, in steps of bounded work, and only in shards that this node is primary
//! of while it holds its lease.

use std::sync::atomic::Ordering;

use ringfort_cluster::ShardId;

use super::{LogPositions, Router, execute};
use crate::{commands::events::take_changes, store::Role, telemetry::latency::Event};

/// Entries that one step of expiry looks at.
const EXPIRY_BUDGET: usize = 512;

impl Router {
    /// Removes some keys of a shard whose time is over. Returns whether there is more to do.
    pub fn expire_some(&mut self, shard: ShardId) -> bool {
        self.watched(Event::ExpireCycle, |router| router.expire_step(shard))
    }

    fn expire_step(&mut self, shard: ShardId) -> bool {
        let node = self.node.clone();
        if !node.lease.holds(self.now.boot) || !node.expires_by_itself.load(Ordering::Relaxed) {
            return false;
        }
        // A shard on which a command runs is left for the next time.
        let shard = node.store.try_lock(shard).filter(|shard| shard.core.role == Role::Primary);
        let Some(mut shard) = shard else { return false };
        let before = shard.core.log.end();
        let more = shard.expire(self.now.wall, EXPIRY_BUDGET);
        self.logged |= execute::settle(&node, &mut shard, before, &mut LogPositions::new(), &mut self.ready);
        let changes = take_changes(&mut shard);
        drop(shard);
        self.tell_changes(None, &changes);
        self.serve_ready();
        more
    }
}
