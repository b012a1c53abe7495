//! The tallies of one process, by model, tenant, application and time. The older they are, the longer their periods.
//!
//! Clients choose the names of applications. So rows are bounded, also for each tenant, and what finds no room counts under
//! [`Labels::OTHERS`].

use std::ops::Range;

use hashbrown::HashMap;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::tally::Tally;

/// Up to each age, the length of a period. A row has at most 300, in 60 KB.
const PERIODS: [(u64, u64); 3] = [(600, 10), (6 * 3600, 300), (Span::SECONDS_MAX, 3600)];
/// Most rows that name an application, for one model and tenant, and in all. As many again only name model and tenant.
const APPLICATIONS_MAX: usize = 32;
const ROWS_MAX: usize = 256;
/// Time without requests after which an application gives its row up for another.
const IDLE_SECONDS: u64 = 3600;

/// Whom requests count for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Labels<T = String> {
    /// For an adapter, its base model.
    pub model: T,
    /// The tenant.
    pub tenant: T,
    /// The application.
    pub application: T,
}

impl Labels {
    /// Stands for a missing name.
    pub const NONE: &str = "(none)";
    /// Stands for all names that find no room.
    pub const OTHERS: &str = "(others)";

    fn borrowed(&self) -> Labels<&str> {
        Labels { model: &self.model, tenant: &self.tenant, application: &self.application }
    }
}

impl Labels<&str> {
    fn key(self) -> u64 {
        [self.model, self.tenant, self.application]
            .iter()
            .fold(0, |seed, name| xxh3_64_with_seed(name.as_bytes(), seed))
    }

    fn of_others(self) -> Self {
        Self { application: Labels::OTHERS, ..self }
    }
}

/// A time span, in seconds before now. So the clocks of processes need not agree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Span {
    /// Its beginning.
    pub since: u64,
    /// Its end.
    pub until: u64,
}

impl Span {
    /// Age up to which tallies are kept: a week.
    pub const SECONDS_MAX: u64 = 7 * 24 * 3600;

    /// The whole periods that cover it.
    #[must_use]
    pub fn periods(self, now: u64) -> Range<u64> {
        let end = now.checked_sub(self.until).map_or(0, |until| period(now, until).end);
        period(now, now.saturating_sub(self.since)).start..end
    }
}

/// The period that a time is in by `now`.
fn period(now: u64, time: u64) -> Range<u64> {
    let mut length = PERIODS[0].1;
    for (&(age, _), &(_, longer)) in PERIODS.iter().zip(&PERIODS[1..]) {
        if (time + 1).next_multiple_of(longer) + age <= now {
            length = longer;
        }
    }
    time / length * length..(time / length + 1) * length
}

/// All rows.
#[derive(Debug, Default)]
pub struct Ledger {
    rows: HashMap<u64, Row>,
    /// Number of rows that name an application, by the key of the row of the others.
    applications: HashMap<u64, usize>,
    /// The period in which rows were last tidied.
    current: Range<u64>,
    lacks_room: bool,
    total: Tally,
}

#[derive(Debug)]
struct Row {
    labels: Labels,
    total: Tally,
    /// By their beginnings, ascending.
    periods: Vec<(u64, Tally)>,
}

impl Ledger {
    /// Counts requests that have ended.
    pub fn add(&mut self, now: u64, labels: Labels<&str>, tally: &Tally) {
        if now >= self.current.end {
            self.tidy(now);
        }
        self.total.add(tally);
        let start = self.current.start;
        let row = self.row(labels);
        row.total.add(tally);
        match row.periods.last_mut().filter(|(last, _)| *last == start) {
            Some((_, sum)) => sum.add(tally),
            None => row.periods.push((start, tally.clone())),
        }
    }

    /// All that was ever counted.
    #[must_use]
    pub fn total(&self) -> &Tally {
        &self.total
    }

    /// The same for each row.
    pub fn totals(&self) -> impl Iterator<Item = (&Labels, &Tally)> {
        self.rows.values().map(|row| (&row.labels, &row.total))
    }

    /// The rows with requests in these [periods](Span::periods).
    #[must_use]
    pub fn rows(&self, periods: &Range<u64>) -> Vec<(Labels, Tally)> {
        let sum = |row: &Row| -> Tally {
            row.periods.iter().filter(|(start, _)| periods.contains(start)).map(|(_, tally)| tally).sum()
        };
        self.rows.values().map(|row| (row.labels.clone(), sum(row))).filter(|(_, sum)| sum.requests > 0).collect()
    }

