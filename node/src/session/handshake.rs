//! The handshake: which engine (or further rank of one) connects, whether it is admitted, and which region it gets.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use weft_attach::{
    AttachmentId, ChosenLayout, FrameError, PeerProcess, Refused, ToEngine, ToNode, VERSION, Welcome,
    recv_with_descriptors, send_with_descriptors,
};
use weft_types::{Contract, EndpointId, EndpointSpec, HitRule, PartId};

use super::identity::SessionIdentity;
use super::refusals::Refusal;
use super::requests::Engine;
use super::{Attachment, Counted, HELLO_WAIT, SessionError, Shared};
use crate::arenas::{ArenaError, ArenaLease};
use crate::report::{Attached, DeviceHeld};

/// Longest wait for metadata to list the endpoint. If metadata cannot be reached, the engine is admitted, and refused
/// later if need be.
const VERDICT_WAIT: Duration = Duration::from_secs(2);

/// Longest wait for memory that others have to let go of. They do so within a fraction of a second, unless they still
/// read from it, or have registered much of it with a GPU: then this engine asks again. So it does if the kernel takes
/// longer to free the memory.
const DIVIDED_WITHIN: Duration = Duration::from_secs(2);

/// Interval for checking whether they have.
const DIVIDED_PAUSE: Duration = Duration::from_millis(20);

