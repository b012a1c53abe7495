//! What keeps a node's tiers from holding as much as they are configured to, for `weft doctor` and for alerts.
//!
//! A tier that is full is not listed: that is its normal state.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use weft_store::Arena;
use weft_store::disk::{Shortage, Supply};
use weft_types::{ByteSize, control_message, methods};

use crate::disk::{Disk, Drive, Phase};
use crate::object::BucketLimit;
use crate::tiers::Tiers;

// Procedures 60 to 79 are the node's.
methods! {
    /// Returns what keeps the node's tiers from their size. For operators. Releases up to f29358a9 refuse it.
    pub AskShortfalls = 79, "shortfalls": () => Shortfalls;
}

/// Response of [`AskShortfalls`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shortfalls {
    /// Empty if all is well.
    pub all: Vec<Shortfall>,
}

/// A limit that is reached, a drive that is slow or not in use, or too little memory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shortfall {
    /// What is the case.
    pub seen: String,
    /// What to do about it.
    pub remedy: String,
}

control_message!(Shortfalls);

/// Something that may run out before a tier is full.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Limit {
    Disk(Shortage),
    Bucket(BucketLimit),
}

impl Limit {
    /// Every limit.
    pub(crate) const ALL: [Self; 7] = [
        Self::Disk(Shortage::Index),
        Self::Disk(Shortage::Space),
        Self::Disk(Shortage::Files),
        Self::Disk(Shortage::Memory),
        Self::Bucket(BucketLimit::Index),
        Self::Bucket(BucketLimit::Space),
        Self::Bucket(BucketLimit::Packs),
    ];

    /// Its label, what it means, and its remedy.
    pub(crate) const fn words(self) -> [&'static str; 3] {
        match self {
            Self::Disk(Shortage::Index) => [
                "disk_index",
                "the index is full before the disk is",
                "raise `disk.index_memory`, and the node's memory limit if it has one (`node.overhead` in the chart)",
            ],
            Self::Disk(Shortage::Space) => [
                "disk_space",
                "the file system is full before `disk.size` is reached",
                "free space there, or lower `disk.size`",
            ],
            Self::Disk(Shortage::Files) => [
                "open_files",
                "no further file can be opened",
                "raise the node's limit of open files (`LimitNOFILE`, `ulimit -n`): a drive needs 256",
            ],
            Self::Disk(Shortage::Memory) => [
                "kernel_memory",
                "the kernel has no memory for another file",
                "raise the node's memory limit (`node.overhead` in the chart), or free memory on its host",
            ],
            Self::Bucket(BucketLimit::Index) => [
                "object_index",
                "the index has no room for the oldest blocks",
                "raise `object.index_memory`, and the node's memory limit if it has one (`node.overhead` in the chart)",
            ],
            Self::Bucket(BucketLimit::Space) => [
                "object_space",
                "the file system is full before `object.size` is reached",
                "free space there, or lower `object.size`",
            ],
            Self::Bucket(BucketLimit::Packs) => [
                "object_packs",
                "there are as many packs as `object.size` allows, but they are small",
                "raise `object.size`, which allows a pack for each 16MiB",
            ],
        }
    }
}

/// The limits that are reached, each with where.
pub(crate) fn reached(tiers: &Tiers) -> Vec<(Limit, String)> {
    let mut reached = Vec::new();
    for drive in tiers.disk.iter().flat_map(|disk| disk.drives()) {
        if let Some(shortage) = drive.tier().and_then(|tier| tier.shortage())
            && !(shortage == Shortage::Space && drive.part.fills_drive)
        {
            reached.push((Limit::Disk(shortage), drive.path().display().to_string()));
        }
    }
    for limit in tiers.objects.iter().flat_map(|objects| objects.limits_reached()) {
        reached.push((Limit::Bucket(limit), "the bucket".to_owned()));
    }
    reached
}

/// All shortfalls.
pub(crate) fn shortfalls(tiers: &Tiers) -> Shortfalls {
    let mut all = without_budget(tiers);
    all.extend(tiers.disk.as_deref().and_then(of_budget));
    Shortfalls { all }
}

