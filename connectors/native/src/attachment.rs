//! Attaches a client in the background: an engine may start before its node, and must not wait for it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use weft_node_client::{AttachConfig, IdentityReport, NodeClient, Profile};

/// Wait before the second attempt. It doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_millis(100);

/// Longest wait between attempts. A daemon that starts waits no longer than this for its engines.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// A client that is being attached. Afterwards, it re-attaches on its own.
#[derive(Debug, Default)]
pub(crate) struct Attachment {
    pub(crate) identity: Arc<IdentityReport>,
    client: OnceLock<NodeClient>,
    fault: Mutex<Option<String>>,
    /// Revision of the engine's weights, if they changed before it was attached.
    revision: Mutex<Option<String>>,
}

impl Attachment {
    /// The client, if it has ever been attached.
    pub(crate) fn client(&self) -> Option<&NodeClient> {
        self.client.get()
    }

    /// Reports the revision that the engine's weights have now.
    pub(crate) fn revise(&self, revision: &str) {
        *self.revision.lock() = Some(revision.to_owned());
        self.report_revision();
    }

    fn report_revision(&self) {
        // Locked until it is reported, so that the last one counts.
        let revision = self.revision.lock();
        if let Some((client, revision)) = self.client().zip(revision.as_deref()) {
            client.revise(revision);
        }
    }

    /// Why it has not been attached yet.
    pub(crate) fn fault(&self) -> Option<String> {
        self.fault.lock().clone()
    }

    /// Tries until the client is attached: as the engine, or with `rank` as one of its other ranks.
    pub(crate) async fn establish(self: Arc<Self>, config: AttachConfig, rank: Option<u16>, profile: Profile) {
        let mut backoff = BACKOFF_MIN;
        loop {
            match NodeClient::attach_as(config.clone(), rank, Arc::clone(&self.identity)).await {
                Ok(client) => {
                    *self.fault.lock() = None;
                    client.set_profile(profile);
                    // Only this task sets it.
                    drop(self.client.set(client));
                    self.report_revision();
                    return;
                }
                Err(error) => {
                    let text = error.to_string();
                    let before = self.fault.lock().replace(text.clone());
                    if before.as_ref() != Some(&text) {
                        tracing::warn!(error = %text, "not attached: the engine runs without weft until this is fixed");
                    }
                }
            }
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }
}
