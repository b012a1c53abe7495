//! The response to an `AdmissionReview` of `admission.k8s.io/v1`. Every pod is admitted: with weft if all is there that it
//! then needs to start, and otherwise as it is, with an event that says why.

use std::time::{Duration, SystemTime};

use anyhow::{Context, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::api::{ApiServer, escaped};
use crate::injection::fields::{items, text};
use crate::injection::{INJECTED, Injection, is_wanted};
use crate::probe;

/// Longest wait for the checks, and again for the event: together less than the API server waits.
const WITHIN: Duration = Duration::from_secs(4);

/// Decides what becomes of pods.
#[derive(Debug, clap::Args)]
pub(super) struct Reviewer {
    /// Namespace whose pods may have weft.
    #[arg(long = "namespace", value_name = "NAME", required = true)]
    namespaces: Vec<String>,
    #[command(flatten)]
    injection: Injection,
    #[command(flatten)]
    pub(super) api: ApiServer,
}

impl Reviewer {
    pub(super) async fn review(&self, request: &Value) -> Value {
        let namespace = text(&request["namespace"]);
        let pod = &request["object"];
        let name = pod["metadata"]["name"].as_str().unwrap_or(text(&pod["metadata"]["generateName"]));
        let mut response = json!({"uid": request["uid"], "allowed": true});
        match timeout(WITHIN, self.inject(namespace, pod)).await.context("the API server is too slow").flatten() {
            Ok(None) => {}
            Ok(Some(changed)) => {
                info!(namespace, pod = name, "changed a pod");
                let patch = ["/spec", "/metadata/labels"]
                    .map(|path| json!({"op": "add", "path": path, "value": changed.pointer(path)}));
                response["patchType"] = "JSONPatch".into();
                response["patch"] = BASE64_STANDARD.encode(json!(patch).to_string()).into();
            }
            Err(reason) => {
                let message = format!("pod {name} starts without weft: {reason:#}");
                warn!(namespace, pod = name, reason = format!("{reason:#}"), "a pod starts without weft");
                if request["dryRun"] != true {
                    self.record(namespace, pod, &message).await;
                }
                response["warnings"] = json!([message]);
            }
        }
        json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response})
    }

    /// The pod with weft; `None`: it wants none, or has it.
    async fn inject(&self, namespace: &str, pod: &Value) -> anyhow::Result<Option<Value>> {
        if let Some(marked) = probe::marked(pod) {
            return Ok(Some(marked));
        }
        if is_wanted(pod)? != Some(true) || pod["metadata"]["labels"][INJECTED].is_string() {
            return Ok(None);
        }
        ensure!(
            self.namespaces.iter().any(|allowed| allowed == namespace),
            "its namespace is not allowed: add {namespace} to engines.namespaces of weft's chart"
        );
        let changed = self.injection.apply(pod)?;
        tokio::try_join!(self.check_claim(namespace), self.check_secrets(namespace), self.check_group(namespace, pod))?;
        Ok(Some(changed))
    }

    /// Without the claim, the pod would stay pending. A new claim takes up to 15 s to be bound, for which the pod waits.
    async fn check_claim(&self, namespace: &str) -> anyhow::Result<()> {
        let name = &self.injection.claim;
        let claim = self.api.get(&format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}")).await?;
        let claim = claim.filter(stays).with_context(|| format!("the claim {name} is missing: run `helm upgrade`"))?;
        if claim["status"]["phase"] == "Bound" {
            return Ok(());
        }
        let of_volume = text(&claim["spec"]["volumeName"]);
        let volume = self.api.get(&format!("/api/v1/persistentvolumes/{}", escaped(of_volume))).await?;
        let is_free =
            |volume: Value| volume.pointer("/spec/claimRef/uid").is_none_or(|uid| *uid == claim["metadata"]["uid"]);
        ensure!(
            volume.filter(stays).is_some_and(is_free),
            "the claim {name} cannot be bound: delete the PersistentVolume {of_volume}, and run `helm upgrade`"
        );
        Ok(())
    }

    /// Without these, its host might not get weft's image.
    async fn check_secrets(&self, namespace: &str) -> anyhow::Result<()> {
        for name in &self.injection.pull_secrets {
            if self.api.get(&format!("/api/v1/namespaces/{namespace}/secrets/{name}")).await?.is_none() {
                bail!("the Secret {name} for weft's registry is missing: copy it into the namespace {namespace}");
            }
        }
        Ok(())
    }

    /// The pods of a LeaderWorkerSet's group are ranks of one engine, which does not start if only some have the connector.
    async fn check_group(&self, namespace: &str, pod: &Value) -> anyhow::Result<()> {
        let Some(name) = pod["metadata"]["labels"]["leaderworkerset.sigs.k8s.io/name"].as_str() else { return Ok(()) };
        let path =
            format!("/apis/leaderworkerset.x-k8s.io/v1/namespaces/{namespace}/leaderworkersets/{}", escaped(name));
        let set = self.api.get(&path).await?.unwrap_or_default();
        for part in ["leaderTemplate", "workerTemplate"] {
            let Some(template) = set["spec"]["leaderWorkerTemplate"].get(part) else { continue };
            ensure!(is_wanted(template) == Ok(Some(true)), "all ranks need it: label the {part} of {name}, too");
            self.injection.apply(template).with_context(|| format!("in the {part} of {name}"))?;
        }
        Ok(())
    }

    /// Creates an event. The pod does not exist yet, so it is about its controller, if it has one.
    async fn record(&self, namespace: &str, pod: &Value, message: &str) {
        let itself = json!({"apiVersion": "v1", "kind": "Pod", "name": pod["metadata"]["name"]});
        let owners = items(&pod["metadata"]["ownerReferences"]);
        let about = owners.iter().find(|owner| owner["controller"] == true).unwrap_or(&itself);
        let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let event = json!({
            "metadata": {"generateName": "weft-"},
            "involvedObject": {
                "apiVersion": about["apiVersion"], "kind": about["kind"], "name": about["name"], "uid": about["uid"],
                "namespace": namespace,
            },
            "type": "Warning",
            "reason": "WeftNotInjected",
            "message": message,
            "source": {"component": "weft-injector"},
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        });
        let path = format!("/api/v1/namespaces/{}/events", escaped(namespace));
        if let Err(error) = timeout(WITHIN, self.api.create(&path, &event)).await.context("it takes too long").flatten()
        {
            warn!("cannot create an event: {error:#}");
        }
    }
}

fn stays(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_null()
}
