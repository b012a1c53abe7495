//! Selects the blocks to clear, and the nodes that have to drop them.

use std::collections::HashSet;
use std::fmt;
use std::path::PathBuf;

use clap::ArgGroup;
use weft_types::{BlockHash, Contract, ContractId, NodeId, NodeSpec, Roster, TenantId};

use crate::catalog::Catalog;
use crate::cluster::{Cluster, ClusterArgs, known_node};
use crate::fault::Fault;
use crate::prompt::{Extent, InputArgs, Prefix, PromptArgs, contracts_of};
use crate::table::counted;

/// Most blocks of a prompt, with the slots of all tails that they may have: 32 MiB of hashes.
const BLOCKS_MAX: usize = 1 << 20;

/// What to clear. Each option narrows it down.
#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("scope").required(true).multiple(true).args(["all", "node", "model", "prompt", "chat", "tokens", "tenant"]))]
pub(super) struct ScopeArgs {
    /// Clear every block of every node.
    #[arg(long, conflicts_with_all = ["node", "model", "prompt", "chat", "tokens", "tenant"])]
    all: bool,
    /// Clear blocks of this node. May be repeated.
    #[arg(long, value_name = "NODE")]
    pub(super) node: Vec<NodeId>,
    /// Clear blocks of this model, by its name in requests.
    #[arg(long, short)]
    model: Option<String>,
    #[command(flatten)]
    input: InputArgs,
    /// Clear everything that this tenant stored, at every node, by giving it a new salt. With a prompt: clear only this
    /// tenant's blocks of the prompt. Default for a prompt: the blocks of callers without an API key.
    #[arg(long, value_name = "TENANT")]
    tenant: Option<TenantId>,
    /// Folder with the engine's tokenizer.json and tokenizer_config.json, or its model's name on Hugging Face, such as
    /// Qwen/Qwen3-8B. Not needed with `weft up`, which has the tokenizer of its own model.
    #[arg(long, value_name = "FOLDER|MODEL")]
    tokenizer: Option<PathBuf>,
}

/// The selected blocks, and the nodes that have to drop them.
#[derive(Debug)]
pub(super) struct Scope {
    /// Nodes to ask.
    pub(super) nodes: Vec<NodeSpec>,
    /// Contracts whose blocks are cleared; empty for all contracts.
    pub(super) contracts: Vec<ContractId>,
    /// Only these blocks; `None` for all blocks of the contracts.
    pub(super) blocks: Option<Vec<BlockHash>>,
    model: Option<String>,
    tenant: Option<TenantId>,
}

impl ScopeArgs {
    /// The tenant to clear completely; `None` if something else is to be cleared.
    pub(super) fn whole_tenant(&self) -> Result<Option<&TenantId>, Fault> {
        let Some(tenant) = self.tenant.as_ref().filter(|_| !self.input.is_given()) else { return Ok(None) };
        if self.model.is_some() || !self.node.is_empty() {
            return Err(Fault::Usage(
                "--tenant cannot be combined with --node or --model, since nodes do not know the owner of a block: \
                 clear the whole tenant with --tenant alone, or one of its prompts with --prompt, --chat or --tokens"
                    .to_owned(),
            ));
        }
        Ok(Some(tenant))
    }

