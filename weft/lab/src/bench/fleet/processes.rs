//! Cells in real time. Each router that is compared has simulated engines of its own, and all get the same requests at
//! the same times.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use futures_util::future::{join_all, try_join_all};
use indicatif::ProgressBar;
use tokio::sync::{Mutex, Semaphore};
use tokio::try_join;
use weft_types::BlockSize;

use super::running::{Contender, RunningFleet};
use super::waits::Run;
use super::{Cell, Waits};
use crate::bench::on_a_thread;
use crate::bench::peers::{Peer, ensure_installed};
use crate::replay::{Api, Loop, Preparation, ReplayConfig, Source, Workload, progress_bar, replay, shipped_model};
use crate::workload::{Row, SessionId};

/// Policies of weft's router that its own is compared with.
const PLAIN: [&str; 2] = ["round-robin", "least-requests"];
/// Routers that it is compared with if they are installed.
const PEERS: [Peer; 2] = [Peer::SGLANG, Peer::VLLM];
/// Longest time for an answer: long ones take minutes on overloaded engines.
const ANSWER_WITHIN: Duration = Duration::from_secs(3600);

/// Runs each cell so many times, with up to `jobs` runs at once. A cell that fails does not end the others.
/// `peers`: folder with other routers.
pub(super) async fn compare(
    cells: &[Cell],
    seeds: u64,
    jobs: usize,
    peers: Option<&Path>,
) -> anyhow::Result<Vec<anyhow::Result<Waits>>> {
    ensure_installed(peers.into_iter().flat_map(|folder| PEERS.map(|peer| peer.program(folder))))?;
    let turns =
        Turns { running: Semaphore::new(jobs), starting: Mutex::new(()), progress: progress_bar(0, "replaying") };
    let waits = cells.iter().map(async |cell| {
        let contenders = contenders(cell, peers);
        let runs = try_join_all((0..seeds).map(|seed| run(cell, &contenders, seed, &turns))).await?;
        let waits = Waits::mean(contenders[1..].iter().map(Contender::name), &runs);
        // The table comes only with the last cell, which may be hours later.
        turns.progress.suspend(|| eprintln!("{}, to the best other: {}", cell.name(), waits.ratio_texts().join(", ")));
        Ok(waits)
    });
    let waits = join_all(waits).await;
    turns.progress.finish_and_clear();
    Ok(waits)
}

/// What all runs share.
struct Turns {
    running: Semaphore,
    /// Held while the processes of a run start: two runs might find the same port free.
    starting: Mutex<()>,
    /// Counts the requests of the runs that have begun.
    progress: ProgressBar,
}

/// weft's own policy comes first.
fn contenders<'p>(cell: &Cell, peers: Option<&'p Path>) -> Vec<Contender<'p>> {
    let mut contenders = vec![Contender::Weft("weft")];
    contenders.extend(PLAIN.map(Contender::Weft));
    // Each has its own way of adding and removing engines.
    if let Some(folder) = peers.filter(|_| cell.setup.part.is_none()) {
        contenders.extend(PEERS.map(|peer| Contender::Peer(peer, folder)));
    }
    contenders
}

/// The figures of one run, for each contender.
async fn run(cell: &Cell, contenders: &[Contender<'_>], seed: u64, turns: &Turns) -> anyhow::Result<Run> {
    let _running = turns.running.acquire().await?;
    let starting = turns.starting.lock().await;
    let copy = cell.clone();
    let workload = Arc::new(on_a_thread(move || workload(&copy, seed)).await?);
    let mut fleets = Vec::new();
    for contender in contenders {
        fleets.push(RunningFleet::start(&cell.setup, *contender).await?);
    }
    drop(starting);
    turns.progress.inc_length((fleets.len() * workload.len()) as u64);
    let replays = fleets.iter().map(async |fleet| {
        let config = ReplayConfig {
            urls: fleet.urls(),
            arrivals: Loop::Closed,
            timeout: ANSWER_WITHIN,
            in_flight_max: workload.len().max(1).try_into()?,
            ..ReplayConfig::new("")
        };
        let shown = turns.progress.clone();
        let replayed = replay(&config, &workload, Arc::new(move |_| shown.inc(1)));
        try_join!(replayed, fleet.change()).map(|(report, ())| report)
    });
    let reports = try_join_all(replays).await?;
    let mut figures = Vec::new();
    for (contender, report) in contenders.iter().zip(reports) {
        ensure!(report.failures.is_empty(), "requests failed under {}: {:?}", contender.name(), report.failures);
        figures.push([report.ttft_s.mean, report.ttft_s.p95, report.e2e_s.mean, report.e2e_s.p95]);
    }
    Ok(figures)
}

/// The cell's requests, as chats: other routers find prefixes only in text.
fn workload(cell: &Cell, seed: u64) -> anyhow::Result<Workload> {
    let simulated = cell.workload(seed);
    let mut rows = Vec::new();
    for first in simulated.requests.iter().filter(|request| request.first) {
        let timestamp = (first.after_s * 1e3) as u64;
        let mut turn = 0;
        let mut next = Some(first);
        while let Some(request) = next {
            rows.push(Row {
                // Later turns follow the answer before them; here, their times only tell the order.
                timestamp: timestamp + u64::from(turn),
                input_length: request.input_tokens,
                output_length: request.output_tokens,
                hash_ids: request.blocks.iter().copied().map(u64::from).collect(),
                session_id: request.session.map(SessionId::Number),
                turn,
                think_ms: if turn > 0 { (request.after_s * 1e3) as u64 } else { 0 },
                calls_tool: request.calls_tool,
            });
            turn += 1;
            next = request.next.map(|next| &simulated.requests[next]);
        }
    }
    let workload = Workload::prepare(Preparation {
        source: Source::Rows { rows, block_tokens: simulated.block_tokens },
        requests: usize::MAX,
        api: Api::Chat,
        seed,
        files: Arc::new(shipped_model()?),
        model: "sim-8b",
        block_size: BlockSize::DEFAULT,
    })?;
    Ok(workload.streamed(cell.setup.unstreamed == 0.0))
}
