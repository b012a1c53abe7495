//! The identity of an attached engine, and the revision that it is listed with as a result.

use std::sync::{Arc, Once, OnceLock};

use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use weft_attach::{Frame, Identified, Identify, Identity, InvalidDigest, Mismatch, ToEngine, one_line};
use weft_types::{Contract, ContractId, EndpointId, ModelKey};

use super::Shared;
use super::verdicts::SessionVerdicts;
use crate::heirs::Inheritance;
use crate::notices::EngineStart;

/// What one session has said about its engine.
pub(super) struct SessionIdentity {
    session: u64,
    pub(super) endpoint: EndpointId,
    contract: ContractId,
    /// That of the contract, with whose revision an heir hashes.
    attached: ModelKey,
    start: OnceLock<Arc<EngineStart>>,
    /// Whether this is a further rank of an engine, which is not listed, and need not have an identity.
    pub(super) is_further_rank: bool,
    /// The model key of what the engine stores now.
    pub(super) key: watch::Sender<ModelKey>,
    /// Cancelled after the first message, by which an engine that attaches again has stated its revision.
    pub(super) introduced: CancellationToken,
    /// The last identity, without its settings.
    last: watch::Sender<Option<Identify>>,
    first_use: Once,
}

impl SessionIdentity {
    pub(super) fn new(session: u64, endpoint: EndpointId, contract: &Contract, is_further_rank: bool) -> Self {
        Self {
            session,
            endpoint,
            contract: contract.id(),
            attached: contract.model_key.clone(),
            start: OnceLock::new(),
            is_further_rank,
            key: watch::Sender::new(contract.model_key.clone()),
            introduced: CancellationToken::new(),
            last: watch::Sender::default(),
            first_use: Once::new(),
        }
    }

    /// Takes a new identity, which [`Self::answer`] then answers.
    pub(super) fn identify(&self, shared: &Shared, mut request: Identify) -> Result<(), InvalidDigest> {
        request.identity = request.identity.checked()?;
        let inherited = request.lineage.as_ref().and_then(|lineage| lineage.inherited.as_deref());
        inherited.map(Identity::check_digest).transpose()?;
        shared.engines.identify(self.session, std::mem::take(&mut request.identity.settings));
        if let Some(inherits) = request.inherits {
            self.revise(
                shared,
                if inherits { &self.attached.revision } else { inherited.unwrap_or(&request.identity.digest) },
            );
        }
        self.last.send_replace(Some(request));
        Ok(())
    }

    /// Answers the last identity whenever it changes, and sends the verdicts. Runs beside the other requests, which do
    /// not wait for it.
    pub(super) async fn answer(&self, shared: &Shared, answers: &mpsc::Sender<Frame>) -> ! {
        let mut last = self.last.subscribe();
        let mut verdicts = SessionVerdicts::new(shared, self.session, answers);
        let mut _decision = None;
        loop {
            let request = last.borrow_and_update().clone();
            let follows = request.as_ref().is_some_and(|request| request.lineage.is_some()) && !self.is_further_rank;
            let start = self.start(shared).filter(|_| follows);
            if let Some(request) = request {
                verdicts.update(start).await;
                let (Inheritance { is_heir, digest: inherited }, decision) =
                    shared.heirs.decide(&self.endpoint, &self.attached, &request).await;
                _decision = Some(decision);
                if last.has_changed().unwrap_or(false) {
                    continue;
                }
                let digest = &request.identity.digest;
                tracing::info!(endpoint = %self.endpoint, contract = %self.contract, digest, inherits = is_heir, inherited,
                    "engine identified");
                if request.inherits != Some(is_heir) {
                    self.revise(
                        shared,
                        if is_heir { &self.attached.revision } else { inherited.as_ref().unwrap_or(digest) },
                    );
                }
                let inherited = inherited.filter(|_| request.lineage.is_some());
                let answer = ToEngine::Identified(Identified { number: request.number, inherits: is_heir, inherited });
                // This fails only if the connection is closed.
                drop(answers.send(answer.frame(0)).await);
            }
            // Never fails: `self` has the sender.
            tokio::select! {
                _ = last.changed() => {}
                never = verdicts.follow(start) => never,
            }
        }
    }

    /// The engine of this session; `None` for a rank whose engine is not attached here.
    pub(super) fn start(&self, shared: &Shared) -> Option<&Arc<EngineStart>> {
        self.start
            .get()
            .or_else(|| shared.engines.start_of(&self.endpoint).map(|start| self.start.get_or_init(|| start)))
    }

    /// Notes that the engine loads or stores. If it has stated no identity by then, it has none.
    pub(super) fn note_use(&self, shared: &Shared) {
        self.first_use.call_once(|| {
            if !self.is_further_rank && self.last.borrow().is_none() {
                shared.contracts.use_without_identity(self.contract);
            }
        });
    }

    /// Whether the engine has loaded or stored in this session.
    pub(super) fn is_in_use(&self) -> bool {
        self.first_use.is_completed()
    }

    /// Has the engine's blocks listed under this revision.
    pub(super) fn revise(&self, shared: &Shared, revision: &str) {
        if self.is_further_rank {
            return;
        }
        shared.contracts.revise(self.contract, revision);
        shared.engines.revise(self.session, revision);
        let is_new = self.key.send_if_modified(|key| std::mem::replace(&mut key.revision, revision.into()) != revision);
        if let Some(reporter) = shared.reporter.as_ref().filter(|_| is_new) {
            reporter.changed();
        }
    }

    /// Shows operators that a verification has failed.
    pub(super) fn note_mismatch(&self, shared: &Shared, mismatch: &Mismatch) {
        let mismatch = one_line(&mismatch.description);
        if shared.engines.insert_mismatch(self.session, self.endpoint.clone(), mismatch.clone()) {
            tracing::error!(endpoint = %self.endpoint, model = self.key.borrow().model, mismatch,
                "cached blocks differ from what an engine computes, and it has stopped using them: find the cause, \
                 and restart the engine");
        }
    }
}
