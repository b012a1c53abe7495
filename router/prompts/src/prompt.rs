//! Reads the prompt in a request's body, and finds how much of it is cached where.

mod by_engine;
mod panics;
mod readers;
mod surface;

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prometheus::Registry;
use serde::Serialize;
use serde_json::json;
use smallvec::SmallVec;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tracing::debug;
use weft_engines::endpoint::{Cutoff, Eligibility, Endpoint, PrefillRole};
use weft_engines::models::{Model, Served};
use weft_engines::residency::{Holdings, OnNode, Residency};
use weft_events::SentPrompt;
use weft_policy::{Candidate, Considered, Fleet, Terms};
use weft_tokens::{ModelFiles, TokensError};
use weft_types::{BlockHash, BlockSize, EndpointId, IndexKey, NodeId, Owner, RequestTag};

pub use self::by_engine::{FoundBy, TokenScale};
use self::panics::Panics;
use self::readers::Readers;
pub use self::surface::Surface;
use crate::caller::Caller;
use crate::content::{BYTES_A_TOKEN, Outline};
use crate::conversations::Recollection;
use crate::fingerprints::Fingerprints;
use crate::history::{self, History};
use crate::prefetch_hints::Hint;
use crate::scan::{BadRequest, Scan};
use crate::sessions::Sessions;
use crate::tracker::{Tracked, Tracker};
use crate::under_key::UnderKey;

/// A prompt, with what the policy needs to know about it.
#[derive(Debug, Default)]
pub struct Prompt {
    /// Number of tokens, counted or estimated.
    pub tokens: u32,
    /// The tokens were counted by a tokenizer.
    pub counted: bool,
    /// How it was looked up.
    pub found_by: FoundBy,
    /// There is a tokenizer, but the body is larger than [`Prompts::READ_BYTES_MAX`].
    pub too_large: bool,
    /// Its content, by which history and sessions know it.
    pub outline: Arc<Outline>,
    /// Fingerprints of its tokens if they were counted, and otherwise of its content.
    pub fingerprints: Fingerprints,
    /// Body of a request that has one endpoint compute the prompt before another answers; empty if none would.
    pub prefill: Bytes,
    /// The endpoint that did so, if one did.
    pub handed_over: Option<HandedOver>,
    /// Its blocks under each of [`Model::keys`], as far as they are known.
    under: Vec<Option<UnderKey>>,
    /// The earlier request that it has the most in common with, under each key; empty if engines are not asked.
    recalled: Vec<Recollection>,
    /// The beginning whose blocks are an engine's, in the history's measure and in tokens.
    known: (u32, u32),
    /// Those of its `tokens` that are not in the body, since it continues a stored response.
    pub stored_tokens: u32,
    /// Salt of its blocks, if that is not the caller's own: the prompt begins with a public prefix.
    pub salt: Option<String>,
    /// The whole prompt, if the index has a use for it.
    whole: Option<Arc<SentPrompt>>,
    /// The index could not tell who had a prompt that began like this one, mostly because an engine tokenises it
    /// differently from the router. So engines may have more of it cached than is found in the index.
    pub is_misread: bool,
}

/// An endpoint that computed the prompt before another answered.
#[derive(Clone, Debug, Serialize)]
pub struct HandedOver {
    /// The endpoint that computed the prompt.
    pub endpoint: EndpointId,
    /// Tokens that it computed and that are known to be available to the other endpoint.
    pub tokens: u32,
    /// How long that took.
    pub seconds: f64,
    /// Leading tokens that it was expected to have cached.
    #[serde(skip)]
    pub hit_tokens: u32,
    /// Terms on which it was picked, if it sends the blocks to the other endpoint itself.
    #[serde(skip)]
    pub terms: Option<Terms>,
}

impl Prompt {
    fn by_size(outline: &Outline, scan: &Scan<'_>) -> Self {
        let bytes = match outline.size() {
            // The prompt is in other members, as for `/rerank`: the whole body stands for it.
            0 => scan.text_bytes,
            bytes => bytes,
        };
        Self { tokens: Self::tokens_by_size(bytes), fingerprints: outline.fingerprints.clone(), ..Self::default() }
    }

