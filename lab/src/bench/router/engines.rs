//! Engines that compute nothing: they answer requests at once or event by event, on one thread of this process.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::Context;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use super::cores::Cores;
use super::http1::Connection;

/// Running engines. Dropping this ends them.
pub(super) struct Engines {
    pub(super) addrs: Vec<SocketAddr>,
    _stop: oneshot::Sender<()>,
}

impl Engines {
    /// Starts `many` engines.
    pub(super) fn start(cores: Cores, many: usize) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let bind = || async { TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await };
        let listeners: Vec<_> =
            (0..many).map(|_| runtime.block_on(bind())).collect::<Result<_, _>>().context("cannot bind an engine")?;
        let addrs = listeners.iter().map(TcpListener::local_addr).collect::<Result<_, _>>()?;
        let (stop, stopped) = oneshot::channel();
        std::thread::spawn(move || {
            cores.pin_ours();
            runtime.block_on(async {
                for listener in listeners {
                    tokio::spawn(accept(listener));
                }
                // This resolves when the sender is dropped.
                let _ = stopped.await;
            });
        });
        Ok(Self { addrs, _stop: stop })
    }
}

async fn accept(listener: TcpListener) {
    while let Ok((socket, _)) = listener.accept().await {
        tokio::spawn(async move {
            // A proxy may close a connection. If it then fails to answer, the client reports that.
            let Ok(connection) = Connection::new(socket) else { return };
            let _ = serve(connection).await;
        });
    }
}

async fn serve(mut connection: Connection) -> std::io::Result<()> {
    while let Some(request) = connection.receive().await? {
        match asked(request.body) {
            _ if request.head.starts_with(b"GET /stream ") => stream(&mut connection, 100, Duration::ZERO).await?,
            _ if request.head.starts_with(b"GET /close ") => {
                return connection.send(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}").await;
            }
            _ if request.head.starts_with(b"GET ") => connection.send(&whole("{}")).await?,
            None => {
                connection
                    .send(&whole(&format!(r#"{{"choices":[{{"text":"{}"}}],{USAGE}}}"#, " lorem".repeat(32))))
                    .await?
            }
            Some((events, pause)) => stream(&mut connection, events, pause).await?,
        }
    }
    Ok(())
}

const USAGE: &str =
    r#""usage":{"prompt_tokens":4000,"completion_tokens":32,"prompt_tokens_details":{"cached_tokens":0}}"#;

/// The stream that a request asks for: the number of events, one per token, and the time between them. 0 events: one,
/// and then silence. `None`: an answer in one piece. The parameters are at the end of the bench's bodies.
fn asked(body: &[u8]) -> Option<(usize, Duration)> {
    let tail = std::str::from_utf8(&body[body.len().saturating_sub(64)..]).ok()?;
    let (_, tail) = tail.trim_end_matches('}').split_once(r#""stream":true,"max_tokens":"#)?;
    let (events, pause_ms) = tail.split_once(r#","pause_ms":"#).unwrap_or((tail, "0"));
    Some((events.parse().ok()?, Duration::from_millis(pause_ms.parse().ok()?)))
}

async fn stream(connection: &mut Connection, events: usize, pause: Duration) -> std::io::Result<()> {
    const HEAD: &str = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n";
    const EVENT: &str = concat!(
        r#"data: {"id":"chatcmpl-1","object":"chat.completion.chunk","created":1700000000,"model":"bench","#,
        r#""choices":[{"index":0,"delta":{"content":" lorem"},"logprobs":null,"finish_reason":null}]}"#
    );
    let event = chunk(&format!("{EVENT}\n\n"));
    let last = format!("{}{}0\r\n\r\n", chunk(&format!("data: {{{USAGE}}}\n\n")), chunk("data: [DONE]\n\n"));
    let mut next = Instant::now();
    connection.send(format!("{HEAD}{event}").as_bytes()).await?;
    if events == 0 {
        // Stay silent until the other side closes the connection.
        return connection.receive().await.map(drop);
    }
    for _ in 1..events {
        if pause.is_zero() {
            // The other streams send an event before this one sends its next.
            yield_now().await;
        } else {
            next += pause;
            sleep_until(next).await;
        }
        connection.send(event.as_bytes()).await?;
    }
    connection.send(last.as_bytes()).await
}

fn chunk(text: &str) -> String {
    format!("{:x}\r\n{text}\r\n", text.len())
}

fn whole(body: &str) -> Vec<u8> {
    let head = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length:";
    format!("{head} {}\r\n\r\n{body}", body.len()).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_and_pace_of_events_are_at_the_end_of_a_body() {
        assert_eq!(asked(br#"{"model":"m","stream":true,"max_tokens":17}"#), Some((17, Duration::ZERO)));
        let paced = br#"{"model":"m","stream":true,"max_tokens":17,"pause_ms":10}"#;
        assert_eq!(asked(paced), Some((17, Duration::from_millis(10))));
        assert_eq!(asked(br#"{"model":"m","stream":false,"max_tokens":17}"#), None);
        assert_eq!(asked(b""), None);
    }
}
