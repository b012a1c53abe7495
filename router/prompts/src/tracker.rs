//! Asks a node which blocks its engine has made of a request, off the request's path. Has them remembered for the next
//! turn, and kept if the client asks for that.
//!
//! The client is only told of blocks that the engine has announced and stores, or that the node has.

mod tracked;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::sleep;
use tracing::debug;
use weft_conversations::NodeNumber;
use weft_engines::residency::{LISTED_AFTER, Residency};
use weft_types::rpc::Method;
use weft_types::{
    AskPrompt, BlockHash, Conversation, EnginePrompt, ModelKey, NodeId, PromptRequest, Remember, RememberPart,
    RememberRequest, RequestTag, by_label,
};

use self::tracked::Announced;
pub use self::tracked::Tracked;
use crate::content::Outline;
use crate::conversations::{Conversations, Finder, Recollection, blocks_covering, describe, follow, key_number};
use crate::keeper::{Evidence, Keeper, StoredPrompt};
use crate::nodes::Nodes;
use crate::promise::{Promise, PromisedPart};
use crate::retention::Retention;
use crate::under_key::UnderKey;

/// How long a node may wait for its engine to take a request. If that takes longer, it is asked again when the response
/// begins.
const WAIT_MS: u16 = 2000;

by_label! {
    /// Requests for whose blocks an engine was asked. learnt: the router had no tokens of its own; agreed, differed: it
    /// had; unannounced: the engine did not say, since the request failed, or its connector or node is older or off.
    pub struct TrackCounts("weft_router_engine_prompts_total"; "outcome") {
        learnt,
        agreed,
        differed,
        unannounced,
    }
}

/// Tracks requests at their engines' nodes.
#[derive(Debug)]
pub struct Tracker {
    nodes: Arc<Nodes>,
    keeper: Keeper,
    conversations: Arc<Conversations>,
    pub(crate) finder: Finder,
    counts: TrackCounts,
}

/// A request that is sent to an engine with a node.
pub(crate) struct Job {
    /// `None`: the engine gets none.
    pub(crate) tag: Option<RequestTag>,
    pub(crate) key: ModelKey,
    pub(crate) outline: Arc<Outline>,
    pub(crate) recalled: Recollection,
    /// The blocks that the router's own tokenizer makes of the prompt.
    pub(crate) own: Option<Arc<[BlockHash]>>,
    /// The prompt as the router expects it, and its number of tokens.
    pub(crate) expected: StoredPrompt,
    pub(crate) tokens: u32,
    pub(crate) residency: Arc<dyn Residency>,
}

impl Tracker {
    /// Most requests to nodes that are in flight; more are not sent.
    pub const IN_FLIGHT_MAX: usize = 4096;

    /// Asks these nodes, and adds what they say to the `conversations`.
    pub fn new(nodes: Nodes, keeper: Keeper, conversations: Conversations, counts: TrackCounts) -> Self {
        let nodes = Arc::new(nodes);
        let conversations = Arc::new(conversations);
        Self {
            finder: Finder::new(Arc::clone(&conversations), Arc::clone(&nodes)),
            nodes,
            keeper,
            conversations,
            counts,
        }
    }

    /// Follows the conversations of all nodes.
    pub async fn follow(&self) {
        follow(Arc::clone(&self.conversations), Arc::clone(&self.nodes)).await;
    }

    /// Starts a task for a request. It ends soon after the response has begun, or the result is dropped.
    pub(crate) fn track(self: &Arc<Self>, job: Job) -> Tracked {
        let (has_begun, begins) = watch::channel(false);
        let (tell, promise) = oneshot::channel();
        let asks = !job.outline.retentions.is_empty();
        let tracked = Tracked::new(job.expected.clone(), has_begun, asks.then_some(promise));
        let announced = Arc::clone(&tracked.announced);
        let tracker = Arc::clone(self);
        tokio::spawn(async move {
            let mut job = job;
            let mut response = Response(begins);
            let mut is_stored = false;
            if let Some((tag, prompt)) = tracker.announcement(&job, &mut response).await {
                job.expected.blocks = prompt.blocks.as_slice().into();
                job.tokens = prompt.tokens;
                is_stored = prompt.is_stored;
                let seen_tokens =
                    job.recalled.any().map(|_| job.recalled.common(&prompt) as u32 * job.key.block_tokens.get());
                _ = announced.set(Announced { stored: job.expected.clone(), seen_tokens });
                tracker.remember(&job, tag, prompt);
            }
            if asks && (is_stored || response.begins().await) {
                tracker.keep(&job, is_stored, tell).await;
            }
        });
        tracked
    }

    async fn announcement(&self, job: &Job, response: &mut Response) -> Option<(RequestTag, EnginePrompt)> {
        let tag = job.tag?;
        let mut prompt = tokio::select! {
            biased;
            prompt = self.ask(job, PromptRequest { tag, wait_ms: WAIT_MS }) => prompt,
            true = response.begins() => None,
        };
        if prompt.is_none() && response.begins().await {
            prompt = self.ask(job, PromptRequest { tag, wait_ms: 0 }).await;
        }
        if prompt.is_none() {
            self.counts.unannounced.inc();
        }
        Some((tag, prompt?))
    }

