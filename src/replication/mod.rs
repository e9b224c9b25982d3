//! One mechanism: copy a shard, follow its log, switch its primary.
//!
//! Replication, failover, scaling and planned stops all use it. A primary's node keeps one connection to each node that
//! holds copies of its shards ([`source`]); the node at the other end applies what comes ([`sink`]). Roles change with
//! the topology ([`roles`]), and [`handoff`] has what a primary asks of the council. All of these are state machines;
//! the driver here runs them on one event loop of the node and does the input and output.
//!
//! Invariants: copies with the same epoch and offset have the same data, since effects are deterministic and applied in
//! order; a replica follows only the highest epoch it has seen; an unfinished copy cannot become primary.

pub mod apply;
mod budgets;
pub mod copying;
mod feeding;
mod flow;
pub mod handoff;
mod pace;
pub mod roles;
pub mod sink;
pub mod source;
mod staging;
mod window;
pub mod wire;

use std::{cell::RefCell, collections::BTreeMap, io, rc::Rc, sync::Arc, time::Duration};

use ringfort_cluster::{Member, NodeId, ShardChange, Version};
use smallvec::SmallVec;
use tokio::{
    sync::{Notify, mpsc, watch},
    time::Instant,
};

use self::{
    budgets::Grantor,
    handoff::Handoff,
    pace::Pace,
    sink::{Received, Sink},
    source::{Source, Stale},
};
use crate::{
    bus::{Bus, Purpose, Stream},
    node::Node,
    runtime::{outgoing::Outgoing, tasks, ticks},
    tls::Detached,
};

/// How often a primary checks on its replicas when no event makes it do so earlier.
const LOOK: Duration = Duration::from_millis(50);

/// Pause between two attempts to reach a replica's node.
const RECONNECT: Duration = Duration::from_millis(50);

/// Time that an attempt to connect may take.
const CONNECT_LIMIT: Duration = Duration::from_secs(1);

/// Pause before another look at shards that were locked: a command runs on them.
const BUSY_PAUSE: Duration = Duration::from_millis(2);

/// The shortest pause after a step of a copy that is sent. [`pace`] says how long it is where clients need the time.
const COPY_REST: Duration = Duration::from_millis(1);

/// How many bytes are read from a socket and applied before other tasks have their turn.
const READ_BUFFER: usize = 64 << 10;

/// How many such reads complete one message before other tasks have their turn.
const READS_AT_ONCE: usize = 32;

/// The read buffer that all connections of an event loop share.
type Buffer = Rc<RefCell<Vec<u8>>>;

/// What replication is started with, on one of the node's event loops.
pub struct Start {
    /// What all threads share.
    pub node: Arc<Node>,
    /// How it reaches other nodes.
    pub bus: Arc<Bus>,
    /// Announces new versions of the topology, once the node's shards have their roles.
    pub topology: watch::Receiver<Version>,
    /// Woken when something was written to a log.
    pub grown: Arc<Notify>,
    /// Connections from primaries whose shards this node replicates, and from outlets that follow all of its own.
    pub connections: mpsc::UnboundedReceiver<(Purpose, Detached)>,
    /// Takes requests to the council.
    pub ask: mpsc::UnboundedSender<Vec<ShardChange>>,
}

struct Driver {
    node: Arc<Node>,
    bus: Arc<Bus>,
    ask: mpsc::UnboundedSender<Vec<ShardChange>>,
    links: RefCell<BTreeMap<NodeId, Rc<Link>>>,
    /// The connections of outlets.
    outlets: RefCell<Vec<Rc<Link>>>,
    handoff: RefCell<Handoff>,
    buffer: Buffer,
    pace: Rc<Pace>,
}

/// The connection to one node that holds copies of this node's shards, or to one outlet.
struct Link {
    to: Member,
    source: RefCell<Option<Source>>,
    /// Wakes the task: there is something to send, or to do.
    wake: Notify,
    over: std::cell::Cell<bool>,
}

