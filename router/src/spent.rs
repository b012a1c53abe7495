//! Keeps the body of an answer until hyper has written its last bytes.
//!
//! hyper drops a body before it writes the last bytes of it. But a request ends when its answer's body is dropped: then
//! it is counted, logged and learnt from, and the client would wait for all that.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

/// Holds the body that hyper dropped last on one connection. A connection answers one request after the other, so that
/// there is only one.
#[derive(Debug)]
pub(crate) struct Spent<B>(Mutex<Option<B>>);

/// A body that moves to [`Spent`] when it is dropped.
#[derive(Debug)]
pub(crate) struct Lent<B> {
    /// `None` once it has moved.
    body: Option<B>,
    spent: Arc<Spent<B>>,
}

impl<B> Spent<B> {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(None)))
    }

    /// Wraps a body for hyper.
    pub(crate) fn lend(self: &Arc<Self>, body: B) -> Lent<B> {
        Lent { body: Some(body), spent: Arc::clone(self) }
    }

    /// Drops the body that is held, after hyper has had its turn to write.
    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }
}

impl<B: Body + Unpin> Body for Lent<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        match &mut self.body {
            Some(body) => Pin::new(body).poll_frame(cx),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(B::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(SizeHint::default, B::size_hint)
    }
}

impl<B> Drop for Lent<B> {
    fn drop(&mut self) {
        *self.spent.0.lock() = self.body.take();
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::ready;
    use std::pin::pin;

    use bytes::Bytes;
    use futures_util::FutureExt;
    use http::{Request, Response};
    use http_body_util::{BodyExt, Full};
    use hyper::body::Incoming;
    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn a_body_is_there_until_its_last_bytes_are_written() {
        let spent = Spent::new();
        let alive = Arc::new(());
        let service = service_fn(|_: Request<Incoming>| {
            let its = Arc::clone(&alive);
            let body = Full::new(Bytes::from_static(b"all of it")).map_frame(move |frame| {
                let _ = &its;
                frame
            });
            ready(Ok::<_, Infallible>(Response::new(spent.lend(body))))
        });
        let (mut client, socket) = duplex(1024);
        client.write_all(b"GET / HTTP/1.1\r\nhost: r\r\n\r\n").await.unwrap();
        let mut connection = pin!(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
        assert!(connection.as_mut().now_or_never().is_none(), "it waits for the next request");
        let mut answer = [0; 1024];
        let length = client.read(&mut answer).await.unwrap();
        assert!(answer[..length].ends_with(b"all of it\r\n0\r\n\r\n"));
        assert_eq!(Arc::strong_count(&alive), 2);
        spent.clear();
        assert_eq!(Arc::strong_count(&alive), 1);
    }
}
