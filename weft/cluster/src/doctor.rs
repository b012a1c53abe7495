//! `weft doctor`: checks this host, certificates and the cluster, and says how to fix what is wrong.
//!
//! It changes nothing. What cannot be checked from here is reported as *skipped*, with the reason, and never as well.

mod bucket;
mod clocks;
mod cluster;
mod engines;
mod finding;
mod host;
mod identity;
mod labelled;
mod pods;
mod rails;
mod routers;
mod sampling;
mod sharing;
#[cfg(test)]
mod stub_server;
mod tiers;
mod transfers;
mod versions;

use std::net::SocketAddr;

use weft_service::address::resolve;

use crate::cluster::ClusterArgs;
use crate::fault::Fault;
use crate::table::printable;
use crate::up;

use finding::{Finding, State};

/// Arguments of `weft doctor`.
#[derive(Debug, clap::Args)]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Admin addresses of routers, such as `10.0.0.5:7421`, instead of those of `weft up`.
    #[arg(long = "router", value_name = "ADDR", value_delimiter = ',', value_parser = resolve)]
    routers: Vec<SocketAddr>,
    /// Do not check the engines, for example because only routers can reach them.
    #[arg(long)]
    no_engines: bool,
    /// Fail if the cluster has no node.
    #[arg(long)]
    require_nodes: bool,
    /// In a pod: also check that the pods with these labels in its namespace have started.
    #[arg(long, value_name = "SELECTOR")]
    pods: Option<String>,
    /// In a pod: also check that the pods with the label `weft/inject` in these namespaces have the cache.
    #[arg(long, value_name = "NAMESPACE", env = "WEFT_ENGINE_NAMESPACES", value_delimiter = ',')]
    engine_namespaces: Vec<String>,
    /// Check only this host and the certificate, without the cluster.
    #[arg(long)]
    offline: bool,
    /// Print one JSON object instead of text.
    #[arg(long)]
    json: bool,
}

/// Runs all checks and prints their findings. Fails if something is broken.
pub(crate) async fn run(args: &DoctorArgs) -> anyhow::Result<()> {
    let mut findings = host::check().await;
    let files = args.cluster.identity();
    findings.extend(identity::check(files.as_ref()));
    if args.offline {
        findings.push(Finding::skipped("cluster", "not checked: --offline"));
    } else {
        if let Some(selector) = &args.pods {
            findings.extend(pods::check(selector).await);
        }
        let scope = cluster::Scope {
            engines: !args.no_engines,
            requires_nodes: args.require_nodes,
            namespaces: &args.engine_namespaces,
        };
        findings.extend(cluster::check(&args.cluster, scope).await);
        let routers = match (args.routers.is_empty(), args.cluster.up_state()) {
            (true, Some(state)) => up::routers(state).unwrap_or_default(),
            _ => args.routers.clone(),
        };
        findings.extend(routers::check(&routers).await);
    }
    print(&findings, args.json);
    let broken = findings.iter().filter(|finding| finding.state == State::Broken).count();
    if broken > 0 {
        return Err(Fault::Refused(format!("{broken} of {} checks failed", findings.len())).into());
    }
    Ok(())
}

fn print(findings: &[Finding], json: bool) {
    match json {
        true => println!("{:#}", serde_json::json!({ "findings": findings })),
        false => print!("{}", printable(&finding::as_text(findings))),
    }
}
