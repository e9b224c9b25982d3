//! Where a request runs: on this node, on another one, on several, or nowhere until somebody serves its shard.
//!
//! Each event loop has one [`Router`], a pure state machine. Sessions and links feed it; the loop sends what it leaves in
//! [`Router::peers`] and delivers what it leaves in [`Router::completions`].
//!
//! - [`routes`] knows which node serves which shard, and so where a request is to go.
//! - [`execute`] runs a request here, under the locks of its shards.
//! - [`pending`] has one table of all requests that are not answered yet, and each way in which one can wait.
//! - [`task`] runs commands that take several steps: each is a function that reads from top to bottom.
//!
//! **Order.** Replies of a connection leave in the order of its requests: the session leaves holes for them. Requests of
//! one connection for one shard also *run* in their order ([`order`]).

mod atomic;
mod attempt;
mod backpressure;
mod batch;
mod blocking;
mod buffers;
mod callers;
mod changes;
mod clients;
mod combine;
mod conduct;
mod coordinator;
mod doubt;
mod evicting;
mod execute;
mod expiring;
mod failures;
mod first_key;
mod flush;
pub mod frame;
mod functions;
mod inbound;
mod invariants;
mod journal;
mod keyspace;
mod layout;
mod link_control;
mod locking;
mod long;
mod migrate;
mod news;
mod order;
mod outbound;
mod participant;
mod peer;
mod pending;
mod permit;
mod released;
mod remote_clients;
mod replicated;
mod room;
mod routes;
mod scan;
mod scatter;
mod script_calls;
mod script_host;
mod script_texts;
mod scripts;
pub mod slot_rule;
mod split;
mod streams;
mod task;
#[cfg(test)]
mod tests;
mod together;
mod trace;
mod turn;
mod unrouted;
mod users;
mod waitaof;
mod walk;
mod watermarks;
pub mod workers;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    sync::Arc,
};

use ringfort_cluster::{Member, ShardId, Topology, Version};
use ringfort_protocol::{Args, OwnedArgs, Resp, Span};
use rustc_hash::FxBuildHasher;
use smallvec::SmallVec;

use self::{
    attempt::Attempt, evicting::Evicting, failures::Failures, order::Order, pending::Table, routes::Route,
    scripts::Scripts, trace::Recorder, watermarks::Watermarks,
};
pub use self::{
    batch::{Batch, Seen},
    blocking::Parking,
    execute::Executed,
    flush::{Flush, Publisher},
    frame::LogPositions,
    link_control::says_stalled,
    peer::PeerQueue,
    pending::PendingId,
    replicated::WaitFor,
    routes::Place,
    trace::{Trace, TraceLevel},
    turn::Counted,
    walk::is_walk,
    watermarks::WatermarkSet,
};
use crate::{
    acl::UserId,
    clients::{Client, Pause, PortKind},
    commands::{Command, Run, names, pubsub::Message, scratch::Scratch, session::Later},
    config::Settings,
    env::{Now, Ticker, random::Dice},
    node::Node,
    store::{Key, Lookups, transactions::TransactionId},
    telemetry::{stopwatch::Stopwatch, tally::Tally},
};

/// Names a connection of this loop: a client's, or one by which a peer sends requests. Never used again.
pub type ConnKey = u64;

/// Names the place of one reply in the output of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Hole(pub(crate) u64);

/// A peer's place in [`Router::peers`].
pub type PeerIndex = u16;

/// The keys of one command.
pub type Keys<'a> = SmallVec<[Key<'a>; 2]>;

/// Most commands of several keys need no more shards than this. Lists of them have room for as many in place.
const USUAL_SHARDS: usize = 16;

/// The shards of one command.
type ShardIds = SmallVec<[ShardId; USUAL_SHARDS]>;

/// Who asked, and gets the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asker {
    /// A client of this loop.
    Client {
        /// Its connection.
        conn: ConnKey,
        /// Where its reply goes.
        hole: Hole,
    },
    /// Another node, for a client of its own.
    Peer {
        /// Its connection.
        conn: ConnKey,
        /// Its number for the request.
        id: u32,
    },
    /// A [task] of this loop.
    Task {
        /// Which one.
        task: PendingId,
        /// Its number for the request.
        number: usize,
    },
    /// Nobody: whoever asked needs the reply no more.
    Nobody,
}

