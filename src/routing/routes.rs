//! Which node serves which shard, and so where a request is to go.

use std::sync::Arc;

use ringfort_cluster::{Member, NodeId, ShardId, Topology, Version};
use ringfort_protocol::{Args, slot};
use smallvec::smallvec;

use super::{Keys, PeerIndex, PeerQueue, Request, Router, ShardIds, replicated};
use crate::{
    clients::PortKind,
    commands::{
        Command, CommandError, Run, Spread,
        external::{External, Reach},
        generic::on_shards::OnShards,
        transactions::{request::Transaction, shard::shard_of},
    },
    store::{Key, Role},
};

/// Where a shard is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// On this node.
    Here,
    /// By a peer.
    Peer(PeerIndex),
    /// By nobody at the moment.
    Nobody,
}

/// Where a request is to go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// All of it is served on this node.
    Here,
    /// All of it is served by this peer.
    Peer(PeerIndex),
    /// Its keys are on several nodes.
    Several,
    /// It must wait.
    Wait,
}

impl From<Route> for Place {
    fn from(route: Route) -> Self {
        match route {
            Route::Here => Self::Here,
            Route::Peer(peer) => Self::Peer(peer),
            Route::Nobody => Self::Wait,
        }
    }
}

impl Router {
    /// The topology that requests are routed by.
    pub fn topology(&self) -> &Arc<Topology> {
        &self.topology
    }

    /// The version of the topology that requests are routed by.
    pub fn version(&self) -> Version {
        self.topology.version
    }

    /// Takes over the topology that the node has applied, and sends on what it lets go.
    pub fn refresh(&mut self) {
        let topology = self.node.topology.load_full();
        if topology.version > self.topology.version {
            let before = std::mem::replace(&mut self.topology, topology);
            self.lay_routes();
            self.drop_dead_links();
            self.drop_dead_callers(&before);
            self.introduce_anew();
            self.review_doubts();
            self.call_back_moved();
            self.invalidate_moved(&before);
            self.meet();
        }
        self.retry_unrouted();
    }

    pub(super) fn lay_routes(&mut self) {
        let me = self.node.member();
        let topology = Arc::clone(&self.topology);
        for (id, node) in topology.nodes.iter().filter(|(id, _)| **id != me.node) {
            self.keep_peer(*id, node.info.member());
        }
        for (route, shard) in self.routes.iter_mut().zip(&topology.shards) {
            *route = match shard.primary {
                None => Route::Nobody,
                Some(primary) if primary == me => Route::Here,
                Some(primary) if primary.node == me.node => Route::Nobody,
                Some(primary) => {
                    let known = self.peers.iter().position(|peer| peer.node == primary.node);
                    known.map_or(Route::Nobody, |index| Route::Peer(index as PeerIndex))
                }
            };
        }
    }

    /// Gives a node a link, if it has none: that of a node which was removed, or a new one.
    fn keep_peer(&mut self, node: NodeId, member: Member) {
        if let Some(queue) = self.peers.iter_mut().find(|peer| peer.node == node) {
            // What answers on the link is another life of the node, or nobody.
            queue.close |= queue.connected && queue.member != member;
            queue.member = member;
            return;
        }
        let is_free = |queue: &PeerQueue| !self.topology.nodes.contains_key(&queue.node) && queue.is_unused();
        match self.peers.iter().position(is_free) {
            Some(index) => self.peers[index] = PeerQueue::new(node, member),
            None => self.peers.push(PeerQueue::new(node, member)),
        }
    }

