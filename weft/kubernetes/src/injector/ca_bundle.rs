//! Has the API server trust an injector's own certificate, by keeping it in the `caBundle` of the webhook.
//!
//! This is for manifests that are rendered without a cluster, as by Argo CD. A certificate in these would be another one each
//! time, and pods would start without weft until the injectors' hosts have got it.

use std::time::Duration;

use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine};
use tokio::time::sleep;
use weft_engines::tls::ServerTls;

use crate::api::{ApiServer, escaped};
use crate::injection::fields::text;

/// Certificates in a bundle. An injector adds its own again when it is in the older half, so those of former injectors go first.
const CERTIFICATES_MAX: usize = 64;
/// Longest time for which a webhook that was replaced lacks the certificate.
const LOOK_EVERY: Duration = Duration::from_secs(2);
const PEM_END: &str = "-----END CERTIFICATE-----\n";

/// The `MutatingWebhookConfiguration` that calls this injector.
struct Webhook {
    api: ApiServer,
    path: String,
}

/// Makes a certificate for `host`, and keeps it in the configuration of this name. Returns once it is there.
pub(super) async fn join(api: ApiServer, name: &str, host: &str) -> anyhow::Result<ServerTls> {
    let (tls, pem) = ServerTls::self_signed_for(host).with_context(|| format!("'{host}' is no name of a host"))?;
    let path = format!("/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations/{}", escaped(name));
    let webhook = Webhook { api, path };
    webhook.await_listing(&pem).await;
    tokio::spawn(async move {
        loop {
            sleep(LOOK_EVERY).await;
            webhook.await_listing(&pem).await;
        }
    });
    Ok(tls)
}

impl Webhook {
    /// The pause after a change also lets all API servers notice it.
    async fn await_listing(&self, pem: &str) {
        let mut is_logged = false;
        loop {
            match self.list(pem).await {
                Ok(true) => return,
                Err(error) if !is_logged => {
                    is_logged = true;
                    tracing::warn!("cannot add this injector's certificate to the webhook yet: {error:#}");
                }
                Ok(false) | Err(_) => {}
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Returns whether the certificate was there already.
    async fn list(&self, pem: &str) -> anyhow::Result<bool> {
        let mut object = self.api.get(&self.path).await?.unwrap_or_default();
        let client = object.pointer_mut("/webhooks/0/clientConfig");
        let client = client.with_context(|| format!("{} is missing: apply weft's chart", self.path))?;
        let bundle = BASE64_STANDARD.decode(text(&client["caBundle"]))?;
        let Some(bundle) = with(&String::from_utf8_lossy(&bundle), pem) else { return Ok(true) };
        client["caBundle"] = BASE64_STANDARD.encode(bundle).into();
        self.api.replace(&self.path, &object).await?;
        Ok(false)
    }
}

/// The bundle with this certificate at its front; `None` if it needs no change.
fn with(bundle: &str, pem: &str) -> Option<String> {
    let listed = bundle.split_inclusive(PEM_END);
    if listed.clone().take(CERTIFICATES_MAX / 2).any(|other| other == pem) {
        return None;
    }
    let others = listed.filter(|other| *other != pem);
    Some([pem].into_iter().chain(others).take(CERTIFICATES_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_injector_stays_listed_while_another_keeps_restarting() {
        let certificate = || ServerTls::self_signed_for("injector").unwrap().1;
        let running = certificate();
        let mut bundle = with("", &running).unwrap();
        for _ in 0..3 * CERTIFICATES_MAX {
            bundle = with(&bundle, &certificate()).unwrap();
            assert_eq!(bundle.matches(&running).count(), 1);
            bundle = with(&bundle, &running).unwrap_or(bundle);
            assert_eq!(with(&bundle, &running), None);
        }
        assert_eq!(bundle.matches(PEM_END).count(), CERTIFICATES_MAX);
    }
}