/// Runs replication. Must be called within the runtime of an event loop.
pub fn start(start: Start) {
    let Start { node, bus, topology, grown, connections, ask } = start;
    let (links, outlets, handoff) = Default::default();
    let pace = Rc::new(Pace::new(Arc::clone(&node)));
    let driver = Rc::new(Driver { node, bus, ask, links, outlets, handoff, buffer: buffer(), pace });
    tasks::local("replication", Rc::clone(&driver).run(topology, grown));
    tasks::local("followed", driver.accept(connections));
}

impl Link {
    fn new(to: Member) -> Self {
        let (source, wake, over) = (RefCell::default(), Notify::new(), false.into());
        Self { to, source, wake, over }
    }
}

impl Driver {
    async fn run(self: Rc<Self>, mut topology: watch::Receiver<Version>, grown: Arc<Notify>) {
        let mut look = tokio::time::interval_at(ticks::next(LOOK), LOOK);
        look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        self.sync();
        loop {
            tokio::select! {
                () = grown.notified() => self.pump(),
                _ = look.tick() => {
                    self.pump();
                    self.free_idle_buffers();
                    self.regulate();
                    self.look();
                }
                changed = topology.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    self.sync();
                    // Shards log it when their slot rule has changed.
                    self.pump();
                    self.look();
                }
            }
        }
    }

    /// Sends new records of the logs to the replicas, and behind them the reports that are due.
    fn pump(&self) {
        let (links, outlets) = (self.links.borrow(), self.outlets.borrow());
        let all = || links.values().chain(&*outlets);
        let usages: SmallVec<[_; 8]> = all().map(|link| link.source.borrow().as_ref()?.usage_due()).collect();
        let grown = self.node.store.grown.take();
        for (link, usage) in all().zip(usages) {
            if let Some(source) = &mut *link.source.borrow_mut() {
                grown.iter().for_each(|shard| source.pump(*shard));
                if let Some(usage) = usage.filter(|_| source.usage_due().is_some()) {
                    source.report(usage);
                }
                if source.needs_turn() {
                    link.wake.notify_one();
                }
            }
        }
    }

    /// Frees the buffers of links that have nothing to send: they count for the node's memory limit.
    fn free_idle_buffers(&self) {
        for link in self.links.borrow().values() {
            if let Some(source) = link.source.borrow_mut().as_mut().filter(|source| source.out.is_empty()) {
                source.out = Outgoing::default();
            }
        }
    }

    /// Lets the windows of idle links expire.
    fn regulate(&self) {
        for link in self.links.borrow().values() {
            link.source.borrow_mut().iter_mut().for_each(Source::regulate);
        }
        self.node.store.throttles.review(self.node.clock.boot());
    }

    /// Sends due requests to the council.
    fn look(&self) {
        let topology = self.node.topology.load();
        let now = self.node.clock.boot();
        let steps = self.handoff.borrow_mut().look(&self.node, &topology, now);
        if !steps.is_empty() {
            // The receiver lives as long as the node.
            let _ = self.ask.send(steps);
        }
    }

    /// Follows the topology: keeps a link to each living node that is to hold a copy of one of this node's shards.
    fn sync(self: &Rc<Self>) {
        let topology = self.node.topology.load_full();
        let me = self.node.member();
        let mut wanted: BTreeMap<NodeId, Member> = BTreeMap::new();
        for (_, shard) in topology.shards().filter(|(_, shard)| shard.primary == Some(me)) {
            let alive = shard.replicas.iter().filter_map(|replica| topology.alive(replica));
            wanted.extend(alive.map(|member| (member.node, member)));
        }
        let mut links = self.links.borrow_mut();
        links.retain(|node, link| {
            let stays = wanted.get(node) == Some(&link.to);
            if !stays {
                link.over.set(true);
                link.wake.notify_one();
            }
            stays
        });
        for (node, to) in wanted {
            links.entry(node).or_insert_with(|| {
                let link = Rc::new(Link::new(to));
                tasks::local("follower", Rc::clone(self).keep(Rc::clone(&link)));
                link
            });
        }
        for link in links.values().chain(&*self.outlets.borrow()) {
            if let Some(source) = &mut *link.source.borrow_mut() {
                source.sync(&topology);
                link.wake.notify_one();
            }
        }
    }

    /// Keeps the connection to one node up for as long as it is wanted.
    async fn keep(self: Rc<Self>, link: Rc<Link>) {
        let mut stale = Stale::new();
        while !link.over.get() {
            let address =
                self.node.topology.load().nodes.get(&link.to.node).map(|node| node.info.address.clone());
            if let Some(address) = address {
                let attempt = self.bus.connect(link.to.node, &address, Purpose::Replication);
                if let Ok(Ok(stream)) = tokio::time::timeout(CONNECT_LIMIT, attempt).await {
                    let stream = Stream::new(stream);
                    let source = Source::new(Arc::clone(&self.node), link.to, std::mem::take(&mut stale));
                    let ended = tokio::select! {
                        ended = self.send(&link, &stream, source, Vec::new()) => ended,
                        () = stream.lost(&self.bus, || Some(address.clone())) => Err(io::ErrorKind::TimedOut.into()),
                        () = stream.detour_ended(&self.bus, || Some(address.clone())) => Ok(()),
                    };
                    stale = link.source.take().map(Source::end).unwrap_or_default();
                    if let Err(error) = ended {
                        tracing::debug!(to = %link.to, %error, "a replication link ended");
                    }
                }
            }
            tokio::time::sleep(RECONNECT).await;
        }
        // If there is a new link to the same incarnation, the notes on the shards belong to that link.
        let is_back = || self.links.borrow().get(&link.to.node).is_some_and(|other| other.to == link.to);
        while !stale.is_empty() && !is_back() {
            source::forget(&self.node, link.to, &mut stale);
            tokio::time::sleep(BUSY_PAUSE).await;
        }
    }

    /// Feeds the other side, which has sent `input` so far.
    async fn send(
        &self,
        link: &Link,
        stream: &Stream,
        mut source: Source,
        mut input: Vec<u8>,
    ) -> io::Result<()> {
        wire::put_hello(source.out.tail(), self.node.member());
        *link.source.borrow_mut() = Some(source);
        let mut greeted = false;
        let (mut copies, mut passed_over, mut sends_more) = (false, false, false);
        let mut rested = Instant::now();
        while !link.over.get() {
            let owes = link.source.borrow().as_ref().is_some_and(|source| !source.out.is_empty());
            tokio::select! {
                ready = stream.readable() => {
                    ready?;
                    read(stream, &self.buffer, &mut input)?;
                }
                ready = stream.writable(), if owes => ready?,
                () = link.wake.notified() => {}
                () = tokio::task::yield_now(), if sends_more => {}
                () = tokio::time::sleep_until(rested), if copies => {}
                () = tokio::time::sleep(BUSY_PAUSE), if passed_over => {}
            }
            let mut slot = link.source.borrow_mut();
            let Some(source) = &mut *slot else { return Ok(()) };
            let topology = self.node.topology.load();
            let mut used = 0;
            let mut acks = false;
            while let Some((message, len)) = wire::split(&input[used..]).map_err(io::Error::other)? {
                used += len;
                match wire::hello(&message) {
                    Some(member) if !greeted && member == link.to => {
                        greeted = true;
                        if wire::knows_progress(&message) {
                            source.control_flow();
                        }
                        source.sync(&topology);
                    }
                    Some(_) => return Err(io::Error::other("another incarnation of the node answers")),
                    None => {
                        acks |= message.kind == wire::Kind::Ack;
                        if !source.receive(&message, &topology) {
                            return Err(io::Error::other("an unexpected message from a replica"));
                        }
                    }
                }
            }
            take_off(&mut input, used);
            let began = Instant::now();
            let has_rested = began >= rested;
            copies = greeted && source.go_on(&topology, has_rested);
            if has_rested && copies {
                let now = Instant::now();
                rested = self.pace.next_step(now, now - began).max(now + COPY_REST);
            }
            passed_over = source.has_passed_over();
            source.flush(|bytes| stream.try_write(bytes))?;
            sends_more = source.can_send_more();
            let has_report = source.usage_due().is_some();
            drop(slot);
            if has_report {
                self.pump();
            }
            if acks {
                self.node.note_acks();
                if self.handoff.borrow().is_sealing() {
                    self.look();
                }
            }
        }
        Ok(())
    }

    async fn accept(self: Rc<Self>, mut connections: mpsc::UnboundedReceiver<(Purpose, Detached)>) {
        while let Some((purpose, stream)) = connections.recv().await {
            if purpose == Purpose::Outlet {
                tasks::local("outlet", Rc::clone(&self).feed(stream));
                continue;
            }
            let (node, buffer, pace) =
                (Arc::clone(&self.node), Rc::clone(&self.buffer), Rc::clone(&self.pace));
            tasks::local("following", async move {
                if let Err(error) = follow(node, buffer, pace, stream).await {
                    tracing::debug!(%error, "a primary's connection ended");
                }
            });
        }
    }
}

