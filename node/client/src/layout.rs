//! Asks the node which of two layouts an engine's deployment uses.

use std::path::Path;
use std::time::Duration;

use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};
use weft_attach::{ChooseLayout, ToEngine, ToNode, recv_with_descriptors, send_with_descriptors};

/// Longest wait for a node that restarts.
const CONNECTED_WITHIN: Duration = Duration::from_secs(5);
const CONNECT_PAUSE: Duration = Duration::from_millis(100);

/// Longest wait for its answer, for which it asks metadata, the other nodes and the bucket.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);

/// Whether the engine should use the newest layout; `None` if no node says, as none of an earlier release does.
pub async fn chooses_newest(socket: &Path, contracts: ChooseLayout) -> Option<bool> {
    let connecting = async {
        loop {
            match UnixStream::connect(socket).await {
                Ok(stream) => return stream,
                Err(_) => sleep(CONNECT_PAUSE).await,
            }
        }
    };
    let mut stream = timeout(CONNECTED_WITHIN, connecting).await.ok()?;
    send_with_descriptors(&mut stream, &ToNode::ChooseLayout(contracts).frame(1), &[]).await.ok()?;
    let (frame, _) = timeout(ANSWERED_WITHIN, recv_with_descriptors(&mut stream)).await.ok()?.ok()?;
    match ToEngine::decode(frame.kind, &frame.message).ok()?? {
        ToEngine::ChosenLayout(chosen) => Some(chosen.is_newest),
        _ => None,
    }
}
