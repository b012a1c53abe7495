//! Engines learn which of the blocks that they have described are in the node's memory, and on its disk.

use std::collections::BTreeSet;

use weft_node_client::{Description, NodeClient, TierFeed};
use weft_service::telemetry::Telemetry;
use weft_types::{BlockHash, Tier};

use crate::disk;
use crate::world::{DEADLINE, Host, eventually, prefix, store};

/// What a subscriber of an engine knows.
struct Subscriber {
    engine: NodeClient,
    feed: TierFeed,
    known: BTreeSet<(Tier, u32)>,
}

impl Subscriber {
    async fn of(host: &Host, name: &str) -> Self {
        let feed = TierFeed::default();
        feed.follow(Some([1; 32]));
        Self { engine: host.engine(name).await, feed, known: BTreeSet::new() }
    }

    /// Describes a prefix, which takes several messages.
    fn describe(&self, blocks: &[BlockHash]) {
        for (at, block) in blocks.iter().enumerate() {
            let parent = at.checked_sub(1).map(|before| blocks[before]);
            self.feed.describe(Description {
                block: *block,
                parent,
                position: at as u32,
                content: vec![7; 60_000].into(),
            });
        }
    }

    /// Follows events until host memory and disk have so many blocks.
    async fn await_blocks(&mut self, expected: [usize; 2]) {
        eventually(async || {
            for event in self.feed.take(&self.engine, 16).await {
                let block = (event.tier, event.description.position);
                assert!(if event.is_stored { self.known.insert(block) } else { self.known.remove(&block) });
            }
            let count = |tier| self.known.iter().filter(|block| block.0 == tier).count();
            ([Tier::Host, Tier::Disk].map(count) == expected).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn blocks_are_followed_from_memory_to_disk_also_by_an_engine_that_comes_later() {
    let host = Host::new();
    let _node = disk::node(&host, &Telemetry::for_tests()).await;
    let mut first = Subscriber::of(&host, "first").await;
    let blocks = prefix(0..40);
    first.describe(&blocks);
    store(&first.engine, &blocks[..30]).await;
    first.await_blocks([30, 0]).await;
    assert_eq!(first.feed.undescribed(&blocks), Vec::from_iter(30..40));

    // Blocks that are used again are written to disk.
    drop(first.engine.load(&blocks[..20], DEADLINE).await);
    first.await_blocks([30, 20]).await;
    Subscriber::of(&host, "second").await.await_blocks([30, 20]).await;

    first.feed.follow(None);
    first.await_blocks([0, 0]).await;
}
