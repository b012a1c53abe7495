//! The hottest prefixes: a tree of the runs of chunks that the last prompts share.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use serde::Serialize;
use weft_prompts::fingerprints::Fingerprints;

/// Scrambles the fingerprints that are shown. Routers derive those of a caller without a salt from the content alone, so
/// that anybody could confirm a guess.
static SHOWN: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// A prompt, as the tree needs it. Sorted, prompts that begin alike are neighbours; those of different models or
/// tenants share nothing.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Prompt<'a> {
    pub(super) model: &'a str,
    pub(super) tenant: &'a str,
    /// Fingerprints of its chunks.
    pub(super) chunks: &'a [u64],
}

/// A run of chunks that several prompts share.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(super) struct Branch {
    /// Model and tenant of the prompts.
    model: String,
    tenant: String,
    /// Fingerprint of its last chunk, which stands for all before it.
    print: String,
    /// Tokens of the prompts before this run.
    from_tokens: u32,
    /// Tokens of the prompts up to the end of this run.
    to_tokens: u32,
    /// Number of prompts that share it.
    prompts: usize,
    /// Branches after this run, those that stand for the most tokens first.
    branches: Vec<Branch>,
}

/// Most branches of one branch: people cannot take in more.
const WIDTH_MAX: usize = 8;
/// Most levels of branches: an agent's log adds one at each step.
const DEPTH_MAX: usize = 12;

/// Builds the tree. Returns its roots, those that stand for the most tokens first.
pub(super) fn grow(mut prompts: Vec<Prompt<'_>>) -> Vec<Branch> {
    prompts.sort_unstable();
    let groups = prompts.chunk_by(|a, b| a.model == b.model && a.tenant == b.tenant);
    heaviest(groups.flat_map(|group| part(group, 0, DEPTH_MAX)).collect())
}

/// The branches that prompts take after `depth` chunks that all of them share.
fn part(prompts: &[Prompt<'_>], depth: usize, levels: usize) -> Vec<Branch> {
    let Some(levels) = levels.checked_sub(1) else { return Vec::new() };
    let longer = &prompts[prompts.partition_point(|prompt| prompt.chunks.len() <= depth)..];
    let ways = longer.chunk_by(|a, b| a.chunks[depth] == b.chunks[depth]).filter(|way| way.len() > 1);
    heaviest(ways.map(|way| branch(way, depth, levels)).collect())
}

fn branch(way: &[Prompt<'_>], from: usize, levels: usize) -> Branch {
    let first = &way[0];
    let last = &way[way.len() - 1];
    // The prompts are sorted, so what the first and the last share, all share.
    let to = first.chunks.iter().zip(last.chunks).take_while(|(a, b)| a == b).count();
    Branch {
        model: first.model.to_owned(),
        tenant: first.tenant.to_owned(),
        print: format!("{:016x}", SHOWN.hash_one(first.chunks[to - 1])),
        from_tokens: Fingerprints::tokens_of(from),
        to_tokens: Fingerprints::tokens_of(to),
        prompts: way.len(),
        branches: part(way, to, levels),
    }
}

fn heaviest(mut branches: Vec<Branch>) -> Vec<Branch> {
    let tokens = |branch: &Branch| u64::from(branch.to_tokens - branch.from_tokens) * branch.prompts as u64;
    branches.sort_by_key(|branch| std::cmp::Reverse(tokens(branch)));
    branches.truncate(WIDTH_MAX);
    branches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prompts_share_what_they_began_with_and_nothing_across_tenants() {
        let of = |tenant, chunks| Prompt { model: "m", tenant, chunks };
        let roots = grow(vec![
            of("a", &[1, 2, 3, 4]),
            of("a", &[1, 2, 3, 5]),
            of("a", &[1, 2]),
            of("a", &[1, 2, 3, 5, 6]),
            of("a", &[9, 2, 3]),
            of("b", &[1, 2, 3]),
            of("b", &[1, 2, 3]),
        ]);
        let seen = |branch: &Branch| (branch.tenant.clone(), branch.from_tokens, branch.to_tokens, branch.prompts);
        assert_eq!(roots.iter().map(seen).collect::<Vec<_>>(), [("a".into(), 0, 128, 4), ("b".into(), 0, 192, 2)]);
        assert_eq!(roots[0].branches.iter().map(seen).collect::<Vec<_>>(), [("a".into(), 128, 192, 3)]);
        assert_eq!(roots[0].branches[0].branches.iter().map(seen).collect::<Vec<_>>(), [("a".into(), 192, 256, 2)]);
        assert_eq!(roots[1].branches, [], "equal prompts part nowhere");
    }

    #[test]
    fn a_fleet_of_prompts_makes_a_small_tree() {
        let chunks: Vec<Vec<u64>> = (0..100).flat_map(|at| [vec![0, at], vec![0, at]]).collect();
        let long: Vec<Vec<u64>> = (1..40).map(|len| (100..100 + len).collect()).collect();
        let all = chunks.iter().chain(&long).map(|chunks| Prompt { model: "m", tenant: "t", chunks });
        let roots = grow(all.collect());
        fn depth(branch: &Branch) -> usize {
            1 + branch.branches.iter().map(depth).max().unwrap_or(0)
        }
        assert_eq!(roots.iter().map(|root| root.branches.len()).max(), Some(WIDTH_MAX));
        assert_eq!(roots.iter().map(depth).max(), Some(DEPTH_MAX));
    }
}
