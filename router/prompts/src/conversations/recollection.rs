//! All that earlier requests show of a prompt's blocks, whether the model's template begins with tools or the system prompt.
//!
//! Fingerprints begin with the tools. So if that pair of tools and system prompt is new, the system prompt is also looked up and
//! remembered alone, like a conversation of its own. The engine's blocks then show which of both lookups was right.

use weft_types::{BlockHash, BlockSize, Conversation, EnginePrompt};

use super::recalled::{Recalled, common_blocks, describe};
use crate::content::{Order, Outline};
use crate::fingerprints::Fingerprints;

/// Fewest blocks by which an estimate has to be wrong to show the order: a template's own text may be as long.
const TELLING_BLOCKS: usize = 4;

/// What is recalled of a prompt under one model key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recollection {
    /// By all of its content.
    pub(crate) whole: Option<Recalled>,
    /// By its system prompt, if `has_new_head`.
    system: Option<Recalled>,
    has_new_head: bool,
    order: Option<Order>,
}

impl Recollection {
    pub(super) fn new(
        outline: &Outline,
        whole: Option<Recalled>,
        recall_system: impl FnOnce(&Outline) -> (Option<Recalled>, Option<Order>),
    ) -> Self {
        let is_new =
            whole.as_ref().map_or(0, Recalled::bytes) + Fingerprints::CHUNK_BYTES <= outline.head.bytes as usize;
        let alone = outline.system.as_deref().filter(|_| is_new);
        let (system, order) = alone.map(recall_system).unwrap_or_default();
        Self { whole, system, has_new_head: alone.is_some(), order }
    }

    /// Leaves out the inner end of an earlier request, which its engine has announced like a block.
    pub(crate) fn keep_full_blocks(&mut self, size: BlockSize) {
        for recalled in self.whole.iter_mut().chain(&mut self.system) {
            recalled.keep_full_blocks(size);
        }
    }

    /// The earlier request that has the most in common with the prompt, as far as content shows.
    pub(crate) fn any(&self) -> Option<&Recalled> {
        self.whole.as_ref().or(self.system.as_ref())
    }

    /// The blocks that the prompt is expected to begin with.
    pub(crate) fn blocks(&self) -> &[BlockHash] {
        let [whole, system] = self.expected();
        let has_same_system = self.system.as_ref().is_some_and(Recalled::is_continued) && whole.starts_with(system);
        match self.order {
            Some(Order::SystemFirst) if !has_same_system => system,
            None if system.len() > whole.len() => system,
            _ => whole,
        }
    }

    /// How many leading chunks are known, and how many of the expected blocks each prompt with these chunks has.
    pub(crate) fn known(&self) -> (usize, usize) {
        let Some(whole) = &self.whole else { return (0, 0) };
        let blocks =
            if self.has_new_head { common_blocks(whole.blocks(), self.blocks()) } else { whole.blocks().len() };
        (whole.chunks(), blocks)
    }

    /// How many of the prompt's actual blocks an earlier request had.
    pub(crate) fn common(&self, prompt: &EnginePrompt) -> usize {
        let [whole, system] = self.actual(prompt);
        whole.max(system)
    }

    /// What the prompt's actual blocks show of the template.
    pub(crate) fn shown_order(&self, prompt: &EnginePrompt) -> Option<Order> {
        if !self.has_new_head {
            return None;
        }
        let [whole, system] = self.actual(prompt);
        let [expected_whole, expected_system] = self.expected().map(<[_]>::len);
        let has_failed = |actual: usize, expected| expected >= 2 * actual + TELLING_BLOCKS;
        match (has_failed(whole, expected_whole), has_failed(system, expected_system)) {
            (true, false) => Some(Order::SystemFirst),
            (false, true) => Some(Order::ToolsFirst),
            _ => (system >= whole + TELLING_BLOCKS).then_some(Order::SystemFirst),
        }
    }

    /// The system prompt as a conversation, if it has to be remembered. Its blocks go beyond its estimated end, so that the next
    /// prompt with other tools shows the real one.
    pub(crate) fn describe_system(&self, key: u64, outline: &Outline, prompt: &EnginePrompt) -> Option<Conversation> {
        let system =
            outline.system.as_deref().filter(|_| self.has_new_head && self.order != Some(Order::ToolsFirst))?;
        let share = |count: usize| count * system.bytes / outline.size().max(system.bytes);
        let estimate = share(prompt.blocks.len());
        let same = self.system.as_ref().filter(|before| before.is_continued());
        let prompt_blocks = same.map_or(estimate, |before| before.common(prompt)) as u32;
        Some(Conversation {
            tokens: share(prompt.tokens as usize) as u32,
            prompt_blocks,
            turn_blocks: prompt_blocks,
            outcome: None,
            blocks: prompt.blocks.iter().copied().take(4 * estimate + TELLING_BLOCKS).collect(),
            ..describe(key, system, prompt, self.system.as_ref())?
        })
    }

    fn expected(&self) -> [&[BlockHash]; 2] {
        [&self.whole, &self.system].map(|recalled| recalled.as_ref().map_or(&[][..], Recalled::blocks))
    }

    fn actual(&self, prompt: &EnginePrompt) -> [usize; 2] {
        [&self.whole, &self.system].map(|recalled| recalled.as_ref().map_or(0, |recalled| recalled.common(prompt)))
    }
}
