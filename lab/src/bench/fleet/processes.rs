//! Cells in real time. Each router that is compared has simulated engines of its own, and all get the same requests at
//! the same times.
//!
//! On a host that cannot keep up with the tokens, all routers look equally slow. So runs share its cores by their tokens a
//! second, and one that is far slower than in virtual time does not count.

use std::path::Path;
use std::sync::Arc;
use std::thread::available_parallelism;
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
use crate::bench::route::runs::Runs;
use crate::replay::{Api, Loop, Preparation, ReplayConfig, Source, Workload, progress_bar, replay, shipped_model};
use crate::workload::{Row, SessionId};

/// Policies of weft's router that its own is compared with.
const PLAIN: [&str; 2] = ["round-robin", YARDSTICK];
/// The policy whose times are compared with those in virtual time.
const YARDSTICK: &str = "least-requests";
/// Routers that it is compared with if they are installed.
const PEERS: [Peer; 2] = [Peer::SGLANG, Peer::VLLM];
/// Longest time for an answer: long ones take minutes on overloaded engines.
const ANSWER_WITHIN: Duration = Duration::from_secs(3600);
/// Tokens a second that take about half of a core, from the engines through a router to the clients.
const TOKENS_PER_CORE: u32 = 7000;
/// Most by which answers may take longer than in virtual time. On a host with time to spare, they are within a tenth, unless
/// the engines are nearly overloaded.
const SLOWDOWN_MAX: f64 = 1.5;

/// Runs each cell so many times, with up to `jobs` runs at once. A cell that fails does not end the others.
/// `peers`: folder with other routers.
pub(super) async fn compare(
    cells: &[Cell],
    seeds: u64,
    jobs: usize,
    peers: Option<&Path>,
) -> anyhow::Result<Vec<anyhow::Result<Waits>>> {
    ensure_installed(peers.into_iter().flat_map(|folder| PEERS.map(|peer| peer.program(folder))))?;
    let tokens_max = TOKENS_PER_CORE.saturating_mul(available_parallelism().map_or(1, usize::from).try_into()?);
    let turns = Turns {
        running: Semaphore::new(jobs),
        tokens: Semaphore::new(tokens_max.try_into()?),
        tokens_max,
        starting: Mutex::new(()),
        progress: progress_bar(0, "replaying"),
    };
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
    /// Tokens a second that further runs may stream, and those of all runs.
    tokens: Semaphore,
    tokens_max: u32,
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
    let streamed = cell.requests_per_s() * cell.traffic.answer_tokens * (1.0 - cell.setup.unstreamed);
    let _tokens = turns.tokens.acquire_many(turns.tokens_max.min((streamed * contenders.len() as f64) as u32)).await?;
    let starting = turns.starting.lock().await;
    let copy = cell.clone();
    let prepare = move || {
        let requests = copy.workload(seed);
        let [.., answer_s, _] = Runs::one(YARDSTICK, &copy.setup, &requests, seed)?.waits_s();
        Ok((Arc::new(chats(&requests, copy.setup.unstreamed == 0.0, seed)?), answer_s))
    };
    let (workload, virtual_s) = on_a_thread(prepare).await?;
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
        if contender.name() == YARDSTICK {
            ensure_kept_up(report.e2e_s.mean, virtual_s)?;
        }
        figures.push([report.ttft_s.mean, report.ttft_s.p95, report.e2e_s.mean, report.e2e_s.p95]);
    }
    Ok(figures)
}

/// Compares the mean time of an answer under the [`YARDSTICK`] with that in virtual time.
fn ensure_kept_up(real_s: f64, virtual_s: f64) -> anyhow::Result<()> {
    ensure!(
        real_s <= SLOWDOWN_MAX * virtual_s,
        "this host did not keep up: under {YARDSTICK}, answers took {real_s:.2} s, and {virtual_s:.2} s in virtual time. \
         Stop other work, pass fewer --jobs, or pick a cell with fewer tokens a second"
    );
    Ok(())
}

/// The requests as chats: other routers find prefixes only in text.
fn chats(simulated: &weft_route_sim::Workload, streamed: bool, seed: u64) -> anyhow::Result<Workload> {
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
    Ok(workload.streamed(streamed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_is_far_slower_than_in_virtual_time_does_not_count() {
        ensure_kept_up(2.1, 1.98).unwrap();
        let refusal = ensure_kept_up(9.59, 0.54).unwrap_err().to_string();
        assert!(refusal.contains("took 9.59 s, and 0.54 s in virtual time") && refusal.contains("--jobs"), "{refusal}");
    }
}