    async fn ask(&self, job: &Job, request: PromptRequest) -> Option<EnginePrompt> {
        let _permit = self.nodes.begin()?;
        let wait = Duration::from_millis(request.wait_ms.into());
        let answer = self.nodes.call_waiting::<AskPrompt>(&job.expected.node, &request, wait).await;
        answer.inspect_err(|reason| debug!("cannot ask a node for the blocks of a prompt: {reason}")).ok()?.0
    }

    /// Has the prompt remembered here, and by its node for all routers. That is needless if these find it by their own
    /// tokens, and need not learn where a marked part ends.
    fn remember(&self, job: &Job, tag: RequestTag, prompt: EnginePrompt) {
        let misread = job.own.as_deref().map(|own| first_wrong(own, &prompt.blocks));
        match misread {
            None => self.counts.learnt.inc(),
            Some(None) if job.outline.retentions.is_empty() => return self.counts.agreed.inc(),
            Some(None) => self.counts.agreed.inc(),
            Some(Some(_)) => self.counts.differed.inc(),
        }
        let key = key_number(&job.key);
        let node = &job.expected.node;
        let misread = misread.flatten();
        if let Some(order) = job.recalled.shown_order(&prompt) {
            self.conversations.learn_order(key, order);
        }
        if let Some(system) = job.recalled.describe_system(key, &job.outline, &prompt) {
            let system = Conversation { misread, ..system };
            self.conversations.add(system.clone(), NodeNumber::of(node));
            self.tell::<RememberPart>(node.clone(), system);
        }
        let Some(described) = describe(key, &job.outline, &prompt, job.recalled.whole.as_ref()) else { return };
        let conversation = Conversation { misread, ..described };
        self.conversations.add(Conversation { blocks: prompt.blocks, ..conversation.clone() }, NodeNumber::of(node));
        self.tell::<Remember>(node.clone(), RememberRequest { tag, conversation });
    }

    /// Calls a node without waiting for it.
    fn tell<M: Method<Request: Sync>>(&self, node: NodeId, request: M::Request) {
        let Some(permit) = self.nodes.begin() else { return };
        let nodes = Arc::clone(&self.nodes);
        tokio::spawn(async move {
            let _permit = permit;
            if let Err(reason) = nodes.call::<M>(&node, &request).await {
                debug!("cannot have a node remember a conversation: {reason}");
            }
        });
    }

    /// Has kept what the client asks for, and tells what came of it. `is_stored`: the engine has said that it stores
    /// the blocks.
    async fn keep(&self, job: &Job, is_stored: bool, tell: oneshot::Sender<Promise>) {
        let under = UnderKey::of_blocks(&job.key, job.expected.blocks.to_vec(), job.tokens, &*job.residency);
        let prompt = EnginePrompt { tokens: job.tokens, is_stored, blocks: job.expected.blocks.to_vec() };
        let described = describe(0, &job.outline, &prompt, job.recalled.whole.as_ref());
        let (prompt_blocks, hit_tokens_max) = match under.rule.unit() {
            Some(unit) => {
                let last = (job.tokens as usize).saturating_sub(under.rule.lookahead().max(1));
                (prompt.blocks.len() as u32, (last - last % unit) as u32)
            }
            None => (job.tokens / job.key.block_tokens.get(), u32::MAX),
        };
        let described = described.map(|described| Conversation { blocks: prompt.blocks, prompt_blocks, ..described });
        // A template may print the system prompt before a marked tool.
        let least = job.outline.system.as_ref().map_or(0, |_| job.outline.head.bytes as usize);
        let part = |retention: &Retention| {
            let covering = |described| blocks_covering(described, retention.bytes.max(least), job.key.block_tokens);
            let blocks = under.blocks.len().min(described.as_ref().map_or(usize::MAX, covering));
            let usable = under.checkpoint(blocks, &job.expected.node, &*job.residency);
            PromisedPart { blocks, usable, for_at_least: retention.for_at_least }
        };
        let parts: Vec<_> = job.outline.retentions.iter().map(part).collect();
        if under.blocks.is_empty() {
            return;
        }
        let evidence = if is_stored { Evidence::Announced } else { Evidence::InMemory };
        let Some(promised) = self.keeper.promise(&job.expected, &parts, evidence).await else { return };
        let lacks_blocks = promised.lacks_blocks;
        _ = tell.send(Promise {
            parts: parts.clone(),
            block_size: job.key.block_tokens,
            hit_tokens_max,
            answer: promised,
        });
        if lacks_blocks {
            // An engine stores the last blocks of a prompt after its first token.
            sleep(LISTED_AFTER).await;
            self.keeper.promise(&job.expected, &parts, evidence).await;
        }
    }
}

/// The response to a request.
struct Response(watch::Receiver<bool>);

impl Response {
    /// Waits until it begins; `false`: it never will.
    async fn begins(&mut self) -> bool {
        self.0.wait_for(|has_begun| *has_begun).await.is_ok()
    }
}

/// Position and name of the first of the router's `own` blocks that the engine does not have.
fn first_wrong(own: &[BlockHash], engines: &[BlockHash]) -> Option<(u32, u64)> {
    let (at, (wrong, _)) = (0..).zip(own.iter().zip(engines)).find(|(_, (own, engines))| own != engines)?;
    Some((at, wrong.name()))
}