    /// The keys of a command, hashed.
    pub fn keys<'a>(&self, command: &Command, args: Args<'a>) -> Keys<'a> {
        let key = |index| self.node.store.key(args.at(index));
        if let Some(index) = command.only_key() {
            return smallvec![key(index)];
        }
        // Each specification knows how many keys it finds, so there is room for them at once.
        let mut keys = Keys::new();
        command.keys.iter().for_each(|spec| keys.extend(spec.indices(args).map(key)));
        keys
    }

    /// Where a request with these keys is to go, if nothing of its connection is in its way.
    pub fn place(&self, request: &Request<'_>, keys: &[Key<'_>]) -> Place {
        if matches!(request.command.run, Run::Atomic | Run::Script(_)) {
            return self.place_atomic(request, keys);
        }
        let place = place_of(keys.iter().map(|key| self.route(key.slot)));
        let Some(place) = place else { return self.place_keyless(request) };
        match &request.command.run {
            _ if keys.len() > 1 && place != Place::Wait && self.needs_commit_protocol(request, keys) => {
                Place::Several
            }
            Run::External(external) if place != Place::Wait => self.place_external(request, external, place),
            // It is never forwarded, but clients of the cluster port are redirected to the owner.
            Run::Migrate if matches!(place, Place::Peer(_)) && request.door == PortKind::Cluster => place,
            Run::Migrate if place != Place::Wait => Place::Several,
            _ => place,
        }
    }

    /// Whether an atomic command writes to keys of several shards. Each shard has its own log and replicas, so a crash could
    /// split such a command even if one node serves all of them.
    fn needs_commit_protocol(&self, request: &Request<'_>, keys: &[Key<'_>]) -> bool {
        let shard_of = |key: &Key<'_>| self.node.store.shard_of(key.slot);
        request.command.spread == Spread::Together
            && request.command.may_write()
            && !matches!(request.command.run, Run::Migrate)
            && request.door != PortKind::Cluster
            && self.has_replicas()
            && self.topology.uses_capacity()
            && keys.iter().any(|key| shard_of(key) != shard_of(&keys[0]))
    }

    fn place_atomic(&self, request: &Request<'_>, keys: &[Key<'_>]) -> Place {
        // One over several shards cannot wait for its keys there.
        if self.has_next_slot_rule {
            let rules = self.node.store.slot_rules();
            if keys.iter().any(|key| rules.moves(key.bytes)) {
                return Place::Wait;
            }
        }
        let calls = match request.command.run {
            Run::Atomic => {
                Transaction::parse(request.args).map(|transaction| transaction.calls).unwrap_or_default()
            }
            _ => Vec::new(),
        };
        // What is about all nodes is asked for beside the transaction.
        if calls.iter().any(|call| matches!(call.command.run, Run::Scripts(_))) {
            return Place::Several;
        }
        let shards = self.needed_by_calls(&calls, request, keys);
        let place = self.place_of_shards(&shards).unwrap_or(Place::Here);
        // If a node dies, replicas of different shards may have got different parts of it. Clients of the cluster port
        // write to one shard only.
        let are_several = shards.iter().any(|shard| *shard != shards[0]);
        if place != Place::Wait && are_several && self.has_replicas() && request.door != PortKind::Cluster {
            return Place::Several;
        }
        place
    }

    /// Whether other nodes have copies of the shards of this one.
    pub(super) fn has_replicas(&self) -> bool {
        self.topology.nodes.len() > 1 && self.topology.settings.replicas > 0
    }

    /// Where a request is to go whose keys have this place, and which may read others.
    fn place_external(&self, request: &Request<'_>, external: &External, place: Place) -> Place {
        // Clients of the cluster port are told who owns the keys that they have named, and ask there.
        if request.door == PortKind::Cluster && matches!(place, Place::Peer(_)) {
            return place;
        }
        let is_there = |route: Route| match (place, route) {
            (Place::Here, Route::Here) => true,
            (Place::Peer(one), Route::Peer(other)) => one == other,
            _ => false,
        };
        let all_there = match (external.reach)(request.args) {
            Reach::Slots(slots) => slots.iter().all(|slot| is_there(self.route(*slot))),
            Reach::Everything => self.routes.iter().all(|route| is_there(*route)),
        };
        if all_there { place } else { Place::Several }
    }

    fn place_keyless(&self, request: &Request<'_>) -> Place {
        // What makes no sense is refused here.
        let named = match request.command.run {
            Run::OnShards => OnShards::parse(request.args, self.node.store.shards())
                .map(|named| named.shards)
                .unwrap_or_default(),
            Run::Migrate => return Place::Several,
            Run::Replicated => replicated::shards(request.args, self.node.store.shards()),
            Run::InShard(_) => shard_of(request.args, self.node.store.shards()).into_iter().collect(),
            _ if request.command.spread == Spread::Cursor => return self.place_scan(request),
            Run::EachShard(_) if request.door != PortKind::Cluster => {
                (0..self.node.store.shards()).map(ShardId).collect()
            }
            // Clients of the cluster port ask each node for what it has itself.
            _ => return Place::Here,
        };
        match self.place_of_shards(&named).unwrap_or(Place::Here) {
            // Each node is told which shards it is asked for, and all are asked at once, or none.
            Place::Peer(_) | Place::Several if matches!(request.command.run, Run::EachShard(_)) => {
                let are_reached = named.iter().all(|shard| self.is_reached(*shard));
                if are_reached { Place::Several } else { Place::Wait }
            }
            place => place,
        }
    }

    /// Where a request is to go that needs these shards; `None` if it needs none.
    fn place_of_shards(&self, shards: &[ShardId]) -> Option<Place> {
        place_of(shards.iter().map(|shard| self.routes[usize::from(shard.0)]))
    }

    fn is_reached(&self, shard: ShardId) -> bool {
        match self.routes[usize::from(shard.0)] {
            Route::Here => true,
            Route::Peer(peer) => self.peers[usize::from(peer)].connected,
            Route::Nobody => false,
        }
    }

    /// Whether the topology has this node serve the shard.
    pub(super) fn is_here(&self, shard: ShardId) -> bool {
        self.routes[usize::from(shard.0)] == Route::Here
    }

    pub(super) fn route(&self, slot: u16) -> Route {
        self.route_of(self.node.store.shard_of(slot))
    }

    pub(super) fn route_of(&self, shard: ShardId) -> Route {
        self.routes[usize::from(shard.0)]
    }

    /// The shards that a request needs: those of its keys, and those that it may find by their values.
    pub(super) fn needed(&self, request: &Request<'_>, keys: &[Key<'_>]) -> ShardIds {
        if matches!(request.command.run, Run::Atomic) {
            return self.needed_by(request, keys);
        }
        let store = &self.node.store;
        let mut shards: ShardIds = keys.iter().map(|key| store.shard_of(key.slot)).collect();
        if let Run::External(external) = request.command.run {
            match (external.reach)(request.args) {
                Reach::Everything => shards = (0..store.shards()).map(ShardId).collect(),
                Reach::Slots(slots) => shards.extend(slots.into_iter().map(|slot| store.shard_of(slot))),
            }
        }
        shards
    }

    /// Whether this node has, of all shards that a request with keys needs, complete copies of others' or its own.
    pub fn has_copies(&self, request: &Request<'_>, keys: &[Key<'_>]) -> bool {
        let role = |shard: &ShardId| self.node.store.lock(*shard).core.role;
        let is_copy = |shard: &ShardId| matches!(role(shard), Role::Replica | Role::Primary);
        !keys.is_empty() && self.needed(request, keys).iter().all(is_copy)
    }

    /// Tells a client of the cluster port which peer owns these keys. It names the slot that the client has computed: the
    /// client asks that slot's owner again, and does not know the slot rule. `tls`: the client speaks TLS.
    pub fn moved(&self, keys: &[Key<'_>], peer: PeerIndex, tls: bool) -> CommandError {
        let owner = self.peers[usize::from(peer)].node;
        let slot = keys.first().map_or(0, |key| slot(key.bytes));
        match self.topology.nodes.get(&owner) {
            Some(node) => {
                let address = &node.info.address;
                CommandError::made(format!("MOVED {slot} {}:{}", address.host, address.cluster_port_for(tls)))
            }
            None => CommandError::other("CLUSTERDOWN The owner of the slot has just been removed; try again"),
        }
    }
}

/// Where what is routed so is to go together; `None` if nothing is.
fn place_of(mut routes: impl Iterator<Item = Route>) -> Option<Place> {
    let mut place = Place::from(routes.next()?);
    for route in routes {
        place = match (place, Place::from(route)) {
            (Place::Wait, _) | (_, Place::Wait) => return Some(Place::Wait),
            (one, other) if one == other => one,
            _ => Place::Several,
        };
    }
    Some(place)
}