    /// A prompt that was tokenised, with how much of it is cached where, as far as the caller may use it.
    fn by_tokens(seed: u64, tokens: &[u32], model: &Model, caller: &Caller, residency: &dyn Residency) -> Self {
        // The hashes of an adapter's blocks also depend on its weights, which only engines know.
        let keys = if model.adapter().is_some() { &[] } else { &model.keys[..] };
        // An engine gets one salt, whatever its model key: what is public under one key is so under all.
        let salt = keys.iter().find_map(|key| caller.salt_with_public(key, tokens));
        let under = keys
            .iter()
            .map(|key| UnderKey::new(&key.with_salt(salt.as_deref().unwrap_or(caller.salt())), tokens, residency));
        let under = under.map(Some).collect();
        let fingerprints = Fingerprints::of_tokens(seed, tokens);
        let stores = |served: &Served| served.node.is_some() && served.endpoint.prefill_role == PrefillRole::ForOthers;
        let is_long = count(tokens.len()) >= Fleet::HANDED_OVER_MIN;
        let prefill = match is_long && !keys.is_empty() && model.served.iter().any(stores) {
            true => prefill(tokens, model, salt.as_deref().unwrap_or(caller.salt())),
            false => Bytes::new(),
        };
        let whole = residency.wants_prompts().then(|| {
            let salt = salt.as_deref().unwrap_or(caller.salt()).to_owned();
            Arc::new(SentPrompt { salt, tokens: tokens.to_vec() })
        });
        Self {
            tokens: count(tokens.len()),
            counted: true,
            found_by: FoundBy::Tokenizer,
            fingerprints,
            prefill,
            under,
            salt,
            whole,
            ..Self::default()
        }
    }

    /// It continues a stored response, which has so many tokens with its prompt. Tools and instructions are in both.
    pub fn follow_response(&mut self, tokens: u32) {
        let added = self.outline.size().saturating_sub(self.outline.head.bytes as usize);
        self.stored_tokens = tokens;
        self.tokens = tokens.saturating_add(Self::tokens_by_size(added).max(1));
    }

    /// Estimated number of tokens in so many bytes of text.
    pub fn tokens_by_size(bytes: usize) -> u32 {
        count(bytes / BYTES_A_TOKEN)
    }

    /// Leading tokens in an endpoint's device memory; `None`: what the endpoint was sent has to stand for them, since
    /// its engine does not report them, or the prompt is misread.
    pub fn on_device(&self, served: &Served) -> Option<u32> {
        let tokens = self.holdings(served)?.device(&served.endpoint.id);
        if tokens > 0 {
            served.endpoint.note_reported();
        }
        (served.endpoint.is_reported() && self.is_indexed_for(served)).then_some(tokens)
    }

    /// Leading tokens that the index lists in an endpoint's device memory.
    pub fn listed_on_device(&self, served: &Served) -> u32 {
        self.holdings(served).map_or(0, |holdings| holdings.device(&served.endpoint.id))
    }

    /// Tokens of the longest prefix whose blocks a node has, if no node has the tails that a hit of them needs; else 0.
    pub fn tokens_without_tail(&self) -> u32 {
        let ranges = self.under.iter().flatten().map(|under| under.holdings.without_tail());
        ranges.filter(|range| !range.is_empty()).map(|range| range.end).max().unwrap_or(0)
    }

    /// Index key of the last block that an endpoint reports for this prompt. With a lookahead, a block may only be
    /// reported when the next one is full.
    pub fn last_block(&self, served: &Served) -> Option<IndexKey> {
        let under = self.under(served).filter(|_| self.found_by == FoundBy::Tokenizer)?;
        under.blocks.iter().nth_back(usize::from(under.rule.lookahead() > 0)).map(BlockHash::index_key)
    }

    /// Leading tokens that nodes have under other model keys than an endpoint's.
    pub fn under_other_keys(&self, served: &Served) -> u32 {
        let others = self.under.iter().enumerate().filter(|(key, _)| served.key.is_some_and(|own| own != *key));
        let nodes = others.filter_map(|(_, under)| under.as_ref()).flat_map(|under| under.holdings.nodes());
        nodes.map(|(_, tokens)| *tokens).max().unwrap_or(0)
    }

    /// Leading tokens in the tiers of an endpoint's node.
    pub fn on_node(&self, served: &Served) -> u32 {
        let holdings = self.holdings(served).zip(served.node.as_ref());
        holdings.map_or(0, |(holdings, node)| holdings.node(node))
    }

    /// Leading tokens in the tiers of an endpoint's node, by tier.
    pub fn by_tier(&self, model: &Model, endpoint: &EndpointId) -> OnNode {
        // Without an index, the endpoint need not be searched.
        let served = if self.under.is_empty() { None } else { model.served_by(endpoint) };
        let holdings = served.and_then(|served| self.holdings(served).zip(served.node.as_ref()));
        holdings.map(|(holdings, node)| holdings.by_tier(node)).unwrap_or_default()
    }

