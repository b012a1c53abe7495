//! The limit of a link between two hosts: bytes over TCP, without encryption, checksums or blocks. The same port gives the
//! other host its certificate for the run.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use tokio::net::TcpSocket;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// The one byte that a client sends.
const WANTS_GREETING: u8 = b'G';
const WANTS_BYTES: u8 = b'B';

/// Connections served at a time, each by a thread. Further ones are closed.
const CONNECTIONS_MAX: usize = 256;
/// Longest wait for the other host.
const PATIENCE: Duration = Duration::from_secs(5);
/// Bytes of one write or read. They stay in the processor's cache, so that the link is the limit.
const BUFFER_BYTES: usize = 1 << 20;
const GREETING_BYTES_MAX: u64 = 64 << 10;

/// Serves `greeting` or endless bytes at an address, until the process ends.
pub(super) fn serve(addr: SocketAddr, greeting: Arc<[u8]>) -> anyhow::Result<()> {
    let listener = TcpListener::bind(addr).with_context(|| format!("cannot listen at {addr}"))?;
    let seats = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            if let Ok(seat) = Arc::clone(&seats).try_acquire_owned() {
                let greeting = Arc::clone(&greeting);
                // An error is how each stream of bytes ends.
                thread::spawn(move || drop((answer(stream, &greeting), seat)));
            }
        }
    });
    Ok(())
}

fn answer(mut stream: TcpStream, greeting: &[u8]) -> io::Result<()> {
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.set_write_timeout(Some(PATIENCE))?;
    let mut wanted = [0];
    stream.read_exact(&mut wanted)?;
    let bytes = vec![1; BUFFER_BYTES];
    match wanted {
        [WANTS_BYTES] => loop {
            stream.write_all(&bytes)?;
        },
        _ => stream.write_all(greeting),
    }
}

/// The greeting of the host that listens at `addr`.
pub(super) async fn greeting(from: IpAddr, addr: SocketAddr) -> anyhow::Result<Vec<u8>> {
    let stream = connect(from, addr, WANTS_GREETING).await?;
    spawn_blocking(move || {
        let mut greeting = Vec::new();
        stream.take(GREETING_BYTES_MAX).read_to_end(&mut greeting)?;
        Ok(greeting)
    })
    .await?
}

/// Bytes a second over one connection for each of these pairs of addresses, all at the same time.
pub(super) async fn bytes_per_s(pairs: &[(IpAddr, SocketAddr)], time: Duration) -> anyhow::Result<f64> {
    let mut streams = Vec::new();
    for (from, addr) in pairs {
        streams.push(connect(*from, *addr, WANTS_BYTES).await?);
    }
    let began = Instant::now();
    let read = move |mut stream: TcpStream| {
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut bytes = 0;
        while began.elapsed() < time {
            bytes += stream.read(&mut buffer)?;
        }
        io::Result::Ok(bytes)
    };
    let reading: Vec<_> = streams.into_iter().map(|stream| spawn_blocking(move || read(stream))).collect();
    let mut bytes = 0;
    for stream in reading {
        bytes += stream.await?.context("plain TCP from the other host has stopped")?;
    }
    Ok(bytes as f64 / began.elapsed().as_secs_f64())
}

async fn connect(from: IpAddr, addr: SocketAddr, wanted: u8) -> anyhow::Result<TcpStream> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.bind((from, 0).into())?;
    let connected =
        timeout(PATIENCE, socket.connect(addr)).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let advice = "run `weft bench transfer --listen` there first, and let its port and the next one through firewalls";
    let mut stream = connected.map_err(|error| anyhow!("cannot connect to {addr} ({error}): {advice}"))?.into_std()?;
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(&[wanted])?;
    Ok(stream)
}
