//! Connects by TLS at a steady rate: each client makes a whole handshake, sends one PING, reads the answer and goes.
//!
//! usage: newcomers PORT CLIENTS_PER_SECOND SECONDS
//!
//! Prints how many clients have come. To leave the processor to the server, clients do not check who it is.

#![expect(clippy::disallowed_methods, reason = "it measures a server, and is no part of one")]

use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpStream},
    process::ExitCode,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme, StreamOwned,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::ring,
    pki_types::{CertificateDer, ServerName, UnixTime},
};

/// Clients at the same time.
const AT_A_TIME: u32 = 10;

/// How long a client waits for the server.
const PATIENCE: Duration = Duration::from_secs(10);

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match run(&arguments) {
        Ok(count) => {
            println!("{count}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("newcomers: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns how many clients have come.
fn run(arguments: &[String]) -> io::Result<u32> {
    let number = |at: usize| arguments.get(at).and_then(|argument| argument.parse::<u32>().ok());
    let (Some(port), Some(rate @ 1..), Some(seconds)) = (number(0), number(1), number(2)) else {
        return Err(io::Error::other("three numbers are needed: see the top of its source"));
    };
    let port = u16::try_from(port).map_err(io::Error::other)?;
    #[expect(deprecated, reason = "the server, too, goes by the algorithms of this crate")]
    let mut provider = ring::default_provider();
    // The one that costs both sides least.
    provider.kx_groups = vec![ring::kx_group::X25519];
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Anybody))
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    let config = Arc::new(config);
    let start = Instant::now();
    let end = start + Duration::from_secs(seconds.into());
    let come = |first: u32| {
        let mut count = 0;
        for number in (first..).step_by(AT_A_TIME as usize) {
            let due = start + Duration::from_secs(1) * number / rate;
            if due.max(Instant::now()) >= end {
                break;
            }
            thread::sleep(due.saturating_duration_since(Instant::now()));
            visit(port, &config)?;
            count += 1;
        }
        Ok(count)
    };
    thread::scope(|scope| {
        let clients: Vec<_> = (0..AT_A_TIME).map(|first| scope.spawn(move || come(first))).collect();
        let failed = |_| io::Error::other("a client has failed");
        clients.into_iter().map(|client| client.join().map_err(failed)?).sum()
    })
}

fn visit(port: u16, config: &Arc<ClientConfig>) -> io::Result<()> {
    let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    let name = ServerName::IpAddress(Ipv4Addr::LOCALHOST.into());
    let client = ClientConnection::new(Arc::clone(config), name).map_err(io::Error::other)?;
    let mut stream = StreamOwned::new(client, socket);
    stream.write_all(b"PING\r\n")?;
    let mut reply = [0; 7];
    stream.read_exact(&mut reply)?;
    if reply == *b"+PONG\r\n" { Ok(()) } else { Err(io::Error::other("the server does not answer PING")) }
}

/// Takes each server for the right one.
#[derive(Debug)]
struct Anybody;

impl ServerCertVerifier for Anybody {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}