/// All but a spent budget of writes, of which the report knows more.
pub(crate) fn without_budget(tiers: &Tiers) -> Vec<Shortfall> {
    let mut all = Vec::new();
    if let Some(disk) = &tiers.disk {
        all.extend(
            disk.drives().iter().zip(disk.slowdowns()).filter_map(|(drive, slowdown)| of_drive(drive, slowdown)),
        );
    }
    all.extend(of_memory(&tiers.arenas.all()));
    for (limit, place) in reached(tiers) {
        let [_, seen, remedy] = limit.words();
        all.push(Shortfall { seen: format!("{place}: {seen}"), remedy: remedy.to_owned() });
    }
    all
}

fn of_drive(drive: &Drive, slowdown: f64) -> Option<Shortfall> {
    let slower =
        format!("the drive is slow: it takes {slowdown:.0} times as long as the others, and gets fewer blocks");
    let (seen, remedy) = match drive.phase() {
        Phase::Aside if drive.part.is_unmounted => ("the drive is not mounted", "mount it, and restart the node"),
        Phase::Aside => {
            ("the drive has failed", "see the node's log, repair or replace the drive, and restart the node")
        }
        Phase::Hangs => ("the drive does not answer", "check the device and the kernel's log"),
        Phase::Open if slowdown > 1.0 => {
            (&*slower, "check its health, its temperature and what else uses it, or replace it")
        }
        Phase::Open if drive.is_slower_than_engines() => (
            "the drive is slow: engines compute blocks sooner than it reads them",
            "check what else uses it, or add drives and raise `disk.drives_per_prompt`",
        ),
        Phase::Opening | Phase::Open | Phase::Closed => return None,
    };
    Some(Shortfall { seen: format!("{}: {seen}", drive.path().display()), remedy: remedy.to_owned() })
}

fn of_budget(disk: &Disk) -> Option<Shortfall> {
    let per_day = disk.wear.bytes_per_day().filter(|_| disk.wear.budget().supply() == Supply::Spent)?;
    Some(Shortfall {
        seen: format!(
            "the drives' budget of {} a day is spent, so blocks that leave memory are lost",
            rounded(per_day)
        ),
        remedy: "raise `disk.write_budget` as far as the drives are rated, or add drives or host memory".to_owned(),
    })
}

fn of_memory(arenas: &[Arc<Arena>]) -> Option<Shortfall> {
    let mut memory = 0;
    let mut devices = 0;
    for arena in arenas {
        let blocks = arena.tier().device_capacity() as u64;
        let geometry = arena.region().geometry();
        devices += blocks * geometry.block_bytes;
        memory += if blocks > 0 { u64::from(geometry.slots) * geometry.block_bytes } else { 0 };
    }
    (memory < devices / 2).then(|| Shortfall {
        seen: format!(
            "host memory adds only {} % to the KV cache of the engines' devices: {} to {}",
            100 * memory / devices,
            rounded(memory),
            rounded(devices)
        ),
        remedy: format!(
            "set `host_memory` (`node.hostMemory` in the chart) to {} or more, or to a share of the host's {}, such as 50%",
            rounded(devices),
            rounded(crate::host_share::total().bytes())
        ),
    })
}

/// Up to whole GiB, or to MiB if it is small.
fn rounded(bytes: u64) -> ByteSize {
    ByteSize::from_bytes(bytes.next_multiple_of(if bytes > 4 << 30 { 1 << 30 } else { 1 << 20 }))
}

#[cfg(test)]
mod tests {
    use weft_types::codec::encode;

    use super::*;

    #[tokio::test]
    async fn memory_of_less_than_half_the_devices_is_named_with_the_size_to_set() {
        let arenas = crate::fixtures::arenas(2);
        let arena = arenas.attach(&crate::fixtures::contract(1 << 16), &[]).unwrap();
        arena.tier().add_device(64, Box::new(drop));
        assert_eq!(of_memory(&arenas.all()), None);
        arena.tier().add_device(64, Box::new(drop));
        let Shortfall { seen, remedy } = of_memory(&arenas.all()).unwrap();
        assert!(seen.contains("only 25 %") && remedy.contains("to 8MiB or more"), "{seen}: {remedy}");
    }

    #[test]
    fn messages_keep_their_bytes() {
        let one = Shortfall { seen: "s".to_owned(), remedy: "r".to_owned() };
        assert_eq!(encode(&Shortfalls { all: vec![one] }), [1, 1, b's', 1, b'r']);
    }
}
