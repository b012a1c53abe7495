//! Divides the directory among the nodes: they say how many blocks they hold, and the leader answers with the levels at
//! which all of them fit. Nothing of this is replicated; a new leader hears from every node within seconds.
//!
//! The expected size at some levels is the present size, plus what the nodes that have asked would list, minus what they
//! list now. So blocks with several holders, and nodes of earlier releases, count as they are.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use weft_index::Level;
use weft_metadata_proto::v1::{Allowance, AllowanceRequest, Census, Levels};
use weft_metadata_state::Directory;
use weft_types::{HolderKey, NodeId};

/// Share of the directory that nodes may fill, in percent. The rest is for what they store until they ask again.
const FULL_PERCENT: u64 = 90;

/// Share below which nodes list more again. The distance to [`FULL_PERCENT`] keeps them from going back and forth.
const ROOMY_PERCENT: u64 = 80;

/// Share for what sampled holders list besides landmarks: values, and openings as far as those leave room.
const EXTRAS_PERCENT: u64 = 50;

/// Levels of memory and disks, in the order in which they are tried. Most hits are in memory, and one landmark in 32
/// blocks still finds nearly all of a prompt. After the last pair, both levels rise together.
const STEPS: [(u8, u8); 14] =
    [(0, 0), (0, 1), (0, 2), (0, 3), (0, 4), (0, 5), (1, 5), (2, 5), (3, 5), (3, 6), (3, 7), (4, 7), (4, 8), (5, 8)];

/// The highest levels that openings may cause. Beyond them, hits in memory would be missed for those on disks.
const OPENINGS_UNTIL: (u8, u8) = (4, 7);

/// Time for which the directory's counts are used. Taking them visits every holder.
const COUNTED_FOR: Duration = Duration::from_millis(200);

/// What the nodes have said, and the directory's counts.
#[derive(Debug, Default)]
pub(crate) struct Allowances {
    /// The last request of each node in the roster.
    requests: BTreeMap<NodeId, AllowanceRequest>,
    counts: Counts,
    counted: Option<Instant>,
}

/// Entries of the directory.
#[derive(Debug, Default)]
struct Counts {
    max: u64,
    /// Distinct blocks, less the entries of retired holders.
    blocks: i128,
    /// Entries of each node, with those of its engines.
    listed: BTreeMap<NodeId, u64>,
}

impl Allowances {
    /// Whether [`Allowances::count`] has to be called before the next answer.
    pub(crate) fn are_outdated(&self, now: Instant) -> bool {
        self.counted.is_none_or(|counted| now >= counted + COUNTED_FOR)
    }

    /// Counts the directory's entries, and forgets the nodes that have left.
    pub(crate) fn count(&mut self, directory: &Directory, now: Instant) {
        let roster = directory.roster();
        let index = directory.index();
        let mut listed = BTreeMap::<NodeId, u64>::new();
        for grant in roster.holders.values() {
            let node = match &grant.key {
                HolderKey::Node { node, .. } => Some(node),
                HolderKey::Device { endpoint, .. } => roster.endpoints.get(endpoint).and_then(|it| it.node.as_ref()),
            };
            if let Some(node) = node {
                *listed.entry(node.clone()).or_default() += index.blocks_of(grant.holder);
            }
        }
        let blocks = i128::from(index.len() as u64) - i128::from(index.unswept());
        self.requests.retain(|node, _| roster.nodes.contains_key(node));
        self.counts = Counts { max: directory.blocks_max() as u64, blocks, listed };
        self.counted = Some(now);
    }

    /// Notes what a node holds, and answers it.
    pub(crate) fn answer(&mut self, request: AllowanceRequest) -> Allowance {
        let newcomers = u64::from(request.host.values == 0 && request.disk.values == 0);
        self.requests.insert(request.node.clone(), request);
        let tiers = self.requests.values().flat_map(|request| [&request.host, &request.disk]);
        let with_values = tiers.filter(|census| census.values > 0).count() as u64;
        let values = self.share(EXTRAS_PERCENT) / (with_values + newcomers);
        let mut others = self.counts.blocks;
        let mut memory = Census::default();
        let mut disk = Census::default();
        for request in self.requests.values() {
            let within = |census: Census| Census { values: census.values.min(values), openings: 0, ..census };
            others -= i128::from(self.counts.listed.get(&request.node).copied().unwrap_or(0));
            memory = memory.and(within(request.host)).and(request.devices);
            disk = disk.and(within(request.disk));
        }
        let size = |memory: &Census, disk: &Census, levels: Levels| {
            others + entries(memory, levels.memory) + entries(disk, levels.disk)
        };
        let room = i128::from(self.share(FULL_PERCENT)) - size(&memory, &disk, levels(OPENINGS_UNTIL));
        let of_extras = self.share(EXTRAS_PERCENT).saturating_sub(memory.values.saturating_add(disk.values));
        let openings = self.openings_of_each(of_extras.min(u64::try_from(room).unwrap_or(0)));
        memory.openings = self.requests.values().map(|request| request.host.openings.min(openings)).sum();
        disk.openings = self.requests.values().map(|request| request.disk.openings.min(openings)).sum();
        let first_within = |percent| {
            let fitting = steps().find(|levels| size(&memory, &disk, *levels) <= i128::from(self.share(percent)));
            fitting.unwrap_or(Levels { memory: Level::MAX, disk: Level::MAX })
        };
        Allowance { least: first_within(FULL_PERCENT), most: first_within(ROOMY_PERCENT), values, openings }
    }

