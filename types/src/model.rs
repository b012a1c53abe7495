//! Model keys, and the *weft block hash v1* that is seeded with them.
//!
//! ```text
//! canonical(ModelKey) = for each of model, revision, adapter, salt, layout: u32-LE byte length, UTF-8 bytes;
//!                       then block_tokens u32-LE
//! seed                = BLAKE3 derive_key(context = "weft 2026-11 model key", canonical(ModelKey))
//! hash[-1]            = 32 zero bytes
//! hash[i]             = BLAKE3 keyed_hash(seed, hash[i-1] ‖ tokens of block i, each u32-LE
//!                                                        ‖ for each extra key: u32-LE length, bytes)
//! ```
//!
//! If the layout declares a lookahead ([`HitRule`]), the last extra key of a block is the tokens after it, each u32-LE. A
//! block has no hash until they are known.
//!
//! If the salt has two parts ([`Salts`]), the blocks of the public prefix are hashed with the seed of the group's salt,
//! all others with that of the tenant's.
//!
//! Only full blocks have a hash. It does not depend on an engine's seed, version or environment, so that router, node
//! and connector agree by construction. `tests/vectors.rs` checks the implementation against the golden vectors.
//!
//! SGLang's hierarchical cache passes only the names of blocks to its storage, not their tokens. So the connector
//! hashes these names, and processes that have the tokens compute the same names first:
//!
//! ```text
//! name[-1] = nothing; with a salt SHA-256("sglang-cache-namespace-v1" ‖ 0 ‖ 1 ‖ u64-LE byte length ‖ salt)
//! name[i]  = SHA-256(name[i-1] ‖ tokens of block i, each u32-LE; with `next1` each followed by the one after it)
//! hash[i]  = BLAKE3 keyed_hash(seed without a salt, name[i] in hexadecimal digits)
//! ```

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{BlockHash, BlockSize, HitRule, Salt, Salts};

/// Everything besides the tokens that determines whether two KV blocks are interchangeable.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct ModelKey {
    /// Canonical model name.
    pub model: String,
    /// Digest of the weights.
    pub revision: String,
    /// Digest of the adapter (LoRA); empty for none.
    pub adapter: String,
    /// Cache salt of the tenant, possibly combined with that of a sharing group ([`Salts`]). Empty for the default
    /// tenant of a deployment without keys.
    pub salt: String,
    /// Engine family, dtype, layers, heads, head dimension, and how these are split for parallelism.
    pub layout: String,
    /// Tokens in a block.
    pub block_tokens: BlockSize,
}

impl ModelKey {
    /// Canonical encoding, from which the seed is derived.
    #[must_use]
    pub fn canonical(&self) -> Vec<u8> {
        let fields = [&self.model, &self.revision, &self.adapter, &self.salt, &self.layout];
        let mut bytes = Vec::with_capacity(fields.iter().map(|field| field.len() + 4).sum::<usize>() + 4);
        for field in fields {
            push_framed(&mut bytes, field.as_bytes());
        }
        bytes.extend_from_slice(&self.block_tokens.get().to_le_bytes());
        bytes
    }

    /// What a hit needs. Nodes refuse engines whose rule is malformed; here it counts as none.
    #[must_use]
    pub fn hit_rule(&self) -> HitRule {
        HitRule::parse(&self.layout).unwrap_or_default()
    }

    /// Whether this is a key of weft as a tier of vLLM's offloading. vLLM names these chunks itself, so that they cannot
    /// be found by a prompt.
    #[must_use]
    pub fn is_of_offloading_tier(&self) -> bool {
        self.layout.starts_with("vllm-tier-")
    }

    /// Whether this is a key of SGLang's hierarchical cache.
    #[must_use]
    pub fn is_of_sglang(&self) -> bool {
        self.layout.starts_with(BlockHasher::NAMED_BY_SGLANG)
    }

    /// The same key for another tenant.
    #[must_use]
    pub fn with_salt(&self, salt: impl Into<String>) -> Self {
        Self { salt: salt.into(), ..self.clone() }
    }

