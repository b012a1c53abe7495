//! Memory that an idle stream takes: each client gets a first event, and then the engine is silent.

use std::net::SocketAddr;

use anyhow::{Context, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::cores::Cores;

/// Number of streams in a full run: fewer than a router accepts.
const STREAMS_MAX: usize = 10_000;
/// Number of streams with `--quick`.
const STREAMS_QUICK: usize = 2_000;
/// File descriptors that a process needs besides those of streams.
const SPARE: usize = 200;
/// Clients that connect concurrently.
const CONNECTING: usize = 64;

/// Number of streams that the limit on file descriptors allows: the router has two connections per stream, and so has
/// this process, as client and as engine.
pub(super) fn count(quick: bool) -> usize {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // If the limit cannot be raised, the current one counts.
    let _ = setrlimit(Resource::Nofile, limit);
    let descriptors = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
    let possible = descriptors.map_or(STREAMS_MAX, |descriptors| descriptors.saturating_sub(SPARE) / 2);
    possible.min(if quick { STREAMS_QUICK } else { STREAMS_MAX })
}

/// Opens `many` streams at `addr`, and returns by how many bytes each makes the process there grow.
pub(super) fn bytes_each(
    cores: Cores,
    addr: SocketAddr,
    many: usize,
    resident: impl Fn() -> anyhow::Result<u64> + Send,
) -> anyhow::Result<f64> {
    let opened = move || {
        cores.pin_ours();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let before = resident()?;
            let opening = stream::iter(0..many).map(|number| open(addr, number)).buffer_unordered(CONNECTING);
            let streams: Vec<TcpStream> = opening.try_collect().await?;
            let more = resident()?.saturating_sub(before);
            anyhow::Ok(more as f64 / streams.len().max(1) as f64)
        })
    };
    std::thread::scope(|threads| threads.spawn(opened).join())
        .unwrap_or_else(|_| anyhow::bail!("the thread that opens streams panicked"))
}

/// Opens a stream, and waits for its first event.
async fn open(addr: SocketAddr, number: usize) -> anyhow::Result<TcpStream> {
    let body = format!(
        r#"{{"model":"bench","messages":[{{"role":"user","content":"question {number}"}}],"stream":true,"max_tokens":0}}"#
    );
    let head = "POST /v1/chat/completions HTTP/1.1\r\nhost: bench\r\ncontent-type: application/json\r\ncontent-length:";
    let mut socket = TcpStream::connect(addr).await.with_context(|| format!("cannot connect stream {number}"))?;
    socket.write_all(format!("{head} {}\r\n\r\n{body}", body.len()).as_bytes()).await?;
    let mut answer = Vec::with_capacity(1 << 10);
    while !answer.windows(2).any(|bytes| bytes == b"\n\n") {
        let read = socket.read_buf(&mut answer).await.with_context(|| format!("stream {number} broke off"))?;
        ensure!(read > 0, "stream {number} was closed after: {}", String::from_utf8_lossy(&answer));
    }
    ensure!(answer.starts_with(b"HTTP/1.1 200"), "stream {number} got: {}", String::from_utf8_lossy(&answer));
    Ok(socket)
}
