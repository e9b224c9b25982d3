//! Sends GET at a steady rate and prints how long replies take: a load that does not wait for the server.
//!
//! Each request has its time, whatever became of those before it, and its latency counts from that time. So a server
//! that stands still for a moment pays for all requests that were due meanwhile, as it would with real clients. One
//! thread looks after all connections without ever sleeping; it needs a core to itself. With --gentle it sleeps between
//! two looks, and so notices a reply some tens of microseconds late.
//!
//! usage: paced [--gentle] [--may-miss] PORT CONNECTIONS REQUESTS_PER_SECOND SECONDS KEYS VALUE_BYTES
//!
//! Keys are those of `redis-benchmark -r`, and without --may-miss all of them have to be there. Prints two lines
//! with p50, p99, p99.9 and the longest, in microseconds: counted from when requests were due, and from when they were
//! sent. The lines differ where this program had to wait for a core.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::num::NonZeroU32;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Sleep between two looks, to which the system adds some 50 us.
const REST: Duration = Duration::from_micros(20);

/// How long replies may take to come once the last request is sent.
const PATIENCE: Duration = Duration::from_secs(10);

/// The reply for a key that is not there.
const NULL: &[u8] = b"$-1\r\n";

/// How long each reply took.
struct Latencies {
    since_due: Vec<Duration>,
    since_sent: Vec<Duration>,
}

struct Connection {
    stream: TcpStream,
    /// When the requests without a reply were due, and when they were sent.
    waiting: VecDeque<(Instant, Instant)>,
    /// Bytes of the next reply that have come.
    received: Vec<u8>,
}

fn main() -> ExitCode {
    match run(&std::env::args().skip(1).collect::<Vec<_>>()) {
        Ok(Latencies { since_due, since_sent }) => {
            for mut latencies in [since_due, since_sent] {
                latencies.sort_unstable();
                let micros = |share| format!("{:.1}", percentile(&latencies, share).as_secs_f64() * 1e6);
                println!("{}", [0.5, 0.99, 0.999, 1.0].map(micros).join(" "));
            }
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("paced: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Whether the arguments begin with this flag, and the others.
fn flag<'a>(name: &str, arguments: &'a [String]) -> (bool, &'a [String]) {
    match arguments {
        [first, rest @ ..] if first == name => (true, rest),
        all => (false, all),
    }
}

fn run(arguments: &[String]) -> Result<Latencies, String> {
    let (is_gentle, arguments) = flag("--gentle", arguments);
    let (may_miss, arguments) = flag("--may-miss", arguments);
    let numbers: Result<Vec<NonZeroU32>, _> = arguments.iter().map(|argument| argument.parse()).collect();
    let Ok(&[port, connections, rate, seconds, keys, size]) = numbers.as_deref() else {
        return Err("six numbers above 0 are needed: see the top of paced.rs".into());
    };
    let [port, connections, rate, seconds, keys, size] =
        [port, connections, rate, seconds, keys, size].map(NonZeroU32::get);
    let port = u16::try_from(port).map_err(|error| error.to_string())?;
    let reply = [format!("${size}\r\n").as_bytes(), &vec![b'v'; size as usize], b"\r\n"].concat();
    let replies: &[&[u8]] = if may_miss { &[&reply, NULL] } else { &[&reply] };
    let mut connections: Vec<Connection> = (0..connections)
        .map(|_| connect(port))
        .collect::<Result<_, _>>()
        .map_err(|error| error.to_string())?;

    let total = u64::from(rate) * u64::from(seconds);
    let room = || Vec::with_capacity(usize::try_from(total).unwrap_or_default());
    let mut latencies = Latencies { since_due: room(), since_sent: room() };
    let mut random = 1_u64;
    let mut sent = 0;
    let start = Instant::now();
    let end = start + Duration::from_secs(seconds.into()) + PATIENCE;
    while let missing @ 1.. = total - latencies.since_due.len() as u64 {
        let now = Instant::now();
        if now > end {
            return Err(format!("{missing} of {total} replies are missing"));
        }
        while sent < total {
            let due = start + Duration::from_nanos(sent * 1_000_000_000 / u64::from(rate));
            if due > now {
                break;
            }
            let at = usize::try_from(sent).unwrap_or_default() % connections.len();
            connections[at].send(next(&mut random) % u64::from(keys), due)?;
            sent += 1;
        }
        for connection in connections.iter_mut().filter(|connection| !connection.waiting.is_empty()) {
            connection.receive(replies, &mut latencies)?;
        }
        if is_gentle {
            std::thread::sleep(REST);
        }
    }
    Ok(latencies)
}

fn connect(port: u16) -> std::io::Result<Connection> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_nodelay(true)?;
    stream.set_nonblocking(true)?;
    Ok(Connection { stream, waiting: VecDeque::new(), received: Vec::new() })
}

impl Connection {
    fn send(&mut self, key: u64, due: Instant) -> Result<(), String> {
        let request = format!("*2\r\n$3\r\nGET\r\n$16\r\nkey:{key:012}\r\n");
        self.waiting.push_back((due, Instant::now()));
        // A request is short: it fits into the socket's buffer, or the server is far behind.
        match self.stream.write(request.as_bytes()) {
            Ok(written) if written == request.len() => Ok(()),
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error.to_string()),
            _ => Err("the server takes no more requests: the rate is too high for it".into()),
        }
    }

    /// Takes what has come, and notes the latencies of whole replies, each of which has to be one of `replies`.
    fn receive(&mut self, replies: &[&[u8]], latencies: &mut Latencies) -> Result<(), String> {
        let mut buffer = [0; 1 << 14];
        let count = match self.stream.read(&mut buffer) {
            Ok(0) => return Err("the server has closed a connection".into()),
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(error.to_string()),
        };
        let now = Instant::now();
        self.received.extend_from_slice(&buffer[..count]);
        let mut rest = self.received.as_slice();
        while let Some(after) = replies.iter().find_map(|reply| rest.strip_prefix(*reply)) {
            let (due, sent) = self.waiting.pop_front().ok_or("a reply that was not asked for")?;
            latencies.since_due.push(now - due);
            latencies.since_sent.push(now - sent);
            rest = after;
        }
        if !replies.iter().any(|reply| reply.starts_with(rest)) {
            return Err(format!("not the value of a key: {}", String::from_utf8_lossy(rest)));
        }
        self.received = rest.to_vec();
        Ok(())
    }
}

/// The next of some random numbers, by xorshift.
fn next(state: &mut u64) -> u64 {
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    *state
}

fn percentile(sorted: &[Duration], share: f64) -> Duration {
    let rank = (sorted.len() as f64 * share).ceil() as usize;
    sorted[rank.clamp(1, sorted.len()) - 1]
}