    /// Whether this is the same key but for the weights' revision.
    #[must_use]
    pub fn is_revision_of(&self, other: &Self) -> bool {
        self.revision != other.revision && *self == Self { revision: self.revision.clone(), ..other.clone() }
    }
}

/// A block with the state that is needed to hash the next one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Chained {
    /// The block.
    pub hash: BlockHash,
    /// Number of blocks up to and including this one.
    count: usize,
    /// What the next block's hash includes: this block's hash, or SGLang's name for it.
    link: [u8; BlockHash::LEN],
}

impl Chained {
    /// Parent of the first block of a prompt.
    pub const ROOT: Self = Self::new(0, BlockHash::ROOT);

    /// The last of `count` blocks. Not for layouts whose blocks SGLang names, since chaining those needs the name.
    #[must_use]
    pub const fn new(count: usize, hash: BlockHash) -> Self {
        Self { hash, count, link: *hash.as_bytes() }
    }
}

/// Hashes prompts under one model key. Cheap to clone; the seed is derived once, in [`BlockHasher::new`].
#[derive(Clone, Debug)]
pub struct BlockHasher {
    seed: [u8; 32],
    /// Number of public blocks, and their seed.
    public: (usize, [u8; 32]),
    /// For layouts whose blocks SGLang names: the prefix that is hashed into the name of the first block.
    names: Option<Vec<u8>>,
    block_size: BlockSize,
    lookahead: usize,
}

impl BlockHasher {
    const DERIVE_KEY_CONTEXT: &'static str = "weft 2026-11 model key";
    const INNER_CONTEXT: &'static str = "weft 2027-01 inner ends";
    /// Prefix of layouts whose blocks SGLang names, as written by `connectors/weft_kv/sglang/contract.py`.
    const NAMED_BY_SGLANG: &'static str = "sglang-hicache-";

    /// Derives the seed.
    #[must_use]
    pub fn new(key: &ModelKey) -> Self {
        let seed = |salt: &str| blake3::derive_key(Self::DERIVE_KEY_CONTEXT, &key.with_salt(salt).canonical());
        let names = key.is_of_sglang().then(|| sglang_namespace(&key.salt));
        // The names already cover the salt, which the connector does not know.
        let Salts { tenant, public } = Salts::of(if names.is_some() { "" } else { key.salt.as_str() });
        let of_group = |(salt, tokens): (Salt, u32)| ((tokens / key.block_tokens.get()) as usize, seed(&salt.reveal()));
        let public = public.map_or((0, [0; 32]), of_group);
        Self { seed: seed(tenant), public, names, block_size: key.block_tokens, lookahead: key.hit_rule().lookahead() }
    }

    /// Seed of the blocks that are not public. It identifies the model key if there is no public prefix; where SGLang
    /// names the blocks, it does not cover the salt.
    #[must_use]
    pub fn seed(&self) -> &[u8; 32] {
        &self.seed
    }

    /// Tokens in a block.
    #[must_use]
    pub fn block_size(&self) -> BlockSize {
        self.block_size
    }

    /// Number of tokens after a block that its hash covers.
    #[must_use]
    pub fn lookahead(&self) -> usize {
        self.lookahead
    }

    /// Hashes of the full blocks of a prompt, from token 0.
    #[must_use]
    pub fn prefix(&self, tokens: &[u32]) -> Vec<BlockHash> {
        let mut prefix = self.growing_prefix();
        prefix.extend(tokens);
        prefix.into_hashes()
    }

    /// As [`Self::prefix`], with the [detour](BlockHash::detour) of each block that `is_wrong`. SGLang's connector makes
    /// detours by other names, which are not known here.
    #[must_use]
    pub fn prefix_around(&self, tokens: &[u32], is_wrong: impl Fn(&BlockHash) -> bool) -> Vec<BlockHash> {
        let mut prefix = self.growing_prefix();
        for some in tokens.chunks(self.block_size.tokens()) {
            prefix.extend(some);
            while let Some(last) = prefix.hashes.last_mut().filter(|last| self.names.is_none() && is_wrong(last)) {
                *last = last.detour();
                prefix.message[..BlockHash::LEN].copy_from_slice(last.as_bytes());
            }
        }
        prefix.into_hashes()
    }

