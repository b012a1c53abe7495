//! A load balancer, as deployments have one before several routers: each connection goes to the next router that
//! accepts it.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// A router that does not accept a connection within this time is skipped.
const TAKEN_WITHIN: Duration = Duration::from_secs(1);

/// A running load balancer. Dropping it stops it.
#[derive(Debug)]
pub(crate) struct Balancer {
    addr: SocketAddr,
    accepting: JoinHandle<()>,
}

impl Balancer {
    /// Starts the balancer on a free port of loopback.
    ///
    /// # Errors
    /// There is no free port.
    pub(crate) async fn start(routers: Vec<SocketAddr>) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let addr = listener.local_addr()?;
        let accepting = tokio::spawn(async move {
            for first in (0..routers.len()).cycle() {
                let Ok((client, _)) = listener.accept().await else { continue };
                let mut order = routers.clone();
                order.rotate_left(first);
                tokio::spawn(pass(client, order));
            }
        });
        Ok(Self { addr, accepting })
    }

    /// Base URL.
    #[must_use]
    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.addr)
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn pass(mut client: TcpStream, routers: Vec<SocketAddr>) {
    for router in routers {
        if let Ok(Ok(mut taken)) = timeout(TAKEN_WITHIN, TcpStream::connect(router)).await {
            let _ = client.set_nodelay(true).and_then(|()| taken.set_nodelay(true));
            // If the router's connection breaks, so does the client's.
            let _ = copy_bidirectional(&mut client, &mut taken).await;
            return;
        }
    }
}
