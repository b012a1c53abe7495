//! The console: a page on the admin port that shows what the router sees.
//!
//! ```text
//!   browser ──► /                 the page; it and its files are part of the program
//!          ──► /console/state     everything it shows, as JSON; asked again every two seconds
//!          ──► /explain/{request} one decision
//!          ──► /console/report    a second page, which shows /report
//! ```
//! The console changes nothing; what an operator may change with a key is in `operators`. It shows counts and
//! fingerprints of prompts, but no text, and neither salts nor keys of tenants. Its cost is bounded: an answer is made
//! at most once a second, however many ask for it.

mod fabric;
mod loads;
mod recent;
mod tree;

use std::future::ready;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::sync::Mutex;
use weft_metadata_client::{Follower, MetadataClient};
use weft_service::admin::{Content, Page};
use weft_types::Name;

use self::fabric::{Fabric, ROWS_MAX};
use crate::gateway::Gateway;

/// How long an answer is reused before a new one is made.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// Path, media type and content of the page and of its files.
const FILES: [(&str, &str, &str); 17] = [
    ("/", HTML, include_str!("console/console.html")),
    ("/console/ask.js", SCRIPT, include_str!("console/ask.js")),
    ("/console/console.css", "text/css; charset=utf-8", include_str!("console/console.css")),
    ("/console/console.js", SCRIPT, include_str!("console/console.js")),
    ("/console/curve.js", SCRIPT, include_str!("console/curve.js")),
    ("/console/decisions.js", SCRIPT, include_str!("console/decisions.js")),
    ("/console/dom.js", SCRIPT, include_str!("console/dom.js")),
    ("/console/loom.js", SCRIPT, include_str!("console/loom.js")),
    ("/console/operate.js", SCRIPT, include_str!("console/operate.js")),
    ("/console/prefixes.js", SCRIPT, include_str!("console/prefixes.js")),
    ("/console/report", HTML, include_str!("console/report.html")),
    ("/console/report.css", "text/css; charset=utf-8", include_str!("console/report.css")),
    ("/console/report.js", SCRIPT, include_str!("console/report.js")),
    ("/console/sessions.js", SCRIPT, include_str!("console/sessions.js")),
    ("/console/tenants.js", SCRIPT, include_str!("console/tenants.js")),
    ("/console/tiles.js", SCRIPT, include_str!("console/tiles.js")),
    ("/console/topology.js", SCRIPT, include_str!("console/topology.js")),
];
const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// What the console shows, and where it gets that from.
#[derive(Debug)]
struct Console {
    name: Name,
    started: Instant,
    gateway: Arc<Gateway>,
    fabric: Option<Fabric>,
    /// Whether operators have admin keys.
    takes_keys: bool,
    /// The last answer, and when it was made. Locked while the next one is made, so that requests that come meanwhile
    /// wait for it.
    last: Mutex<Option<(Instant, Value)>>,
}

/// The console's pages, for the admin port.
pub(crate) fn pages(
    name: &Name,
    gateway: &Arc<Gateway>,
    metadata: Option<(&MetadataClient, &Follower)>,
    takes_keys: bool,
) -> Vec<Page> {
    let fabric = metadata.map(|(client, follower)| Fabric::new(client, follower));
    let gateway = Arc::clone(gateway);
    let last = Mutex::default();
    let console = Arc::new(Console { name: name.clone(), started: Instant::now(), gateway, fabric, takes_keys, last });
    let state = move |_: String| {
        let console = Arc::clone(&console);
        Box::pin(async move { Some(Content::Json(console.state().await)) }) as _
    };
    let file = |(path, media_type, text)| {
        let answer = move |_: String| Box::pin(ready(Some(Content::File { media_type, text }))) as _;
        Page { path, answer: Arc::new(answer) }
    };
    FILES.map(file).into_iter().chain([Page { path: "/console/state", answer: Arc::new(state) }]).collect()
}

impl Console {
    async fn state(&self) -> Value {
        let mut last = self.last.lock().await;
        if let Some((_, state)) = last.as_ref().filter(|(at, _)| at.elapsed() < FRESH_FOR) {
            return state.clone();
        }
        let endpoints = self.gateway.describe_endpoints(ROWS_MAX);
        let fabric = match &self.fabric {
            Some(fabric) => Some(fabric.describe(&endpoints).await),
            None => None,
        };
        let state = self.describe(endpoints, fabric);
        *last = Some((Instant::now(), state.clone()));
        state
    }

    fn describe(&self, endpoints: Vec<Value>, fabric: Option<Value>) -> Value {
        let gateway = &self.gateway;
        let models = gateway.models.load();
        let (prompt_tokens, matched) = gateway.metrics.by_model.matched();
        let records = gateway.explain.last(recent::DECISIONS_MAX);
        json!({
            "name": self.name,
            "version": env!("CARGO_PKG_VERSION"),
            "uptime_seconds": self.started.elapsed().as_secs_f64(),
            "takes_keys": self.takes_keys,
            "ready": gateway.ready().err().unwrap_or_default(),
            "models": models.names().collect::<Vec<_>>(),
            "in_flight": gateway.metrics.by_model.in_flight(),
            "requests": gateway.metrics.by_model.outcomes(),
            "prompt_tokens": prompt_tokens,
            "matched_tokens": matched,
            "prefills": weft_report::Group::of("", &gateway.accounting.total(), gateway.accounting.price),
            "endpoints": endpoints,
            "endpoints_left_out": (models.endpoints().len() + models.unlisted().len()).saturating_sub(endpoints.len()),
            "tenants": gateway.metrics.tenants.all(),
            "recent": recent::describe(&records, &|endpoint| gateway.fleet.lock().prefill_tokens_per_second(endpoint)),
            "prefixes": recent::prefixes(&records),
            "loads": loads::loads(&records),
            "fabric": fabric,
        })
    }
}