    /// An empty prefix, to hash a prompt incrementally.
    #[must_use]
    pub fn growing_prefix(&self) -> GrowingPrefix {
        let message = Vec::with_capacity(self.message_bytes());
        let mut prefix = GrowingPrefix { hasher: self.clone(), hashes: Vec::new(), message };
        prefix.begin(&Chained::ROOT);
        prefix
    }

    /// Hashes one block of exactly [`BlockHasher::block_size`] tokens, which follows `parent`. `extra` lists what else
    /// its KV depends on (digests of images, audio, prompt embeddings), in order of position, and then its lookahead.
    #[must_use]
    pub fn block(&self, parent: &Chained, tokens: &[u32], extra: &[Vec<u8>]) -> Chained {
        debug_assert_eq!(tokens.len(), self.block_size.tokens(), "only full blocks have a hash");
        let mut message = Vec::with_capacity(self.message_bytes());
        message.extend_from_slice(&parent.link);
        push_tokens(&mut message, tokens);
        for key in extra {
            push_framed(&mut message, key);
        }
        self.digest(parent.count, &message)
    }

    /// Hashes of the [inner ends](HitRule) of the block that follows `parent`: one for each whole `unit` of its `tokens`, but
    /// none for the block's own end. `extra` has the keys of a unit by its number, as for [`BlockHasher::block`].
    ///
    /// Units are chained like blocks, under a seed of their own.
    #[must_use]
    pub fn inner_ends(
        &self,
        parent: &Chained,
        tokens: &[u32],
        unit: usize,
        extra: impl Fn(usize) -> Vec<Vec<u8>>,
    ) -> Vec<BlockHash> {
        let seed = blake3::derive_key(Self::INNER_CONTEXT, self.seed_of(parent.count));
        let inner = &tokens[..tokens.len().min(self.block_size.tokens() - 1)];
        let mut link = parent.link;
        let mut ends = Vec::new();
        for (number, tokens) in inner.chunks_exact(unit).enumerate() {
            let mut message = link.to_vec();
            push_tokens(&mut message, tokens);
            for key in extra(number) {
                push_framed(&mut message, &key);
            }
            link = *blake3::keyed_hash(&seed, &message).as_bytes();
            ends.push(BlockHash::from_bytes(link));
        }
        ends
    }

    /// The inner ends of a prompt without media whose full `blocks` are known, each with its number of tokens.
    #[must_use]
    pub fn all_inner_ends(&self, tokens: &[u32], blocks: &[BlockHash], unit: usize) -> Vec<(usize, BlockHash)> {
        let mut ends = Vec::new();
        let hashed = &tokens[..tokens.len().saturating_sub(self.lookahead)];
        for (before, own) in hashed.chunks(self.block_size.tokens()).enumerate().take(blocks.len() + 1) {
            let parent = before.checked_sub(1).map_or(Chained::ROOT, |last| Chained::new(before, blocks[last]));
            let end_of = |number: usize| before * self.block_size.tokens() + (number + 1) * unit;
            let lookahead = |number: usize| {
                let mut key = Vec::new();
                push_tokens(&mut key, &tokens[end_of(number)..][..self.lookahead]);
                Vec::from_iter((self.lookahead > 0).then_some(key))
            };
            ends.extend((0..).map(end_of).zip(self.inner_ends(&parent, own, unit, lookahead)));
        }
        ends
    }

    /// Hash of a block for which the engine provides a name instead of tokens.
    #[must_use]
    pub fn named(&self, name: &[u8]) -> BlockHash {
        BlockHash::from_bytes(*blake3::keyed_hash(&self.seed, name).as_bytes())
    }

