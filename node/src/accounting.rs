//! What this node's engines do with their prompts, for the report (docs/adr/0065).

mod collector;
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
    AskExcerpt, AskPrefills, Excerpt, ExcerptRequest, ExcerptResponse, Findings, Foreknowledge, Labels, Ledger,
    Observation, Prefill, Prefills, Source, Span, Tags, Tally, Use,
};
use weft_service::admin::Page;
use weft_store::Arena;
use weft_transport::Routes;
use weft_types::{BlockHash, ByteSize, RequestTag, Role};

use self::collector::PrefillMetrics;
use self::samples::{Samples, model_name};
use crate::other_nodes::OtherNodes;
use crate::tiers::Tiers;

/// Most requests whose routers have yet to ask, in 4 MB: far more than the engines of a host run at once.
const TAGGED_MAX: usize = 1 << 15;

/// Longest wait for another node's counts.
const WITHIN: Duration = Duration::from_secs(2);

/// The counts of a node.
#[derive(Debug)]
pub(crate) struct Accounting {
    process: u64,
    started: Instant,
    ledger: Arc<Mutex<Ledger>>,
    tagged: Mutex<LruCache<RequestTag, Prefill>>,
    samples: Samples,
}

impl Accounting {
    pub(crate) fn new(tiers: Tiers, host_memory: ByteSize, registry: &Registry) -> Arc<Self> {
        let ledger = Arc::default();
        PrefillMetrics::register(Arc::clone(&ledger), registry);
        let tagged = Mutex::new(LruCache::unbounded());
        Arc::new(Self {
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
        let [asked, reporting] = [(); _].map(|()| Arc::clone(self));
        let prefills = move |_, Tags(tags)| {
            let mut tagged = asked.tagged.lock();
            ready(Ok(Prefills(tags.iter().map(|tag| tagged.pop(tag)).collect())))
        };
        routes
            .rpc::<AskPrefills, _, _>(&[Role::Router], prefills)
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
            let asked = join_all(nodes.iter().map(|node| others.call::<AskExcerpt>(node, &request, WITHIN))).await;
            answers.extend(
                nodes
                    .iter()
                    .zip(asked)
                    .map(|(node, answer)| answer.map_err(|error| format!("node {}: {error}", node.id))),
            );
        }
        answers.push(Ok(self.excerpt(request)));
        spawn_blocking(|| Findings::of(Vec::new(), answers)).await.unwrap_or_default()
    }

    fn excerpt(&self, request: ExcerptRequest) -> ExcerptResponse {
        let now = self.started.elapsed();
        let rows = self.ledger.lock().rows(&request.span.periods(now.as_secs()));
        let excerpt = Excerpt { process: self.process, uptime_seconds: now.as_secs(), rows };
        ExcerptResponse { excerpt, samples: self.samples.all(now, request) }
    }
}
