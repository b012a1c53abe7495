//! What this node's engines do with their prompts, for the report (docs/adr/0065).

mod collector;
mod conditions;
mod samples;

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lru::LruCache;
use parking_lot::Mutex;
use prometheus::Registry;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use weft_attach::AnnouncePrefill;
use weft_report::{
    AskConditions, AskExcerpt, AskPrefills, Conditions, Excerpt, ExcerptRequest, ExcerptResponse, Findings,
    Foreknowledge, Labels, Ledger, NodeResponse, Observation, Prefill, Prefills, Source, Span, Tags, Tally, Use,
};
use weft_service::admin::Page;
use weft_store::Arena;
use weft_transport::Routes;
use weft_types::{BlockHash, ByteSize, NodeId, RequestTag, Role};

use self::collector::PrefillMetrics;
use self::samples::{Samples, model_name};
use crate::attached_engines::AttachedEngines;
use crate::other_nodes::OtherNodes;
use crate::tiers::Tiers;

/// Most requests whose routers have yet to ask, in 4 MB: far more than the engines of a host run at once.
const TAGGED_MAX: usize = 1 << 15;

/// Longest wait for another node's counts.
const WITHIN: Duration = Duration::from_secs(2);

/// The counts of a node.
#[derive(Debug)]
pub(crate) struct Accounting {
    node: NodeId,
    tiers: Tiers,
    engines: Arc<AttachedEngines>,
    process: u64,
    started: Instant,
    ledger: Arc<Mutex<Ledger>>,
    tagged: Mutex<LruCache<RequestTag, Prefill>>,
    samples: Samples,
}

impl Accounting {
    pub(crate) fn new(
        node: NodeId,
        tiers: Tiers,
        engines: Arc<AttachedEngines>,
        host_memory: ByteSize,
        registry: &Registry,
    ) -> Arc<Self> {
        let ledger = Arc::default();
        PrefillMetrics::register(Arc::clone(&ledger), registry);
        let tagged = Mutex::new(LruCache::unbounded());
        Arc::new(Self {
            node,
            tiers: tiers.clone(),
            engines,
            process: rand::random(),
            started: Instant::now(),
            ledger,
            tagged,
            samples: Samples::new(tiers, host_memory),
        })
    }

    /// An engine of this speed begins to compute a prompt, although the node has so many more of its blocks.
    pub(crate) fn add_prefill(
        &self,
        arena: &Arena,
        tokens_per_s: u32,
        unused_blocks: usize,
        AnnouncePrefill { tag, owner, counts }: AnnouncePrefill,
    ) {
        let unused_tokens = (unused_blocks as u32).saturating_mul(arena.contract().model_key.block_tokens.get());
        let prefill = Prefill { counts, tokens_per_s, gpus: arena.contract().gpus(), unused_tokens };
        if let Some(tag) = tag {
            let mut tagged = self.tagged.lock();
            let counts = tagged.peek(&tag).map_or(counts, |other| other.counts.and(counts));
            tagged.put(tag, Prefill { counts, ..prefill });
            if tagged.len() > TAGGED_MAX {
                tagged.pop_lru();
            }
        }
        let tally = Tally::of(Observation { prefill, device_is: Source::Device }, &Foreknowledge::default());
        let tenant = arena.tier().tenant_of(owner).cloned();
        let tenant = tenant.as_ref().map_or(Labels::NONE, |tenant| tenant.name().as_str());
        let now = self.started.elapsed().as_secs();
        self.ledger.lock().add(now, Labels { model: model_name(arena), tenant, application: Labels::NONE }, &tally);
        self.samples.add_prefill(now, arena, &tally);
    }

    /// An engine asks for blocks, or stores them.
    pub(crate) fn add_uses(&self, arena: &Arena, blocks: &[BlockHash], use_at: impl Fn(usize) -> Use) {
        self.samples.add_uses(self.started.elapsed(), arena, blocks, use_at);
    }

    /// Adds the procedures for routers and other nodes.
    pub(crate) fn routes(self: &Arc<Self>, routes: Routes) -> Routes {
        let [asked, reporting, describing] = [(); _].map(|()| Arc::clone(self));
        let prefills = move |_, Tags(tags)| {
            let mut tagged = asked.tagged.lock();
            ready(Ok(Prefills(tags.iter().map(|tag| tagged.pop(tag)).collect())))
        };
        routes
            .rpc::<AskPrefills, _, _>(&[Role::Router], prefills)
            .rpc::<AskConditions, _, _>(&[Role::Router, Role::Node], move |_, ()| ready(Ok(describing.conditions())))
            .rpc::<AskExcerpt, _, _>(&[Role::Router, Role::Node], move |_, request| {
                ready(Ok(reporting.excerpt(request)))
            })
    }

    /// The report of all nodes, for the admin port.
    pub(crate) fn pages(self: Arc<Self>, others: Option<Arc<OtherNodes>>) -> Vec<Page> {
        weft_report::pages(move |span| Arc::clone(&self).gather(others.clone(), span)).into()
    }

    async fn gather(self: Arc<Self>, others: Option<Arc<OtherNodes>>, span: Span) -> Findings {
        let mut request = ExcerptRequest { span, nodes: 1 };
        let mut answers = Vec::new();
        if let Some(others) = others {
            let nodes = others.list(Duration::ZERO).await;
            request.nodes += nodes.len() as u32;
            let asked = nodes.iter().map(async |node| {
                let (counts, conditions) = tokio::join!(
                    others.call::<AskExcerpt>(node, &request, WITHIN),
                    others.call::<AskConditions>(node, &(), WITHIN)
                );
                let counts = counts.map_err(|error| format!("node {}: {error}", node.id))?;
                Ok(NodeResponse { counts, conditions: conditions.unwrap_or_default() })
            });
            answers = join_all(asked.collect::<Vec<_>>()).await;
        }
        answers.push(Ok(NodeResponse { counts: self.excerpt(request), conditions: self.conditions() }));
        spawn_blocking(|| Findings::of(Vec::new(), answers)).await.unwrap_or_default()
    }

    fn conditions(&self) -> Conditions {
        conditions::of(&self.node, &self.tiers, &self.engines)
    }

    fn excerpt(&self, request: ExcerptRequest) -> ExcerptResponse {
        let now = self.started.elapsed();
        let rows = self.ledger.lock().rows(&request.span.periods(now.as_secs()));
        let excerpt = Excerpt { process: self.process, uptime_seconds: now.as_secs(), rows };
        ExcerptResponse { excerpt, samples: self.samples.all(now, request) }
    }
}
