//! How much flash may still be written: a balance that grows by a budget each day, up to that of one day.
//!
//! Writes that have stopped resume only once an hour's budget has come together. A balance that hovered at its limit would
//! admit a few blocks of each prompt, of which no hit can be made.

const DAY_SECONDS: f64 = 86_400.0;

/// Below this balance, writes are scarce.
const SCARCE_BELOW: f64 = 0.5;

/// What the balance has to gain before the supply counts as better again.
const RECOVERY: f64 = 1.0 / 24.0;

/// How many writes are left.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Supply {
    /// None, except for blocks that have to be kept.
    Spent,
    /// Less than half a day's.
    Scarce,
    /// More.
    Ample,
}

/// The writes of a node's drives.
#[derive(Clone, Copy, Debug)]
pub struct WriteBudget {
    balance_days: f64,
    supply: Supply,
}

impl WriteBudget {
    /// With a balance of so many days' budgets.
    #[must_use]
    pub fn new(balance_days: f64) -> Self {
        let mut budget = Self { balance_days: 0.0, supply: Supply::Ample };
        budget.add(balance_days);
        budget
    }

    /// Lets time pass.
    pub fn pass(&mut self, seconds: f64) {
        self.add(seconds / DAY_SECONDS);
    }

    /// Counts a write.
    pub fn spend(&mut self, bytes: u64, bytes_per_day: u64) {
        self.add(-(bytes as f64) / bytes_per_day.max(1) as f64);
    }

    /// The balance, in days' budgets.
    #[must_use]
    pub fn balance_days(&self) -> f64 {
        self.balance_days
    }

    /// How many writes are left.
    #[must_use]
    pub fn supply(&self) -> Supply {
        self.supply
    }

    fn add(&mut self, days: f64) {
        let supply_at = |balance: f64| match balance {
            ..=0.0 => Supply::Spent,
            ..SCARCE_BELOW => Supply::Scarce,
            _ => Supply::Ample,
        };
        self.balance_days = (self.balance_days + days).clamp(-1.0, 1.0);
        self.supply = self.supply.clamp(supply_at(self.balance_days - RECOVERY), supply_at(self.balance_days));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sixteen_times_the_budget_is_cut_to_it_in_long_stretches() {
        const PER_DAY: u64 = 86_400;
        let mut budget = WriteBudget::new(0.0);
        let mut writes = Vec::new();
        for _ in 0..10 * 86_400 {
            budget.pass(1.0);
            writes.push(if budget.supply() == Supply::Spent { 0 } else { 16 });
            budget.spend(writes[writes.len() - 1], PER_DAY);
        }
        let written: u64 = writes.iter().sum();
        assert!((99 * PER_DAY / 10..=10 * PER_DAY + 16).contains(&written), "{written}");
        assert!(writes.chunk_by(|one, next| one == next).count() <= 2 * 24 * 10);
    }

    #[test]
    fn an_idle_week_saves_one_day() {
        let mut budget = WriteBudget::new(0.0);
        budget.pass(7.0 * DAY_SECONDS);
        for supply in [Supply::Ample, Supply::Scarce, Supply::Spent] {
            budget.spend(4, 10);
            assert_eq!(budget.supply(), supply);
        }
    }
}
