//! Checks how sparsely nodes have to list their blocks to fit into the directory.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use weft_metadata_client::{Level, MetadataClient};
use weft_types::Tier;

use super::finding::Finding;

const OF: &str = "listed blocks";

/// Longest wait for a member.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// Sparser than one in so many blocks, a noticeable part of the prompts is not found. As in `WeftDirectorySparse`.
const fn stride_max(tier: Tier) -> u32 {
    if matches!(tier, Tier::Disk) { 128 } else { 16 }
}

pub(super) async fn check(client: &MetadataClient) -> Finding {
    let holders = |level: Level| async move { client.lookup(&[level.marker()], ANSWER_WITHIN).await };
    let found = match try_join_all(Level::sampled().map(holders)).await {
        Ok(found) => found,
        Err(error) => return Finding::skipped(OF, error.to_string()),
    };
    let mut strides = BTreeMap::new();
    for (level, holders) in Level::sampled().zip(found) {
        strides.extend(holders.iter().map(|(grant, _)| (grant.key.tier(), level.stride())));
    }
    of_strides(&strides)
}

/// `strides`: of the sparsest holder of each tier that is sampled.
fn of_strides(strides: &BTreeMap<Tier, u32>) -> Finding {
    if strides.is_empty() {
        return Finding::ok(OF, "all");
    }
    let tiers: Vec<_> = strides.iter().map(|(tier, stride)| format!("{tier} 1 in {stride}")).collect();
    let seen = format!("a sample, since `blocks_max` has no room for all: {}", tiers.join(", "));
    match strides.iter().all(|(tier, stride)| *stride <= stride_max(*tier)) {
        true => Finding::ok(OF, seen),
        false => Finding::poor(
            OF,
            seen,
            "raise `blocks_max` of every metadata member (`metadata.blocksMax` in the chart): short prompts are not \
             found at other nodes. See docs/sizing.md",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::finding::State;
    use super::*;

    #[test]
    fn a_sample_names_the_setting_and_a_sparse_one_is_poor() {
        let findings = [32, 256].map(|stride| of_strides(&[(Tier::Host, 4), (Tier::Disk, stride)].into()));
        assert_eq!(findings.each_ref().map(|finding| finding.state), [State::Good, State::Poor]);
        assert!(findings[0].seen.ends_with("`blocks_max` has no room for all: host 1 in 4, disk 1 in 32"));
    }
}
