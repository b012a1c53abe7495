//! `weft audit isolation`: creates two tenants, sends prompts as both, one at a time, and removes the tenants at the
//! end.
//!
//! ```text
//!   a ── primes ──► cluster ── repeats ──► hits          the control: there are blocks that `b` could find
//!   b ── the same prompt ───► must look as if nobody ever sent it: answer, counters, directory, time
//!   b ── with a's salt ─────► the same
//!   certificates of other roles ──► members, nodes ──► refused
//! ```
//! Every check has a control, which shows that the check would have detected a leak. If the control fails, the check
//! proves nothing, and the audit does not pass.

mod directory;
mod doors;
mod report;
mod rounds;
mod tenants;

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, anyhow};
use weft_service::address::resolve;
use weft_service::certs::Ca;
use weft_service::shutdown;

use self::directory::Directory;
use self::report::Report;
use self::rounds::Rounds;
use self::tenants::Pair;
use crate::catalog::Catalog;
use crate::cluster::{Cluster, OperatorArgs};
use crate::fault::Fault;
use crate::prompt::served;
use crate::up;

/// Arguments of `weft audit isolation`.
#[derive(Debug, clap::Args)]
pub(crate) struct IsolationArgs {
    /// URL at which clients reach the router, such as http://10.0.0.5:8080. Default: the router of `weft up`.
    #[arg(long, value_name = "URL")]
    router: Option<String>,
    /// Admin port of the router, to check which candidates it saw for each request. Default: that of `weft up`;
    /// otherwise this check is skipped.
    #[arg(long, value_name = "ADDR", value_parser = resolve)]
    router_admin: Option<SocketAddr>,
    /// Name of the model in requests. Required if the cluster serves several models.
    #[arg(long, short)]
    model: Option<String>,
    /// Number of prompts that each tenant tries. The more prompts, the smaller the differences in time that the audit
    /// can detect.
    #[arg(long, default_value_t = 40, value_parser = clap::value_parser!(u32).range(8..=1000))]
    prompts: u32,
    /// Tokens per prompt. The longer a prompt, the more time a cache hit saves, and the easier it is to detect.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(256..=100_000))]
    prompt_tokens: u32,
    /// Do not compare response times, for example because the machine is busy with other work. The report says so.
    #[arg(long)]
    without_timing: bool,
    /// Folder of the cluster's CA (`weft certs init`). The audit uses it to issue certificates of other roles, valid
    /// for one day, and tries them. Default: that of `weft up`; otherwise this check is skipped, and the report says
    /// so.
    #[arg(long, value_name = "FOLDER")]
    ca_folder: Option<PathBuf>,
    /// Also write the report to this file, as Markdown.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// Runs the audit and prints its report. Fails unless every check passes.
pub(crate) async fn run(args: &IsolationArgs) -> anyhow::Result<()> {
    let report = args.operator.with(async |cluster| audit(args, cluster).await).await?;
    args.operator.print(&report.as_json(), &report.as_markdown());
    if let Some(file) = &args.report {
        std::fs::write(file, report.as_markdown()).with_context(|| format!("cannot write {}", file.display()))?;
    }
    match report.fault() {
        None => Ok(()),
        Some(fault) => Err(Fault::Refused(fault).into()),
    }
}

async fn audit(args: &IsolationArgs, cluster: &Cluster) -> anyhow::Result<Report> {
    let roster = cluster.roster().await?;
    let catalog = Catalog::of(&roster);
    let (model, contracts) = served(&catalog, args.model.as_deref())?;
    // Check the arguments first, before the audit spends minutes.
    let router = args.router()?;
    let admin = args.admin()?;
    let ca = args.ca().map(|folder| Ca::load(&folder)).transpose()?;
    eprintln!(
        "creating two temporary tenants, and sending {} prompts of {} tokens ...",
        args.prompts, args.prompt_tokens
    );
    // Listen for signals before the tenants are created: a signal during their creation must remove them, too.
    let stopped = tokio::spawn(shutdown::signal());
    let pair = Pair::make(cluster).await?;
    let checked = async {
        let keys = catalog.keys(&contracts).into_iter().map(|(_, key)| key).collect();
        let directory = Directory { cluster, keys };
        let rounds = Rounds::play(args, &router, &model, &pair, &directory).await?;
        let mut findings = rounds.findings(!args.without_timing);
        findings.push(rounds.candidates(admin).await);
        findings.push(directory.finding(&pair, &rounds.primed).await?);
        let blocks = directory.blocks(&pair.a, &rounds.primed);
        findings.extend(doors::try_all(ca.as_ref(), cluster, &roster, &contracts, &blocks, &pair).await?);
        Ok::<_, anyhow::Error>(Report { model: model.clone(), router: router.clone(), prompts: args.prompts, findings })
    };
    let outcome = tokio::select! {
        outcome = checked => outcome,
        _ = stopped => Err(anyhow!("the audit was interrupted: there is no result")),
    };
    // Remove the tenants even if the audit failed: nobody else knows of them.
    pair.remove(cluster).await?;
    outcome
}

impl IsolationArgs {
    fn router(&self) -> anyhow::Result<String> {
        match (&self.router, self.operator.cluster.up_state()) {
            (Some(router), _) => Ok(router.trim_end_matches('/').to_owned()),
            (None, Some(state)) => up::router_url(state),
            (None, None) => Err(Fault::Usage(
                "no router to test: pass the URL that clients use, such as --router http://10.0.0.5:8080".to_owned(),
            )
            .into()),
        }
    }

    fn admin(&self) -> anyhow::Result<Option<SocketAddr>> {
        match (self.router_admin, self.operator.cluster.up_state()) {
            (Some(admin), _) => Ok(Some(admin)),
            (None, Some(state)) if self.router.is_none() => Ok(up::routers(state)?.first().copied()),
            _ => Ok(None),
        }
    }

    fn ca(&self) -> Option<PathBuf> {
        self.ca_folder.clone().or_else(|| self.operator.cluster.up_state().map(up::ca))
    }
}
