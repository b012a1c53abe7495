//! Finds out which blocks the drives of peers have, so that those of this node need not write them.

use std::collections::HashSet;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::time::Instant;
use weft_types::BlockHash;

use super::{Fetcher, Remote};
use crate::directory::Located;

/// Runs that are looked up at a time. Further ones are written.
const RUNS_MAX: usize = 64;

/// Holders of a run that are asked, besides the directory's leads.
const HOLDERS_MAX: usize = 8;

impl Fetcher {
    /// Lets the threads of the disk tier ask. Without an answer in time, they write.
    pub(crate) fn advise_disk(self: &Arc<Self>) {
        let (Some(disk), Some(_)) = (&self.disk, &self.remote) else { return };
        let fetcher = Arc::downgrade(self);
        let runtime = Handle::current();
        let within = 3 * self.timeouts.lookup;
        disk.ask_peers_by(Box::new(move |runs| {
            let Some(fetcher) = fetcher.upgrade() else { return HashSet::new() };
            let (answer, answered) = std::sync::mpsc::sync_channel(1);
            runtime.spawn(async move {
                let Some(remote) = &fetcher.remote else { return };
                let deadline = Instant::now() + within;
                let each = runs.iter().take(RUNS_MAX).map(|run| fetcher.on_peer_drives(remote, run, deadline));
                drop(answer.send(join_all(each).await.into_iter().flatten().collect()));
            });
            answered.recv_timeout(within).unwrap_or_default()
        }));
    }

    async fn on_peer_drives(&self, remote: &Remote, run: &[BlockHash], deadline: Instant) -> Vec<BlockHash> {
        let Located { mut holders, mut leads } = self.locate(remote, &[], run, deadline).await;
        holders.retain(|holder| leads.iter().all(|lead| lead.node != holder.node));
        holders.sort_by_key(|holder| std::cmp::Reverse(holder.blocks));
        leads.extend(holders.iter().take(HOLDERS_MAX).filter_map(|holder| remote.directory.lead(&holder.node)));
        let answers = self.ask_leads(remote, &leads, run, deadline).await;
        let presences = answers.into_iter().flat_map(|(_, answer)| run.iter().zip(answer));
        presences.filter_map(|(block, presence)| presence.disk.then_some(*block)).collect()
    }
}