    /// Divides the room for so many openings among the tiers. Memory needs few, and disks get what it leaves.
    fn openings_of_each(&self, room: u64) -> u64 {
        let disks = self.requests.values().filter(|request| request.disk.landmarks(Level::ALL) > 0).count() as u64;
        let memories = || self.requests.values().map(|request| request.host.openings).filter(|openings| *openings > 0);
        let even = room / (disks + memories().count() as u64).max(1);
        let of_small: u64 = memories().filter(|openings| *openings < even).sum();
        let large = disks + memories().filter(|openings| *openings >= even).count() as u64;
        ((room - of_small) / large.max(1)).min(Allowance::OPENINGS_MAX)
    }

    fn share(&self, percent: u64) -> u64 {
        self.counts.max * percent / 100
    }
}

fn steps() -> impl Iterator<Item = Levels> {
    let (memory, disk) = STEPS[STEPS.len() - 1];
    let further = (1..=Level::MAX.get() - memory).map(move |more| (memory + more, disk + more));
    STEPS.into_iter().chain(further).map(levels)
}

fn levels((memory, disk): (u8, u8)) -> Levels {
    Levels { memory: memory.into(), disk: disk.into() }
}

/// Number of entries that these blocks take at a level.
fn entries(census: &Census, level: Level) -> i128 {
    let extras = census.values.saturating_add(census.openings);
    i128::from(census.landmarks(level)) + i128::from(extras - (extras >> level.get()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn census(blocks: u64) -> Census {
        Census { by_level: std::array::from_fn(|level| blocks >> (level + 1)), ..Census::default() }
    }

    fn request(node: usize, host: u64, disk: u64) -> AllowanceRequest {
        let node = format!("n{node}").parse().unwrap();
        AllowanceRequest { node, host: census(host), disk: census(disk), devices: Census::default() }
    }

    fn empty(max: u64) -> Allowances {
        Allowances { counts: Counts { max, ..Counts::default() }, ..Allowances::default() }
    }

    fn numbers(levels: Levels) -> (u8, u8) {
        (levels.memory.get(), levels.disk.get())
    }

    /// The figures of `docs/sizing.md`.
    #[test]
    fn disks_give_way_first_as_full_hosts_are_added() {
        let sizes = [
            (1, 32, (0, 0)),
            (2, 32, (0, 1)),
            (8, 32, (0, 3)),
            (32, 32, (3, 6)),
            (64, 64, (3, 6)),
            (128, 128, (3, 6)),
            (256, 128, (4, 7)),
            (1024, 134, (4, 8)),
        ];
        for (hosts, millions, expected) in sizes {
            let mut allowances = empty(millions * 1_000_000);
            let disk = Census { openings: 20_600_000 / 80, ..census(20_600_000) };
            let full = |node| AllowanceRequest { disk, ..request(node, 524_288, 0) };
            let last = (0..hosts).map(|node| allowances.answer(full(node))).last();
            assert_eq!(numbers(last.unwrap().least), expected, "{hosts} hosts");
        }
    }

    #[test]
    fn blocks_with_several_holders_count_once() {
        let mut allowances = empty(1_000_000);
        allowances.counts.blocks = 700_000;
        for node in 0..8 {
            let request = request(node, 700_000, 0);
            allowances.counts.listed.insert(request.node.clone(), 700_000);
            assert_eq!(numbers(allowances.answer(request).most), (0, 0));
        }
    }

    #[test]
    fn entries_of_nodes_that_do_not_ask_leave_less_room() {
        let mut allowances = empty(1_000_000);
        assert_eq!(numbers(allowances.answer(request(0, 0, 500_000)).least), (0, 0));
        allowances.counts.blocks = 600_000;
        assert_eq!(numbers(allowances.answer(request(0, 0, 500_000)).least), (0, 1));
    }

    #[test]
    fn levels_may_stay_between_full_and_roomy() {
        let answer = empty(1_000_000).answer(request(0, 0, 850_000));
        assert_eq!((numbers(answer.least), numbers(answer.most)), ((0, 0), (0, 1)));
    }

    #[test]
    fn holders_of_values_share_half_of_the_directory() {
        let mut allowances = empty(1_000_000);
        let mut ask = |node| {
            let disk = Census { values: 1_000_000, ..census(1_000_000) };
            allowances.answer(AllowanceRequest { disk, ..request(node, 0, 0) })
        };
        assert_eq!(ask(0).values, 500_000);
        let second = ask(1);
        assert_eq!((second.values, numbers(second.least)), (250_000, (0, 2)));
    }

    #[test]
    fn disks_share_for_their_openings_what_values_leave_of_that_half() {
        let mut allowances = empty(1_000_000);
        let mut ask = |node, values| {
            let disk = Census { openings: 400_000, ..census(10_000_000) };
            let host = Census { values, ..census(values) };
            allowances.answer(AllowanceRequest { host, disk, ..request(node, 0, 0) })
        };
        assert_eq!(ask(0, 0).openings, 500_000);
        let second = ask(1, 100_000);
        assert_eq!((second.openings, numbers(second.least)), (200_000, (3, 6)));
    }

    #[test]
    fn absurd_counts_lead_to_the_highest_levels() {
        let host = Census { by_level: [u64::MAX; Level::COUNT], values: u64::MAX, openings: u64::MAX };
        let answer = empty(1_000).answer(AllowanceRequest { host, devices: host, ..request(0, 0, 0) });
        assert_eq!(numbers(answer.least), (15, 15));
    }
}
