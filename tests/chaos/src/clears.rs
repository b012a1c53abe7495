//! An operator has engines compute prompts, and clears them while faults happen. In the end, no node may have a block of
//! a prompt whose clear has succeeded.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::http;
use crate::place::Place;
use crate::plan::Plan;

/// Tokens of a prompt: four blocks.
const TOKENS: u32 = 256;
/// Time between two prompts, and between a prompt and its clear, in which a fault may begin.
const PAUSE: Duration = Duration::from_secs(2);
/// Prompts that are looked for in the end. Earlier ones would have been evicted anyway.
const CHECKED_MAX: usize = 30;
/// Longest wait until nodes that were cut off have compared their clears, and reported that.
const PATIENCE: Duration = Duration::from_secs(30);
/// Clears that run at a time. One that meets a fault waits for many seconds.
const CLEARS_MAX: usize = 6;

/// The running operator.
#[derive(Debug)]
pub(crate) struct Clears {
    operator: Arc<Operator>,
    stop: oneshot::Sender<()>,
    /// Returns how many blocks each successful clear has dropped, by the number of its prompt.
    working: JoinHandle<BTreeMap<u32, u64>>,
}

#[derive(Debug)]
struct Operator {
    weft: PathBuf,
    /// Arguments that name the cluster and the model.
    common: Vec<String>,
    /// For the files of prompts.
    folder: PathBuf,
}

impl Clears {
    /// Starts the operator.
    ///
    /// # Errors
    /// It gets no certificate, or no folder.
    pub(crate) fn start(weft: PathBuf, plan: &Plan) -> Result<Self> {
        let members: Vec<_> = plan.members().iter().map(ToString::to_string).collect();
        let mut common = plan.operator()?.to_vec();
        common.extend(["--metadata", &members.join(","), "--model", "sim-8b", "--json"].map(str::to_owned));
        let operator = Arc::new(Operator { weft, common, folder: plan.certs().with_file_name("config") });
        let engines = Place::engines().map(|engine| plan.addr(engine, 8000)).collect();
        let (stop, stopped) = oneshot::channel();
        let working = tokio::spawn(Arc::clone(&operator).work(engines, stopped));
        Ok(Self { operator, stop, working })
    }

    /// Call this once all is mended. Returns how many blocks the clears have dropped, and what nodes still have of them.
    ///
    /// # Errors
    /// The operator panicked, or the directory does not answer.
    pub(crate) async fn finish(self) -> Result<(u64, Vec<String>)> {
        let Self { operator, stop, working } = self;
        drop(stop);
        let cleared = working.await.context("the operator of clears panicked")?;
        let begun = Instant::now();
        let mut returned = Vec::new();
        for &number in cleared.keys().rev().take(CHECKED_MAX) {
            let mut holders = operator.holders(number).await?;
            while !holders.is_empty() && begun.elapsed() < PATIENCE {
                sleep(PAUSE).await;
                holders = operator.holders(number).await?;
            }
            returned.extend(holders.iter().map(|holder| format!("{holder} has blocks of the cleared prompt {number}")));
        }
        Ok((cleared.values().sum(), returned))
    }
}

impl Operator {
    async fn work(self: Arc<Self>, engines: Vec<SocketAddr>, mut stopped: oneshot::Receiver<()>) -> BTreeMap<u32, u64> {
        let mut running = JoinSet::new();
        let mut ended = Vec::new();
        for (number, engine) in (0..).zip(engines.into_iter().cycle()) {
            if timeout(PAUSE, &mut stopped).await.is_ok() {
                break;
            }
            ended.extend(std::iter::from_fn(|| running.try_join_next()).flatten());
            if running.len() < CLEARS_MAX {
                running.spawn(Arc::clone(&self).store_and_clear(engine, number));
            }
        }
        ended.into_iter().chain(running.join_all().await).flatten().collect()
    }

    /// Returns the number again, and how many blocks were dropped.
    async fn store_and_clear(self: Arc<Self>, engine: SocketAddr, number: u32) -> Result<(u32, u64)> {
        let body = json!({"prompt": prompt(number), "max_tokens": 1});
        let status = http::post(&format!("http://{engine}/v1/completions"), &body).await?;
        ensure!(status == 200, "the engine has not computed the prompt");
        sleep(PAUSE).await;
        let cleared = self.run(&["clear", "--yes"], number).await?;
        let nodes = cleared["nodes"].as_array().context("a clear lists nodes")?;
        Ok((number, nodes.iter().filter_map(|node| node["removed"].as_u64()).sum()))
    }

    /// The tiers of nodes that the directory lists for a prompt.
    async fn holders(&self, number: u32) -> Result<Vec<String>> {
        let found = self.run(&["lookup"], number).await?;
        let holders = found["prefixes"][0]["holders"].as_array().context("a lookup lists holders")?;
        let names = holders.iter().filter_map(|holder| holder["holder"].as_str());
        Ok(names.filter(|name| name.starts_with("node-")).map(str::to_owned).collect())
    }

    async fn run(&self, args: &[&str], number: u32) -> Result<Value> {
        let file = self.folder.join(format!("prompt-{number}.json"));
        std::fs::write(&file, json!(prompt(number)).to_string())?;
        let mut command = Command::new(&self.weft);
        let output =
            command.args(args).args(&self.common).arg("--tokens").arg(&file).kill_on_drop(true).output().await?;
        ensure!(output.status.success(), "weft {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr).trim());
        Ok(serde_json::from_slice(&output.stdout)?)
    }
}

/// Its first two tokens are its number.
fn prompt(number: u32) -> Vec<u32> {
    [300 + number / 1000, 300 + number % 1000].into_iter().chain(302..=300 + TOKENS).collect()
}