    fn row(&mut self, mut labels: Labels<&str>) -> &mut Row {
        let mut key = labels.key();
        if !self.rows.contains_key(&key) {
            labels = self.admit(labels);
            key = labels.key();
        }
        self.rows.entry(key).or_insert_with(|| {
            let [model, tenant, application] = [labels.model, labels.tenant, labels.application].map(str::to_owned);
            Row { labels: Labels { model, tenant, application }, total: Tally::default(), periods: Vec::new() }
        })
    }

    /// As many of these labels as there is room for.
    fn admit<'a>(&mut self, labels: Labels<&'a str>) -> Labels<&'a str> {
        let others = labels.of_others();
        if self.rows.len() < ROWS_MAX
            && let count @ ..APPLICATIONS_MAX = self.applications.entry(others.key()).or_default()
        {
            *count += usize::from(labels != others);
            return labels;
        }
        self.lacks_room = true;
        match self.rows.len() < 2 * ROWS_MAX || self.rows.contains_key(&others.key()) {
            true => others,
            false => Labels { model: Labels::OTHERS, tenant: Labels::OTHERS, ..others },
        }
    }

    fn tidy(&mut self, now: u64) {
        self.current = period(now, now);
        let is_named = |row: &Row| row.labels.application != Labels::OTHERS;
        if std::mem::take(&mut self.lacks_room) {
            let is_idle = |row: &Row| row.periods.last().is_none_or(|(last, _)| last + IDLE_SECONDS < now);
            let idle: Vec<_> = self.rows.extract_if(|_, row| is_named(row) && is_idle(row)).collect();
            for (_, row) in idle {
                let others = self.row(row.labels.borrowed().of_others());
                others.periods.extend(row.periods);
                others.periods.sort_by_key(|(start, _)| *start);
            }
        }
        self.rows.retain(|_, row| row.age(now));
        self.applications.clear();
        for row in self.rows.values().filter(|row| is_named(row)) {
            *self.applications.entry(row.labels.borrowed().of_others().key()).or_default() += 1;
        }
    }
}

impl Row {
    /// Joins periods that have become one, and drops the oldest. Returns whether any are left.
    fn age(&mut self, now: u64) -> bool {
        self.periods.retain_mut(|(start, _)| {
            let period = period(now, *start);
            *start = period.start;
            period.end + Span::SECONDS_MAX > now
        });
        self.periods.dedup_by(|(start, later), (earlier_start, earlier)| {
            if start == earlier_start {
                earlier.add(later);
            }
            start == earlier_start
        });
        !self.periods.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(ledger: &mut Ledger, now: u64, tenant: &str, application: &str) {
        ledger.add(now, Labels { model: "m", tenant, application }, &Tally { requests: 1, ..Tally::default() });
    }

    fn requests(ledger: &Ledger, now: u64, since: u64, until: u64) -> u64 {
        ledger.rows(&Span { since, until }.periods(now)).iter().map(|(_, tally)| tally.requests).sum()
    }

    #[test]
    fn a_week_is_kept_in_few_periods() {
        let mut ledger = Ledger::default();
        let now = 8 * 24 * 3600;
        for time in (0..now).step_by(60) {
            add(&mut ledger, time, "t", "a");
        }
        let spans = [(120, 0), (3600, 0), (7200, 3601), (Span::SECONDS_MAX, 0), (u64::MAX, now + 1)];
        assert_eq!(spans.map(|(since, until)| requests(&ledger, now, since, until)), [2, 60, 60, 7 * 24 * 60, 0]);
        assert!(ledger.rows.values().all(|row| row.periods.len() <= 300 && row.total.requests == now / 60));
    }

    #[test]
    fn a_flood_of_names_takes_neither_the_rows_of_other_tenants_nor_its_own_for_good() {
        let mut ledger = Ledger::default();
        let has = |ledger: &Ledger, name: &str| ledger.totals().any(|(labels, _)| labels.application == name);
        for number in 0..1_000 {
            add(&mut ledger, 0, "noisy", &number.to_string());
        }
        add(&mut ledger, 0, "quiet", "chat");
        assert!(has(&ledger, "chat") && ledger.rows.len() == APPLICATIONS_MAX + 2);
        add(&mut ledger, 4_000, "noisy", "agent");
        assert!(has(&ledger, "agent"));
        for number in 0..1_000 {
            add(&mut ledger, 4_000, &number.to_string(), "chat");
        }
        assert_eq!((ledger.rows.len(), requests(&ledger, 4_000, 5_000, 0)), (2 * ROWS_MAX + 1, 2_002));
    }
}
