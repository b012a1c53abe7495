//! Stores a block whose hash does not depend on its content. The node first removes what it has under that hash.
//!
//! At the same time, another process may be writing that block, or fetching its old content. This waits for that, up to
//! the deadline, since the result is not the content that is to be stored.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use weft_attach::{Load, Replace, ToEngine, ToNode};
use weft_numbers::Numbers;
use weft_types::{BlockHash, Checksum, Owner};

use crate::link::Link;
use crate::store::{Fill, store};

/// Pause between attempts: copying takes microseconds, and reading a block from disk a millisecond.
const BUSY_PAUSE: Duration = Duration::from_millis(1);

/// Stores `content`, which is the whole block. Returns `false` if the node may not have it.
pub(crate) async fn replace(
    link: &Arc<Link>,
    owner: Owner,
    block: &BlockHash,
    content: &[u8],
    deadline: Duration,
) -> bool {
    let until = Instant::now() + deadline;
    let checksum = Checksum::of(content);
    let mut fill = |_: usize, slot: &mut [u8]| slot.copy_from_slice(content);
    loop {
        let makes_way = link.send(&ToNode::Replace(Replace { block: *block, checksum }));
        let request = crate::store::of(owner);
        let blocks = slice::from_ref(block);
        let done = store(link, &request, blocks, &mut Fill::Each(&mut fill), &Numbers::default(), deadline).await;
        if done.present == 0 {
            return done.stored == 1;
        }
        if has(link, block, content, deadline).await {
            return true;
        }
        if !makes_way || Instant::now() >= until {
            return false;
        }
        sleep(BUSY_PAUSE).await;
    }
}

/// Whether the node has this content under that hash now.
async fn has(link: &Link, block: &BlockHash, content: &[u8], deadline: Duration) -> bool {
    let request = ToNode::Load(Load { blocks: vec![*block], deadline_us: 0, owner: Owner::NOBODY });
    let Some(answer) = link.call(&request, deadline).await else { return false };
    let ToEngine::Loaded(loaded) = &answer else { return false };
    let is_same = |slot| link.region().read(slot).is_ok_and(|bytes| *bytes == *content);
    let has = loaded.blocks.first().is_some_and(|found| is_same(found.slot.slot));
    link.undo(&answer);
    has
}
