//! Looks up which blocks of a prompt the directory lists under each tenant's salt.

use std::time::Duration;

use anyhow::Context;
use tokio::time::{Instant, sleep};
use weft_types::{BlockHash, BlockHasher, ModelKey};

use super::report::{Finding, Numbers};
use super::tenants::{AuditTenant, Pair};
use crate::cluster::{Cluster, DEADLINE};

/// Longest wait until the directory lists a stored prompt. Nodes report their blocks within milliseconds.
const LISTED_WITHIN: Duration = Duration::from_secs(5);
/// Interval between lookups during that wait.
const ASKED_EVERY: Duration = Duration::from_millis(5);

/// Client of the directory, and the model keys under which the model's blocks are hashed.
pub(super) struct Directory<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) keys: Vec<&'a ModelKey>,
}

impl Directory<'_> {
    /// Block hashes of a prompt with the tenant's salt, for every key of the model.
    pub(super) fn blocks(&self, tenant: &AuditTenant, prompt: &[u32]) -> Vec<BlockHash> {
        self.prefixes(tenant, prompt).concat()
    }

    fn prefixes(&self, tenant: &AuditTenant, prompt: &[u32]) -> Vec<Vec<BlockHash>> {
        self.keys.iter().map(|key| BlockHasher::new(&key.with_salt(&tenant.salt)).prefix(prompt)).collect()
    }

    /// Number of holders of the beginning of the prompt. Waits for the first one for up to [`LISTED_WITHIN`].
    pub(super) async fn holders(&self, tenant: &AuditTenant, prompt: &[u32]) -> anyhow::Result<usize> {
        let prefixes = self.prefixes(tenant, prompt);
        let until = Instant::now() + LISTED_WITHIN;
        loop {
            let mut found = 0;
            for prefix in &prefixes {
                let keys: Vec<_> = prefix.iter().map(BlockHash::index_key).collect();
                found += self.cluster.client.lookup(&keys, DEADLINE).await.context("cannot look the prompt up")?.len();
            }
            if found > 0 || Instant::now() >= until {
                return Ok(found);
            }
            sleep(ASKED_EVERY).await;
        }
    }

    /// Checks that the tenants have no block hash in common for a prompt that both computed.
    pub(super) async fn finding(&self, pair: &Pair, prompt: &[u32]) -> anyhow::Result<Finding> {
        let holders = self.holders(&pair.a, prompt).await?;
        let a = self.blocks(&pair.a, prompt);
        let b = self.blocks(&pair.b, prompt);
        let shared = a.iter().filter(|block| b.contains(block)).count();
        Ok(Finding {
            name: "directory".to_owned(),
            says: "Equal prompts of two tenants have different block hashes".to_owned(),
            control: Some(holders > 0 && !a.is_empty()),
            holds: shared == 0,
            saw: format!("{shared} of {} hashes are equal; {holders} holders are listed for the owner's", a.len()),
            numbers: Numbers::default(),
        })
    }
}
