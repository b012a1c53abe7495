//! The samples of all nodes, replayed through caches of some size. They are replayed together, since a chat that was evicted
//! goes on at any host.

use std::cmp::Reverse;

use hashbrown::HashSet;
use weft_types::Tier;

use crate::miniature::{Allowance, Miniature};
use crate::sample::{Reference, Sample, Use, thin};

/// Most references that are replayed, about. A curve takes up to 34 replays.
const STEPS_MAX: usize = 1 << 18;
const DAY_MS: f64 = 86_400_000.0;
/// The mean balance of drives that write whatever their budget allows: they resume with that of an hour.
const SPENT_DAYS: f64 = 1.0 / 48.0;
/// Caches may work as if they were this many times smaller, or larger: hosts have copies of each other's blocks, for example.
/// A greater difference has another cause than their size.
const EFFICIENCY_MAX: f64 = 2.0;
/// Steps of the search for that factor, which find it within 5 %.
const SEARCH_STEPS: usize = 4;
/// Share of the lost blocks by which a replay may differ from what happened.
const TOLERANCE: f64 = 0.05;

/// The room on all hosts together, in blocks.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Room {
    pub(crate) device: f64,
    pub(crate) memory: f64,
    pub(crate) drive: f64,
    /// What drives may write.
    pub(crate) writes_per_day: f64,
}

/// What happens in a replay, in blocks of all that engines use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outcome {
    /// Missed in the counted time, although they had been cached before.
    pub(crate) lost: f64,
    /// Read from drives in that time.
    pub(crate) from_drives: f64,
    /// What drives would write without a budget.
    pub(crate) writes_per_day: f64,
    /// They write more than their budget, from a balance that will be spent.
    pub(crate) is_temporary: bool,
}

#[derive(Clone, Copy)]
struct Step {
    reference: Reference,
    /// It is in the counted time, and needs a block that has been cached before.
    can_lose: bool,
    is_counted: bool,
}

/// The references of all nodes in the order of time.
pub(crate) struct Replay {
    steps: Vec<Step>,
    /// One block in so many is sampled.
    pub(crate) one_in: u64,
    /// Age of the oldest reference.
    pub(crate) observed_ms: u64,
    /// The drives' balance when nodes started, in days' budgets, and the days from then to the oldest reference.
    first_balance_days: f64,
    unobserved_days: f64,
    /// By how much all sizes are multiplied.
    efficiency: f64,
}

impl Replay {
    /// `None`: there are no references.
    pub(crate) fn of(samples: &[&Sample], first_balance_days: f64, uptime_seconds: f64) -> Option<Self> {
        let mut level = samples.iter().map(|sample| sample.level.min(u32::BITS)).max()?;
        let at_level = |sample: &&Sample| sample.references.len() >> (level - sample.level.min(level));
        level += samples.iter().map(at_level).sum::<usize>().div_ceil(STEPS_MAX).next_power_of_two().ilog2();
        let mut steps = Vec::new();
        for sample in samples {
            for reference in thin(sample.references.iter().copied(), level) {
                steps.push(Step { reference, can_lose: false, is_counted: sample.counted_ms.contains(&reference.ms) });
            }
        }
        steps.sort_by_key(|step| Reverse(step.reference.ms));
        let mut cached = HashSet::new();
        for Step { reference: Reference { name, kind, .. }, can_lose, is_counted } in &mut steps {
            let was_cached = match kind {
                Use::Found | Use::Stored => !cached.insert(*name),
                Use::Missed | Use::Late => cached.remove(name),
            };
            *can_lose = was_cached && *is_counted && *kind != Use::Stored;
        }
        let observed_ms = steps.first()?.reference.ms;
        let unobserved_days = (1000.0 * uptime_seconds - observed_ms as f64).max(0.0) / DAY_MS;
        Some(Self { steps, one_in: 1 << level, observed_ms, first_balance_days, unobserved_days, efficiency: 1.0 })
    }

