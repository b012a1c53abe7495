//! Output of `weft up`: its steps, the three replays side by side, the plot, and the URLs of the cluster.

use std::io::Write;
use std::sync::Arc;

use anyhow::{Context, ensure};
use weft_command::report;
use weft_report::Query;
use weft_tokens::ModelFiles;
use weft_types::BlockSize;

use super::plan::{MEMBERS, Plan, Stack};
use super::supervisor::Supervisor;
use super::{UpArgs, traffic};
use crate::plot;
use crate::replay::{self, Api, Preparation, ReplayConfig, Report, Source, Workload, on_bar, progress_bar};

/// Fixed, so that words and arrivals are the same in every run.
const SEED: u64 = 1;

/// Prints which step begins.
pub(super) fn step(what: &str) {
    eprintln!("==> {what}");
}

/// Prints to standard error. Failures are ignored: the terminal may be gone, and shutdown must continue.
pub(super) fn print_line(what: &str) {
    let _ = writeln!(std::io::stderr(), "{what}");
}

/// Replays the workload with more and more of weft, prints the comparison and draws the picture.
pub(super) async fn replay(
    args: &UpArgs,
    plan: &Plan,
    fleet: &mut Supervisor,
    workload: &Arc<Workload>,
) -> anyhow::Result<()> {
    let bound = workload.bound();
    step(&format!(
        "the workload: {} requests over {:.0} s, {} prompt tokens, of which an infinite cache would save {:.1} %",
        workload.len(),
        workload.span().as_secs_f64() / args.speed,
        bound.prompt_tokens,
        bound.share() * 100.0,
    ));

    let mut reports = Vec::new();
    for (stack, name, what) in [
        (Stack::RoundRobin, "round-robin", "without weft: engines with their own caches, and round-robin routing"),
        (Stack::RouterAlone, "weft's router alone", "the same engines behind weft's router"),
        (Stack::Whole, "all of weft", "with weft: the router, and a cache that the engines share"),
    ] {
        step(what);
        reports.push((name, run(stack, args, plan, fleet, workload).await?));
    }
    let columns: Vec<_> = reports.iter().map(|(name, report)| (*name, report)).collect();
    println!("\n{}", replay::table(&columns));
    if args.trace.is_none() {
        println!("halfway through each replay, one of the engines is replaced by one with an empty cache");
    }
    println!(
        "engines are simulated: prefill {} tokens/s, {} device tokens each; KV bytes are real, {} a token",
        args.prefill, args.device_tokens, args.kv_bytes
    );
    let picture = args.state.join("ttft.svg");
    plot::ttft(&columns, Some(args.prefill), &picture)?;
    println!("picture: {}\n", picture.display());
    step("`weft report` on the last replay");
    let query = Query::default();
    let findings = report::findings(&plan.admin_url("router", 1), query.span).await?;
    println!("\n{}", report::text(&weft_report::Report::of(&findings, &query)));
    let failed: u64 = reports.iter().map(|(_, report)| report.failed()).sum();
    if failed > 0 {
        let what = format!(
            "{failed} requests failed: see the table for the reasons, and the logs in {}",
            args.state.join("logs").display()
        );
        // Without --once, the cluster keeps running, so that the failures can be investigated.
        ensure!(!args.once, "{what}");
        print_line(&what);
    }
    Ok(())
}

/// Reads or generates the workload. Requests that are too large for an engine are left out.
pub(super) async fn prepare(args: &UpArgs, plan: &Plan) -> anyhow::Result<Arc<Workload>> {
    let files = Arc::new(ModelFiles::load(&plan.model())?);
    let source = match &args.trace {
        Some(path) => Source::File { path: path.clone(), block_tokens: args.trace_block_tokens },
        None => Source::Rows { rows: traffic::rows(args.requests), block_tokens: traffic::BLOCK_TOKENS },
    };
    // An engine holds only whole blocks.
    let device_tokens = args.device_tokens - args.device_tokens % u64::from(BlockSize::DEFAULT.get());
    let requests = args.requests;
    let prepared = tokio::task::spawn_blocking(move || {
        let mut workload = Workload::prepare(Preparation {
            source,
            requests,
            api: Api::Completions,
            seed: SEED,
            files,
            model: "sim-8b",
            block_size: BlockSize::DEFAULT,
        })?;
        let left_out = workload.leave_out_over(device_tokens)?;
        anyhow::Ok((workload, left_out))
    });
    let (workload, left_out) = prepared.await.context("preparing the workload panicked")??;
    let why = format!("{left_out} requests need more than the {device_tokens} tokens that an engine's device holds");
    ensure!(workload.len() > 0, "all {why}: raise --device-tokens");
    if left_out > 0 {
        step(&format!("{why}, and are skipped: raise --device-tokens to include them"));
    }
    Ok(Arc::new(workload))
}

/// Replays the workload once. Processes that are not part of the whole cluster run only meanwhile.
async fn run(
    stack: Stack,
    args: &UpArgs,
    plan: &Plan,
    fleet: &mut Supervisor,
    workload: &Arc<Workload>,
) -> anyhow::Result<Report> {
    let is_whole = stack == Stack::Whole;
    let engines = plan.engines(is_whole)?;
    let router = if is_whole { None } else { Some(plan.router(stack)?) };
    if !is_whole {
        fleet.start(&engines).await?;
        fleet.start(router.as_slice()).await?;
    }
    let bar = progress_bar(workload.len() as u64, "    replaying");
    let config = ReplayConfig { speed: args.speed, ..ReplayConfig::new(plan.router_url(is_whole)) };
    // A user's trace is replayed undisturbed, so that `weft plan --like-up` can be compared with it.
    let replace = async {
        if args.trace.is_none() {
            tokio::time::sleep(workload.span().div_f64(2.0 * args.speed)).await;
            fleet.replace(engines.last().expect("there are four")).await?;
        }
        Ok(())
    };
    let (report, ()) = tokio::try_join!(replay::replay(&config, workload, on_bar(&bar)), replace)?;
    bar.finish_and_clear();
    if !is_whole {
        fleet.stop(router.as_slice()).await;
        fleet.stop(&engines).await;
    }
    Ok(report)
}

/// Prints the URLs of the processes, and commands to try.
pub(super) fn urls(plan: &Plan, args: &UpArgs) {
    let state = &args.state;
    let router = plan.router_url(true);
    if args.no_engines {
        println!("weft is up. OpenAI API: {router}/v1   it serves the engines that attach to these sockets:\n");
        for number in 1..=plan.node_count() {
            println!("  {}", plan.socket(number).display());
        }
        println!();
    } else {
        println!("weft is up. OpenAI API: {router}/v1   try:\n");
        println!("  curl {router}/v1/chat/completions -H 'content-type: application/json' \\");
        println!(
            "    -d '{{\"model\":\"sim-8b\",\"max_tokens\":16,\"messages\":[{{\"role\":\"user\",\"content\":\"hello weft\"}}]}}'\n"
        );
    }
    println!("metrics and state (/metrics, /state):");
    for number in 1..=MEMBERS {
        println!("  metadata-{number}  {}", plan.admin_url("metadata", number));
    }
    for number in 1..=plan.node_count() {
        println!("  node-{number}      {}", plan.admin_url("node", number));
    }
    println!("  router-1    {}   the console: open it in a browser", plan.admin_url("router", 1));
    println!("              its admin key: {}", plan.admin_key.reveal());
    println!(
        "\nlogs: {}   `weft status --state {}` shows members, nodes, endpoints and blocks",
        state.join("logs").display(),
        state.display()
    );
    println!("Ctrl-C stops everything.");
}
