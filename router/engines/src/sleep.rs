//! Finds out whether a vLLM sleeps. It then passes its probes, and queues requests until it is woken.
//!
//! vLLM 0.32 to 0.36 have `/is_sleeping` wherever they have `/sleep`. It is also true while the scheduler is only paused,
//! as for an update of weights. The gauge `vllm:engine_sleep_state` tells the two apart, but costs the engine more.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::time::timeout;
use tracing::info;

use crate::endpoint::{Endpoint, Program, Sleep};
use crate::engines::limits::{is_awake, text};
use crate::upstream::Upstream;

/// An engine that takes longer stays in its state until the next check.
const WITHIN: Duration = Duration::from_secs(2);

/// Asks an engine that has just passed a probe whether it sleeps, unless it cannot.
pub async fn check(upstream: &Upstream, endpoint: &Arc<Endpoint>) {
    let before = endpoint.sleep();
    let may_sleep = match before {
        Sleep::Unknown => endpoint.program() == Some(Program::Vllm),
        known => known != Sleep::Never,
    };
    if !may_sleep {
        return;
    }
    let Ok(Some(sleep)) = timeout(WITHIN, ask(upstream, endpoint, before)).await else { return };
    endpoint.set_sleep(sleep);
    if sleep == Sleep::Asleep && before != Sleep::Asleep {
        info!(endpoint = %endpoint.id, "an engine sleeps: it gets no requests until it is woken");
    } else if before == Sleep::Asleep && sleep != Sleep::Asleep {
        info!(endpoint = %endpoint.id, "an engine was woken: it gets requests again");
    }
}

/// `None`: it gives no answer for now.
async fn ask(upstream: &Upstream, endpoint: &Arc<Endpoint>, before: Sleep) -> Option<Sleep> {
    let answer: Value = serde_json::from_str(&text(upstream, endpoint, "/is_sleeping").await?).unwrap_or_default();
    Some(match answer["is_sleeping"].as_bool() {
        None => Sleep::Never,
        Some(false) => Sleep::Awake,
        Some(true) if before == Sleep::Asleep => Sleep::Asleep,
        Some(true) => match is_awake(&text(upstream, endpoint, "/metrics").await?, endpoint.data_rank()) {
            Some(true) => Sleep::SchedulerPaused,
            _ => Sleep::Asleep,
        },
    })
}
