//! Answers one stream: reads the request, checks the peer's role and the limits, and runs the handler.

use std::collections::VecDeque;
use std::future::Future;
use std::slice;
use std::time::Duration;

use bytes::Bytes;
use quinn::{Connection, RecvStream, SendStream};
use tokio::sync::{Semaphore, SemaphorePermit};
use tracing::error;
use weft_transport_proto::{
    BlockRefusal, FETCH_BLOCKS_MAX, Frame, PACKED_SINCE, ProtocolError, Refusal, RefusalCode, Serve, codes,
};
use weft_types::{BlockHash, Role};

use super::{REQUEST_MAX, ServedPeer};
use crate::routes::{Handler, Route};
use crate::subscription::Sink;
use crate::wire::{self, WireError};
use crate::{BlockSource, Compression, Profile};

/// Blocks of a fetch that a slow tier reads at a time: 16. Flash needs several to reach its speed, and works while others are sent.
const LOADED_AHEAD: usize = 16;

/// How long a peer may read none of the blocks that are sent to it before it counts as gone. Otherwise it would keep them
/// pinned, and its place among the fetches, for as long as its process lives. Over TCP, the kernel applies this limit.
pub(crate) const UNREAD_MAX: Duration = Duration::from_secs(4);

/// How a request ended that was not refused.
pub(crate) enum Outcome {
    Ok,
    /// The caller was gone before the answer was complete.
    Gone,
}

/// Destination of a fetch's blocks: a QUIC stream or a TCP connection.
pub(crate) trait BlockWriter: Send {
    /// Bytes of a fetch that are accepted at once, however slow the link is. The time for them says nothing about it.
    const BUFFER_BYTES: u64;

    /// Sends `bytes`, or buffers them until [`BlockWriter::flush`]. Returns `false` if the peer is gone.
    fn send(&mut self, bytes: Bytes) -> impl Future<Output = bool> + Send;

    /// Sends all buffered bytes. Returns `false` if the peer is gone.
    fn flush(&mut self) -> impl Future<Output = bool> + Send;

    /// Resolves when the peer is gone.
    fn gone(&mut self) -> impl Future<Output = ()> + Send;
}

/// The QUIC stream of a fetch.
struct BlockStream {
    send: SendStream,
    connection: Connection,
    /// How often the peer had raised the connection's limit when this stream was last blocked for [`UNREAD_MAX`].
    raised: u64,
}

impl BlockStream {
    /// Whether the peer has read from any stream of the connection since the last call: it raises the connection's limit
    /// as it reads. Then this stream may only be waiting for its turn.
    fn is_read(&mut self) -> bool {
        let raised = self.connection.stats().frame_rx.max_data;
        std::mem::replace(&mut self.raised, raised) != raised
    }
}

impl BlockWriter for BlockStream {
    const BUFFER_BYTES: u64 = Profile::Bulk.windows().0 as u64;

    async fn send(&mut self, mut bytes: Bytes) -> bool {
        while !bytes.is_empty() {
            // Resolves as soon as some of the bytes are taken.
            let writing = self.send.write_chunks(slice::from_mut(&mut bytes));
            let goes_on = match tokio::time::timeout(UNREAD_MAX, writing).await {
                Ok(written) => written.is_ok(),
                Err(_) => self.is_read(),
            };
            if !goes_on {
                let _ = self.send.reset(codes::TORN.into());
                return false;
            }
        }
        true
    }

    async fn flush(&mut self) -> bool {
        true
    }

    async fn gone(&mut self) {
        let _ = self.send.stopped().await;
    }
}

impl ServedPeer {
    /// Answers a stream.
    ///
    /// # Errors
    /// The peer broke the protocol; the stream is reset.
    pub(super) async fn answer(
        &self,
        connection: Connection,
        mut send: SendStream,
        mut recv: RecvStream,
    ) -> Result<(), ProtocolError> {
        let answered = tokio::time::timeout(REQUEST_MAX, wire::read_frame(&mut recv)).await;
        let frame = match answered {
            Ok(Ok(frame)) => frame,
            Ok(Err(WireError::Protocol(fault))) => return broken(&mut send, &mut recv, fault),
            Ok(Err(WireError::Gone(_))) | Err(_) => return Ok(()),
        };
        match frame {
            Frame::Call { method, len } => self.call(send, recv, method, len).await,
            Frame::Subscribe { method, len } => self.subscribe(send, recv, method, len).await,
            Frame::Fetch { blocks, block_bytes } => self.fetch(connection, send, recv, blocks, block_bytes).await,
            other => {
                let fault = ProtocolError::UnexpectedFrame { expected: "Call, Subscribe or Fetch", got: other.kind() };
                return broken(&mut send, &mut recv, fault);
            }
        }
        Ok(())
    }