/// A request, by reference to the buffer that it came in.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The command.
    pub command: &'static Command,
    /// Its arguments, the name included.
    pub args: Args<'a>,
    /// The client's database.
    pub db: u8,
    /// The version of RESP that the client speaks.
    pub resp: Resp,
    /// Whose client it is, if that has to be known where it runs: for scripts, and after a wait for data. Otherwise, and for
    /// what nodes ask for themselves, [`UserId::NODE`].
    pub user: UserId,
    /// Reads leave no mark on keys.
    pub silent: bool,
    /// The port the client came in by; for requests of peers, the client port.
    pub door: PortKind,
    /// The client speaks TLS, and so is told of ports for TLS.
    pub tls: bool,
    /// Replicas may answer.
    pub replica: bool,
    /// It may wait for data, if it is a command that does.
    pub waits: bool,
    /// It has begun to before: it has seen its keys, and goes on waiting whatever they hold by now.
    pub waited: bool,
    /// Which commands of its scripts are reported in front of the reply.
    pub trace: TraceLevel,
}

/// A request that outlives the buffer that it came in.
#[derive(Clone, Debug)]
struct Owned {
    command: &'static Command,
    args: OwnedArgs,
    db: u8,
    resp: Resp,
    user: UserId,
    silent: bool,
    door: PortKind,
    tls: bool,
    replica: bool,
    waits: bool,
    waited: bool,
    trace: TraceLevel,
}

impl Owned {
    fn as_request(&self) -> Request<'_> {
        let Self { command, ref args, db, resp, user, silent, door, tls, replica, waits, waited, trace } =
            *self;
        Request {
            command,
            args: args.as_args(),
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
        }
    }

    /// A request that this one needs, in the same database, for the same client. It does not wait for data.
    fn step(&self, command: &'static Command, args: OwnedArgs) -> Self {
        let Self { db, resp, user, silent, .. } = *self;
        let (door, tls, replica, waits, waited) = (PortKind::Client, false, false, false, false);
        let trace = TraceLevel::Off;
        Self { command, args, db, resp, user, silent, door, tls, replica, waits, waited, trace }
    }
}

impl Request<'_> {
    /// Whether it is to wait where there is nothing for it yet.
    fn may_wait(&self) -> bool {
        self.waits && matches!(self.command.run, Run::Blocking(_))
    }

    fn to_owned(self) -> Owned {
        let Self { command, args, db, resp, user, silent, door, tls, replica, waits, waited, trace } = self;
        Owned { command, args: args.into(), db, resp, user, silent, door, tls, replica, waits, waited, trace }
    }
}

/// A reply for a client whose request was not answered at once.
#[derive(Debug)]
pub struct Completion {
    /// Its connection.
    pub conn: ConnKey,
    /// Where the reply goes.
    pub hole: Hole,
    /// The reply.
    pub reply: Vec<u8>,
    /// How far it wrote.
    pub written: LogPositions,
    /// What was asked, cut short, where the reply is so large that it belongs into the command log.
    pub asked: Option<Vec<Vec<u8>>>,
    /// What was asked, cut short, and how many microseconds it took, where it belongs into the command log for that and
    /// was run in several turns of the loop.
    pub slow: Option<(u64, Vec<Vec<u8>>)>,
}

/// A reply for a peer whose request was not answered at once: a frame.
#[derive(Debug)]
pub struct PeerCompletion {
    /// Its connection.
    pub conn: ConnKey,
    /// The frame to send.
    pub frame: Vec<u8>,
}

