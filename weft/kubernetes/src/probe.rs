//! The pod of `helm test` as a probe of the webhook. An API server that cannot reach the webhook tells nobody, and no engine
//! gets weft. So the webhook marks that pod, and `weft doctor` looks for the mark.

use serde_json::Value;

use crate::injection::{INJECT, INJECTED};

const PROBE: &str = "probe";

/// Whether the webhook has seen this pod; `None`: it is no probe.
#[must_use]
pub fn is_marked(pod: &Value) -> Option<bool> {
    let labels = &pod["metadata"]["labels"];
    (labels[INJECT] == PROBE).then(|| labels[INJECTED] == PROBE)
}

/// The pod with the mark; `None`: it is no probe.
pub(crate) fn marked(pod: &Value) -> Option<Value> {
    is_marked(pod)?;
    let mut pod = pod.clone();
    pod["metadata"]["labels"][INJECTED] = PROBE.into();
    Some(pod)
}
