//! Tells the node that an engine of its host runs without weft, so that operators see it and the reason.

use std::path::PathBuf;
use std::time::Duration;

use tokio::net::UnixStream;
use weft_attach::{FrameError, Kind, Off, Serving, ToNode, recv_with_descriptors, send_with_descriptors};
use weft_types::EndpointId;

/// Wait before the next attempt, if there is no node, or it has ended.
const AGAIN_AFTER: Duration = Duration::from_secs(2);

/// Reports the engine to the node at `socket`, and to each later one, until the future is dropped. With `serving`,
/// the node registers it in the cluster.
pub async fn report_off(socket: PathBuf, endpoint: EndpointId, reason: String, serving: Option<Serving>) {
    let off = ToNode::Off(Off { endpoint, reason });
    let serving = serving.map(ToNode::Serving);
    loop {
        if let Err(error) = report(&socket, &off, serving.as_ref()).await {
            tracing::debug!(%error, "cannot tell the node that this engine runs without weft");
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

/// Reports the engine, and waits for the end of the connection.
async fn report(socket: &PathBuf, off: &ToNode, serving: Option<&ToNode>) -> Result<(), FrameError> {
    let mut stream = UnixStream::connect(socket).await?;
    send_with_descriptors(&mut stream, &off.frame(0), &[]).await?;
    loop {
        let (frame, _) = recv_with_descriptors(&mut stream).await?;
        if let Some(serving) = serving.filter(|_| frame.kind == Kind::ServingQuery as u16) {
            send_with_descriptors(&mut stream, &serving.frame(0), &[]).await?;
        }
    }
}
