//! Maps engine blocks to weft blocks, to know which weft blocks an engine holds in device memory.
//!
//! ```text
//!   weft block, 64 tokens     │                 W                 │
//!   engine blocks, 16 tokens  │   a    │   b    │   c    │   d    │     W is hashed when d is stored, resident while all four are
//!                                      └─── b' ─┴─── c' ─┘             a fork: a may be part of several
//! ```
//! An engine block is identified by the engine's name for it, which stands for its tokens and all before them. Its
//! entry is kept while the block is resident, or while another engine block of one of its weft blocks is.
//!
//! If hashes cover a lookahead ([`weft_types::HitRule`]) and events do not state it, W is hashed when the engine block
//! after d is stored.

use std::sync::Arc;

use hashbrown::HashMap;
use weft_types::{BlockHash, BlockHasher, Chained, ModelKey};

use crate::batch::{BlockRemoved, BlockStored, EngineEvent, EngineHash, ExtraKey};
use crate::orphans::{Explained, Orphans, SentPrompt};

/// Maximum number of cached hashers, one per salt. There is a salt for each tenant whose requests an engine serves at a
/// time.
const HASHERS_MAX: usize = 1 << 10;

/// A weft block became resident, or is no longer resident.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BlockChange {
    /// The whole block is resident.
    Stored(BlockHash),
    /// A part of the block is gone.
    Removed(BlockHash),
}

/// Numbers of engine blocks that were left out since the beginning, by reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LeftOut {
    /// Their parent was never seen: an event was lost, or came before the subscription. Those that are added later count,
    /// too.
    pub orphans: u64,
    /// The size of weft blocks is no multiple of theirs, or the numbers of tokens and blocks do not match.
    pub misfits: u64,
    /// They depend on an adapter. Routers do not look for such blocks.
    pub adapters: u64,
    /// They exceed [`DeviceBlocks::ENGINE_BLOCKS_MAX`].
    pub beyond_bound: u64,
}

/// The blocks that one engine holds in device memory.
#[derive(Debug)]
pub struct DeviceBlocks {
    key: ModelKey,
    /// Hashers by salt.
    hashers: HashMap<String, Arc<BlockHasher>>,
    engine: HashMap<EngineHash, EngineBlock>,
    weft: HashMap<BlockHash, WeftBlock>,
    orphans: Orphans,
    /// Groups of layers that do not keep every token, as a bit mask. Their events must be ignored, since they use the
    /// same block names as those of the other groups.
    partial: u64,
    left_out: LeftOut,
    incompatible_block_size: Option<u32>,
}

/// A block of the engine.
#[derive(Debug)]
struct EngineBlock {
    /// Number of resident copies: an engine may have computed the block twice.
    copies: u32,
    so_far: SoFar,
    /// The weft block that ends with it, resident or not.
    ends: Option<Chained>,
    /// Weft blocks that it is part of, as far as they have been completed.
    part_of: Vec<BlockHash>,
}

/// A weft block up to and including one of its engine blocks.
#[derive(Clone, Debug)]
struct SoFar {
    hasher: Arc<BlockHasher>,
    /// The weft block before this one.
    after: Chained,
    parts: Vec<EngineHash>,
    tokens: Vec<u32>,
    extra: Vec<Vec<u8>>,
}

#[derive(Debug)]
struct WeftBlock {
    parts: Vec<EngineHash>,
    /// Number of parts that are not resident.
    missing: usize,
}

impl SoFar {
    fn begin(hasher: Arc<BlockHasher>, after: Chained) -> Self {
        Self { hasher, after, parts: Vec::new(), tokens: Vec::new(), extra: Vec::new() }
    }

    /// Hashes the weft block, if its tokens and its lookahead are known. `following`: tokens after its last engine block.
    fn hash(&self, following: &[u32]) -> Option<Chained> {
        let (own, surplus) = self.tokens.split_at_checked(self.hasher.block_size().tokens())?;
        let lookahead = self.hasher.lookahead();
        if surplus.len() + following.len() < lookahead {
            return None;
        }
        let mut extra = self.extra.clone();
        if lookahead > 0 {
            extra.push(surplus.iter().chain(following).take(lookahead).flat_map(|token| token.to_le_bytes()).collect());
        }
        Some(self.hasher.block(&self.after, own, &extra))
    }

    /// Tokens beyond the weft block, which were awaited for its lookahead.
    fn surplus(&self) -> &[u32] {
        self.tokens.get(self.hasher.block_size().tokens()..).unwrap_or_default()
    }

