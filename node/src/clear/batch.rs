//! Joins clears of the log into batches. Dropping blocks takes a pass over a tier, however few they are.

use std::collections::HashMap;

use weft_types::{IndexKey, NodeId};

use super::log::ClearLog;
use crate::notices::ClearScope;

/// Keys after which a batch is full: 256 Ki, which take 13 MiB.
const KEYS_MAX: usize = 1 << 18;

/// Some clears, as few scopes.
#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct Batch {
    pub(super) numbers: Vec<u64>,
    pub(super) scopes: Vec<ClearScope>,
    /// One of them has expired, so the only scope is everything.
    pub(super) has_expired: bool,
}

impl Batch {
    /// Takes the newest of these clears, with the blocks that a tier of this node `may_have`. Blocks the thread.
    pub(super) fn take(
        log: &ClearLog,
        numbers: &mut Vec<u64>,
        node: &NodeId,
        may_have: impl Fn(&IndexKey) -> bool,
    ) -> Self {
        let mut has_expired = log.with_numbers(|all| numbers.iter().any(|number| !all.kept.contains(number)));
        let mut taken = Vec::new();
        let mut scopes = HashMap::<_, ClearScope>::new();
        let mut keys = 0;
        while !has_expired
            && keys < KEYS_MAX
            && let Some(number) = numbers.pop()
        {
            taken.push(number);
            let scope = log.read(number);
            has_expired = scope.is_none();
            let Some(ClearScope { contracts, blocks, pins, .. }) = scope.filter(|scope| scope.includes(node)) else {
                continue;
            };
            let kind = (contracts.clone(), blocks.is_some(), pins.is_some());
            let joined = scopes.entry(kind).or_insert_with(|| ClearScope { contracts, ..ClearScope::default() });
            joined.pins = joined.pins.max(pins);
            if let Some(mut blocks) = blocks {
                blocks.retain(&may_have);
                keys += blocks.len();
                joined.blocks.get_or_insert_default().extend(blocks);
            }
        }
        if has_expired {
            taken.append(numbers);
            return Self { numbers: taken, scopes: vec![ClearScope::default()], has_expired };
        }
        scopes.retain(|_, scope| scope.blocks.as_ref().is_none_or(|blocks| !blocks.is_empty()));
        Self { numbers: taken, scopes: scopes.into_values().collect(), has_expired }
    }
}

#[cfg(test)]
mod tests {
    use weft_types::ByteSize;

    use super::*;
    use crate::fixtures::prefix;

    #[test]
    fn clears_of_one_kind_are_joined_and_an_expired_one_stands_for_everything() {
        let folder = tempfile::tempdir().unwrap();
        let log = ClearLog::open(folder.path(), ByteSize::from_mib(1));
        let keys: Vec<_> = prefix(4).iter().map(|block| block.index_key()).collect();
        let of =
            |blocks: &[IndexKey], pins| ClearScope { blocks: Some(blocks.to_vec()), pins, ..ClearScope::default() };
        let elsewhere = ClearScope { nodes: vec!["other".parse().unwrap()], ..ClearScope::default() };
        let scopes = [of(&keys[1..2], Some(7)), of(&keys[..1], Some(5)), of(&keys[2..], None), elsewhere];
        log.add([(1, None)].into_iter().chain((2..).zip(scopes.map(Some)))).unwrap();

        let take = |mut numbers| Batch::take(&log, &mut numbers, &"me".parse().unwrap(), |key| *key != keys[3]);
        let mut joined = take(vec![2, 3, 4, 5]).scopes;
        joined.sort_by_key(|scope| scope.pins);
        assert_eq!(joined, [of(&keys[2..3], None), of(&keys[..2], Some(7))]);
        let everything = Batch { numbers: vec![1, 5], scopes: vec![ClearScope::default()], has_expired: true };
        assert_eq!(take(vec![1, 5]), everything);
    }
}