    fn holdings(&self, served: &Served) -> Option<&Holdings> {
        Some(&self.under(served)?.holdings)
    }

    fn under(&self, served: &Served) -> Option<&UnderKey> {
        self.under.get(served.key?)?.as_ref()
    }

    /// A hint about the blocks that an endpoint is expected to ask its node for, except those in the node's memory;
    /// `None`: there are none.
    pub fn hint(&self, model: &Model, served: &Served, picked: &Considered, caller: &Caller) -> Option<Hint> {
        let terms = &picked.terms;
        let peer = picked.peer.as_ref();
        let node = served.node.as_ref()?;
        let holdings = self.holdings(served)?;
        // An engine may have evicted what it was sent: only blocks that it reports are taken to be on its device.
        let ready =
            self.under(served)?.usable_on_device(self.listed_on_device(served)).max(holdings.by_tier(node).host_tokens);
        let block_size = model.keys[served.key?].block_tokens;
        let blocks = to_fetch(self.tokens, terms, ready, holdings.node(node), block_size);
        let held = self.tokens.saturating_sub(terms.computed_tokens);
        let peers = peer.filter(|_| terms.peer_tokens > 0).map(|peer| holdings.with_others(peer, held));
        self.hint_of(served, blocks, peers.unwrap_or_default(), caller)
    }

    /// A hint about these blocks and their tails for an endpoint's node; all `peers` have them. `None`: there are no
    /// such blocks.
    pub fn hint_of(&self, served: &Served, blocks: Range<usize>, peers: Vec<NodeId>, caller: &Caller) -> Option<Hint> {
        let node = served.node.clone()?;
        let contract = served.contract?;
        let under = self.under(served)?;
        let end = blocks.end.min(under.blocks.len());
        let wanted = under.blocks.get(blocks.start..end).filter(|blocks| !blocks.is_empty())?;
        let blocks = [&under.rule.slots(&under.blocks, end..=end), wanted].concat();
        Some(Hint { node, contract, blocks, owner: Owner::of_salt(caller.salt()), peers })
    }

    /// Whether an engine should be asked which blocks it makes of it.
    pub fn is_tracked(&self) -> bool {
        !self.recalled.is_empty()
    }

    /// The endpoints of the model. Those that `except` returns true for are not usable. `held`: leading tokens in the
    /// device memory of each.
    pub fn candidates<'a>(
        &'a self,
        model: &Model,
        except: impl Fn(&Endpoint) -> bool,
        held: &[Option<u32>],
    ) -> Vec<Candidate<'a>> {
        let now = Instant::now();
        let class =
            |one: &Endpoint| (one.prefill_role, if except(one) { Eligibility::Barred } else { one.eligibility(now) });
        let classes: SmallVec<_, 8> = model.served.iter().map(|served| class(&served.endpoint)).collect();
        let cutoff = Cutoff::of(classes.iter().copied());
        let candidate = |((served, held), (role, eligibility)): ((&Served, &Option<u32>), _)| {
            let held = held.unwrap_or(0);
            Candidate {
                endpoint: served.endpoint.id.clone(),
                node: served.node.clone(),
                usable: cutoff.admits(role, eligibility),
                last_token: served.endpoint.last_token(),
                prefills: served.endpoint.prefill_role.computes_for_others(),
                device_tokens: self.under(served).map_or(held, |under| under.usable_on_device(held)),
                reported: served.endpoint.is_reported(),
                memory_tokens: served.endpoint.limits.memory_tokens(),
                places: served.endpoint.limits.places(),
                peer_tokens_per_second: served.endpoint.fetch_speed.get(),
                tier_tokens: served.tier_tokens,
                nodes: self.holdings(served).map_or(&[], Holdings::nodes),
            }
        };
        model.served.iter().zip(held).zip(classes).map(candidate).collect()
    }
}

