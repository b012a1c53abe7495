//! Checks engines: whether routers would reach them, their flags, and the clocks of their hosts.
//!
//! This uses public endpoints: vLLM reports its cache settings in its metrics, SGLang at `/server_info`. Engines
//! run on the hosts of node daemons, so the date in their answers is the time of these hosts. Engines with TLS are
//! skipped: only the routers know which certificates to trust.

use futures_util::future::join_all;
use http::header::DATE;
use serde_json::Value;
use weft_types::{EndpointId, EndpointSpec, NodeId, Roster};

use super::clocks;
use super::cluster::pass_over;
use super::finding::{Finding, State};
use crate::http::{get, get_with_head};

/// What was found about one engine.
struct Seen {
    /// Why the engine does not answer, or the error of its health check.
    unwell: Option<String>,
    /// Seconds by which its clock is ahead of ours; negative if it is behind.
    ahead: Option<i64>,
    /// Settings that cost cache hits.
    flags: Vec<String>,
}

/// Returns the findings, and the engines that respond.
pub(super) async fn check(roster: &Roster) -> (Vec<Finding>, Vec<&EndpointId>) {
    if roster.endpoints.is_empty() {
        return (
            vec![Finding::poor("engines", "none", "start one with weft's connector: see docs/engines.md")],
            Vec::new(),
        );
    }
    let (secured, mut plain): (Vec<&EndpointSpec>, Vec<&EndpointSpec>) =
        roster.endpoints.values().partition(|endpoint| endpoint.url.starts_with("https:"));
    let others = pass_over("engines", &mut plain);
    let seen = join_all(plain.iter().map(|endpoint| ask_one(endpoint))).await;
    // Those that are gone with their node have a finding of their own.
    let is_left =
        |(endpoint, seen): &(&EndpointSpec, Seen)| seen.unwell.is_none() || missing_node(roster, endpoint).is_none();
    let (plain, seen): (Vec<_>, Vec<_>) = plain.into_iter().zip(seen).filter(is_left).unzip();
    let serving = plain.iter().zip(&seen).filter(|(_, seen)| seen.unwell.is_none()).map(|(endpoint, _)| &endpoint.id);
    let mut findings = match plain.is_empty() && !secured.is_empty() {
        true => Vec::new(),
        false => of_plain(&plain, &seen),
    };
    findings.extend(others);
    if !secured.is_empty() {
        let why = format!("{} with TLS not checked, since only routers have their CA: see `weft top`", secured.len());
        findings.push(Finding::skipped("engines", why));
    }
    (findings, serving.collect())
}

/// The node of an engine, if that is not in the roster.
pub(super) fn missing_node<'e>(roster: &Roster, endpoint: &'e EndpointSpec) -> Option<&'e NodeId> {
    endpoint.node.as_ref().filter(|node| !roster.nodes.contains_key(*node))
}

/// Checks the engines that speak plain HTTP.
fn of_plain(endpoints: &[&EndpointSpec], seen: &[Seen]) -> Vec<Finding> {
    let named = |what: &dyn Fn(&Seen) -> Option<String>| -> Vec<String> {
        let pairs = endpoints.iter().zip(seen);
        pairs.filter_map(|(endpoint, seen)| Some(format!("{}: {}", endpoint.id, what(seen)?))).collect()
    };
    let unwell = named(&|seen| seen.unwell.clone());
    let engines = Finding::ok("engines", format!("{} answer", endpoints.len())).unless(
        State::Broken,
        &unwell,
        "is the engine running? If it is, check its log, and whether other hosts can reach its URL (WEFT_URL of the \
         connector)",
    );
    let flags = named(&|seen| Some(seen.flags.join(", ")).filter(|flags| !flags.is_empty()));
    let flags = match flags.is_empty() {
        true if unwell.len() == endpoints.len() => Finding::skipped("engine flags", "no engine is healthy"),
        true => Finding::ok("engine flags", "no flag is known to lower the hit rate"),
        false => Finding::poor("engine flags", flags.join("; "), "correct the engines' flags: see docs/engines.md"),
    };
    let ahead = endpoints.iter().zip(seen).filter_map(|(endpoint, seen)| Some((endpoint.id.to_string(), seen.ahead?)));
    vec![engines, flags, clocks::compare("clocks", "engines", &ahead.collect::<Vec<_>>())]
}

async fn ask_one(endpoint: &EndpointSpec) -> Seen {
    let base = base(&endpoint.url);
    let asked = get_with_head(&format!("{base}/v1/models")).await;
    let (unwell, ahead) = match &asked {
        Err(error) => (Some(format!("{error:#}")), None),
        Ok((head, _)) => {
            let date = head.headers.get(DATE).and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
            let unwell = match get(&format!("{base}/health")).await {
                Ok((status @ 500.., _)) => Some(format!("{base}/health answers {status}")),
                Ok(_) => None,
                Err(error) => Some(format!("{error:#}")),
            };
            (unwell, date.map(clocks::ahead))
        }
    };
    let mut flags = Vec::new();
    if unwell.is_none() {
        if endpoint.node.is_none() {
            flags.push("it is not attached to a node, so its KV cache is not stored".to_owned());
        }
        let text = async |path| match get(&format!("{base}{path}")).await {
            Ok((200, text)) => text,
            _ => String::new(),
        };
        flags.extend(of_vllm(&text("/metrics").await));
        flags.extend(of_sglang(&text("/server_info").await));
    }
    Seen { unwell, ahead, flags }
}

/// The URL without the data-parallel rank, which is a fragment: an appended path would become part of it.
fn base(url: &str) -> &str {
    url.split('#').next().unwrap_or(url).trim_end_matches('/')
}