    pub(super) async fn resolve(
        &self,
        cluster: &Cluster,
        args: &ClusterArgs,
        roster: &Roster,
    ) -> anyhow::Result<Scope> {
        let nodes = self.nodes(roster)?;
        let stored = self.stored(cluster, roster).await;
        let (contracts, blocks) = if self.input.is_given() {
            let prompt =
                PromptArgs { input: self.input.clone(), model: self.model.clone(), tokenizer: self.tokenizer.clone() };
            let hashed =
                prompt.hash_under(cluster, args, &stored, self.tenant.as_ref().into(), Extent::AllTurns).await?;
            let slots = |prefix: &Prefix| {
                (prefix.blocks.len() + prefix.inner_ends.len()) * (1 + prefix.key.hit_rule().slots_per_block())
            };
            let blocks: usize = hashed.filled()?.iter().map(slots).max().unwrap_or(0);
            if blocks > BLOCKS_MAX {
                return Err(Fault::Usage(format!(
                    "the prompt has {blocks} blocks: at most {BLOCKS_MAX} can be cleared in one call"
                ))
                .into());
            }
            let mut contracts = Vec::new();
            let mut blocks = Vec::new();
            // The turns of a chat have most blocks in common.
            let mut selected = HashSet::new();
            for mut prefix in hashed.prefixes.into_iter().filter(|prefix| !prefix.is_empty()) {
                prefix.select_tails(0..=prefix.blocks.len());
                prefix.select_inner_ends(usize::MAX);
                for prefix in prefix.at_all_hosts() {
                    contracts.extend(Some(prefix.contract.id()).filter(|contract| !contracts.contains(contract)));
                    blocks.extend(prefix.with_tails().into_iter().filter(|block| selected.insert(*block)));
                }
            }
            (contracts, Some(blocks))
        } else if let Some(model) = &self.model {
            let keys = stored.keys(&contracts_of(&stored, model)?);
            let mut first: Vec<_> = keys.into_iter().map(|(attached, _)| attached).collect();
            first.dedup();
            let further: Vec<Contract> = first.iter().flat_map(|contract| contract.further_hosts()).collect();
            (first.into_iter().chain(&further).map(Contract::id).collect(), None)
        } else {
            (Vec::new(), None)
        };
        Ok(Scope { nodes, contracts, blocks, model: self.model.clone(), tenant: self.tenant.clone() })
    }

    /// The catalog with all contracts whose blocks are meant: those of a model also if their engines have stopped, and
    /// others serve it in another way. Without a model, a prompt is one of those that are served, as elsewhere.
    async fn stored(&self, cluster: &Cluster, roster: &Roster) -> Catalog {
        if !self.input.is_given() && self.model.is_none() {
            return Catalog::default();
        }
        let mut stored = Catalog::with_stopped(cluster, roster).await;
        if self.model.is_none() && !roster.contracts.is_empty() {
            stored.contracts.retain(|contract| {
                roster.contracts.iter().any(|served| served.model_key.model == contract.model_key.model)
            });
        }
        stored
    }

    fn nodes(&self, roster: &Roster) -> Result<Vec<NodeSpec>, Fault> {
        if self.node.is_empty() {
            if roster.nodes.is_empty() {
                return Err(Fault::Refused("there is no node in the cluster".to_owned()));
            }
            return Ok(roster.nodes.values().cloned().collect());
        }
        let mut nodes: Vec<NodeId> = self.node.clone();
        nodes.sort();
        nodes.dedup();
        nodes.iter().map(|node| known_node(roster, node).cloned()).collect()
    }
}

impl fmt::Display for Scope {
    /// The text of the audit record.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// Most nodes that are named: a record is cut at some 400 bytes.
        const NAMED_MAX: usize = 8;
        match &self.blocks {
            Some(blocks) => write!(f, "the {} of a prompt", counted(blocks.len(), "block"))?,
            None => f.write_str("all blocks")?,
        }
        if let Some(model) = &self.model {
            write!(f, " of model {model}")?;
        }
        if let Some(tenant) = &self.tenant {
            write!(f, " of tenant {tenant}")?;
        }
        let names: Vec<String> = self.nodes.iter().take(NAMED_MAX).map(|node| node.id.to_string()).collect();
        write!(f, " at {}", names.join(", "))?;
        match self.nodes.len().saturating_sub(NAMED_MAX) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::node;
    use super::*;

    #[test]
    fn a_scope_is_recorded_in_words() {
        let nodes = vec![node("n1"), node("n2")];
        let mut scope = Scope { nodes, contracts: vec![], blocks: None, model: None, tenant: None };
        assert_eq!(scope.to_string(), "all blocks at n1, n2");
        scope.model = Some("m".to_owned());
        assert_eq!(scope.to_string(), "all blocks of model m at n1, n2");
        scope.blocks = Some(vec![BlockHash::ROOT]);
        scope.tenant = Some("acme".parse().unwrap());
        assert_eq!(scope.to_string(), "the 1 block of a prompt of model m of tenant acme at n1, n2");
        scope.nodes = (0..300).map(|number| node(&format!("n{number}"))).collect();
        assert!(scope.to_string().ends_with("at n0, n1, n2, n3, n4, n5, n6, n7 and 292 more"), "{scope}");
    }
}