/// Tokenises prompts without blocking the async runtime.
pub struct Prompts {
    residency: Arc<dyn Residency>,
    /// What each endpoint was sent before.
    pub history: Arc<History>,
    /// `None` without a fabric, since there are no nodes to keep anything.
    pub sessions: Option<Sessions>,
    /// `None` without a fabric, too.
    pub tracker: Option<Arc<Tracker>>,
    readers: Readers,
    panics: Arc<Panics>,
    /// Permits for the readers. Requests wait for these, since they could not give up waiting in the readers' own
    /// queue.
    turns: Arc<Semaphore>,
    /// Permits for the bytes of large bodies that are tokenised at the same time.
    large: Arc<Semaphore>,
    /// Timeout for these permits: a cache hit is not worth more of a request's time.
    turn_within: Duration,
    /// Seed of all fingerprints of this process; `None`: it is derived from model and caller, as other routers need the
    /// same. With a tracker, that of content always is.
    seed: Option<u64>,
    /// Prompts are not tokenised, even if there is a tokenizer.
    approximate: bool,
}

impl Prompts {
    /// A body up to this size is tokenised on the runtime's own thread. That blocks the thread for half a millisecond
    /// at worst; to switch to another thread and back costs a tenth of that.
    const INLINE_BYTES_MAX: usize = 32 << 10;
    /// The same for tokenizers that process 3 MB/s or less.
    const INLINE_SLOW_BYTES_MAX: usize = 1 << 10;
    /// A tokenizer uses some 300 bytes of memory for each token, which is usually 70 times the text. Up to this size of
    /// a body, that is 20 MB for each reader, so that it is enough to limit the number of readers.
    const SMALL_BYTES_MAX: usize = 256 << 10;
    /// Total size of larger bodies that are tokenised at the same time, so that all together take 1.2 GB of memory.
    const LARGE_BYTES_MAX: u32 = 16 << 20;
    /// A million tokens of text, and more than a second's work. Larger bodies are routed by their size.
    pub const READ_BYTES_MAX: usize = 4 << 20;
    const TURN_WITHIN: Duration = Duration::from_secs(1);

    /// `shared`: other routers get the fingerprints, too.
    pub fn new(
        residency: Arc<dyn Residency>,
        history: Arc<History>,
        sessions: Option<Sessions>,
        approximate: bool,
        shared: bool,
        registry: &Registry,
    ) -> Self {
        // Tokenising is pure CPU work: with more threads than cores, all of them would only finish later.
        let threads = std::thread::available_parallelism().map_or(1, usize::from).min(Readers::THREADS_MAX);
        Self {
            residency,
            history,
            sessions,
            tracker: None,
            readers: Readers::new(threads),
            panics: Arc::new(Panics::register(registry)),
            turns: Arc::new(Semaphore::new(threads)),
            large: Arc::new(Semaphore::new(Self::LARGE_BYTES_MAX as usize)),
            turn_within: Self::TURN_WITHIN,
            seed: (!shared).then(rand::random),
            approximate,
        }
    }

    /// The same, with engines being asked for the blocks of prompts.
    #[must_use]
    pub fn with_tracker(self, tracker: Option<Tracker>) -> Self {
        Self { tracker: tracker.map(Arc::new), ..self }
    }

    /// An endpoint is about to get a prompt.
    pub fn sent(&self, prompt: &Prompt, served: &Served) {
        let Some(whole) = &prompt.whole else { return };
        match served.takes_salt || whole.salt.is_empty() {
            true => self.residency.sent(&served.endpoint.id, whole),
            false => {
                let without_salt = SentPrompt { salt: String::new(), tokens: whole.tokens.clone() };
                self.residency.sent(&served.endpoint.id, &Arc::new(without_salt));
            }
        }
    }

    /// How old the index is.
    pub fn index_age(&self) -> Option<Duration> {
        self.residency.age()
    }

    /// Looks up again how much of a prompt is cached where.
    pub fn look_again(&self, prompt: &mut Prompt) {
        for under in prompt.under.iter_mut().flatten() {
            under.look_up(&*self.residency);
        }
    }

    /// Tracks a prompt that an endpoint gets with this `tag`; `None`: it has no node that could tell.
    pub fn track(
        &self,
        prompt: &Prompt,
        model: &Model,
        served: &Served,
        caller: &Caller,
        tag: Option<RequestTag>,
    ) -> Option<Tracked> {
        Some(self.tracker.as_ref()?.track(prompt.job(model, served, caller, tag, &self.residency)?))
    }

    /// Whether the index has a block in the device memory of an endpoint; `None`: it cannot tell.
    pub fn is_on_device(&self, endpoint: &EndpointId, block: IndexKey) -> Option<bool> {
        weft_engines::residency::is_on_device(&*self.residency, endpoint, block)
    }