    /// Hashes the message of the block that follows `number` others.
    fn digest(&self, number: usize, message: &[u8]) -> Chained {
        if let Some(first) = &self.names {
            let (before, tokens) = message.split_at(BlockHash::LEN);
            let before = if number == 0 { first.as_slice() } else { before };
            let mut name = Sha256::new_with_prefix(before);
            if self.lookahead == 0 {
                name.update(tokens);
            } else {
                let own = &tokens[..self.block_size.tokens() * TOKEN_BYTES];
                let with_next = [own, &tokens[tokens.len() - TOKEN_BYTES..]].concat();
                for pair in with_next.windows(2 * TOKEN_BYTES).step_by(TOKEN_BYTES) {
                    name.update(pair);
                }
            }
            let name: [u8; 32] = name.finalize().into();
            return Chained { hash: self.named(hex::encode(name).as_bytes()), count: number + 1, link: name };
        }
        Chained::new(number + 1, BlockHash::from_bytes(*blake3::keyed_hash(self.seed_of(number), message).as_bytes()))
    }

    /// Seed of the block that follows `number` others.
    fn seed_of(&self, number: usize) -> &[u8; 32] {
        let (public, seed) = &self.public;
        if number < *public { seed } else { &self.seed }
    }

    /// Length of the hashed message of a block without extra keys.
    fn message_bytes(&self) -> usize {
        BlockHash::LEN + self.block_size.tokens() * TOKEN_BYTES
    }
}

/// Block hashes of a prompt that grows at its end, as a decoding engine's does.
#[derive(Clone, Debug)]
pub struct GrowingPrefix {
    hasher: BlockHasher,
    hashes: Vec<BlockHash>,
    /// Message of the next block so far: the link to its parent and its first tokens. The buffer is reused for every
    /// block.
    message: Vec<u8>,
}

impl GrowingPrefix {
    /// Appends tokens, and hashes every block that they fill.
    pub fn extend(&mut self, mut tokens: &[u32]) {
        let end = self.hasher.message_bytes();
        let full = end + self.hasher.lookahead * TOKEN_BYTES;
        self.hashes.reserve(tokens.len() / self.hasher.block_size.tokens());
        while !tokens.is_empty() {
            let missing = (full - self.message.len()) / TOKEN_BYTES;
            let (head, tail) = tokens.split_at(tokens.len().min(missing));
            push_tokens(&mut self.message, head);
            tokens = tail;
            if self.message.len() == full {
                let following = self.message.split_off(end);
                if !following.is_empty() {
                    push_framed(&mut self.message, &following);
                }
                let block = self.hasher.digest(self.hashes.len(), &self.message);
                self.hashes.push(block.hash);
                self.begin(&block);
                self.message.extend_from_slice(&following);
            }
        }
    }

    fn begin(&mut self, parent: &Chained) {
        self.message.clear();
        self.message.extend_from_slice(&parent.link);
    }

    /// Hashes of the blocks filled so far.
    #[must_use]
    pub fn hashes(&self) -> &[BlockHash] {
        &self.hashes
    }

    /// Returns the hashes.
    #[must_use]
    pub fn into_hashes(self) -> Vec<BlockHash> {
        self.hashes
    }
}

/// Prefix that SGLang hashes into the name of the first block under a salt, computed as in its
/// `storage_namespace_seed`.
fn sglang_namespace(salt: &str) -> Vec<u8> {
    if salt.is_empty() {
        return Vec::new();
    }
    let digest = Sha256::new_with_prefix(b"sglang-cache-namespace-v1\x00\x01");
    digest.chain_update((salt.len() as u64).to_le_bytes()).chain_update(salt).finalize().to_vec()
}

const TOKEN_BYTES: usize = size_of::<u32>();

fn push_tokens(message: &mut Vec<u8>, tokens: &[u32]) {
    let begin = message.len();
    message.resize(begin + tokens.len() * TOKEN_BYTES, 0);
    for (bytes, token) in message[begin..].as_chunks_mut().0.iter_mut().zip(tokens) {
        *bytes = token.to_le_bytes();
    }
}

fn push_framed(bytes: &mut Vec<u8>, field: &[u8]) {
    let len = u32::try_from(field.len()).expect("a field of a model key or an extra key is under 4 GiB");
    bytes.extend_from_slice(&len.to_le_bytes());
    bytes.extend_from_slice(field);
}
