//! Keeps an engine informed of the verdicts about blocks, and about itself.

use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use weft_attach::{Frame, ToEngine, Verdicts};

use super::Shared;
use crate::healing::Judgement;
use crate::notices::EngineStart;

/// What one session was told. All methods do nothing without an engine: it does not know of verdicts.
pub(super) struct SessionVerdicts<'a> {
    shared: &'a Shared,
    session: u64,
    answers: &'a mpsc::Sender<Frame>,
    judgement: watch::Receiver<Arc<Judgement>>,
    sent: Option<Verdicts>,
}

impl<'a> SessionVerdicts<'a> {
    pub(super) fn new(shared: &'a Shared, session: u64, answers: &'a mpsc::Sender<Frame>) -> Self {
        Self { shared, session, answers, judgement: shared.healing.follow(), sent: None }
    }

    /// Sends the verdicts, unless the engine has them.
    pub(super) async fn update(&mut self, engine: Option<&Arc<EngineStart>>) {
        let Some(engine) = engine else { return };
        let judgement = Arc::clone(&self.judgement.borrow_and_update());
        self.shared.engines.set_dispute(self.session, judgement.dispute_of(engine));
        let verdicts = judgement.verdicts(engine);
        if self.sent.as_ref() != Some(&verdicts) {
            // This fails only if the connection is closed.
            drop(self.answers.send(ToEngine::Verdicts(verdicts.clone()).frame(0)).await);
            self.sent = Some(verdicts);
        }
    }

    /// Sends them whenever they change.
    pub(super) async fn follow(&mut self, engine: Option<&Arc<EngineStart>>) -> ! {
        while engine.is_some() && self.judgement.changed().await.is_ok() {
            self.update(engine).await;
        }
        std::future::pending().await
    }
}