/// One loop's routing.
pub struct Router {
    /// What all threads share.
    pub node: Arc<Node>,
    /// The settings in force, as of this turn.
    pub settings: Arc<Settings>,
    /// The time of this turn.
    pub now: Now,
    /// The number of the client whose input is being looked at; 0: of none.
    pub client: u64,
    /// The commands that are being run for a connection.
    pub batch: Batch,
    /// Replies to be delivered to clients.
    pub completions: Vec<Completion>,
    /// Replies to be delivered to peers: see [`Router::take_peer_completions`].
    peer_completions: Vec<PeerCompletion>,
    /// Commands for the control thread.
    pub for_control: Vec<(Asker, OwnedArgs)>,
    /// The client that runs a command here, if it is not to be told of its own changes.
    pub writer: Option<u64>,
    /// Messages that scripts publish when they are done.
    published: Vec<Message>,
    unannounced: changes::Unannounced,
    /// The commands of the scripts that are running.
    recorder: Recorder,
    /// The errors of these commands.
    failures: Failures,
    /// What sessions asked the loop to do, and to answer later.
    pub for_later: Vec<(Asker, Later)>,
    /// Connections whose command has begun to wait for data.
    pub waiting: Vec<ConnKey>,
    /// Connections by which nodes sent requests that have died: they are to be closed.
    pub dead: Vec<ConnKey>,
    /// Connections that CLIENT PAUSE holds up.
    pub paused: Vec<ConnKey>,
    /// Memory in which a session parses the arguments of commands.
    pub spans: Vec<Span>,
    /// Memory for the reply to a request of a peer.
    spare_reply: Vec<u8>,
    /// Which commands it holds up in this turn.
    pub pause: Pause,
    /// Measures the commands of this turn.
    pub stopwatch: Stopwatch,
    /// Counts commands and what came of them.
    pub tally: Tally,
    /// Whether somebody watches what is run in this turn: then each command is measured.
    pub watched: bool,
    ticker: Ticker,
    /// What the coarse clock showed when the turn began that [`Router::keep_turn`] may go on with.
    turn_began: Option<u64>,
    /// The links to other nodes, and what is to be sent on each.
    pub peers: Vec<PeerQueue>,
    /// Whether a request was run here since the caller last looked: its reply rests on the lease.
    pub ran: bool,
    /// Whether one was since the end of the last turn.
    unconfirmed: bool,
    /// The incarnation that ran what is not confirmed yet.
    runs_as: u64,
    /// Whether something was written to a log since the loop last told replication.
    pub logged: bool,
    /// What look-ups here have found since [`Router::publish`].
    lookups: Lookups,
    /// What else was counted since this was last published.
    pub counted: Counted,
    /// The commands that were tracked since then, with how many nanoseconds each took.
    tracked: Vec<(&'static str, u64)>,
    /// Whether more memory is in use than may be, and the loop is to go on giving up keys.
    pub over_limit: bool,
    evicting: Evicting,
    topology: Arc<Topology>,
    routes: Box<[Route]>,
    /// Who sends requests by a connection, once that is known.
    callers: HashMap<ConnKey, Member, FxBuildHasher>,
    /// The permits and journals of these connections.
    inbound: BTreeMap<ConnKey, inbound::Inbound>,
    /// The permit of the request that is being run.
    fence: permit::Fence,
    /// The number of the last connection that this loop has opened to a peer.
    last_link: u64,
    /// As whom this node sends requests.
    known_as: Member,
    /// All requests that are not answered yet.
    pending: Table,
    /// What of each connection is under way for each shard.
    order: Order,
    /// What this loop knows about scripts before they run.
    conduct: conduct::Conduct,
    next_order: u64,
    /// How often the slot rules had changed when the order of requests was last looked at for that.
    slot_rule_changes: u64,
    /// Whether keys may get other slots soon.
    has_next_slot_rule: bool,
    /// The version of the topology by which this node has taken over the present slot rule.
    slot_rule_since: Version,
    /// Whether this node has had a lease since it started.
    had_lease: bool,
    /// Since when it has been without the lease that it had.
    without_lease_since: Option<u64>,
    /// Tasks that can go on.
    awake: VecDeque<PendingId>,
    /// Whether tasks are being run.
    runs_tasks: bool,
    /// Tasks that go on one after the other, one in each turn of the loop.
    turns: VecDeque<PendingId>,
    /// Those who wait for data, as all loops know them.
    parking: Arc<Parking>,
    /// This loop's place among them.
    index: usize,
    /// Keys that have changed, and whose waiters are to be served.
    ready: VecDeque<blocking::Ready>,
    /// Those of them whose shards were not served: for another time.
    put_off: BTreeSet<blocking::Ready>,
    timed: blocking::TimedWaiters,
    serving: bool,
    /// The request of a client's connection that may wait for data or for replicas.
    client_waits: HashMap<ConnKey, PendingId, FxBuildHasher>,
    /// When waits of clients are to end.
    deadlines: BTreeSet<(u64, PendingId)>,
    /// Requests of peers that are pending, by connection and by the peer's number.
    of_peers: BTreeMap<(ConnKey, u32), PendingId>,
    /// What it takes to run scripts; made when the first one does.
    scripts: Option<Box<Scripts>>,
    /// What scripts have in place of a connection.
    script_client: Option<Client>,
    /// What is known of commands that run in place, if they may have to begin anew.
    attempt: Option<Box<Attempt>>,
    /// The number of the last transaction that this loop has carried through.
    last_transaction: u64,
    /// Those of them that their shards have applied, and remember.
    applied: BTreeMap<ShardId, Vec<TransactionId>>,
    /// Those of which nobody has said yet whether they are applied, with their shards.
    undecided: Vec<(TransactionId, Arc<[ShardId]>)>,
    /// The transactions that this loop coordinates and that hold locks.
    locking: locking::Locking,
    /// Where commands run on copies; made when one first does.
    scratch: Option<Box<Scratch>>,
    watermarks: Watermarks,
    dice: Dice,
}

impl Router {
    /// The router of loop `index`, which knows the topology that its node has applied.
    pub fn new(node: Arc<Node>, parking: Arc<Parking>, index: usize, seed: u64) -> Self {
        let mut router = Self {
            settings: node.config.load(),
            topology: node.topology.load_full(),
            callers: HashMap::default(),
            inbound: BTreeMap::new(),
            fence: permit::Fence::default(),
            last_link: 0,
            known_as: node.member(),
            routes: vec![Route::Nobody; usize::from(node.store.shards())].into(),
            now: Now::of(&*node.clock),
            tally: node.tallies.join(names().len()),
            node,
            client: 0,
            batch: Batch::default(),
            completions: Vec::new(),
            peer_completions: Vec::new(),
            for_control: Vec::new(),
            writer: None,
            published: Vec::new(),
            unannounced: Default::default(),
            recorder: Recorder::default(),
            failures: Failures::default(),
            for_later: Vec::new(),
            waiting: Vec::new(),
            dead: Vec::new(),
            paused: Vec::new(),
            spans: Vec::new(),
            spare_reply: Vec::new(),
            pause: Pause::Nothing,
            stopwatch: Stopwatch::default(),
            watched: false,
            ticker: Ticker::default(),
            turn_began: None,
            peers: Vec::new(),
            ran: false,
            unconfirmed: false,
            runs_as: 0,
            logged: false,
            lookups: Lookups::default(),
            counted: Counted::default(),
            tracked: Vec::new(),
            over_limit: false,
            evicting: Evicting::default(),
            pending: Table::default(),
            order: Order::default(),
            conduct: conduct::Conduct::default(),
            next_order: 0,
            slot_rule_changes: 0,
            has_next_slot_rule: false,
            slot_rule_since: Version(0),
            had_lease: false,
            without_lease_since: None,
            awake: VecDeque::new(),
            runs_tasks: false,
            turns: VecDeque::new(),
            parking,
            index,
            ready: VecDeque::new(),
            put_off: BTreeSet::new(),
            timed: Vec::new(),
            serving: false,
            client_waits: HashMap::default(),
            deadlines: BTreeSet::new(),
            of_peers: BTreeMap::new(),
            scripts: None,
            script_client: None,
            attempt: None,
            last_transaction: 0,
            applied: BTreeMap::new(),
            undecided: Vec::new(),
            locking: Default::default(),
            scratch: None,
            watermarks: Watermarks::default(),
            dice: Dice::new(seed),
        };
        router.lay_routes();
        router
    }
}