    /// The engine blocks, of `size` tokens, of the weft block and of the surplus. An adopted one may be in both.
    fn split_parts(&self, size: usize) -> (&[EngineHash], &[EngineHash]) {
        let own = self.parts.len().saturating_sub(self.surplus().len() / size);
        (self.parts.get(..own.max(1)).unwrap_or_default(), &self.parts[own..])
    }

    /// Begins the weft block after this one, which is `whole`.
    fn next(&self, whole: Chained, size: usize) -> Self {
        let (_, parts) = self.split_parts(size);
        Self { parts: parts.to_vec(), tokens: self.surplus().to_vec(), ..Self::begin(Arc::clone(&self.hasher), whole) }
    }
}

impl DeviceBlocks {
    /// Maximum number of engine blocks with an entry: 2 Mi, of some 300 bytes each. Eight accelerators of 192 GB hold a
    /// quarter of that in blocks of 16 tokens.
    pub const ENGINE_BLOCKS_MAX: usize = 1 << 21;

    /// For an engine that serves `key`, whose adapter and salt are empty.
    #[must_use]
    pub fn new(key: ModelKey) -> Self {
        Self {
            key,
            hashers: HashMap::new(),
            engine: HashMap::new(),
            weft: HashMap::new(),
            orphans: Orphans::default(),
            partial: 0,
            left_out: LeftOut::default(),
            incompatible_block_size: None,
        }
    }

    /// Sets the model key of what the engine computes from now on, since its weights have changed. Blocks that it still
    /// holds keep their names until it clears its cache.
    pub fn rename(&mut self, key: ModelKey) {
        self.key = key;
        self.hashers.clear();
    }

    /// Applies an event, and appends the resulting changes in order. `sent`: prompts that the engine was sent lately, if
    /// they are known.
    pub fn apply(&mut self, event: EngineEvent, sent: &[Arc<SentPrompt>], changes: &mut Vec<BlockChange>) {
        match event {
            EngineEvent::BlockStored(stored) if is_device(stored.medium.as_deref()) => {
                if is_whole(&stored) {
                    self.partial &= !bit(stored.group);
                    self.store(&stored, sent, changes);
                } else {
                    self.partial |= bit(stored.group);
                }
            }
            EngineEvent::BlockRemoved(removed)
                if is_device(removed.medium.as_deref()) && self.partial & bit(removed.group) == 0 =>
            {
                self.remove(&removed, changes);
            }
            EngineEvent::AllBlocksCleared => self.clear(changes),
            EngineEvent::BlockStored(_) | EngineEvent::BlockRemoved(_) | EngineEvent::Unknown(_) => {}
        }
    }

    /// Forgets everything: the engine dropped its cache or restarted, or events were lost.
    pub fn clear(&mut self, changes: &mut Vec<BlockChange>) {
        self.engine = HashMap::new();
        self.orphans.clear();
        let resident = std::mem::take(&mut self.weft).into_iter().filter(|(_, block)| block.missing == 0);
        let mut gone: Vec<BlockHash> = resident.map(|(hash, _)| hash).collect();
        gone.sort_unstable();
        changes.extend(gone.into_iter().map(BlockChange::Removed));
    }

    /// Number of weft blocks that are resident.
    #[must_use]
    pub fn resident(&self) -> usize {
        self.weft.values().filter(|block| block.missing == 0).count()
    }

    /// Numbers of engine blocks that were left out so far.
    #[must_use]
    pub fn left_out(&self) -> LeftOut {
        self.left_out
    }

    /// The size of the engine's blocks in tokens, if the size of weft blocks is no multiple of it. Then they are left
    /// out.
    #[must_use]
    pub fn incompatible_block_size(&self) -> Option<u32> {
        self.incompatible_block_size
    }