    /// The prompt of a request, with how much of it is cached where, as far as the caller may use it.
    ///
    /// Only token ids that would crash an engine are refused: whatever else is not understood here is left to it.
    pub async fn read(
        &self,
        surface: Surface,
        model: &Arc<Model>,
        body: &Bytes,
        scan: &Scan<'_>,
        caller: &Arc<Caller>,
    ) -> Result<Prompt, BadRequest> {
        if surface == Surface::Aside {
            return Ok(Prompt::default());
        }
        let files = model.files.as_ref().filter(|_| surface.has_prompt() && !self.approximate);
        let too_large = files.is_some() && body.len() > Self::READ_BYTES_MAX;
        let read = match files {
            Some(files) => self.tokenise(surface, model, files, body, caller).await?,
            None => None,
        };
        let space = history::space(&model.name, caller);
        let outline = Outline::of(self.seed.filter(|_| self.tracker.is_none()).unwrap_or(space), scan);
        let mut prompt = read.unwrap_or_else(|| Prompt { too_large, ..Prompt::by_size(&outline, scan) });
        prompt.is_misread = prompt.counted && self.history.was_misread(space, &outline.fingerprints);
        let has_prompt = surface.has_prompt() && !outline.ends.is_empty();
        prompt.outline = Arc::new(outline);
        if let Some(tracker) = self.tracker.as_ref().filter(|_| has_prompt && !self.approximate) {
            let is_text = matches!(surface, Surface::Completion | Surface::Tokens);
            // Boxed: otherwise it would enlarge the future of every request, also without nodes.
            Box::pin(prompt.recall(model, is_text, &tracker.finder, &*self.residency)).await;
        }
        Ok(prompt)
    }

    async fn tokenise(
        &self,
        surface: Surface,
        model: &Arc<Model>,
        files: &Arc<ModelFiles>,
        body: &Bytes,
        caller: &Arc<Caller>,
    ) -> Result<Option<Prompt>, BadRequest> {
        let seed = self.seed.unwrap_or_else(|| history::space(&model.name, caller));
        let inline = if files.is_fast() { Self::INLINE_BYTES_MAX } else { Self::INLINE_SLOW_BYTES_MAX };
        if body.len() <= inline {
            let tokens = read(surface, model, files, body, &self.panics)?;
            return Ok(tokens.map(|tokens| Prompt::by_tokens(seed, &tokens, model, caller, &*self.residency)));
        }
        let Some(turn) = self.turn(body.len()).await else {
            debug!(model = %model.name, bytes = body.len(),
                "routed by load: the prompt is too large, or too many are being tokenised");
            return Ok(None);
        };
        let model = Arc::clone(model);
        let files = Arc::clone(files);
        let body = body.clone();
        let caller = Arc::clone(caller);
        let residency = Arc::clone(&self.residency);
        let panics = Arc::clone(&self.panics);
        let reading = self.readers.run(move || {
            // Held by the reader: if the client hangs up, the work still goes on.
            let _held = turn;
            let tokens = read(surface, &model, &files, &body, &panics)?;
            Ok(tokens.map(|tokens| Prompt::by_tokens(seed, &tokens, &model, &caller, &*residency)))
        });
        reading.await.expect("the readers outlive it, and a panic that is not contained ends the process")
    }

    /// Permits to tokenise a body of this size: for its part of the memory for large bodies, and for a reader. `None`:
    /// it is too large, or there were none in time. One caller's large bodies must not keep all others waiting.
    async fn turn(&self, bytes: usize) -> Option<[OwnedSemaphorePermit; 2]> {
        if bytes > Self::READ_BYTES_MAX {
            return None;
        }
        let share = u32::try_from(bytes).ok().filter(|_| bytes > Self::SMALL_BYTES_MAX).unwrap_or(0);
        let turn = async {
            // The memory first, so that no reader is idle while a request waits for it.
            let room = Arc::clone(&self.large).acquire_many_owned(share).await.ok()?;
            Some([room, Arc::clone(&self.turns).acquire_owned().await.ok()?])
        };
        timeout(self.turn_within, turn).await.ok().flatten()
    }
}

impl std::fmt::Debug for Prompts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Prompts").field("turns", &self.turns).finish_non_exhaustive()
    }
}