/// Applies what a primary sends until its connection ends.
async fn follow(node: Arc<Node>, buffer: Buffer, pace: Rc<Pace>, stream: Detached) -> io::Result<()> {
    let stream = Stream::new(stream.attach()?);
    let me = node.member();
    let mut sink = Sink::new(Arc::clone(&node));
    let (mut grantor, budget_due) = (None, Arc::new(Notify::new()));
    wire::put_hello(sink.out.tail(), me);
    let mut input = Vec::new();
    // The next message is for a shard that is locked. Nothing more is read until the shard has taken it.
    let mut is_held_up = false;
    // The bytes that were read, and those that were reported, if the primary takes such reports.
    let (mut bytes_read, mut bytes_reported) = (0, None);
    // Time that went into copies since the last rest, and the end of the present one.
    let (mut worked, mut rests_until) = (Duration::ZERO, None);
    loop {
        tokio::select! {
            ready = stream.readable(), if !is_held_up && rests_until.is_none() => {
                ready?;
                let before = input.len();
                read(&stream, &buffer, &mut input)?;
                bytes_read += (input.len() - before) as u64;
            }
            ready = stream.writable(), if !sink.out.is_empty() => ready?,
            () = tokio::time::sleep(BUSY_PAUSE), if is_held_up => {}
            () = budget_due.notified() => {}
            () = rest(rests_until), if rests_until.is_some() => rests_until = None,
        }
        is_held_up = false;
        sink.begin();
        let (mut used, mut looked_at) = (0, 0);
        while rests_until.is_none()
            && let Some((message, len)) = wire::split(&input[used..]).map_err(io::Error::other)?
        {
            if used >= looked_at {
                looked_at = used + sink.look_ahead(&input[used..]);
            }
            let copied_from = (message.kind == wire::Kind::CopyRecords).then(Instant::now);
            let received = match (message.kind, &grantor) {
                (wire::Kind::Hello, None) if wire::hello(&message).is_some() => {
                    bytes_reported = wire::knows_progress(&message).then_some(0);
                    if wire::takes_budgets(&message) {
                        let new = grantor.insert(Grantor::new(Arc::clone(&node), Arc::clone(&budget_due)));
                        // The primary must have its quota before it hears of any shard.
                        new.update(sink.out.tail());
                    }
                    Received::Taken
                }
                (wire::Kind::Usage, Some(grantor)) => {
                    wire::usage(&message).map_or(Received::Nonsense, |usage| {
                        grantor.receive(usage);
                        Received::Taken
                    })
                }
                _ => sink.receive(&message),
            };
            match received {
                Received::Taken => used += len,
                Received::Later => {
                    is_held_up = true;
                    break;
                }
                Received::Nonsense => return Err(io::Error::other("an unexpected message from a primary")),
            }
            worked += copied_from.map_or(Duration::ZERO, |from| from.elapsed());
            if worked >= pace::STEP {
                rests_until = Some(pace.next_step(Instant::now(), std::mem::take(&mut worked)));
            }
        }
        take_off(&mut input, used);
        sink.acknowledge();
        sink.review_staged();
        if let Some(reported) = bytes_reported.as_mut().filter(|reported| **reported < bytes_read) {
            *reported = bytes_read;
            wire::put_progress(sink.out.tail(), bytes_read);
        }
        if let Some(grantor) = &grantor {
            grantor.update(sink.out.tail());
        }
        sink.out.send(|bytes| stream.try_write(bytes))?;
        // A primary that never pauses would keep everything else on this loop waiting.
        tokio::task::yield_now().await;
    }
}