    fn store(&mut self, stored: &BlockStored, sent: &[Arc<SentPrompt>], changes: &mut Vec<BlockChange>) {
        let blocks = stored.block_hashes.len();
        let size = stored.block_size as usize;
        let weft_size = self.key.block_tokens.tokens();
        // Nothing is a multiple of 0.
        let fits = weft_size.is_multiple_of(size);
        if !fits {
            self.incompatible_block_size = Some(stored.block_size);
        }
        if !fits || stored.token_ids.len() != blocks * size {
            self.left_out.misfits += blocks as u64;
            return;
        }
        if stored.lora_name.is_some() {
            self.left_out.adapters += blocks as u64;
            return;
        }
        let begin = match stored.parent {
            None => SoFar::begin(self.hasher(salt(stored)), Chained::ROOT),
            Some(parent) => match self.engine.get(&parent) {
                Some(EngineBlock { ends: Some(whole), so_far, .. }) => so_far.next(*whole, size),
                Some(EngineBlock { so_far, .. }) => so_far.clone(),
                None => {
                    self.left_out.orphans += blocks as u64;
                    let explained = self.orphans.explain(parent, stored, sent);
                    self.orphans.keep(parent, stored);
                    if let Some(explained) = explained {
                        self.adopt(&explained, size, changes);
                    }
                    return;
                }
            },
        };
        let mut so_far = begin;
        let tokens = stored.token_ids.chunks_exact(size);
        for (number, (hash, tokens)) in stored.block_hashes.iter().zip(tokens).enumerate() {
            so_far.parts.push(*hash);
            so_far.tokens.extend_from_slice(tokens);
            let extra = stored.extra_keys.get(number).map_or(&[][..], Vec::as_slice);
            so_far.extra.extend(extra.iter().filter_map(|key| match key {
                ExtraKey::Content(digest) => Some(digest.clone()),
                // In the first block of a prompt, a word is the salt; in later blocks, it is a digest.
                ExtraKey::Word(word) if number > 0 || stored.parent.is_some() => Some(word.clone().into_bytes()),
                _ => None,
            }));
            if !self.arrive(*hash, &so_far, changes) {
                self.left_out.beyond_bound += (blocks - number) as u64;
                return;
            }
            if let Some(whole) = so_far.hash(stored.lookahead.get(number).map_or(&[], Vec::as_slice)) {
                self.complete(*hash, whole, so_far.split_parts(size).0, changes);
                so_far = so_far.next(whole, size);
            }
        }
    }

    /// Adds a block of which it is now known what it stands for, and all kept blocks that follow it. All before it are
    /// resident, too, but their names are unknown. They count as parts of this one, which engines evict before them.
    fn adopt(&mut self, explained: &Explained<'_>, size: usize, changes: &mut Vec<BlockChange>) {
        let Explained { block, salt, prefix } = *explained;
        let mut so_far = SoFar::begin(self.hasher(salt), Chained::ROOT);
        let mut ends = None;
        let mut part_of = Vec::new();
        for tokens in prefix.chunks(size) {
            so_far.tokens.extend_from_slice(tokens);
            let Some(whole) = so_far.hash(&[]) else { continue };
            so_far = so_far.next(whole, size);
            ends = Some(whole);
            if !self.weft.contains_key(&whole.hash) {
                self.weft.insert(whole.hash, WeftBlock { parts: vec![block], missing: 0 });
                part_of.push(whole.hash);
                changes.push(BlockChange::Stored(whole.hash));
            }
        }
        so_far.parts = if so_far.tokens.is_empty() { Vec::new() } else { vec![block] };
        let ends = ends.filter(|_| so_far.tokens.is_empty());
        debug_assert!(prefix.len().is_multiple_of(size), "blocks of the engine are whole");
        self.engine.insert(block, EngineBlock { copies: 1, so_far, ends, part_of });
        let mut parents = vec![block];
        while let Some(parent) = parents.pop() {
            for event in self.orphans.take(parent) {
                self.store(&event, &[], changes);
                parents.extend(event.block_hashes);
            }
        }
    }

    /// Marks an engine block as resident. Returns `false` if there are too many.
    fn arrive(&mut self, hash: EngineHash, so_far: &SoFar, changes: &mut Vec<BlockChange>) -> bool {
        if let Some(block) = self.engine.get_mut(&hash) {
            block.copies = block.copies.saturating_add(1);
            if block.copies == 1 {
                for whole in &block.part_of {
                    let weft = self.weft.get_mut(whole).expect("a part names weft blocks that are there");
                    weft.missing -= 1;
                    if weft.missing == 0 {
                        changes.push(BlockChange::Stored(*whole));
                    }
                }
            }
            return true;
        }
        if self.engine.len() >= Self::ENGINE_BLOCKS_MAX {
            return false;
        }
        let block = EngineBlock { copies: 1, so_far: so_far.clone(), ends: None, part_of: Vec::new() };
        self.engine.insert(hash, block);
        true
    }

