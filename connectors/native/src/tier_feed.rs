//! What the node's tiers store and evict, for an engine's KV-cache events.

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use weft_node_client::{Description, TierEvent};

use crate::client::Client;
use crate::hashes;

/// Whether the block was stored, the tier, the block, its parent, and the content of its description.
type Event<'py> = (bool, &'static str, Bound<'py, PyBytes>, Option<Bound<'py, PyBytes>>, Bound<'py, PyBytes>);

/// The events for the engine of a client. Only `take` waits, and only one thread may call that.
#[pyclass(frozen, module = "weft_kv._native")]
#[derive(Debug)]
pub(crate) struct TierFeed {
    client: Py<Client>,
    feed: weft_node_client::TierFeed,
}

#[pymethods]
impl TierFeed {
    #[new]
    fn new(client: Py<Client>) -> Self {
        Self { client, feed: weft_node_client::TierFeed::default() }
    }

    /// Follows the blocks that engines of a scope describe, or none.
    fn follow(&self, scope: Option<[u8; 32]>) {
        self.feed.follow(scope);
    }

    /// Positions of those of `blocks` that need a description.
    fn undescribed(&self, blocks: &Bound<'_, PyAny>) -> PyResult<Vec<usize>> {
        Ok(self.feed.undescribed(&hashes::from_python(blocks)?))
    }

    /// Describes a block that the node has, or is about to get. `position`: number of blocks before it.
    fn describe(&self, block: &[u8], parent: Option<&[u8]>, position: u32, content: &[u8]) -> PyResult<()> {
        let block = hashes::one(block)?;
        let parent = parent.map(hashes::one).transpose()?;
        self.feed.describe(Description { block, parent, position, content: content.to_vec().into() });
        Ok(())
    }

    /// Has all blocks removed and stored again.
    fn repeat(&self) {
        self.feed.repeat();
    }

    /// Takes the next events, up to `most`. If none is left, it first asks the node.
    fn take<'py>(&self, py: Python<'py>, most: usize) -> Vec<Event<'py>> {
        let events = py.detach(|| match self.client.get().if_ever_attached() {
            Some(client) => client.wait_for(self.feed.take(&client, most)),
            None => Vec::new(),
        });
        let event = |TierEvent { is_stored, tier, description }| {
            let Description { block, parent, content, .. } = description;
            let parent = parent.map(|parent| PyBytes::new(py, parent.as_bytes()));
            (is_stored, tier.as_str(), PyBytes::new(py, block.as_bytes()), parent, PyBytes::new(py, &content))
        };
        events.into_iter().map(event).collect()
    }
}
