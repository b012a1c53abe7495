//! Narrows what nodes hold of a prompt to what is usable, for model keys with tails.
//!
//! A tier that lists only a sample of its blocks lists hardly any tails. It is taken to have those at the end of its
//! blocks, as it does if a conversation goes on. So is any tier if hits may end inside a block: routers cannot name those ends.

use std::collections::{HashMap, HashSet};

use weft_index::Level;
use weft_types::{BlockHash, BlockSize, HitRule, HolderKey, NodeId, Tail, Tier};

use super::{Holdings, Residency, holder};

/// Who holds the tails of one prompt. Each is looked up once, when it is first needed.
struct TailHolders<'a> {
    residency: &'a dyn Residency,
    rule: &'a HitRule,
    blocks: &'a [BlockHash],
    block_tokens: u32,
    known: HashMap<(usize, &'a Tail), HashMap<NodeId, Tier>>,
    /// Longest usable prefix with the tails of all nodes together, by the number of leading blocks.
    bounds: HashMap<usize, usize>,
}

impl Holdings {
    /// Cuts each node's tokens at its last checkpoint among these blocks. Its disk counts together with its memory.
    pub fn keep_usable(&mut self, residency: &dyn Residency, rule: &HitRule, blocks: &[BlockHash], size: BlockSize) {
        let mut holders = TailHolders {
            residency,
            rule,
            blocks,
            block_tokens: size.get(),
            known: HashMap::new(),
            bounds: HashMap::new(),
        };
        let loadable = holders.tokens(blocks.len());
        let (matches, roster) = residency.lookup(&[Level::SAMPLED]);
        let sampled: HashSet<_> = matches.iter().filter_map(|found| holder(&roster, found.holder)).collect();
        for ((node, tokens), tiers) in self.nodes.iter_mut().zip(&mut self.tiers) {
            let is_sampled = |tier| sampled.contains(&HolderKey::Node { node: node.clone(), tier });
            let assumed = |tier, tokens: u32| match rule.unit().is_some() || is_sampled(tier) {
                true => tokens.min(loadable),
                false => 0,
            };
            let in_memory = assumed(Tier::Host, tiers.host_tokens);
            let anywhere = in_memory.max(assumed(Tier::Disk, tiers.disk_tokens));
            self.without_tail.end = self.without_tail.end.max(loadable.min(*tokens));
            *tokens = holders.usable(*tokens, |tails| tails.contains_key(node)).max(anywhere);
            tiers.host_tokens =
                holders.usable(tiers.host_tokens, |tails| tails.get(node) == Some(&Tier::Host)).max(in_memory);
            tiers.disk_tokens = if tiers.host_tokens < *tokens { *tokens } else { tiers.disk_tokens.min(*tokens) };
            self.without_tail.start = self.without_tail.start.max(*tokens);
        }
    }
}

impl<'a> TailHolders<'a> {
    /// Usable tokens among so many leading ones. `has`: whether a tail with these holders counts.
    fn usable(&mut self, tokens: u32, has: impl Fn(&HashMap<NodeId, Tier>) -> bool) -> u32 {
        let rule = self.rule;
        let leading = self.blocks.len().min((tokens / self.block_tokens) as usize);
        // All nodes may have a shared prefix: the blocks at which none has a tail are searched once.
        let known = self.bounds.get(&leading).copied();
        let bound = known.unwrap_or_else(|| rule.usable(leading, |at, tail| !self.of(at, tail).is_empty()));
        self.bounds.insert(leading, bound);
        let end = rule.usable(bound, |at, tail| has(self.of(at, tail)));
        self.tokens(end)
    }

    /// The nodes that have a tail of the block at this position, each with the fastest tier that does.
    fn of(&mut self, at: usize, tail: &'a Tail) -> &HashMap<NodeId, Tier> {
        self.known.entry((at, tail)).or_insert_with(|| look_up(self.residency, &self.blocks[at], tail))
    }

    fn tokens(&self, blocks: usize) -> u32 {
        u32::try_from(blocks).unwrap_or(u32::MAX).saturating_mul(self.block_tokens)
    }
}

fn look_up(residency: &dyn Residency, block: &BlockHash, tail: &Tail) -> HashMap<NodeId, Tier> {
    let mut nodes = HashMap::new();
    // Most blocks have no tail, which one hash shows.
    if residency.lookup(&[tail.last_slot(block).index_key()]).0.is_empty() {
        return nodes;
    }
    let slots: Vec<_> = tail.slots(block).map(|slot| slot.index_key()).collect();
    let (matches, roster) = residency.lookup(&slots);
    for whole in matches.iter().filter(|found| found.blocks as usize == slots.len()) {
        if let Some(HolderKey::Node { node, tier }) = holder(&roster, whole.holder)
            && nodes.get(node) != Some(&Tier::Host)
        {
            nodes.insert(node.clone(), *tier);
        }
    }
    nodes
}