    async fn call(&self, mut send: SendStream, mut recv: RecvStream, method: u16, len: u64) {
        let answering = async {
            let _room = self.room(&self.server.calls, "calls")?;
            let route = self.route(method)?;
            let Handler::Call(handler) = &route.handler else { return Err(wrong_kind(route, "subscribe to")) };
            let body = request(&mut recv, route.name, len, route.request_bytes_max).await?;
            handler(self.peer.clone(), &body).await
        };
        let outcome = match unless_gone(send.stopped(), answering).await {
            None => Ok(Outcome::Gone),
            Some(Ok(response)) => reply(&mut send, response.into()).await,
            Some(Err(refusal)) => {
                refuse(&mut send, &refusal).await;
                Err(refusal)
            }
        };
        self.count("call", &outcome);
    }

    async fn subscribe(&self, send: SendStream, mut recv: RecvStream, method: u16, len: u64) {
        let outcome = self.subscribed(send, &mut recv, method, len).await;
        self.count("subscribe", &outcome);
    }

    async fn subscribed(
        &self,
        mut send: SendStream,
        recv: &mut RecvStream,
        method: u16,
        len: u64,
    ) -> Result<Outcome, Refusal> {
        let opening = async {
            let room = self.room(&self.server.subscriptions, "subscriptions")?;
            let route = self.route(method)?;
            let Handler::Subscription(handler) = &route.handler else { return Err(wrong_kind(route, "call")) };
            Ok((room, handler, request(recv, route.name, len, route.request_bytes_max).await?))
        };
        let (_room, handler, body) = match unless_gone(send.stopped(), opening).await {
            None => return Ok(Outcome::Gone),
            Some(Ok(opened)) => opened,
            Some(Err(refusal)) => return refused(send, refusal).await,
        };
        if wire::write(&mut send, Frame::Accept, Bytes::new()).await.is_err() {
            return Ok(Outcome::Gone);
        }
        let stopped = send.stopped();
        let (handling, back) = match handler(self.peer.clone(), &body, Sink::Stream(send)) {
            Ok(begun) => begun,
            Err((sink, refusal)) => return refused(stream(sink), refusal).await,
        };
        // The stream is not returned if an item was only partly sent.
        let ending = async { (handling.await, back.await) };
        match unless_gone(stopped, ending).await {
            None | Some((Ok(()), Err(_))) => Ok(Outcome::Gone),
            Some((Err(refusal), Err(_))) => Err(refusal),
            Some((Err(refusal), Ok(sink))) => refused(stream(sink), refusal).await,
            Some((Ok(()), Ok(sink))) => {
                let mut send = stream(sink);
                let written = wire::write(&mut send, Frame::Done, Bytes::new()).await;
                Ok(ended(&mut send, written.is_ok()))
            }
        }
    }

    async fn fetch(
        &self,
        connection: Connection,
        send: SendStream,
        mut recv: RecvStream,
        blocks: u32,
        block_bytes: u64,
    ) {
        let opening = async {
            let served = self.admit_fetch()?;
            let len = u64::from(blocks) * BlockHash::LEN as u64;
            let hashes = request(&mut recv, "fetch", len, FETCH_BLOCKS_MAX * BlockHash::LEN).await?;
            Ok((served, session(blocks, block_bytes, hashes)?))
        };
        let outcome = match unless_gone(send.stopped(), opening).await {
            None => Ok(Outcome::Gone),
            Some(Ok(((_room, source), session))) => {
                let mut out = BlockStream { send, connection, raised: 0 };
                match self.send_blocks(&mut out, session, source).await {
                    Outcome::Ok => Ok(ended(&mut out.send, true)),
                    Outcome::Gone => Ok(Outcome::Gone),
                }
            }
            Some(Err(refusal)) => refused(send, refusal).await,
        };
        self.count("fetch", &outcome);
    }

    /// Checks the peer's role and the limit on fetches. Returns a permit, and the source of the blocks.
    pub(crate) fn admit_fetch(&self) -> Result<(SemaphorePermit<'_>, &dyn BlockSource), Refusal> {
        let room = self.room(&self.server.fetches, "fetches")?;
        let Some(route) = &self.server.routes.blocks else {
            return Err(Refusal::new(RefusalCode::UnknownMethod, "this process serves no blocks"));
        };
        self.allow("fetch", route.roles)?;
        Ok((room, &*route.source))
    }

