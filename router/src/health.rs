//! Health probes: each endpoint is probed at an interval of its own, and it is logged when one goes out or comes back.
//!
//! An endpoint that was removed is probed for as long as it has requests in flight: if it stops answering, unanswered
//! probes are what ends them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use http::uri::PathAndQuery;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior, interval};
use tracing::{info, warn};
use weft_engines::endpoint::{Change, Endpoint, Probe};
use weft_engines::sleep;

use crate::config::HealthConfig;
use crate::gateway::Gateway;

/// Maximum number of probes at the same time, each with a connection. A quarter of the endpoints that a roster may have
/// can be silent before any probe waits for another.
const CONCURRENT_MAX: usize = 1024;

/// Probes all endpoints until dropped.
pub(crate) async fn probe(gateway: Arc<Gateway>, config: HealthConfig, path: PathAndQuery) {
    let mut ticks = ticks(&config);
    let places = Semaphore::new(CONCURRENT_MAX);
    let warned = AtomicBool::new(false);
    let prober = Arc::new(Prober { gateway, config, path, places, warned });
    let gateway = &prober.gateway;
    let mut tasks = JoinSet::new();
    loop {
        ticks.tick().await;
        while tasks.try_join_next().is_some() {}
        for endpoint in gateway.models.load().endpoints().values() {
            if !endpoint.is_probed.swap(true, Ordering::Relaxed) {
                tasks.spawn(Arc::clone(&prober).follow(Arc::downgrade(endpoint)));
            }
        }
        gateway.count_endpoints();
        gateway.metrics.overall.index_age.set(gateway.prompts.index_age().unwrap_or_default().as_secs_f64());
    }
}

/// Interval between probes. Ticks that were missed because a probe took long are not made up for.
fn ticks(config: &HealthConfig) -> Interval {
    let mut ticks = interval(config.every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

struct Prober {
    gateway: Arc<Gateway>,
    config: HealthConfig,
    path: PathAndQuery,
    places: Semaphore,
    /// Whether the log says that an endpoint lacks the path. There may be thousands like it.
    warned: AtomicBool,
}

impl Prober {
    /// Probes an endpoint until nothing refers to it any more.
    async fn follow(self: Arc<Self>, endpoint: Weak<Endpoint>) {
        let mut ticks = ticks(&self.config);
        loop {
            ticks.tick().await;
            let _place = self.places.acquire().await;
            let Some(endpoint) = endpoint.upgrade() else { return };
            self.probe(&endpoint).await;
        }
    }

    async fn probe(&self, endpoint: &Arc<Endpoint>) {
        let Self { gateway, config, path, .. } = self;
        let within = endpoint.probing(Instant::now(), config.within);
        let found = gateway.upstream.probe(endpoint, path, within).await;
        if found == Probe::NoSuchPath && !self.warned.swap(true, Ordering::Relaxed) {
            warn!(
                endpoint = %endpoint.id, url = %endpoint.url, %path,
                "an endpoint does not have the path for probes, so any answer counts as healthy: set `health.path` to \
                 one that it has, such as /v1/models. Further endpoints of this kind are not logged"
            );
        }
        match endpoint.probed(found, Instant::now(), config.failures) {
            Change::None => {}
            Change::Out if endpoint.is_unready() => {
                info!(endpoint = %endpoint.id, "an endpoint is down while its pod is not ready")
            }
            Change::Out => {
                let reason = match found {
                    Probe::Silent => "it does not answer".to_owned(),
                    Probe::Failed(status) => format!("it answers {status}"),
                    Probe::HungUp => "it closes the connection".to_owned(),
                    Probe::Unreachable => "its host accepts no connection".to_owned(),
                    _ => "connection refused".to_owned(),
                };
                warn!(
                    endpoint = %endpoint.id, url = %endpoint.url, %path, ?within, reason,
                    "an endpoint fails its probes: it gets no requests until it passes one"
                );
            }
            Change::Back => info!(endpoint = %endpoint.id, "an endpoint passes its probes: it gets requests again"),
        }
        if matches!(found, Probe::Passed | Probe::NoSuchPath) {
            sleep::check(&gateway.upstream, endpoint).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use weft_service::telemetry::Telemetry;
    use weft_service::testing::in_time;

    use super::*;
    use crate::config::Config;
    use crate::router::Router;

    #[tokio::test]
    async fn an_engine_that_hangs_delays_no_probe_of_another() {
        let hangs = engine().await;
        let well = engine().await;
        let endpoint = |(number, engine): (usize, &TcpListener)| {
            let url = engine.local_addr().unwrap();
            toml::from_str(&format!("id = 'e{number}'\nurl = 'http://{url}'\nmodels = ['m']")).unwrap()
        };
        let anywhere = "127.0.0.1:0".parse().unwrap();
        let every = Duration::from_millis(10);
        let within = Duration::from_secs(3600);
        let config = Config {
            http: anywhere,
            admin: anywhere,
            endpoints: [&hangs, &well].into_iter().enumerate().map(endpoint).collect(),
            health: HealthConfig { every, within, ..HealthConfig::default() },
            ..Config::default()
        };
        let _router = Router::bind(config, &Telemetry::for_tests()).await.unwrap();
        let _unanswered = in_time("a probe", hangs.accept()).await.unwrap();
        for _ in 0..3 {
            let (mut socket, _) = in_time("the next probe", well.accept()).await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                assert_ne!(in_time("all of it", socket.read_buf(&mut request)).await.unwrap(), 0);
            }
            let answer = b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
            socket.write_all(answer).await.unwrap();
        }
    }

    async fn engine() -> TcpListener {
        TcpListener::bind("127.0.0.1:0").await.unwrap()
    }
}
