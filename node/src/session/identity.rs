//! The identity of an attached engine, and the revision that it is listed with as a result.

use std::convert::Infallible;
use std::sync::Once;

use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use weft_attach::{Frame, Identified, Identify, InvalidDigest, Mismatch, ToEngine, one_line};
use weft_types::{Contract, ContractId, EndpointId, ModelKey};

use super::Shared;

/// What one session has said about its engine.
pub(super) struct SessionIdentity {
    session: u64,
    endpoint: EndpointId,
    contract: ContractId,
    /// The revision of the contract, with which an heir hashes.
    inherited: String,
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
            inherited: contract.model_key.revision.clone(),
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
        shared.engines.identify(self.session, std::mem::take(&mut request.identity.settings));
        if let Some(inherits) = request.inherits {
            self.revise(shared, if inherits { &self.inherited } else { &request.identity.digest });
        }
        self.last.send_replace(Some(request));
        Ok(())
    }

    /// Answers the last identity whenever it changes. Runs beside the other requests, which do not wait for it.
    pub(super) async fn answer(&self, shared: &Shared, answers: &mpsc::Sender<Frame>) -> Infallible {
        let mut last = self.last.subscribe();
        let mut _decision = None;
        loop {
            let request = last.borrow_and_update().clone();
            if let Some(request) = request {
                let (inherits, decision) = shared.heirs.decide(&self.endpoint, self.contract, &request).await;
                _decision = Some(decision);
                if last.has_changed().unwrap_or(false) {
                    continue;
                }
                let digest = &request.identity.digest;
                tracing::info!(endpoint = %self.endpoint, contract = %self.contract, digest, inherits, "engine identified");
                if request.inherits != Some(inherits) {
                    self.revise(shared, if inherits { &self.inherited } else { digest });
                }
                let answer = ToEngine::Identified(Identified { number: request.number, inherits });
                // This fails only if the connection is closed.
                drop(answers.send(answer.frame(0)).await);
            }
            // Never fails: `self` has the sender.
            _ = last.changed().await;
        }
    }

    /// Notes that the engine loads or stores. If it has stated no identity by then, it has none.
    pub(super) fn note_use(&self, shared: &Shared) {
        self.first_use.call_once(|| {
            if !self.is_further_rank && self.last.borrow().is_none() {
                shared.contracts.use_without_identity(self.contract);
            }
        });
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
                 clear the model with `weft clear`, and restart the engine");
        }
    }
}
