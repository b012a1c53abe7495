//! What a request costs in the router's own HTTP client for engines, compared with hyper-util's.
//!
//! Both send the same requests to an engine of this bench, in turns, on two threads like those of a router with two
//! cores. Only the CPU time of these threads counts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use http::uri::PathAndQuery;
use http_body_util::{BodyExt, Empty};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use tokio::task::JoinSet;
use weft_engines::endpoint::Endpoint;
use weft_engines::upstream::Upstream;

use super::super::measure::Effort;
use super::super::outcome::Bar;
use super::{micros, proxies};

/// Requests that are under way at a time.
const AT_ONCE: usize = 32;
/// Name of the measured threads.
const THREADS: &str = "client";
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Clone)]
enum Client {
    Ours(Upstream, Arc<Endpoint>),
    HyperUtil(Box<legacy::Client<HttpConnector, Empty<Bytes>>>, SocketAddr),
}

/// CPU time of a request on an open connection, of one on a new connection, and of an answer in 100 events.
pub(super) fn bars(engine: SocketAddr, effort: Effort) -> anyhow::Result<Vec<Bar>> {
    let mut bars = Vec::new();
    for (id, path, requests) in [
        ("engine_request_cpu", "/", 1000),
        ("engine_new_connection_cpu", "/close", 200),
        ("engine_stream_cpu", "/stream", 20),
    ] {
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        for _ in 0..Effort::ROUNDS {
            ours.push(cost(&Client::ours(engine)?, path, effort.scaled(requests))?);
            theirs.push(cost(&Client::hyper_util(engine), path, effort.scaled(requests))?);
        }
        bars.push(Bar::paired(id, &ours, &theirs, "us"));
    }
    Ok(bars)
}

/// Microseconds of CPU a request, of [`AT_ONCE`] times `requests`.
fn cost(client: &Client, path: &'static str, requests: usize) -> anyhow::Result<f64> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(2).thread_name(THREADS).enable_all().build()?;
    // Opens connections.
    runtime.block_on(client.send("/", 2))?;
    let before = proxies::cpu_of(std::process::id(), THREADS)?;
    runtime.block_on(client.send(path, requests))?;
    let after = proxies::cpu_of(std::process::id(), THREADS)?;
    Ok(micros(after - before) / (AT_ONCE * requests) as f64)
}

impl Client {
    fn ours(engine: SocketAddr) -> anyhow::Result<Self> {
        let endpoint = Endpoint::new("engine".parse()?, &format!("http://{engine}"), None)?;
        Ok(Self::Ours(Upstream::new(PATIENCE, PATIENCE, None), Arc::new(endpoint)))
    }

    fn hyper_util(engine: SocketAddr) -> Self {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        let client = legacy::Client::builder(TokioExecutor::new()).build(connector);
        Self::HyperUtil(Box::new(client), engine)
    }

    /// Sends requests one after the other, from each of [`AT_ONCE`] tasks.
    async fn send(&self, path: &'static str, requests: usize) -> anyhow::Result<()> {
        let mut tasks = JoinSet::new();
        for _ in 0..AT_ONCE {
            let client = self.clone();
            tasks.spawn(async move {
                for _ in 0..requests {
                    client.get(path).await?;
                }
                anyhow::Ok(())
            });
        }
        while let Some(ended) = tasks.join_next().await {
            ended??;
        }
        Ok(())
    }

    /// Sends a request, and reads the answer to its end.
    async fn get(&self, path: &'static str) -> anyhow::Result<()> {
        match self {
            Self::Ours(upstream, endpoint) => {
                let answer = upstream.get(endpoint, &PathAndQuery::from_static(path), &HeaderMap::new()).await?;
                answer.into_body().collect().await?;
            }
            Self::HyperUtil(client, engine) => {
                let answer = client.get(format!("http://{engine}{path}").parse()?).await?;
                answer.into_body().collect().await?;
            }
        }
        Ok(())
    }
}
