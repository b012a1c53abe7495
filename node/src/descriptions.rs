//! Engines' descriptions of the blocks that this node has, from which they publish KV-cache events for its tiers.
//!
//! The node finds out what its tiers have stored and evicted by looking up the described blocks in turn. So the tiers
//! need no second log of changes, and a block that goes in any way, as with its arena or its disk, is noticed.
//!
//! # Invariants
//! - descriptions have tokens and cache salts. They are only in memory, only as long as their blocks are here, and only
//!   engines of the same user and scope get them;
//! - all tables together take at most [`Description::MEMORY_MAX`].

mod table;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use weft_attach::{Describe, Described, Description, InTiers};

use self::table::Table;
use crate::tasks::Tasks;
use crate::tiers::Tiers;

/// Pause between checks.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Blocks that one check looks up, in a millisecond or two. A change is noticed within three seconds when the tables are
/// full.
const BLOCKS_PER_CHECK: usize = 8192;

/// User ID and scope.
type TableKey = (u32, [u8; 32]);

/// The tables of all scopes.
#[derive(Debug)]
pub(crate) struct Descriptions {
    tables: Mutex<HashMap<TableKey, Arc<Mutex<Table>>>>,
    memory: usize,
    warned: std::sync::Once,
}

/// An engine's session, as a reader of descriptions.
#[derive(Debug)]
pub(crate) struct Reader {
    uid: u32,
    /// The table of its last request, which is kept for it even if it is empty.
    table: Mutex<Option<Arc<Mutex<Table>>>>,
}

impl Reader {
    /// For an engine of this user.
    pub(crate) fn of(uid: u32) -> Self {
        Self { uid, table: Mutex::default() }
    }
}

impl Descriptions {
    /// Has no descriptions yet, and checks those that come until the node stops.
    pub(crate) fn start(tiers: Tiers, tasks: &Tasks) -> Arc<Self> {
        let descriptions = Arc::new(Self::within(Description::MEMORY_MAX));
        let checked = Arc::clone(&descriptions);
        tasks.spawn(async move {
            loop {
                sleep(CHECK_EVERY).await;
                checked.check(&tiers);
            }
        });
        descriptions
    }

    /// Has no descriptions yet, and never checks any.
    pub(crate) fn within(memory: usize) -> Self {
        Self { tables: Mutex::default(), memory, warned: std::sync::Once::new() }
    }

    /// Adds an engine's descriptions, and returns the changes of its table.
    pub(crate) fn answer(&self, reader: &Reader, request: Describe) -> Described {
        let mut tables = self.tables.lock();
        let table = Arc::clone(tables.entry((reader.uid, request.scope)).or_default());
        *reader.table.lock() = Some(Arc::clone(&table));
        let now = Instant::now();
        for description in request.blocks.into_iter().filter(|description| description.size() <= Description::SIZE_MAX)
        {
            table.lock().insert(description, now);
        }
        while tables.values().map(|table| table.lock().bytes()).sum::<usize>() > self.memory {
            self.warned.call_once(|| {
                tracing::warn!(
                    bytes = self.memory,
                    "this node has more blocks than it can describe: engines publish no KV-cache events for some of \
                     them, and load them all the same"
                );
            });
            let filled = tables.values().filter(|table| table.lock().len() > 0);
            let Some(least_needed) = filled.max_by_key(|table| (!is_read(table), table.lock().bytes())) else { break };
            least_needed.lock().drop_branch();
        }
        tables.retain(|_, table| is_needed(table));
        table.lock().changes(request.after)
    }

    fn check(&self, tiers: &Tiers) {
        let mut tables = self.tables.lock();
        let all: usize = tables.values().map(|table| table.lock().len()).sum();
        if all > 0 {
            let arenas = tiers.arenas.all();
            let disk = tiers.disk_tier();
            let locate = |block: &_| InTiers {
                host: arenas.iter().any(|arena| arena.tier().lists(block)),
                disk: disk.as_ref().is_some_and(|disk| disk.contains(block)),
            };
            for table in tables.values() {
                let mut table = table.lock();
                let share = (table.len() * BLOCKS_PER_CHECK).div_ceil(all);
                table.check(share, Instant::now(), locate);
            }
        }
        tables.retain(|_, table| is_needed(table));
    }
}

fn is_read(table: &Arc<Mutex<Table>>) -> bool {
    Arc::strong_count(table) > 1
}

/// A table without readers is kept for engines that restart.
fn is_needed(table: &Arc<Mutex<Table>>) -> bool {
    is_read(table) || table.lock().len() > 0
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::fixtures::{BLOCK_BYTES, arenas, contract, hash, prefix, store};

    /// Describes blocks that each begin a prompt, and returns how many the table shows.
    fn describe(descriptions: &Descriptions, reader: &Reader, scope: u8, blocks: Range<u32>) -> usize {
        let description =
            |block| Description { block: hash(block), parent: None, position: 0, content: [].as_slice().into() };
        let request = Describe { scope: [scope; 32], after: 0, blocks: blocks.map(description).collect() };
        descriptions.answer(reader, request).rows.iter().filter(|row| row.block.is_some()).count()
    }

    #[tokio::test]
    async fn descriptions_stay_with_their_user_and_scope_and_within_their_memory() {
        let tiers = Tiers { arenas: arenas(2), disk: None, objects: None };
        let arena = tiers.arenas.attach(&contract(BLOCK_BYTES), &[]).unwrap();
        tiers.arenas.ready(&arena).await;
        store(&arena, &prefix(20));
        let descriptions = Descriptions::within(10 * Description::OVERHEAD);
        let shown = |uid, scope| {
            descriptions.check(&tiers);
            describe(&descriptions, &Reader::of(uid), scope, 0..0)
        };
        describe(&descriptions, &Reader::of(7), 1, 0..4);
        assert_eq!([shown(7, 1), shown(8, 1), shown(7, 2)], [4, 0, 0]);

        let reader = Reader::of(7);
        describe(&descriptions, &reader, 2, 4..12);
        assert_eq!([shown(7, 1), shown(7, 2)], [2, 8], "the table without a reader gives way");
        describe(&descriptions, &reader, 2, 12..20);
        assert_eq!([shown(7, 1), shown(7, 2)], [0, 10]);

        drop(reader);
        arena.clear(|_| false);
        descriptions.check(&tiers);
        assert!(descriptions.tables.lock().is_empty());
    }
}
