//! Divides `disk.size` and the budget of writes among drives that may differ in size.

use weft_store::disk::AdmissionRule;
use weft_types::ByteSize;

use super::drive::Part;
use super::mounts::FileSystem;
use super::record::DriveRecord;
use crate::config::DiskConfig;

/// Divides the size among the drives.
pub(super) fn divide(config: &DiskConfig, found: &[Option<FileSystem>], record: &DriveRecord) -> Vec<Part> {
    let is_unmounted = |at: usize| {
        found[at].as_ref().zip(record.mounts.get(&config.path[at])).is_some_and(|(now, before)| now.is_below(before))
    };
    let capacity = |at: usize| match found[at].as_ref().filter(|_| !is_unmounted(at)) {
        Some(now) => now.mount.bytes,
        None => record.mounts.get(&config.path[at]).map_or(u64::MAX, |before| before.bytes),
    };
    let capacities: Vec<_> = (0..found.len()).map(capacity).collect();
    let fits = capacities.iter().copied().fold(0, u64::saturating_add) >= config.size.bytes();
    let part =
        |(at, bytes)| Part { bytes, fills_drive: fits && bytes == capacities[at], is_unmounted: is_unmounted(at) };
    level(config.size.bytes(), &capacities).into_iter().enumerate().map(part).collect()
}

/// A drive's share of something that is divided like the size.
pub(super) fn share(all: u64, part: &Part, parts: &[Part]) -> u64 {
    let size: u128 = parts.iter().map(|part| u128::from(part.bytes)).sum();
    u64::try_from(u128::from(all) * u128::from(part.bytes) / size.max(1)).unwrap_or(all)
}

/// Each drive's budget of writes; empty without a limit. By default, the drive that has least to spare is written once.
pub(super) fn bytes_per_day(config: &DiskConfig, found: &[Option<FileSystem>], parts: &[Part]) -> Vec<u64> {
    let size: u64 = parts.iter().map(|part| part.bytes).sum();
    let bearable = |(found, part): (&Option<FileSystem>, &Part)| match found.as_ref().filter(|_| !part.is_unmounted) {
        Some(found) => found.wears.then(|| (size as f64 * found.mount.bytes as f64 / part.bytes as f64) as u64),
        None => (!part.is_unmounted).then_some(size),
    };
    let default = found.iter().zip(parts).filter_map(bearable).min().filter(|_| config.admission != AdmissionRule::All);
    let all = config.write_budget.map(ByteSize::bytes).or(default);
    all.map(|all| parts.iter().map(|part| share(all, part, parts)).collect()).unwrap_or_default()
}

/// Divides `size` into equal parts, except that larger drives take over what smaller ones have no room for.
fn level(size: u64, capacities: &[u64]) -> Vec<u64> {
    let mut ascending = capacities.to_vec();
    ascending.sort_unstable();
    let mut rest = size;
    let mut level = u64::MAX;
    for (others, capacity) in (1..=capacities.len() as u64).rev().zip(ascending) {
        if capacity >= rest / others {
            level = rest / others;
            break;
        }
        rest -= capacity;
    }
    capacities.iter().map(|capacity| level.min(*capacity)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn larger_drives_make_up_for_smaller_ones() {
        assert_eq!(level(160, &[100, 50, u64::MAX, 40]), [40; 4]);
        assert_eq!(level(160, &[100, 10, 44, 100]), [53, 10, 44, 53]);
        assert_eq!(level(160, &[10, 100]), [10, 100]);
    }
}
