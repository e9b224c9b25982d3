//! Applies `fill-rule` to a client's `GET`, which becomes a [`fill::READ`].
//!
//! A wait must never hold up the `SET` that ends it. Therefore:
//! - Only a lone command waits, and only until another one arrives. Many callers may share the connection.
//! - A connection that has a lease does not wait. So waits form no cycle, and a pool keeps a free connection.

use ringfort_cluster::codec;
use ringfort_protocol::{Args, OwnedArgs};

use super::Session;
use crate::{
    acl::UserId,
    commands::{
        Command,
        fill::{self, Granted},
    },
    router::{ReplicaSource, Router},
    store::{Key, Role, fills::FillTimes},
};

/// A connection remembers this many of its leases, and prefers those that last longest.
const OWN_LEASES_LIMIT: usize = 8;

/// The leases that a connection has got and not used: the hash of each key, and the end in Unix milliseconds.
#[derive(Debug, Default)]
pub(super) struct Filling(Option<Box<[(u32, u64); OWN_LEASES_LIMIT]>>);

impl Filling {
    /// If a reply to [`fill::READ`] grants a lease, notes that, and returns the reply for the client.
    pub(super) fn take_grant(&mut self, reply: &[u8], router: &Router) -> Option<Vec<u8>> {
        let (Granted { hash, length }, rest) = Granted::split(reply)?;
        *self.0.get_or_insert_default().iter_mut().min_by_key(|(_, end)| *end)? =
            (hash, router.now().wall + u64::from(length));
        Some(rest.to_vec())
    }

    /// Whether a write to this key has to call [`Filling::note_command`].
    pub(super) fn contains(&self, key: Key<'_>) -> bool {
        self.0.as_ref().is_some_and(|leases| leases.iter().any(|(hash, _)| *hash == key.hash))
    }

    /// Forgets the leases of the keys that a command writes.
    #[inline]
    pub(super) fn note_command(&mut self, command: &Command, args: Args<'_>, router: &Router) {
        self.0.take_if(|leases| {
            for name in command.names(args).take_while(|_| command.may_write()) {
                let hash = router.node().store.key(name).hash;
                leases.iter_mut().filter(|lease| lease.0 == hash).for_each(|lease| *lease = (0, 0));
            }
            leases.iter().all(|(_, end)| *end <= router.now().wall)
        });
    }

    /// Whether it has the lease of another key. The primary knows who has that of `key`.
    fn has_other(&self, key: Key<'_>, now: u64) -> bool {
        self.0.as_ref().is_some_and(|leases| leases.iter().any(|(hash, end)| *hash != key.hash && now < *end))
    }
}

#[inline]
pub(super) fn is_get(command: &Command) -> bool {
    command.name == "get"
}

impl Session {
    /// The times of the rule, if the command is a `GET` that may have to fill its key.
    #[inline]
    pub(super) fn fill_times(
        &self,
        command: &Command,
        key: Key<'_>,
        router: &mut Router,
    ) -> Option<FillTimes> {
        let times = is_get(command).then(|| router.settings().limits.fill_rule.times(key.bytes))??;
        // A check-and-set and an import need the real value.
        let is_exempt = self.is_watching() || self.client.user.id == UserId::NODE;
        (!is_exempt && router.topology().supports(codec::FILLS) && !self.hits_replica(key, times, router))
            .then_some(times)
    }

    /// Whether the connection reads this node's replica, and that has the key outside its early period.
    fn hits_replica(&self, key: Key<'_>, times: FillTimes, router: &mut Router) -> bool {
        let (id, now) = (router.node().store.shard_of(key.slot), router.now().wall);
        (self.reads_replicas() || router.replica_source(id) == ReplicaSource::Own)
            && router.node().store.try_lock_keys(id).is_some_and(|shard| {
                shard.core.role == Role::Replica
                    && now < shard.needs_no_fill_until(self.client.db, key, times, now)
            })
    }

    /// The arguments of the [`fill::READ`] that replaces a command, if one does.
    pub(super) fn leased_read(
        &self,
        command: &Command,
        key: Key<'_>,
        router: &mut Router,
    ) -> Option<OwnedArgs> {
        let times = self.fill_times(command, key, router)?;
        // A tracking client would get the invalidation of the fill before the value, and then cache that for good.
        let may_wait = self.is_lone
            && self.output.reply_slots() == 0
            && self.client.tracking.is_none()
            && !self.filling.has_other(key, router.now().wall);
        let (mut client, mut timeout) = (itoa::Buffer::new(), itoa::Buffer::new());
        let (client, timeout) =
            (client.format(self.client.shared.id), timeout.format(if may_wait { times.wait } else { 0 }));
        let parts = [fill::READ.name.as_bytes(), key.bytes, client.as_bytes(), timeout.as_bytes()];
        let mut args = OwnedArgs::with_capacity(parts.len(), parts.iter().map(|part| part.len()).sum());
        parts.iter().for_each(|part| args.push(part));
        Some(args)
    }

    /// Ends a wait for a fill, because the client has sent another command or has closed its side of the connection.
    pub fn end_fill_wait(&mut self, router: &mut Router) {
        if self.blocked_on.is_some() && self.last.is_some_and(|last| is_get(last) || fill::claims(last)) {
            self.client.shared.set_blocked(false);
            router.cut_wait_short(self.key);
        }
    }
}
