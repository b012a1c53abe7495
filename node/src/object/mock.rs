//! A provider of object storage for tests: an HTTP server on loopback that answers as a function says.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;

/// A request without its body.
pub(super) struct Request {
    /// Path and query.
    pub(super) path: String,
    /// All headers, in lower case, one per line.
    pub(super) headers: String,
}

/// The server, until dropped.
pub(super) struct Mock {
    addr: SocketAddr,
    serving: AbortHandle,
}

/// Installs the crypto provider that clients need, as opening a bucket does.
pub(super) fn install_crypto() {
    // Another test may have done so.
    drop(weft_service::tls::provider().install_default());
}

impl Mock {
    /// `answer` returns the status and the body.
    pub(super) async fn start(answer: impl Fn(&Request) -> (u16, String) + Send + Sync + 'static) -> Self {
        install_crypto();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let answer = Arc::new(answer);
        let serve = async move {
            while let Ok((connection, _)) = listener.accept().await {
                let answer = Arc::clone(&answer);
                tokio::spawn(async move {
                    // The client may close the connection at any time.
                    let _ = serve(connection, &*answer).await;
                });
            }
        };
        Self { addr, serving: tokio::spawn(serve).abort_handle() }
    }

    /// Its URL, without a slash at the end.
    pub(super) fn url(&self) -> String {
        format!("http://{}", self.addr)
    }
}

impl Drop for Mock {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

async fn serve(
    connection: TcpStream,
    answer: &(dyn Fn(&Request) -> (u16, String) + Send + Sync),
) -> std::io::Result<()> {
    let mut connection = BufReader::new(connection);
    let mut first = String::new();
    connection.read_line(&mut first).await?;
    let mut request = Request { path: first.split(' ').nth(1).unwrap_or_default().to_owned(), headers: String::new() };
    loop {
        let mut line = String::new();
        connection.read_line(&mut line).await?;
        if line.trim().is_empty() {
            break;
        }
        request.headers += &line.to_lowercase();
    }
    let (status, body) = answer(&request);
    let head = format!("HTTP/1.1 {status} mock\r\ncontent-length: {}\r\nconnection: close\r\n\r\n", body.len());
    connection.write_all((head + &body).as_bytes()).await?;
    connection.flush().await
}