    /// Completes a weft block, of which `last` has brought the last token that its hash covers.
    fn complete(&mut self, last: EngineHash, chained: Chained, parts: &[EngineHash], changes: &mut Vec<BlockChange>) {
        let whole = chained.hash;
        let before = self.engine.get_mut(&last).and_then(|block| block.ends.replace(chained));
        // A name stands for one run of tokens. If the engine gives it to another run, the weft block of the first is
        // dropped, so that there are never more weft blocks than names.
        if let Some(before) = before.map(|before| before.hash).filter(|before| *before != whole) {
            if self.weft.get(&before).is_some_and(|block| block.missing == 0) {
                changes.push(BlockChange::Removed(before));
            }
            self.forget(before);
        }
        // The block was stored again, or under another name.
        if self.weft.contains_key(&whole) {
            return;
        }
        // With a lookahead, the same parts make another weft block for each continuation.
        if self.weft.len() >= Self::ENGINE_BLOCKS_MAX {
            self.left_out.beyond_bound += 1;
            return;
        }
        let mut missing = 0;
        for part in parts {
            match self.engine.get_mut(part) {
                Some(block) => {
                    block.part_of.push(whole);
                    missing += usize::from(block.copies == 0);
                }
                // The event of the part was lost, or the part was removed while its successor was computed. If it comes
                // back, that will not be noticed.
                None => missing += 1,
            }
        }
        self.weft.insert(whole, WeftBlock { parts: parts.to_vec(), missing });
        if missing == 0 {
            changes.push(BlockChange::Stored(whole));
        }
    }

    fn remove(&mut self, removed: &BlockRemoved, changes: &mut Vec<BlockChange>) {
        for hash in &removed.block_hashes {
            let Some(block) = self.engine.get_mut(hash) else {
                self.orphans.remove(*hash);
                continue;
            };
            if block.copies == 0 {
                continue;
            }
            block.copies -= 1;
            if block.copies > 0 {
                continue;
            }
            for whole in block.part_of.clone() {
                let weft = self.weft.get_mut(&whole).expect("a part names weft blocks that are there");
                if weft.missing == 0 {
                    changes.push(BlockChange::Removed(whole));
                }
                weft.missing += 1;
                if weft.missing == weft.parts.len() {
                    self.forget(whole);
                }
            }
            self.forget_if_idle(*hash);
        }
    }

    /// Drops a weft block, and the entries of engine blocks that are no longer needed.
    fn forget(&mut self, whole: BlockHash) {
        let Some(weft) = self.weft.remove(&whole) else { return };
        for part in weft.parts {
            if let Some(block) = self.engine.get_mut(&part) {
                block.part_of.retain(|other| *other != whole);
                self.forget_if_idle(part);
            }
        }
    }

    fn forget_if_idle(&mut self, hash: EngineHash) {
        if self.engine.get(&hash).is_some_and(|block| block.copies == 0 && block.part_of.is_empty()) {
            self.engine.remove(&hash);
        }
    }

    /// The hasher of chains with this salt.
    fn hasher(&mut self, salt: &str) -> Arc<BlockHasher> {
        if let Some(hasher) = self.hashers.get(salt) {
            return Arc::clone(hasher);
        }
        if self.hashers.len() >= HASHERS_MAX {
            self.hashers.clear();
        }
        let hasher = Arc::new(BlockHasher::new(&self.key.with_salt(salt)));
        self.hashers.insert(salt.to_owned(), Arc::clone(&hasher));
        hasher
    }
}

/// The salt of a chain that begins with this event; empty for none.
fn salt(stored: &BlockStored) -> &str {
    let first = stored.extra_keys.first().map_or(&[][..], Vec::as_slice);
    let among_keys = || {
        first.iter().find_map(|key| match key {
            ExtraKey::Salt(salt) | ExtraKey::Word(salt) => Some(salt.as_str()),
            ExtraKey::Lora | ExtraKey::Content(_) => None,
        })
    };
    stored.cache_salt.as_deref().or_else(among_keys).unwrap_or_default()
}

/// Whether blocks are in device memory. Without a medium, they are taken to be.
fn is_device(medium: Option<&str>) -> bool {
    medium.is_none_or(|medium| medium.eq_ignore_ascii_case("gpu"))
}

/// The bit of a group of layers. It is 0 for groups beyond 64, which are not distinguished, and if the engine names no
/// group.
fn bit(group: Option<u32>) -> u64 {
    group.and_then(|group| 1_u64.checked_shl(group)).unwrap_or(0)
}

/// Whether the blocks are those of layers that keep every token. A prefix can be used as far as these layers have it.
fn is_whole(stored: &BlockStored) -> bool {
    stored.spec_kind.as_deref().is_none_or(|kind| kind.ends_with("full_attention") || kind == "mla_attention")
}