/// Tokenises the prompt in a body; `None`: it is routed by its size.
fn read(
    surface: Surface,
    model: &Model,
    files: &ModelFiles,
    body: &[u8],
    panics: &Panics,
) -> Result<Option<Vec<u32>>, BadRequest> {
    let tokenise: fn(&ModelFiles, &[u8]) -> Result<Vec<u32>, TokensError> = match surface {
        Surface::Chat => ModelFiles::chat_prompt,
        Surface::Completion => ModelFiles::completion_prompt,
        Surface::Tokens => ModelFiles::tokens_prompt,
        Surface::Messages => ModelFiles::messages_prompt,
        Surface::Responses => ModelFiles::responses_prompt,
        Surface::Aside | Surface::Other => return Ok(None),
    };
    let Some(tokens) = panics.contain(&model.name, || tokenise(files, body)) else { return Ok(None) };
    match tokens {
        Ok(tokens) => Ok(Some(tokens)),
        // SGLang 0.5.23 crashes on these.
        Err(error @ TokensError::UnknownToken { .. }) => Err(BadRequest(error.to_string())),
        Err(error @ TokensError::Tokenizer(_)) => {
            tracing::warn!(model = %model.name, "cannot tokenise a prompt, so it is routed by load: {error}");
            Ok(None)
        }
        // The engine may be able to read the prompt; if not, it refuses the request itself.
        Err(error) => {
            debug!(model = %model.name, "routed by load: {error}");
            Ok(None)
        }
    }
}

/// Body of a request for a completion of one token, the minimum.
fn prefill(tokens: &[u32], model: &Model, salt: &str) -> Bytes {
    let model = json!(model.name);
    let salt = json!(Some(salt).filter(|salt| !salt.is_empty()));
    // The debug format of a list of numbers is valid JSON.
    format!(r#"{{"model":{model},"prompt":{tokens:?},"max_tokens":1,"cache_salt":{salt}}}"#).into()
}

/// Which blocks an endpoint may ask its node for. `ready`: leading tokens on its device or in the node's memory.
/// `on_node`: leading tokens in any tier of the node.
fn to_fetch(tokens: u32, terms: &Terms, ready: u32, on_node: u32, block: BlockSize) -> Range<usize> {
    // The last token is always computed, even if all of them are cached.
    let held = tokens.saturating_sub(terms.computed_tokens);
    let end = match terms.local_tokens + terms.peer_tokens {
        0 => held.min(on_node),
        _ => held,
    };
    let blocks = |tokens| (tokens / block.get()) as usize;
    blocks(ready)..blocks(end)
}

fn count(tokens: usize) -> u32 {
    u32::try_from(tokens).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use weft_engines::residency::NoMetadata;

    #[tokio::test]
    async fn large_prompts_wait_for_memory_for_a_limited_time_and_small_ones_do_not() {
        let mut prompts =
            Prompts::new(Arc::new(NoMetadata::default()), Arc::default(), None, false, false, &Registry::new());
        prompts.turns = Arc::new(Semaphore::new(5));
        let mut large = Vec::new();
        for _ in 0..Prompts::LARGE_BYTES_MAX as usize / Prompts::READ_BYTES_MAX {
            large.push(prompts.turn(Prompts::READ_BYTES_MAX).await.unwrap());
        }
        assert!(prompts.turn(1 << 20).now_or_never().is_none(), "it waits");
        assert!(prompts.turn(Prompts::SMALL_BYTES_MAX).now_or_never().unwrap().is_some());
        prompts.turn_within = Duration::ZERO;
        assert!(prompts.turn(1 << 20).await.is_none(), "not for ever");
        large.pop();
        assert!(prompts.turn(1 << 20).await.is_some());
        assert!(prompts.turn(Prompts::READ_BYTES_MAX + 1).await.is_none(), "never");
    }

    #[test]
    fn hints_name_the_blocks_that_are_to_be_loaded_and_not_in_the_nodes_memory() {
        // 16 blocks and 40 tokens.
        let fetched = |[local_tokens, peer_tokens, computed_tokens]: [u32; 3], ready, on_node| {
            let terms = Terms { local_tokens, peer_tokens, computed_tokens, ..Terms::default() };
            to_fetch(1064, &terms, ready, on_node, BlockSize::DEFAULT)
        };
        assert_eq!(fetched([0, 960, 104], 0, 0), 0..15, "all of it is at a peer");
        assert_eq!(fetched([128, 640, 104], 256, 320), 4..15, "the device has 3 blocks, the node 4 in memory");
        assert!(fetched([960, 0, 104], 960, 960).is_empty(), "the node has it");
        assert!(fetched([0, 0, 104], 960, 960).is_empty(), "the device has it");
        assert_eq!(
            fetched([0, 0, 104], 320, 640),
            5..10,
            "the device was sent it, and the node has some of it on disk"
        );
        assert!(fetched([0, 0, 1064], 0, 0).is_empty(), "nobody has it");
    }
}
