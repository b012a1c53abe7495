//! An engine whose connector has turned itself off: operators see it, and the reason, as long as its process lives. If
//! it says what it serves, it is registered with a contract that has no parts, for which routers expect no blocks.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::sync::watch;
use weft_attach::{
    FrameError, Off, Serving, ServingQuery, ToEngine, ToNode, one_line, recv_with_descriptors, send_with_descriptors,
};
use weft_types::{Contract, EndpointId, EndpointSpec};

use super::{Counted, Shared};
use crate::report::{Attached, refused};

/// Most names of a model that are registered: 64. Engines have a few, and the roster is replicated.
const MODELS_MAX: usize = 64;

/// Pause after the registration was refused, such as while another process of the engine has it.
const REFUSED_PAUSE: Duration = Duration::from_secs(2);

/// Shows the engine until it closes the connection, or the node stops.
pub(super) async fn show(shared: &Shared, mut stream: UnixStream, session: u64, off: Off) {
    let reason = one_line(&off.reason);
    tracing::warn!(endpoint = %off.endpoint, reason, "engine runs without weft");
    shared.engines.insert_off(session, off.endpoint.clone(), reason);
    let _counted = Counted::among(&shared.metrics.off_engines);
    tokio::select! {
        _ = serve(shared, &mut stream, session, &off.endpoint) => {}
        () = shared.stop.cancelled() => {}
    }
    shared.engines.remove(session);
    if let Some(reporter) = &shared.reporter {
        reporter.detach(off.endpoint, session, false).await;
    }
}

/// Asks what the engine serves, which it need not answer, and waits for the end of its process.
async fn serve(
    shared: &Shared,
    stream: &mut UnixStream,
    session: u64,
    endpoint: &EndpointId,
) -> Result<(), FrameError> {
    send_with_descriptors(stream, &ToEngine::ServingQuery(ServingQuery {}).frame(0), &[]).await?;
    let (frame, _) = recv_with_descriptors(stream).await?;
    let Some(ToNode::Serving(serving)) = ToNode::decode(frame.kind, &frame.message)? else {
        return Err(FrameError::Unexpected { kind: frame.kind });
    };
    tokio::select! {
        // The engine sends nothing more.
        _ = stream.read_u8() => Ok(()),
        never = register(shared, session, endpoint, serving) => never,
    }
}

/// Keeps the engine registered, if there is a cluster.
async fn register(shared: &Shared, session: u64, endpoint: &EndpointId, serving: Serving) -> ! {
    let Serving { incarnation, url, models: mut aliases } = serving;
    aliases.truncate(MODELS_MAX);
    let Some(reporter) = shared.reporter.as_ref().filter(|_| !url.is_empty() && !aliases.is_empty()) else {
        std::future::pending::<!>().await
    };
    let contracts = vec![Contract::off(aliases)];
    let key = watch::channel(contracts[0].model_key.clone()).1;
    let spec =
        EndpointSpec { id: endpoint.clone(), incarnation, url, node: Some(shared.node.clone()), ranks: 1, contracts };
    let mut is_logged = false;
    loop {
        let (verdict, mut verdicts) = watch::channel(None);
        reporter
            .attach(Attached { session, spec: spec.clone(), device: Arc::default(), key: key.clone(), verdict })
            .await;
        let reason = refused(&mut verdicts).await;
        if !std::mem::replace(&mut is_logged, true) {
            tracing::info!(%endpoint, reason, "cannot register an engine that runs without weft: retrying");
        }
        tokio::time::sleep(REFUSED_PAUSE).await;
    }
}