/// Reads vLLM's metrics. Returns what costs cache hits.
fn of_vllm(metrics: &str) -> Option<String> {
    let cache = metrics.lines().find(|line| line.starts_with("vllm:cache_config_info{"))?;
    cache.contains("enable_prefix_caching=\"False\"").then(|| {
        "prefix caching is off (--no-enable-prefix-caching), so it does not reuse blocks in its own memory".to_owned()
    })
}

/// Reads SGLang's server info. Returns what costs cache hits.
fn of_sglang(info: &str) -> Option<String> {
    let info: Value = serde_json::from_str(info).ok()?;
    let off = info["disable_radix_cache"] == true;
    off.then(|| "its prefix cache is off (--disable-radix-cache), and with it all tiers of weft".to_owned())
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use weft_types::Incarnation;

    use super::super::stub_server::stub_server;
    use super::*;

    fn endpoint(id: &str, url: String) -> EndpointSpec {
        EndpointSpec {
            id: id.parse().unwrap(),
            incarnation: Incarnation::new(1),
            url,
            node: Some("n1".parse().unwrap()),
            ranks: 1,
            contracts: Vec::new(),
        }
    }

    /// A stand-in for vLLM without prefix caching, which serves only `/metrics`.
    async fn vllm() -> SocketAddr {
        let said = "vllm:cache_config_info{enable_prefix_caching=\"False\"} 1.0\n";
        stub_server(move |path| (200, if path == "/metrics" { said.to_owned() } else { String::new() })).await
    }

    fn with_node() -> Roster {
        let at = ([127, 0, 0, 1], 1).into();
        let incarnation = Incarnation::new(1);
        let (capacity, labels) = Default::default();
        let node =
            weft_types::NodeSpec { id: "n1".parse().unwrap(), incarnation, fabric: at, bulk: at, capacity, labels };
        Roster { nodes: [(node.id.clone(), node)].into(), ..Roster::default() }
    }

    #[tokio::test]
    async fn a_rank_is_checked_at_its_engine_and_an_engine_with_tls_is_skipped() {
        let endpoints = [
            endpoint("e1-dp0", format!("http://{}#dp0", vllm().await)),
            endpoint("e2", "https://127.0.0.1:1".to_owned()),
        ];
        let endpoints = endpoints.map(|endpoint| (endpoint.id.clone(), endpoint));
        let findings = check(&Roster { endpoints: endpoints.into(), ..with_node() }).await.0;
        let seen: Vec<_> = findings.iter().map(|finding| (finding.of.as_str(), finding.state)).collect();
        let expected = [
            ("engines", State::Good),
            ("engine flags", State::Poor),
            ("clocks", State::Skipped),
            ("engines", State::Skipped),
        ];
        assert_eq!(seen, expected, "{findings:?}");
    }

    /// SGLang 1.0.2 has dropped the older path, `/get_server_info`.
    #[tokio::test]
    async fn the_flags_of_sglang_are_read_at_the_path_that_all_versions_have() {
        let engine = stub_server(|path| match path {
            "/server_info" => (200, r#"{"disable_radix_cache": true}"#.to_owned()),
            _ => (404, String::new()),
        });
        let seen = ask_one(&endpoint("e1", format!("http://{}", engine.await))).await;
        assert!(seen.flags.concat().contains("--disable-radix-cache"), "{:?}", seen.flags);
    }

    #[tokio::test]
    async fn without_an_answering_engine_no_check_is_well() {
        let none = check(&Roster::default()).await.0;
        assert_eq!(none.iter().map(|finding| finding.state).collect::<Vec<_>>(), [State::Poor], "{none:?}");
        let silent = endpoint("e1", "http://127.0.0.1:1".to_owned());
        let endpoints = [(silent.id.clone(), silent)].into();
        let findings = check(&Roster { endpoints, ..with_node() }).await.0;
        let states: Vec<_> = findings.iter().map(|finding| finding.state).collect();
        assert_eq!(states, [State::Broken, State::Skipped, State::Skipped], "{findings:?}");
    }

    #[tokio::test]
    async fn engines_that_were_not_asked_are_not_said_to_answer() {
        let engine = vllm().await;
        let endpoints = (0..70).map(|number| endpoint(&format!("e{number}"), format!("http://{engine}")));
        let endpoints = endpoints.map(|endpoint| (endpoint.id.clone(), endpoint)).collect();
        let findings = check(&Roster { endpoints, ..with_node() }).await.0;
        let engines = findings.iter().filter(|finding| finding.of == "engines");
        let seen: Vec<_> = engines.map(|finding| (finding.state, finding.seen.as_str())).collect();
        let others = "6 more not checked: the limit is 64";
        assert_eq!(seen, [(State::Good, "64 answer"), (State::Skipped, others)], "{findings:?}");
    }

    #[test]
    fn flags_that_cost_hits_are_read_from_what_engines_say() {
        let vllm = |caching| {
            format!(
                "# TYPE vllm:cache_config_info gauge\nvllm:cache_config_info{{block_size=\"16\",enable_prefix_caching=\"{caching}\"}} 1.0\n"
            )
        };
        assert!(of_vllm(&vllm("False")).unwrap().contains("--no-enable-prefix-caching"));
        assert_eq!(of_vllm(&vllm("True")), None);
        assert!(of_sglang(r#"{"disable_radix_cache": true}"#).unwrap().contains("--disable-radix-cache"));
        assert_eq!(of_sglang(r#"{"disable_radix_cache": false}"#).or_else(|| of_sglang("")), None);
    }
}
