//! What keeps a node's tiers from holding as much as they are configured to, for `weft doctor` and for alerts.
//!
//! A tier that is full is not listed: that is its normal state.

use serde::{Deserialize, Serialize};
use weft_store::disk::Shortage;
use weft_types::{control_message, methods};

use crate::disk::Phase;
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

/// A limit that is reached, or a drive that is not in use.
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
                "free space there, or lower `disk.size`, of which each drive gets an equal part",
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
        if let Some(shortage) = drive.tier().and_then(|tier| tier.shortage()) {
            reached.push((Limit::Disk(shortage), drive.path().display().to_string()));
        }
    }
    for limit in tiers.objects.iter().flat_map(|objects| objects.limits_reached()) {
        reached.push((Limit::Bucket(limit), "the bucket".to_owned()));
    }
    reached
}

/// The drives that are not in use, and the limits that are reached.
pub(crate) fn shortfalls(tiers: &Tiers) -> Shortfalls {
    let mut all = Vec::new();
    for drive in tiers.disk.iter().flat_map(|disk| disk.drives()) {
        let (seen, remedy) = match drive.phase() {
            Phase::Aside => {
                ("the drive has failed", "see the node's log, repair or replace the drive, and restart the node")
            }
            Phase::Hangs => ("the drive does not answer", "check the device and the kernel's log"),
            Phase::Opening | Phase::Open | Phase::Closed => continue,
        };
        all.push(Shortfall { seen: format!("{}: {seen}", drive.path().display()), remedy: remedy.to_owned() });
    }
    for (limit, place) in reached(tiers) {
        let [_, seen, remedy] = limit.words();
        all.push(Shortfall { seen: format!("{place}: {seen}"), remedy: remedy.to_owned() });
    }
    Shortfalls { all }
}

#[cfg(test)]
mod tests {
    use weft_types::codec::encode;

    use super::*;

    #[test]
    fn messages_keep_their_bytes() {
        let one = Shortfall { seen: "s".to_owned(), remedy: "r".to_owned() };
        assert_eq!(encode(&Shortfalls { all: vec![one] }), [1, 1, b's', 1, b'r']);
    }
}
