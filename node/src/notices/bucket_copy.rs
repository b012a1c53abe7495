//! Which notices a bucket has under which name. Several clusters may share it. A wrong block is wrong for all of them, but a
//! clear is for one.

use super::NoticeSet;

/// An object with notices.
#[derive(Clone, Copy, Debug)]
pub(super) enum BucketCopy {
    /// All but clears. Those that nodes of release 03f06e94 put there are left to them.
    Checks,
    /// The clears of the cluster with this fingerprint.
    ClearsOf(u64),
}

impl BucketCopy {
    pub(super) fn name(self) -> String {
        match self {
            Self::Checks => "weft-notices".to_owned(),
            Self::ClearsOf(cluster) => format!("weft-clears-{cluster:016x}"),
        }
    }

    /// Those of these notices that belong into it.
    pub(super) fn part_of(self, notices: &NoticeSet) -> NoticeSet {
        match self {
            Self::Checks => notices.checks_since(0),
            Self::ClearsOf(_) => NoticeSet { clears: notices.clears.clone(), ..NoticeSet::default() },
        }
    }

    /// What a node with `all` these notices has to put; `None` if `stored` is up to date.
    pub(super) fn updated(self, stored: &NoticeSet, all: &NoticeSet) -> Option<NoticeSet> {
        let mut updated = self.part_of(all);
        if matches!(self, Self::Checks) {
            updated.clears.clone_from(&stored.clears);
        }
        (updated != *stored).then_some(updated)
    }
}