    /// Sends each requested block, or the reason why it cannot be sent.
    pub(crate) async fn send_blocks<W: BlockWriter>(
        &self,
        out: &mut W,
        mut session: Serve,
        source: &dyn BlockSource,
    ) -> Outcome {
        let mut accepted = 0;
        let mut ahead = VecDeque::new();
        while let Some(block) = session.poll_wanted() {
            let mut read = source.read(&self.peer, &block, session.block_bytes());
            if matches!(read, Err(BlockRefusal::Gone)) {
                if !out.flush().await {
                    return Outcome::Gone;
                }
                let further = session.remaining().take(LOADED_AHEAD).skip(ahead.len());
                ahead.extend(further.map(|block| source.load_ahead(&block, session.block_bytes())));
                let loading = ahead[0].take().unwrap_or_else(|| source.load(&self.peer, &block, session.block_bytes()));
                let Some(loaded) = unless_gone(out.gone(), loading).await else { return Outcome::Gone };
                read = loaded;
            }
            ahead.pop_front();
            let is_timed = accepted >= W::BUFFER_BYTES;
            let compresses = self.compresses(is_timed);
            session.set_compresses(compresses);
            let is_there = read.is_ok();
            let handled = session.handle_block(read.map(|block| (block.bytes, block.checksum)));
            if let Err(fault) = &handled {
                error!(peer = %self.peer, "{fault}; reported to the peer as a different layout");
            }
            let sending = self.server.shares.begin();
            let mut sent = 0;
            while let Some(bytes) = session.poll_transmit() {
                sent += bytes.len() as u64;
                if !out.send(bytes).await {
                    return Outcome::Gone;
                }
            }
            accepted += sent;
            if !is_there || handled.is_err() {
                continue;
            }
            if is_timed {
                self.link.lock().sent(session.block_bytes(), sending.took());
            }
            if compresses {
                self.server.core.metrics.compressed(session.block_bytes(), sent);
            }
        }
        if out.flush().await { Outcome::Ok } else { Outcome::Gone }
    }

    /// Whether to compress the next block for this peer.
    fn compresses(&self, is_timed: bool) -> bool {
        self.version >= PACKED_SINCE
            && match self.server.core.tuning.compression {
                Compression::Measured => self.link.lock().compresses(is_timed),
                Compression::Always => true,
                Compression::Never => false,
            }
    }

    fn route(&self, method: u16) -> Result<&Route, Refusal> {
        let unknown = || {
            let message = format!("unknown method {method}: the caller is of a later release, or uses a wrong address");
            Refusal::new(RefusalCode::UnknownMethod, message)
        };
        let route = self.server.routes.methods.get(&method).ok_or_else(unknown)?;
        self.allow(route.name, route.roles)?;
        Ok(route)
    }

    fn allow(&self, what: &str, roles: &[Role]) -> Result<(), Refusal> {
        if roles.contains(&self.peer.role) {
            return Ok(());
        }
        let allowed: Vec<_> = roles.iter().map(|role| role.as_str()).collect();
        let message = format!(
            "{} may not request {what}: expected a certificate for role {}, issued with `weft certs issue`",
            self.peer,
            allowed.join(" or "),
        );
        let refusal = Refusal::new(RefusalCode::Forbidden, message);
        self.server.core.refusals.refused_request(self.addr, &self.peer, &refusal);
        Err(refusal)
    }

    fn room<'a>(&self, semaphore: &'a Semaphore, what: &str) -> Result<SemaphorePermit<'a>, Refusal> {
        semaphore.try_acquire().map_err(|_| {
            let message = format!("too many {what} at the same time: try again later, or another peer");
            Refusal::new(RefusalCode::Overloaded, message)
        })
    }

    pub(crate) fn count(&self, kind: &str, outcome: &Result<Outcome, Refusal>) {
        let word = match outcome {
            Ok(Outcome::Ok) => "ok",
            Ok(Outcome::Gone) => "gone",
            Err(refusal) => refusal.code.as_str(),
        };
        self.server.core.metrics.served.with_label_values(&[kind, word]).inc();
    }
}

/// Begins to answer a fetch whose request has arrived.
pub(crate) fn session(blocks: u32, block_bytes: u64, hashes: Vec<u8>) -> Result<Serve, Refusal> {
    let session = Serve::new(blocks, block_bytes, hashes.into());
    session.map_err(|error| Refusal::new(RefusalCode::BadRequest, error.to_string()))
}

/// Reads a request's body. Fails if it is too long, or does not arrive within [`REQUEST_MAX`].
async fn request(recv: &mut RecvStream, what: &'static str, len: u64, max: usize) -> Result<Vec<u8>, Refusal> {
    let bad = |message: String| Refusal::new(RefusalCode::BadRequest, message);
    let read = tokio::time::timeout(REQUEST_MAX, wire::read_body(recv, "request", len, max)).await;
    let body = read.map_err(|_| bad(format!("{what}: the request did not arrive within {REQUEST_MAX:?}")))?;
    body.map_err(|error| bad(format!("{what}: {error}")))
}

/// Runs `work`. If the caller is gone first, drops it and returns `None`.
async fn unless_gone<T>(gone: impl Future, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        done = work => Some(done),
        _ = gone => None,
    }
}

