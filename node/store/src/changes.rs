//! Log of what changed, for the reporter to the directory.

use weft_types::BlockHash;

/// A change to the set of blocks that a tier holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TierChange {
    /// The block can be found now.
    Stored(BlockHash),
    /// The block can no longer be found.
    Removed(BlockHash),
}

/// Changes since they were last taken, in order, up to a bound. When it is exceeded, the log drops them and reports an
/// overflow: its reader then has to list everything that is held.
#[derive(Debug)]
pub struct ChangeLog<T = TierChange> {
    changes: Vec<T>,
    max: usize,
    overflowed: bool,
    /// Changes were added since [`ChangeLog::has_grown`] was last called.
    grown: bool,
}

impl<T> ChangeLog<T> {
    /// A log that keeps at most `max` changes.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self { changes: Vec::new(), max, overflowed: false, grown: false }
    }

    /// Adds a change.
    pub fn push(&mut self, change: T) {
        if self.overflowed {
            return;
        }
        if self.changes.len() == self.max {
            self.overflow();
            return;
        }
        self.changes.push(change);
        self.grown = true;
    }

    /// Has the reader notified although nothing was added.
    pub(crate) fn notify(&mut self) {
        self.grown = true;
    }

    /// Whether changes were added since this was last called, so that the reader is notified once.
    pub fn has_grown(&mut self) -> bool {
        std::mem::take(&mut self.grown)
    }

    /// Takes all changes; `None` after an overflow. The log starts anew in either case.
    pub fn take(&mut self) -> Option<Vec<T>> {
        let changes = std::mem::take(&mut self.changes);
        (!std::mem::take(&mut self.overflowed)).then_some(changes)
    }

    /// Drops all changes, and reports an overflow to the next reader.
    pub fn overflow(&mut self) {
        self.changes = Vec::new();
        (self.overflowed, self.grown) = (true, true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_log_reports_the_overflow_once_and_starts_anew() {
        let change = |byte| TierChange::Stored(BlockHash::from_bytes([byte; 32]));
        let mut log = ChangeLog::new(2);
        assert!(!log.has_grown());
        log.push(change(1));
        log.push(change(2));
        assert_eq!([log.has_grown(), log.has_grown()], [true, false], "only the first call sees it");
        assert_eq!(log.take(), Some(vec![change(1), change(2)]));
        for byte in 0..3 {
            log.push(change(byte));
        }
        assert!(log.has_grown());
        log.push(change(4));
        assert!(!log.has_grown(), "the overflow was reported already");
        assert_eq!(log.take(), None);
        log.push(change(5));
        assert_eq!(log.take(), Some(vec![change(5)]));
    }
}