/// Waits until then.
async fn rest(until: Option<Instant>) {
    if let Some(until) = until {
        tokio::time::sleep_until(until).await;
    }
}

/// Removes the messages that were handled from the input, and sizes it for the one that is incomplete: doubling would take
/// twice the memory of a large value, and keep it.
fn take_off(input: &mut Vec<u8>, bytes: usize) {
    input.drain(..bytes);
    let needed = wire::length(input).unwrap_or(0).max(input.len());
    if input.capacity() > needed + 4 * READ_BUFFER {
        input.shrink_to(needed + READ_BUFFER);
    } else if needed > input.capacity() {
        input.reserve_exact(needed + READ_BUFFER - input.len());
    }
}

fn buffer() -> Buffer {
    Rc::new(RefCell::new(vec![0; READ_BUFFER]))
}

/// Reads what has come, up to the size of a buffer. Of a large message it reads more: one buffer in each turn of a busy
/// loop would let the replica fall behind. The end of the stream is an error.
fn read(stream: &Stream, buffer: &Buffer, input: &mut Vec<u8>) -> io::Result<()> {
    let mut buffer = buffer.borrow_mut();
    for _ in 0..READS_AT_ONCE {
        match stream.try_read(&mut buffer) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(len) => input.extend_from_slice(&buffer[..len]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            Err(error) => return Err(error),
        }
        if wire::length(input).is_none_or(|len| len <= input.len()) {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{
        cell::Cell,
        io::Write,
        net::{Shutdown, TcpListener, TcpStream},
    };

    use ringfort_cluster::{Epoch, Offset, ShardId};

    use super::*;
    use crate::node::testing;

    /// A connection that holds as many bytes as the system buffers, and then ends.
    fn full() -> (TcpStream, TcpStream, usize) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut primary = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (replica, _) = listener.accept().unwrap();
        primary.set_nonblocking(true).unwrap();
        replica.set_nonblocking(true).unwrap();
        let (kind, epoch) = (wire::Kind::CopyRecords, Epoch(u64::MAX));
        let ignored = wire::Message { kind, shard: ShardId(0), epoch, offset: Offset(0), bytes: &[0; 4096] };
        let mut bytes = Vec::new();
        (0..1024).for_each(|_| wire::put(&mut bytes, &ignored));
        let mut sent = 0;
        while let Ok(more) = primary.write(&bytes[sent % bytes.len()..]) {
            sent += more;
        }
        primary.shutdown(Shutdown::Write).unwrap();
        (primary, replica, sent)
    }

    #[test]
    fn a_primary_that_never_pauses_leaves_turns_to_others() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build_local(Default::default());
        runtime.unwrap().block_on(async {
            let (_primary, replica, sent) = full();
            let reads = sent / READ_BUFFER;
            assert!(reads >= 2, "the system holds {sent} bytes, too few for this test");
            let turns = Rc::new(Cell::new(0));
            let counted = Rc::clone(&turns);
            tasks::local("others", async move {
                loop {
                    counted.set(counted.get() + 1);
                    tokio::task::yield_now().await;
                }
            });
            let node = Arc::new(testing::node());
            let pace = Rc::new(Pace::new(Arc::clone(&node)));
            let ended = follow(node, buffer(), pace, crate::env::net::StdStream::Real(replica).into())
                .await
                .unwrap_err();
            assert_eq!(ended.kind(), io::ErrorKind::UnexpectedEof);
            assert!(turns.get() >= reads, "{} turns in {reads} reads", turns.get());
        });
    }
}
