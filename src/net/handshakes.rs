//! Greets clients that speak TLS.
//!
//! A handshake takes as long as a hundred short commands, and waits for the client. So it has threads of its own, which
//! run when no event loop wants the processor. They accept the connections of the ports for TLS, and hand them to the
//! event loops in turn when the handshake is done.

use std::{io, sync::Arc, time::Duration};

use tokio::sync::{Semaphore, mpsc, watch};

use super::Phase;
use crate::{
    clients::PortKind,
    env::net::{StdListener, StdStream, TcpListener, TcpStream},
    runtime::tasks,
    tls::{Channel, Identity, Stream},
};

/// Handshakes of a thread at the same time. Other clients wait to be accepted.
const HANDSHAKES_LIMIT: usize = 1_024;

/// Greeted clients that wait until their event loop takes them.
const GREETED_LIMIT: usize = 1_024;

/// Time that a client has for its part.
const PATIENCE: Duration = Duration::from_secs(10);

/// By how much these threads stand back behind others.
const NICENESS: i32 = 5;

/// Event loops for which one of these threads is enough.
const LOOPS_OF_A_THREAD: usize = 4;

/// A client whose handshake is done.
pub struct Greeted {
    pub(super) door: PortKind,
    pub(super) socket: StdStream,
    pub(super) channel: Channel,
}

/// What each of the threads is given.
#[derive(Clone)]
pub struct Start {
    /// The certificates in force.
    pub identity: Arc<Identity>,
    /// How far the node is on its way to its end.
    pub phase: watch::Receiver<Phase>,
}

/// How many threads there are beside so many event loops.
pub fn threads(loops: usize) -> usize {
    loops.div_ceil(LOOPS_OF_A_THREAD)
}

/// Makes the way to each of so many event loops.
pub fn ways(loops: usize) -> (Vec<mpsc::Sender<Greeted>>, Vec<mpsc::Receiver<Greeted>>) {
    (0..loops).map(|_| mpsc::channel(GREETED_LIMIT)).unzip()
}

/// Greets the clients of these listeners, until the node ends.
pub fn run(
    start: Start,
    listeners: Vec<(PortKind, StdListener)>,
    loops: Vec<mpsc::Sender<Greeted>>,
) -> io::Result<()> {
    crate::env::os::lower_thread_priority(NICENESS);
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build_local(Default::default())?;
    runtime.block_on(async {
        let places = Arc::new(Semaphore::new(HANDSHAKES_LIMIT));
        for (turn, (door, listener)) in listeners.into_iter().enumerate() {
            let listener = TcpListener::from_std(listener)?;
            let loops = Loops { ways: loops.clone(), turn };
            tasks::local("greet", accept(start.clone(), door, listener, Arc::clone(&places), loops));
        }
        let mut phase = start.phase;
        // The sender is dropped only with the process.
        let _ = phase.wait_for(|phase| *phase == Phase::Ending).await;
        Ok(())
    })
}

/// The event loops, each of which gets a client in turn.
struct Loops {
    ways: Vec<mpsc::Sender<Greeted>>,
    turn: usize,
}

impl Loops {
    fn next(&mut self) -> mpsc::Sender<Greeted> {
        self.turn = (self.turn + 1) % self.ways.len();
        self.ways[self.turn].clone()
    }
}

async fn accept(
    start: Start,
    door: PortKind,
    listener: TcpListener,
    places: Arc<Semaphore>,
    mut loops: Loops,
) {
    // The semaphore is never closed.
    while let Ok(place) = Arc::clone(&places).acquire_owned().await {
        match listener.accept().await {
            Ok((socket, peer)) => {
                let (identity, event_loop) = (Arc::clone(&start.identity), loops.next());
                tasks::local("handshake", async move {
                    let _place = place;
                    match greet(&identity, socket, door).await {
                        // If the loop has ended, so does the connection.
                        Ok(greeted) => _ = event_loop.send(greeted).await,
                        Err(error) => tracing::debug!(client = %peer, %error, "a TLS handshake failed"),
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "a TLS connection could not be accepted");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn greet(identity: &Identity, socket: TcpStream, door: PortKind) -> io::Result<Greeted> {
    let config = identity.for_clients().ok_or(io::ErrorKind::NotConnected)?;
    socket.set_nodelay(true)?;
    let greeting = tokio::time::timeout(PATIENCE, Stream::accept(socket, config)).await;
    let Stream { socket, channel } = greeting.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    Ok(Greeted { door, socket: socket.into_std()?, channel })
}
