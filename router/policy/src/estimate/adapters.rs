//! The adapters (LoRA) of the last requests that an endpoint was sent. These are usually still loaded there.
//!
//! An engine has room for some adapters on its GPU, and evicts the one that was idle for longest. The router does not
//! know how many fit. So the more other adapters were requested since, the more likely an adapter has to be loaded
//! again. If only a few are in use, all of them are soon loaded everywhere, and stay.

/// Adapters, the most recently used first.
#[derive(Debug, Default)]
pub(crate) struct Adapters(Vec<u64>);

impl Adapters {
    /// An adapter is assumed to be evicted after this many others were used: few engines have room for more.
    const MAX: usize = 16;
    /// Time to load an adapter, during which the engine does nothing else. This is a guess, between the measured 30 ms
    /// (huggingface/peft#981) and the second or more of a large adapter that is read from disk.
    const LOAD_SECONDS: f64 = 0.3;

    /// Records that a request for this adapter is sent to the endpoint.
    pub(crate) fn sent(&mut self, adapter: u64) {
        self.0.retain(|other| *other != adapter);
        self.0.insert(0, adapter);
        self.0.truncate(Self::MAX);
    }

    /// Seconds to load this adapter, times the likelihood that it has to be loaded.
    pub(crate) fn load_seconds(&self, adapter: u64) -> f64 {
        // Loading an adapter for the first time takes as long, but happens only once if nothing evicts it.
        let others = self.0.iter().position(|other| *other == adapter).unwrap_or(self.0.len());
        Self::LOAD_SECONDS * others as f64 / Self::MAX as f64
    }
}
