//! Reads what an engine has room for.
//!
//! - vLLM (0.32 to 0.35) says the size of its KV memory in the labels of `vllm:cache_config_info` at `/metrics`, in a line
//!   for each data-parallel rank. Its places [follow from its gauges](weft_policy::Places) there.
//! - SGLang (0.5.23, 1.0.1) says both at `/server_info`, for a single rank.

use std::sync::Arc;

use http::uri::PathAndQuery;
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt, Limited};
use serde_json::Value;
use weft_policy::Gauges;

use crate::endpoint::{Endpoint, Sleep};
use crate::upstream::Upstream;

/// Reads and records what an engine says of its limits, unless that is known. Without any answer, it is to be asked again.
pub(super) async fn read(upstream: &Upstream, endpoint: &Arc<Endpoint>) {
    let limits = &endpoint.limits;
    if !limits.is_unread() {
        return;
    }
    let metrics = text(upstream, endpoint, "/metrics").await;
    // An engine whose models are configured is not asked which program it is: this shows that it may sleep.
    if endpoint.sleep() == Sleep::Unknown && metrics.as_ref().is_some_and(|metrics| is_awake(metrics, None).is_some()) {
        endpoint.set_sleep(Sleep::Awake);
    }
    if let Some(tokens) = metrics.as_ref().and_then(|metrics| of_vllm(metrics, endpoint.data_rank())) {
        return limits.set_memory(tokens);
    }
    let Some(info) = text(upstream, endpoint, "/server_info").await else { return };
    let [tokens, places] = of_sglang(&info, endpoint.data_rank());
    if let Some(places) = places {
        limits.set_places(u32::try_from(places).unwrap_or(u32::MAX));
    }
    if tokens.is_some() || metrics.is_some() {
        limits.set_memory(tokens.unwrap_or(0));
    }
}

/// The same, or if that is known, the engine's gauges.
pub(super) async fn read_more(upstream: &Upstream, endpoint: &Arc<Endpoint>) {
    if endpoint.limits.is_unread() {
        read(upstream, endpoint).await;
    } else if let Some(metrics) = text(upstream, endpoint, "/metrics").await {
        endpoint.limits.read(gauges_of_vllm(&metrics, endpoint.data_rank()));
    }
}

/// What the engine answers, empty if it refuses to; `None`: no answer, or none for now.
pub(crate) async fn text(upstream: &Upstream, endpoint: &Arc<Endpoint>, path: &'static str) -> Option<String> {
    /// A vLLM with all its histograms has some 100 kB of metrics, and more with many adapters.
    const BYTES_MAX: usize = 4 << 20;
    let answer = upstream.get(endpoint, &PathAndQuery::from_static(path), &HeaderMap::new()).await.ok()?;
    if !answer.status().is_success() {
        return (!is_passing(answer.status())).then(String::new);
    }
    let body = Limited::new(answer.into_body(), BYTES_MAX).collect().await.ok()?;
    Some(String::from_utf8_lossy(&body.to_bytes()).into_owned())
}

/// Whether an engine, or a proxy in front of it, may answer when it is asked again.
fn is_passing(status: StatusCode) -> bool {
    status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED
}

/// Tokens that fit into the memory of a data-parallel rank, or of all of them, according to vLLM's metrics.
fn of_vllm(metrics: &str, rank: Option<&str>) -> Option<u64> {
    const NAME: &str = "vllm:cache_config_info";
    let count = series(metrics, NAME, None).count() as u64;
    let tokens = series(metrics, NAME, rank).map(|line| {
        let number = |name| label(line, name)?.parse::<u64>().ok();
        // Releases without the first label only say the number of blocks, of all ranks together.
        number("kv_cache_size_tokens").or_else(|| Some(number("num_gpu_blocks")? * number("block_size")? / count))
    });
    tokens.sum::<Option<u64>>().filter(|tokens| *tokens > 0)
}

/// The gauges of a data-parallel rank, or of all of them together.
fn gauges_of_vllm(metrics: &str, rank: Option<&str>) -> Option<Gauges> {
    let values = |name| series(metrics, name, rank).filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    let count = |name| values(name).reduce(|sum, value| sum + value).map(|sum| sum as u32);
    Some(Gauges {
        running: count("vllm:num_requests_running")?,
        waiting: count("vllm:num_requests_waiting")?,
        memory_used: values("vllm:kv_cache_usage_perc").reduce(f64::max)?,
    })
}

/// Whether a data-parallel rank is awake, or all of them, according to vLLM's metrics; `None`: they do not say.
pub(crate) fn is_awake(metrics: &str, rank: Option<&str>) -> Option<bool> {
    let lines = series(metrics, "vllm:engine_sleep_state", rank);
    let awake = lines.filter(|line| label(line, "sleep_state") == Some("awake"));
    awake.filter_map(|line| Some(line.rsplit(' ').next()?.parse::<f64>().ok()? > 0.0)).min()
}