async fn reply(send: &mut SendStream, response: Bytes) -> Result<Outcome, Refusal> {
    let written = wire::write(send, Frame::Reply { len: response.len() as u64 }, response).await;
    Ok(ended(send, written.is_ok()))
}

async fn refused(mut send: SendStream, refusal: Refusal) -> Result<Outcome, Refusal> {
    refuse(&mut send, &refusal).await;
    Err(refusal)
}

async fn refuse(send: &mut SendStream, refusal: &Refusal) {
    let text = Bytes::copy_from_slice(refusal.wire_text().as_bytes());
    let written = wire::write(send, Frame::Refuse { code: refusal.code, len: text.len() as u64 }, text).await;
    ended(send, written.is_ok());
}

/// The QUIC stream of a subscription.
fn stream(sink: Sink) -> SendStream {
    match sink {
        Sink::Stream(send) => send,
        #[cfg(feature = "testing")]
        Sink::Memory(_) => unreachable!("this server's subscriptions are on streams"),
    }
}

fn ended(send: &mut SendStream, written: bool) -> Outcome {
    if written && send.finish().is_ok() { Outcome::Ok } else { Outcome::Gone }
}

fn broken(send: &mut SendStream, recv: &mut RecvStream, fault: ProtocolError) -> Result<(), ProtocolError> {
    let _ = send.reset(codes::PROTOCOL.into());
    let _ = recv.stop(codes::PROTOCOL.into());
    Err(fault)
}

fn wrong_kind(route: &Route, instead: &str) -> Refusal {
    Refusal::new(RefusalCode::BadRequest, format!("{}: this is a method to {instead}", route.name))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use prometheus::Registry;
    use weft_service::certs::Ca;
    use weft_transport_proto::VersionRange;
    use weft_types::Checksum;

    use super::*;
    use crate::{BlockBytes, BlockSink, Fabric, FetchRequest, Identity, Metrics, Peer, Routes, Target, Tuning};

    const LEN: usize = 1 << 20;

    /// A source of zeros, which shrink, and a sink that counts complete blocks.
    #[derive(Default)]
    struct Zeros(usize);

    impl BlockSource for Zeros {
        fn read(&self, _: &Peer, _: &BlockHash, _: u64) -> Result<BlockBytes, BlockRefusal> {
            let bytes = Bytes::from(vec![0; LEN]);
            Ok(BlockBytes { checksum: Checksum::of(&bytes), bytes })
        }
    }

    impl BlockSink for Zeros {
        fn chunk(&mut self, _: usize, _: u64, _: &[u8]) {}
        fn complete(&mut self, _: usize, _: Checksum) {
            self.0 += 1;
        }
        fn refused(&mut self, _: usize, _: BlockRefusal) {}
    }

    /// Fetches a block between releases that speak up to these versions. Returns how many bytes were compressed.
    async fn compressed(server_speaks: u16, client_speaks: u16, way: Tuning) -> u64 {
        let ca = Ca::create("test").unwrap();
        let bind = |name, newest, tuning: Tuning| {
            let issued = ca.issue("node", name, 1).unwrap();
            let identity = Identity::from_pem(&issued.cert, &issued.key, ca.cert_pem()).unwrap();
            let metrics = Metrics::register(&Registry::new());
            let versions = VersionRange::new(1, newest).unwrap();
            // As in tests/fabric: there, no outgoing connection uses the TCP port.
            let addr = "127.0.0.2:0".parse().unwrap();
            let fabric = Fabric::bind_speaking(versions, addr, tuning, (&identity).into(), metrics.clone());
            (fabric.unwrap(), metrics)
        };
        let (server, served) = bind("n1", server_speaks, way.compressing(Compression::Always));
        server.serve(Routes::new().blocks(&[Role::Node], Arc::new(Zeros::default())));
        let (client, _) = bind("n2", client_speaks, way);
        let to = Target { addr: server.local_addr(), role: Role::Node, name: None };
        let blocks = vec![BlockHash::from_bytes([1; BlockHash::LEN])];
        let request = FetchRequest { blocks, block_bytes: LEN as u64, silence_max: Duration::MAX };
        let mut sink = Zeros::default();
        client.fetch(&to, request, &mut sink, Duration::from_secs(20)).await.unwrap();
        assert_eq!(sink.0, 1);
        served.compressed.plain.get()
    }

    #[tokio::test]
    async fn only_peers_that_understand_it_get_compressed_blocks() {
        for way in [Tuning::from(Profile::Bulk), Tuning::from(Profile::Bulk).without_tcp()] {
            assert_eq!(compressed(2, 2, way).await, LEN as u64);
            assert_eq!((compressed(2, 1, way).await, compressed(1, 2, way).await), (0, 0));
        }
    }
}
