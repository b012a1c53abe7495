//! The optimal policy (Belady 1966): it evicts the block whose next use is furthest in the future, and does not keep
//! blocks that are never used again.
//!
//! All blocks have the same size, and a request that uses a block also uses those in front of it. So this policy, too,
//! evicts a chain from its end, and no other policy saves more tokens, whether it keeps chains whole or not.

use std::collections::BTreeSet;

use weft_route_sim::Workload;

/// Next use of a block that is never used again.
const NEVER: usize = usize::MAX;

/// Share of prompt tokens that are hits, with room for `room` blocks.
pub(super) fn hit_rate(workload: &Workload, room: usize) -> f64 {
    let again = uses_again(workload);
    // Position of each kept block in `order`: the request that uses it next, and its depth. `None`: the block is not
    // kept.
    let mut kept: Vec<Option<(usize, usize)>> = vec![None; workload.blocks];
    let mut order = BTreeSet::new();
    let mut hit = 0;
    let mut all = 0;
    for (request, again) in workload.requests.iter().zip(&again) {
        let run = workload.reusable(request).iter().take_while(|block| kept[**block as usize].is_some()).count() as u64;
        hit += run * u64::from(workload.block_tokens);
        all += u64::from(request.input_tokens);
        for (depth, (block, again)) in request.blocks.iter().zip(again).enumerate() {
            if let Some((again, depth)) = kept[*block as usize].take() {
                order.remove(&(again, depth, *block));
            }
            if *again != NEVER {
                kept[*block as usize] = Some((*again, depth));
                order.insert((*again, depth, *block));
            }
        }
        while order.len() > room {
            let Some((_, _, block)) = order.pop_last() else { break };
            kept[block as usize] = None;
        }
    }
    hit as f64 / f64::max(all as f64, 1.0)
}

/// For each block of each request, the next request that uses it.
fn uses_again(workload: &Workload) -> Vec<Box<[usize]>> {
    let mut next = vec![NEVER; workload.blocks];
    let mut again: Vec<Box<[usize]>> = Vec::with_capacity(workload.requests.len());
    for (number, request) in workload.requests.iter().enumerate().rev() {
        again.push(request.blocks.iter().map(|block| next[*block as usize]).collect());
        for block in request.blocks.iter() {
            next[*block as usize] = number;
        }
    }
    again.reverse();
    again
}

#[cfg(test)]
mod tests {
    use weft_route_sim::Turn;

    use super::*;

    #[test]
    fn the_block_whose_next_use_is_last_is_evicted_first() {
        let turn = |blocks: &[u64]| Turn {
            after_s: 0.0,
            session: None,
            input_tokens: 10 * blocks.len() as u32 + 1,
            output_tokens: 1,
            calls_tool: false,
            blocks: blocks.to_vec(),
        };
        let asked = [&[1, 2][..], &[3, 4], &[1, 2], &[5, 6], &[3, 4], &[1, 2]].map(turn);
        let workload = Workload::new(asked, 10);
        let spared = |room| (hit_rate(&workload, room) * 126.0 / 10.0).round();
        assert_eq!(spared(6), 6.0, "everything that comes again");
        assert_eq!(spared(3), 5.0, "1 and 2 first, then 3 and 4 beside the front of the other");
        assert_eq!(spared(0), 0.0);
    }
}