    /// The counted blocks that had been cached before, and that engines used in this way.
    pub(crate) fn measured(&self, kind: Use) -> f64 {
        let steps = self.steps.iter().filter(|step| step.can_lose && step.reference.kind == kind);
        steps.count() as f64 * self.one_in as f64
    }

    /// Makes the caches as efficient as the real ones: with the `present` room, they lose what these have lost.
    pub(crate) fn calibrate(&mut self, present: Room) {
        let measured = self.measured(Use::Missed);
        let mut error = self.with(present).lost - measured;
        if error.abs() <= TOLERANCE * measured {
            return;
        }
        // A factor has to explain at least half of the difference.
        let mut best = (error.abs() / 2.0, 1.0);
        let mut factor = EFFICIENCY_MAX;
        for _ in 0..SEARCH_STEPS {
            factor = factor.sqrt();
            self.efficiency *= if error > 0.0 { factor } else { 1.0 / factor };
            error = self.with(present).lost - measured;
            if error.abs() < best.0 {
                best = (error.abs(), self.efficiency);
            }
        }
        self.efficiency = best.1;
    }

    /// What would have happened with this room, had the nodes had it since they started.
    pub(crate) fn with(&self, room: Room) -> Outcome {
        let unlimited = self.run(room, None);
        let budgets = unlimited.writes_per_day / room.writes_per_day.max(f64::MIN_POSITIVE);
        if unlimited.writes_per_day == 0.0 || budgets <= 1.0 && self.first_balance_days >= 1.0 {
            return unlimited;
        }
        // The traffic before the oldest reference is taken to have been the same.
        let left_days = self.first_balance_days + self.unobserved_days * (1.0 - budgets);
        let balance_days = left_days.max(self.first_balance_days.min(SPENT_DAYS));
        let blocks_per_day = self.sampled(room.writes_per_day);
        Outcome {
            writes_per_day: unlimited.writes_per_day,
            is_temporary: budgets > 1.0 && balance_days > SPENT_DAYS,
            ..self.run(room, Some(Allowance { balance_days, blocks_per_day }))
        }
    }

    fn run(&self, room: Room, allowance: Option<Allowance>) -> Outcome {
        let slots = |blocks| self.sampled(blocks).min(self.steps.len() as f64).round() as u32;
        let mut caches = Miniature::new([room.device, room.memory, room.drive].map(slots), allowance);
        let mut lost = 0_u64;
        let mut from_drives = 0_u64;
        let mut age_ms = self.observed_ms;
        let mut names = Vec::new();
        for prompt in self.steps.chunk_by(|_, next| next.reference.follows) {
            let ms = prompt[0].reference.ms;
            caches.pass((std::mem::replace(&mut age_ms, ms) - ms) as f64 / 1000.0);
            names.clear();
            // A block is of no use without those before it.
            let mut is_hit = true;
            for &Step { reference: Reference { name, kind, .. }, can_lose, is_counted } in prompt {
                let tier = caches.tier_of(name);
                let is_needed = kind != Use::Stored;
                is_hit &= tier.is_some() || !can_lose;
                lost += u64::from(can_lose && !is_hit);
                from_drives += u64::from(is_counted && is_needed && is_hit && tier == Some(Tier::Disk));
                // To store what was missed is no further use.
                names.extend((is_needed || tier.is_none()).then_some(name));
            }
            caches.compute(&names);
        }
        let [lost, from_drives, written] =
            [lost, from_drives, caches.written()].map(|it| it as f64 * self.one_in as f64);
        let writes_per_day = written / self.efficiency * DAY_MS / self.observed_ms.max(1) as f64;
        Outcome { lost, from_drives, writes_per_day, is_temporary: false }
    }

    /// The part of so many blocks that the miniature has.
    fn sampled(&self, blocks: f64) -> f64 {
        self.efficiency * blocks / self.one_in as f64
    }
}
