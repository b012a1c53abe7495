//! The budget of host memory that all regions of a node share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use weft_types::ByteSize;

/// Bytes that all regions together may take. Clones share the budget.
#[derive(Clone, Debug)]
pub struct MemoryBudget {
    total: u64,
    used: Arc<Used>,
}

/// Bytes taken from a budget. Dropping this returns them.
#[derive(Debug)]
pub struct MemoryShare {
    own: Used,
    all: Arc<Used>,
}

#[derive(Debug, Default)]
struct Used {
    taken: AtomicU64,
    /// Bytes whose pages are faulted in.
    resident: AtomicU64,
}

/// The budget has less left than was asked for.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{asked} of host memory required, but only {left} of {total} are free: raise host_memory, or stop the engines of \
     another contract"
)]
pub struct BudgetError {
    /// Bytes asked for.
    pub asked: ByteSize,
    /// Bytes left.
    pub left: ByteSize,
    /// The whole budget.
    pub total: ByteSize,
}

impl MemoryBudget {
    /// A budget of `total`.
    #[must_use]
    pub fn new(total: ByteSize) -> Self {
        Self { total: total.bytes(), used: Arc::default() }
    }

    /// Takes `asked` out of the budget.
    ///
    /// # Errors
    /// Less is left.
    pub fn take(&self, asked: ByteSize) -> Result<MemoryShare, BudgetError> {
        let bytes = asked.bytes();
        let fits = |taken: u64| taken.checked_add(bytes).filter(|taken| *taken <= self.total);
        match self.used.taken.try_update(Ordering::Relaxed, Ordering::Relaxed, fits) {
            Ok(_) => {
                Ok(MemoryShare { own: Used { taken: bytes.into(), ..Used::default() }, all: Arc::clone(&self.used) })
            }
            Err(taken) => Err(BudgetError {
                asked,
                left: ByteSize::from_bytes(self.total - taken),
                total: ByteSize::from_bytes(self.total),
            }),
        }
    }

    /// Bytes left.
    #[must_use]
    pub fn left(&self) -> ByteSize {
        ByteSize::from_bytes(self.total - self.used.taken.load(Ordering::Relaxed))
    }

    /// Bytes of all regions whose pages are faulted in, also of those that have given their share back.
    #[must_use]
    pub fn resident(&self) -> u64 {
        self.used.resident.load(Ordering::Relaxed)
    }

    /// Size of the whole budget.
    #[must_use]
    pub fn total(&self) -> ByteSize {
        ByteSize::from_bytes(self.total)
    }
}

impl MemoryShare {
    /// Returns the bytes to the budget, although their pages are not freed yet.
    pub fn give_back(&self) {
        self.all.taken.fetch_sub(self.own.taken.swap(0, Ordering::Relaxed), Ordering::Relaxed);
    }

    /// Bytes whose pages are faulted in.
    #[must_use]
    pub fn resident(&self) -> u64 {
        self.own.resident.load(Ordering::Relaxed)
    }

    pub(crate) fn note_faulted(&self, bytes: u64) {
        self.own.resident.fetch_add(bytes, Ordering::Relaxed);
        self.all.resident.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn note_freed(&self, bytes: u64) {
        let less = |resident: u64| Some(resident.saturating_sub(bytes));
        let before = self.own.resident.try_update(Ordering::Relaxed, Ordering::Relaxed, less).unwrap_or(0);
        self.all.resident.fetch_sub(before.min(bytes), Ordering::Relaxed);
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        self.give_back();
        self.note_freed(u64::MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_come_back() {
        let budget = MemoryBudget::new(ByteSize::from_mib(3));
        let share = budget.take(ByteSize::from_mib(2)).unwrap();
        let error = budget.clone().take(ByteSize::from_mib(2)).unwrap_err();
        assert_eq!((error.left, error.total), (ByteSize::from_mib(1), ByteSize::from_mib(3)));
        drop(share);
        assert_eq!(budget.left(), budget.total());
        assert!(budget.take(ByteSize::from_bytes(u64::MAX)).is_err());
    }
}
