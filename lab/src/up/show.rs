//! Output of `weft up`: its steps, the two replays side by side, the plot, and the URLs of the cluster.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use weft_tokens::ModelFiles;
use weft_types::BlockSize;

use super::UpArgs;
use super::plan::{MEMBERS, Plan};
use super::supervisor::Supervisor;
use crate::plot;
use crate::replay::{self, Api, Preparation, ReplayConfig, Report, Source, Workload, on_bar, progress_bar};
use crate::workload::generate::Shape;

/// Time over which the built-in workload arrives, at speed 1.
const SPAN: Duration = Duration::from_secs(40);
/// Lengths in the built-in workload, relative to the real traces. At this scale, the longest prompt takes two thirds of
/// the default device tier. A prompt that takes nearly all of it would have to wait for other requests to finish, and
/// its time to first token would measure the length of their answers.
const LENGTH_SCALE: f64 = 0.125;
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

/// Replays the workload without and with weft, prints the comparison and draws the picture.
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

    let engines = plan.engines(false)?;
    let router = plan.router(false)?;
    fleet.start(&engines).await?;
    fleet.start(std::slice::from_ref(&router)).await?;
    let without = run(
        "without weft: the same engines on their own, with round-robin routing",
        args,
        plan.router_url(false),
        workload,
    )
    .await?;
    fleet.stop(&[router]).await;
    fleet.stop(&engines).await;
    let with = run("with weft", args, plan.router_url(true), workload).await?;

    println!("\n{}", replay::table(&[("without weft", &without), ("with weft", &with)]));
    println!(
        "engines are simulated: prefill {} tokens/s, {} device tokens each; KV bytes are real, {} a token",
        args.prefill, args.device_tokens, args.kv_bytes
    );
    let picture = args.state.join("ttft.svg");
    plot::ttft(&[("without weft", &without), ("with weft", &with)], Some(args.prefill), &picture)?;
    println!("picture: {}\n", picture.display());
    let failed = with.failed() + without.failed();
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
        None => Source::Generated(Shape {
            seed: SEED,
            requests: args.requests,
            span: SPAN,
            length_scale: LENGTH_SCALE,
            // Blocks of the real traces have 512 tokens; `LENGTH_SCALE` applies to them too.
            block_tokens: 64,
            mix: Default::default(),
        }),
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

async fn run(what: &str, args: &UpArgs, url: String, workload: &Arc<Workload>) -> anyhow::Result<Report> {
    step(what);
    let bar = progress_bar(workload.len() as u64, "    replaying");
    let config = ReplayConfig { speed: args.speed, ..ReplayConfig::new(url) };
    let report = replay::replay(&config, workload, on_bar(&bar)).await?;
    bar.finish_and_clear();
    Ok(report)
}

/// Prints the URLs of the processes, and commands to try.
pub(super) fn urls(plan: &Plan, state: &Path) {
    let router = plan.router_url(true);
    println!("weft is up. OpenAI API: {router}/v1   try:\n");
    println!("  curl {router}/v1/chat/completions -H 'content-type: application/json' \\");
    println!(
        "    -d '{{\"model\":\"sim-8b\",\"max_tokens\":16,\"messages\":[{{\"role\":\"user\",\"content\":\"hello weft\"}}]}}'\n"
    );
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
