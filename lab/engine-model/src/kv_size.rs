//! Size of the KV cache of a model whose layers differ. Padding of pages is left out.

/// One cache of a layer.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum LayerCache {
    /// Has every token.
    Full {
        /// For each token.
        bytes: f64,
        /// Parts into which GPUs can divide it. Further GPUs have copies.
        heads: f64,
    },
    /// Has the last tokens.
    Window {
        /// For each token.
        bytes: f64,
        /// Width of the window.
        tokens: f64,
    },
    /// A recurrent state.
    State {
        /// For any number of tokens.
        bytes: f64,
    },
}

/// The caches of all layers.
#[derive(Clone, PartialEq, Debug)]
pub struct KvSize(pub Vec<LayerCache>);

impl KvSize {
    /// Bytes that every token takes on so many GPUs together, without tails.
    #[must_use]
    pub fn token_bytes(&self, gpus: u32) -> f64 {
        self.0.iter().fold(0.0, |sum, cache| match cache {
            LayerCache::Full { bytes, heads } => sum + bytes * (f64::from(gpus) / heads).max(1.0),
            LayerCache::Window { .. } | LayerCache::State { .. } => sum,
        })
    }

    /// Bytes of windows and states that a checkpoint adds, so many tokens `after` the one before it.
    #[must_use]
    pub fn tail_bytes(&self, after: f64) -> f64 {
        self.0.iter().fold(0.0, |sum, cache| match cache {
            LayerCache::Full { .. } => sum,
            LayerCache::Window { bytes, tokens } => sum + bytes * tokens.min(after),
            LayerCache::State { bytes } => sum + bytes,
        })
    }
}