/// The lines of a metric: those of a data-parallel rank, or all.
fn series<'m>(metrics: &'m str, name: &'m str, rank: Option<&'m str>) -> impl Iterator<Item = &'m str> {
    let has_name = move |line: &&str| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(['{', ' ']));
    metrics.lines().filter(has_name).filter(move |line| rank.is_none() || label(line, "engine") == rank)
}

/// Value of a label in a line of metrics, if it has no quotation marks in it.
fn label<'l>(line: &'l str, name: &str) -> Option<&'l str> {
    let after = |(at, _): (usize, _)| line[at + name.len()..].strip_prefix("=\"");
    let is_whole = |(at, _): &(usize, _)| line[..*at].ends_with(['{', ',']);
    line.match_indices(name).filter(is_whole).find_map(after)?.split('"').next()
}

/// Tokens of memory and places of a data-parallel rank, or of all of them, according to SGLang's server info.
fn of_sglang(info: &str, rank: Option<&str>) -> [Option<u64>; 2] {
    let info: Value = serde_json::from_str(info).unwrap_or_default();
    // Replicas, and groups of data-parallel attention: `num_dp_ranks_of` in `srt/runtime_context.py`.
    let [replicas, groups] = ["dp_size", "attn_dp_size"].map(|size| info[size].as_u64().unwrap_or(1));
    let ranks = if rank.is_some() { 1 } else { replicas.saturating_mul(groups) };
    let limits = [&info["max_total_num_tokens"], &info["internal_states"][0]["effective_max_running_requests_per_dp"]];
    limits.map(|limit| Some(limit.as_u64()?.saturating_mul(ranks)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vllm_says_the_memory_of_each_rank() {
        let line = |rank, tokens| {
            format!(
                "vllm:cache_config_info{{block_size=\"16\",cpu_num_gpu_blocks=\"7\",engine=\"{rank}\",\
                 kv_cache_size_tokens=\"{tokens}\",num_gpu_blocks=\"500\"}} 1.0\n"
            )
        };
        let both = format!("# HELP vllm:cache_config_info \n{}{}other 1.0\n", line(0, "3000"), line(1, "4000"));
        assert_eq!([None, Some("1")].map(|rank| of_vllm(&both, rank)), [Some(7000), Some(4000)]);
        let older = format!("{}{}", line(0, "None"), line(1, "None"));
        assert_eq!([None, Some("1")].map(|rank| of_vllm(&older, rank)), [Some(8000), Some(4000)]);
        assert_eq!(of_vllm("vllm:num_requests_running 3\n", None), None);
        assert_eq!(of_vllm("vllm:cache_config_info{block_size=\"16\",num_gpu_blocks=\"None\"} 1.0", None), None);
    }

    #[test]
    fn vllm_has_gauges_for_each_rank() {
        let lines = |rank, running, used| {
            let labels = format!("{{engine=\"{rank}\",model_name=\"a b\"}}");
            format!(
                "vllm:num_requests_running{labels} {running}.0\nvllm:num_requests_waiting{labels} 2.0\n\
                 vllm:num_requests_waiting_by_reason{labels} 2.0\nvllm:kv_cache_usage_perc{labels} {used}\n"
            )
        };
        let both = lines(0, 32, 0.25) + &lines(1, 30, 0.5);
        let gauges = |running, waiting, memory_used| Some(Gauges { running, waiting, memory_used });
        assert_eq!(
            [None, Some("0")].map(|rank| gauges_of_vllm(&both, rank)),
            [gauges(62, 4, 0.5), gauges(32, 2, 0.25)]
        );
        assert_eq!(gauges_of_vllm("vllm:num_requests_running 3\n", None), None);
    }

    #[test]
    fn sglang_says_the_limits_of_one_rank() {
        let info = r#"{"max_total_num_tokens": 5000, "dp_size": 2,
            "internal_states": [{"effective_max_running_requests_per_dp": 48}]}"#;
        assert_eq!(of_sglang(info, None), [Some(10_000), Some(96)]);
        assert_eq!(of_sglang(info, Some("1")), [Some(5000), Some(48)]);
        let attention = info.replace(r#""dp_size": 2"#, r#""dp_size": 1, "attn_dp_size": 8"#);
        assert_eq!(of_sglang(&attention, None), [Some(40_000), Some(384)]);
        assert_eq!(of_sglang(&attention, Some("1")), [Some(5000), Some(48)]);
        assert_eq!(["", "{}", "[]"].map(|info| of_sglang(info, None)), [[None; 2]; 3]);
    }
}
