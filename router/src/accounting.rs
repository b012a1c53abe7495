//! Counts what engines did with this router's prompts, for the report (docs/adr/0065).
//!
//! A connector tells that to its node. The router asks each node for all requests that have ended since the last time, so a
//! request costs no message of its own.

mod account;
mod application;
mod collector;
mod config;
mod devices;
mod experience;
mod outlook;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use http::{HeaderMap, HeaderName};
use parking_lot::Mutex;
use prometheus::Registry;
use weft_prompts::nodes::Nodes;
use weft_prompts::tracker::Tracked;
use weft_prompts::turns::Turns;
use weft_report::{
    AskConditions, AskExcerpt, AskPrefills, Excerpt, ExcerptRequest, Labels, Ledger, NodeResponse, Prefill, Span, Tags,
    Tally,
};
use weft_types::{NodeId, RequestTag};

pub(crate) use self::account::Account;
pub(crate) use self::application::Application;
use self::collector::PrefillMetrics;
pub use self::config::ReportConfig;
use self::devices::Devices;
use self::experience::Experiences;
pub(crate) use self::outlook::Outlook;
use crate::metrics::Metrics;
use crate::usage::Usage;

/// Time between two questions to a node.
const EVERY: Duration = Duration::from_millis(500);
/// Most requests that wait for that. Further ones count by their responses alone.
const WAITING_MAX: usize = 8192;
/// Further time that a node may take for its sample.
const SAMPLE_WITHIN: Duration = Duration::from_secs(1);

/// The counts of a router.
#[derive(Debug)]
pub(crate) struct Accounting {
    process: u64,
    started: Instant,
    pub(crate) price: Option<f64>,
    application_sources: Vec<HeaderName>,
    pub(crate) turns: Turns,
    pub(crate) devices: Mutex<Devices>,
    experiences: Mutex<Experiences>,
    ledger: Arc<Mutex<Ledger>>,
    /// The part of it whose prompts one engine has computed for another.
    handed_over: Mutex<Ledger>,
    metrics: Arc<Metrics>,
    /// `None` without metadata.
    nodes: Option<Nodes>,
    waiting: Mutex<Vec<(Ended, RequestTag, Tracked)>>,
    /// Held while nodes are asked.
    asking: tokio::sync::Mutex<()>,
}

/// A request that has ended.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) account: Account,
    pub(crate) usage: Option<Usage>,
    /// Whether its response shows that the engine has computed the prompt.
    pub(crate) was_answered: bool,
}

impl Accounting {
    pub(crate) fn new(config: &ReportConfig, nodes: Option<Nodes>, metrics: Arc<Metrics>, registry: &Registry) -> Self {
        let ledger = Arc::default();
        PrefillMetrics::register(Arc::clone(&ledger), registry);
        Self {
            process: rand::random(),
            started: Instant::now(),
            price: config.gpu_hour_price,
            application_sources: config.application.iter().filter_map(|name| name.parse().ok()).collect(),
            turns: Turns::default(),
            devices: Mutex::default(),
            experiences: Mutex::default(),
            ledger,
            handed_over: Mutex::default(),
            metrics,
            nodes,
            waiting: Mutex::default(),
            asking: tokio::sync::Mutex::default(),
        }
    }

    /// The application of a request with these headers.
    pub(crate) fn application(&self, headers: &HeaderMap) -> Application {
        application::of(&self.application_sources, headers)
    }

    /// Counts a request, at once unless its node can tell more.
    pub(crate) fn add(&self, ended: Ended, at_node: Option<(RequestTag, Tracked)>) {
        if let Some((tag, tracked)) = at_node {
            let mut waiting = self.waiting.lock();
            if waiting.len() < WAITING_MAX {
                return waiting.push((ended, tag, tracked));
            }
        }
        self.count(&ended, None, None);
    }

    /// Asks nodes again and again, if there are any.
    pub(crate) async fn follow(&self) {
        while self.nodes.is_some() {
            tokio::time::sleep(EVERY).await;
            self.settle().await;
        }
    }

    /// All that was counted.
    pub(crate) fn total(&self) -> Tally {
        self.ledger.lock().total().clone()
    }

    /// The requests that have ended in a span.
    pub(crate) async fn excerpt(&self, span: Span) -> Excerpt {
        self.settle().await;
        self.excerpt_of(&self.ledger.lock(), span)
    }

    /// Those of them whose prompts one engine has computed for another.
    pub(crate) fn handed_over(&self, span: Span) -> Excerpt {
        self.excerpt_of(&self.handed_over.lock(), span)
    }

    fn excerpt_of(&self, ledger: &Ledger, span: Span) -> Excerpt {
        let now = self.started.elapsed().as_secs();
        Excerpt { process: self.process, uptime_seconds: now, rows: ledger.rows(&span.periods(now)) }
    }

    /// What all nodes have counted.
    pub(crate) async fn of_nodes(&self, span: Span) -> Vec<Result<NodeResponse, String>> {
        let Some(nodes) = &self.nodes else { return Vec::new() };
        let roster = nodes.roster();
        let request = ExcerptRequest { span, nodes: roster.nodes.len() as u32 };
        let ask = async |node| {
            let (counts, conditions) = tokio::join!(
                nodes.call_waiting::<AskExcerpt>(node, &request, SAMPLE_WITHIN),
                nodes.call_waiting::<AskConditions>(node, &(), SAMPLE_WITHIN)
            );
            Ok(NodeResponse { counts: counts?, conditions: conditions.unwrap_or_default() })
        };
        join_all(roster.nodes.keys().map(ask)).await
    }

    async fn settle(&self) {
        let Some(nodes) = &self.nodes else { return };
        let _asking = self.asking.lock().await;
        let waiting = std::mem::take(&mut *self.waiting.lock());
        let mut by_node = BTreeMap::<&NodeId, Vec<_>>::new();
        for request @ (_, _, tracked) in &waiting {
            by_node.entry(tracked.node()).or_default().push(request);
        }
        let mut asked = Vec::new();
        for (node, requests) in &by_node {
            let tags = Tags(requests.iter().map(|(_, tag, _)| *tag).collect());
            asked.push(async move { nodes.call_waiting::<AskPrefills>(node, &tags, Duration::ZERO).await });
        }
        let answers = join_all(asked).await;
        for (requests, answer) in by_node.values().zip(answers) {
            let mut prefills = answer.into_iter().flat_map(|prefills| prefills.0);
            for (ended, _, tracked) in requests {
                self.count(ended, prefills.next().flatten(), tracked.seen_tokens());
            }
        }
    }

    fn count(&self, Ended { account, usage, was_answered }: &Ended, prefill: Option<Prefill>, seen: Option<u32>) {
        if !was_answered && prefill.is_none() {
            return;
        }
        let model = account.model.card.parent.as_deref().unwrap_or(&account.model.name);
        let tally = account.tally(prefill, *usage, seen, self.experiences.lock().of(model));
        if let Some((endpoint, chunks)) = &account.on_device {
            self.devices.lock().learn(endpoint, tally.tokens(), *chunks);
        }
        let tenant = self.metrics.tenants.label(account.tenant.as_ref());
        let labels = Labels { model, tenant, application: account.application.as_str() };
        let now = self.started.elapsed().as_secs();
        self.ledger.lock().add(now, labels, &tally);
        if account.is_counted_twice {
            self.handed_over.lock().add(now, Labels { application: Labels::OTHERS, ..labels }, &tally);
        }
    }
}
