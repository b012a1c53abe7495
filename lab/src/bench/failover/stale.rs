//! A node that is restarted at every kill, while its earlier incarnations keep reporting, sending keep-alives and
//! joining, as if they had not ended. Once the join of the next incarnation was acknowledged, all of this must be
//! refused.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use weft_index::{Change, ReportAck};
use weft_metadata_client::{MetadataClient, MetadataError};
use weft_metadata_proto::v1::{LookupRequest, method};
use weft_transport::{Fabric, Target};
use weft_types::HolderGrant;

use super::DEADLINE;
use crate::bench::holder::{join, key, node, report};
use crate::bench::members::PATIENCE;

/// Name of the node.
pub(crate) const NAME: &str = "restarted";
/// Keeps its blocks apart from those of other nodes.
const PLACE: usize = usize::MAX;
/// Most earlier incarnations that keep trying.
const STALE_MAX: usize = 8;
/// Pause between two rounds of attempts, so that they are only a part of the load.
const PAUSE: Duration = Duration::from_millis(20);

/// The node and its earlier incarnations.
pub(crate) struct Stale {
    client: MetadataClient,
    now: HolderGrant,
    grants: Arc<Mutex<Grants>>,
    trying: JoinHandle<anyhow::Result<Tried>>,
}

/// Outcome of what earlier incarnations tried.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tried {
    pub(crate) accepted: u64,
    pub(crate) refused: u64,
    /// Number of blocks that they reported.
    blocks: u64,
}

#[derive(Debug, Default)]
struct Grants {
    /// Oldest first.
    stale: Vec<HolderGrant>,
    current: Option<HolderGrant>,
}

impl Stale {
    pub(crate) async fn start(client: MetadataClient, stop: CancellationToken) -> anyhow::Result<Self> {
        let now = join(&client, &node(NAME, 1)?, DEADLINE).await?;
        let grants = Arc::new(Mutex::new(Grants::default()));
        let trying = tokio::spawn(keep_trying(client.clone(), grants.clone(), stop));
        Ok(Self { client, now, grants, trying })
    }

    /// Restarts the node.
    pub(crate) async fn restart(&mut self) -> anyhow::Result<()> {
        let next = join(&self.client, &node(NAME, self.now.incarnation.get() + 1)?, DEADLINE).await?;
        let over = std::mem::replace(&mut self.now, next.clone());
        let mut grants = self.grants.lock();
        grants.current = Some(next);
        grants.stale.push(over);
        if grants.stale.len() > STALE_MAX {
            grants.stale.remove(1);
        }
        Ok(())
    }

    /// Waits for the attempts to end, once the token given to [`Stale::start`] is cancelled.
    pub(crate) async fn end(self) -> anyhow::Result<Tried> {
        self.trying.await.context("an earlier incarnation panicked")?
    }
}

impl Tried {
    /// Number of blocks that a member lists although only earlier incarnations reported them. Looks up the first and
    /// the last few thousand.
    pub(crate) async fn found(&self, router: &Fabric, member: Target) -> anyhow::Result<u64> {
        const LOOKED_FOR: u64 = 2_000;
        let mut found = 0;
        let last = self.blocks.saturating_sub(LOOKED_FOR).max(LOOKED_FOR)..self.blocks;
        for block in (0..self.blocks.min(LOOKED_FOR)).chain(last) {
            let request = LookupRequest { prefix: vec![key(PLACE, block)] };
            let answer = router.call::<method::Lookup>(&member, &request, PATIENCE).await?;
            found += u64::from(!answer.matches.is_empty());
        }
        Ok(found)
    }

    fn note(&mut self, accepted: bool) {
        match accepted {
            true => self.accepted += 1,
            false => self.refused += 1,
        }
    }
}

async fn keep_trying(
    client: MetadataClient,
    grants: Arc<Mutex<Grants>>,
    stop: CancellationToken,
) -> anyhow::Result<Tried> {
    let mut tried = Tried::default();
    while stop.run_until_cancelled(sleep(PAUSE)).await.is_some() {
        let (stale, current) = {
            let grants = grants.lock();
            (grants.stale.clone(), grants.current.clone())
        };
        let Some(current) = current else { continue };
        for over in stale {
            // Report under the old grant, and under the current one with the old incarnation.
            let disguised = HolderGrant { incarnation: over.incarnation, ..current.clone() };
            for grant in [&over, &disguised] {
                let changes = vec![Change::Stored(key(PLACE, tried.blocks))];
                tried.blocks += 1;
                match client.report(&[report(grant, 1, changes)], DEADLINE).await?[..] {
                    [ReportAck::Fenced] => tried.note(false),
                    [_] => tried.note(true),
                    ref other => bail!("one report was answered {other:?}"),
                }
            }
            tried.note(client.keep_alive(&NAME.parse()?, over.incarnation, DEADLINE).await?);
            match client.join(&node(NAME, over.incarnation.get())?, DEADLINE).await {
                Ok(_) => tried.note(true),
                Err(MetadataError::Refused(_)) => tried.note(false),
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(tried)
}
