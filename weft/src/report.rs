//! `weft report`: what the cache saves, why the rest is computed, and what to do about it.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::ensure;
use futures_util::future::join_all;
use weft_command::report::{findings, text};
use weft_report::{Findings, Query, Report};
use weft_service::address::resolve;

use crate::fault::Fault;
use crate::up;

/// Arguments of `weft report`.
#[derive(Debug, clap::Args)]
pub(crate) struct ReportArgs {
    /// Admin addresses of routers, such as `10.0.0.5:7421`, instead of those of `weft up`. One is enough if it has the others
    /// in `routers`.
    #[arg(long = "router", value_name = "ADDR", value_delimiter = ',', value_parser = resolve)]
    routers: Vec<SocketAddr>,
    /// Admin addresses of nodes, such as `10.0.0.7:7411`, where another router is in front of the engines. One is enough for a
    /// cluster with metadata.
    #[arg(long = "node", value_name = "ADDR", value_delimiter = ',', value_parser = resolve, conflicts_with = "routers")]
    nodes: Vec<SocketAddr>,
    /// Begin so long ago, such as 30m. At most 7d. [default: 24h]
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// End so long ago. [default: now]
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Only requests for this model.
    #[arg(long, short)]
    model: Option<String>,
    /// Only those of this tenant.
    #[arg(long)]
    tenant: Option<String>,
    /// Only those of this application.
    #[arg(long)]
    application: Option<String>,
    /// Price of a GPU-hour, instead of the routers' `report.gpu_hour_price`.
    #[arg(long)]
    price: Option<String>,
    /// Folder of a running `weft up`.
    #[arg(long, default_value = "run")]
    state: PathBuf,
    /// Print one JSON object instead of text.
    #[arg(long)]
    json: bool,
}

/// Asks all at once, and prints one report.
pub(crate) async fn run(args: &ReportArgs) -> anyhow::Result<()> {
    let ReportArgs { since, until, model, tenant, application, price, .. } = args;
    let given = [
        ("since", since),
        ("until", until),
        ("model", model),
        ("tenant", tenant),
        ("application", application),
        ("price", price),
    ];
    let query =
        Query::of(given.map(|(name, value)| (name, value.as_deref().unwrap_or_default()))).map_err(Fault::Usage)?;
    let asked = up::named_routers(&[&args.routers[..], &args.nodes].concat(), &args.state)?;
    let answers = join_all(asked.iter().map(async |addr| findings(&format!("http://{addr}"), query.span).await)).await;
    let has_answer = answers.iter().any(Result::is_ok);
    let mut all = Findings::default();
    for answer in answers {
        match answer {
            Ok(findings) => all.merge(findings),
            Err(error) => all.missing.push(format!("{error:#}")),
        }
    }
    ensure!(has_answer, "{}. Routers have their admin port at 7421, nodes at 7411", all.missing.join("; "));
    let report = Report::of(&all, &query);
    match args.json {
        true => println!("{:#}", serde_json::json!(report)),
        false => print!("{}", text(&report)),
    }
    Ok(())
}