/// Admits an engine. `None` if it was refused and told why.
pub(super) async fn perform(
    shared: &Arc<Shared>,
    stream: &mut UnixStream,
    id: AttachmentId,
) -> Result<Option<Attachment>, SessionError> {
    let peer = PeerProcess::of(stream).map_err(FrameError::from)?;
    let pid = peer.pid;
    let mut newcomer = None;
    match admit(shared, stream, id, peer, &mut newcomer).await {
        Ok(attached) => {
            shared.refusals.let_in(&attached.endpoint.to_string());
            Ok(Some(attached))
        }
        Err(SessionError::Refused { reason, retry, is_usual }) => {
            refuse(shared, stream, newcomer.as_ref(), pid, Refused { reason, retry }, is_usual).await;
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// As [`perform`], but does not send a refusal. `newcomer` is set once the engine has introduced itself.
async fn admit(
    shared: &Arc<Shared>,
    stream: &mut UnixStream,
    id: AttachmentId,
    peer: PeerProcess,
    newcomer: &mut Option<Newcomer>,
) -> Result<Attachment, SessionError> {
    if !shared.policy.admits(&peer) {
        let uid = peer.uid;
        let remedy =
            "run the engine as the node's user, or list its uid in allow_uids, or one of its groups in allow_gids";
        return Err(refused(format!("uid {uid} may not attach: {remedy}"), false));
    }
    let (frame, kept) =
        timeout(HELLO_WAIT, recv_with_descriptors(stream)).await.map_err(|_| SessionError::Silent)??;
    let newcomer = &*newcomer.insert(match ToNode::decode(frame.kind, &frame.message).map_err(FrameError::from)? {
        Some(ToNode::Hello(hello)) => Newcomer {
            version: hello.version,
            rank: 0,
            listed: Some(EndpointSpec {
                id: hello.endpoint.clone(),
                incarnation: hello.incarnation,
                url: hello.url,
                node: Some(shared.node.clone()),
                ranks: 1,
                contracts: vec![hello.contract.clone()],
            }),
            endpoint: hello.endpoint,
            contract: hello.contract,
        },
        Some(ToNode::Join(join)) => Newcomer {
            version: join.version,
            endpoint: join.endpoint,
            rank: join.rank,
            contract: join.contract,
            listed: None,
        },
        Some(ToNode::Off(off)) => return Err(SessionError::Off(off)),
        Some(ToNode::ChooseLayout(contracts)) => {
            let chosen = ChosenLayout { is_newest: shared.heirs.chooses_newest(contracts).await };
            send_with_descriptors(stream, &ToEngine::ChosenLayout(chosen).frame(frame.call), &[]).await?;
            return Err(SessionError::Answered);
        }
        _ => return Err(FrameError::Unexpected { kind: frame.kind }.into()),
    });
    if kept.is_empty()
        && let Some(returned_by) = shared.returned_by.get()
    {
        // Lets the engines from before a restart attach first. Otherwise, one with a wrong configuration might get
        // ahead, and they would be refused.
        drop(timeout_at(*returned_by, shared.draining.cancelled()).await);
    }
    let part = check(shared, newcomer)?;
    let made_by = Instant::now() + HELLO_WAIT;
    let arena = find_arena(shared, &newcomer.contract, &kept).await?;
    // At once: a lease without an attachment would hide a process that is left over from an earlier engine.
    let region = arena.region();
    let descriptors = region.writable_for(id).and_then(|writable| Ok([writable, region.readable()?]));
    let descriptors = descriptors.map_err(|error| refused(error.to_string(), true))?;
    drop(kept);
    if timeout_at(made_by, shared.tiers.arenas.ready(&arena)).await.is_err() {
        return Err(refused("the memory of the arena is not ready: see the node's log".to_owned(), true));
    }
    let identity = SessionIdentity::new(id.0, newcomer.endpoint.clone(), &newcomer.contract, newcomer.listed.is_none());
    let attachment = match &newcomer.listed {
        Some(spec) => let_in(shared, spec, id, peer, arena, part, identity).await?,
        None => Attachment {
            id,
            endpoint: newcomer.endpoint.clone(),
            engine: Engine::new(arena, part, Arc::default(), identity, peer.uid),
            peer,
            verdict: watch::channel(None).1,
            _counted: None,
            _following: None,
        },
    };
    tracing::info!(
        attachment = id.0,
        endpoint = %attachment.endpoint,
        rank = newcomer.rank,
        uid = attachment.peer.uid,
        pid = attachment.peer.pid,
        "engine attaches",
    );
    if let Err(error) = welcome(shared, stream, id, frame.call, attachment.engine.arena(), &descriptors).await {
        attachment.end(shared).await;
        return Err(error);
    }
    Ok(attachment)
}

/// Attaches to the arena of a contract. If other engines have to let go of memory first, this waits for them.
async fn find_arena(shared: &Shared, contract: &Contract, kept: &[OwnedFd]) -> Result<ArenaLease, SessionError> {
    let until = Instant::now() + DIVIDED_WITHIN;
    loop {
        match shared.tiers.arenas.attach(contract, kept) {
            Err(ArenaError::NotYetFree) if Instant::now() < until => sleep(DIVIDED_PAUSE).await,
            attached => {
                return attached.map_err(|error| SessionError::Refused {
                    reason: error.to_string(),
                    retry: true,
                    is_usual: matches!(error, ArenaError::NotYetFree | ArenaError::Kept(_)),
                });
            }
        }
    }
}

/// An engine, or a rank of one, that connects.
struct Newcomer {
    version: u16,
    endpoint: EndpointId,
    /// 0 for an engine with a single process, and for the first process of others.
    rank: u16,
    contract: Contract,
    /// `None` for a further rank: the cluster does not know it, so metadata cannot refuse it.
    listed: Option<EndpointSpec>,
}

/// Reports the engine to metadata, and admits it unless metadata refuses.
async fn let_in(
    shared: &Arc<Shared>,
    spec: &EndpointSpec,
    id: AttachmentId,
    peer: PeerProcess,
    arena: ArenaLease,
    part: PartId,
    identity: SessionIdentity,
) -> Result<Attachment, SessionError> {
    let device = Arc::new(Mutex::new(DeviceHeld::default()));
    let (verdict, mut verdicts) = watch::channel(None);
    let key = &identity.key;
    if let Some(reporter) = &shared.reporter {
        let device = Arc::clone(&device);
        let key = key.subscribe();
        let attached = Attached { session: id.0, spec: spec.clone(), device, key, verdict };
        reporter.attach(attached).await;
        match timeout(VERDICT_WAIT, verdicts.wait_for(Option::is_some)).await.map(|said| said.map(|said| said.clone()))
        {
            Ok(Ok(Some(Err(reason)))) => return Err(refused(reason, true)),
            Ok(_) => {}
            Err(_) => tracing::warn!(endpoint = %spec.id, "accepted an engine that metadata has not listed yet"),
        }
    }
    for contract in &spec.contracts {
        shared.engines.insert(spec, id.0, contract, &device);
        shared.contracts.add(contract);
    }
    shared.healing.note_attached(|| shared.engines.starts());
    let following = shared.events.follow(
        &spec.id,
        key.subscribe(),
        Some(identity.introduced.clone()),
        &device,
        shared.reporter.clone(),
        &shared.stop,
    );
    // If the engine's events are followed, they are used instead of what the engine reports itself: they are more
    // current.
    let device = if following.is_some() { Arc::default() } else { device };
    Ok(Attachment {
        id,
        endpoint: spec.id.clone(),
        engine: Engine::new(arena, part, device, identity, peer.uid),
        peer,
        verdict: verdicts,
        _counted: Some(Counted::among(&shared.metrics.attached_engines)),
        _following: following,
    })
}

/// Tells the engine why it is refused, and logs each refusal once.
async fn refuse(
    shared: &Shared,
    stream: &mut UnixStream,
    newcomer: Option<&Newcomer>,
    pid: Option<i32>,
    refused: Refused,
    is_usual: bool,
) {
    let reason = refused.reason.clone();
    if let Err(error) = send_with_descriptors(stream, &ToEngine::Refused(refused).frame(1), &[]).await {
        tracing::debug!(%error, "the refused engine disconnected");
    }
    let endpoint = newcomer.map(|newcomer| newcomer.endpoint.to_string());
    let model = newcomer.map(|newcomer| newcomer.contract.model_key.model.as_str());
    let is_new = shared.refusals.refuse(Refusal { endpoint: endpoint.clone(), pid, reason: reason.clone() });
    match (is_new, is_usual) {
        (true, true) => tracing::info!(endpoint, model, pid, reason, "engine refused for now: it attaches again"),
        (true, false) => tracing::warn!(
            endpoint,
            model,
            pid,
            reason,
            "engine refused. Further attempts for the same reason are not logged"
        ),
        (false, _) => tracing::debug!(endpoint, model, pid, reason, "engine refused again"),
    }
}

/// Checks whether the engine may attach. Returns the part of every block that it reads and writes.
fn check(shared: &Shared, newcomer: &Newcomer) -> Result<PartId, SessionError> {
    if newcomer.version > VERSION {
        let reason = format!(
            "the engine requires version {} of the socket protocol, but this node supports versions up to {VERSION}: \
             use the weft client of the node's release, or of the one before or after it",
            newcomer.version
        );
        return Err(refused(reason, false));
    }
    let key = &newcomer.contract.model_key;
    if !key.adapter.is_empty() || !key.salt.is_empty() {
        return Err(refused("the contract contains an adapter or a salt: leave both empty".to_owned(), false));
    }
    HitRule::parse(&key.layout).map_err(|error| refused(error.to_string(), false))?;
    if shared.draining.is_cancelled() {
        // An engine that is refused releases its memory, which the next daemon wants to take over.
        return Err(SessionError::Stopped);
    }
    let share = newcomer.contract.share_of(newcomer.rank).map_err(|error| refused(error.to_string(), false))?;
    Ok(share.part)
}

async fn welcome(
    shared: &Shared,
    stream: &mut UnixStream,
    attachment: AttachmentId,
    call: u32,
    arena: &ArenaLease,
    [writable, readable]: &[OwnedFd; 2],
) -> Result<(), SessionError> {
    let welcome = Welcome {
        version: VERSION,
        node: shared.node.clone(),
        incarnation: shared.incarnation,
        attachment,
        geometry: arena.region().geometry(),
    };
    let frame = ToEngine::Welcome(welcome).frame(call);
    send_with_descriptors(stream, &frame, &[writable.as_fd(), readable.as_fd()]).await?;
    Ok(())
}

fn refused(reason: String, retry: bool) -> SessionError {
    SessionError::Refused { reason, retry, is_usual: false }
}
