//! Draws a schedule of faults from a seed. Pure.
//!
//! Every kind is drawn once before any is drawn again. Faults may overlap if they affect different places, but at most
//! one of them affects metadata members, and at most one routers: weft only promises to survive the loss of any one of
//! these. While two of three members are frozen, operators get no answers, but requests are still served. In the last
//! act, two members are lost for good.

use std::time::Duration;

use rand::seq::{IndexedRandom, IteratorRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::fault::{Fault, Kind, Way};
use crate::place::Place;

/// Duration of a fault: both shorter and longer than every timeout of the fabric.
const LASTS_MS: std::ops::Range<u64> = 1_500..8_000;
/// Time from the beginning of a fault to that of the next, which often begins before the first one is over.
const PAUSE_MS: std::ops::Range<u64> = 2_500..7_000;
/// Time without faults at the beginning, for comparison.
const QUIET_BEFORE: Duration = Duration::from_secs(6);
/// Time without faults at the end of the load.
const QUIET_AFTER: Duration = Duration::from_secs(4);
/// Packet loss in percent. QUIC and Raft cope well with the lower end, and barely with the upper one.
const LOSS_PERCENT: std::ops::RangeInclusive<u8> = 2..=30;
/// Bandwidth limits: the lowest starve a process, the highest only slow it down.
const CAP_KBIT: std::ops::Range<u32> = 300..8_000;
/// Longest delay of packets: from that between cities to that between continents. Each packet gets its own delay.
const LATE_MS: std::ops::Range<u64> = 20..250;
/// Clock jumps, in seconds: back by less than the hour by which certificates are backdated, ahead by less than their
/// validity.
const CLOCK_JUMP_S: std::ops::Range<i32> = -3_000..2 * 24 * 3_600;
/// Remaining validity of an expiring certificate, which is added to the duration of the fault.
const EXPIRES_IN: Duration = Duration::from_secs(5);
/// How long the load continues after the drawn faults, for the last act.
pub(crate) const LAST_ACT: Duration = Duration::from_secs(25);
/// Time from the loss of a majority to the recovery of the group.
const UNNOTICED: Duration = Duration::from_secs(6);
/// Interval between faults in a soak.
const CHURN_EVERY: Duration = Duration::from_secs(60);
/// How long a process is stopped in a soak.
const AWAY: Duration = Duration::from_secs(5);
/// Most attempts to draw a fault that can be combined with the active ones.
const DRAWS_MAX: usize = 64;

/// A fault with its beginning and end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// Beginning, counted from the beginning of the load.
    pub begins: Duration,
    /// Time when the fault is mended, counted likewise.
    pub ends: Duration,
    /// The fault.
    pub fault: Fault,
}

/// Draws faults of the given kinds for a run of length `span`.
///
/// # Panics
/// `of` is empty.
#[must_use]
pub fn draw(seed: u64, span: Duration, of: &[Kind]) -> Vec<Event> {
    assert!(!of.is_empty(), "a schedule needs kinds of faults");
    let mut dice = ChaCha8Rng::seed_from_u64(seed);
    let mut kinds: Vec<Kind> = Vec::new();
    let mut events: Vec<Event> = Vec::new();
    let mut begins = QUIET_BEFORE;
    loop {
        if kinds.is_empty() {
            kinds.extend(of);
            kinds.shuffle(&mut dice);
        }
        let kind = kinds.pop().expect("kinds were just refilled");
        let begun = if kind == Kind::Expired { EXPIRES_IN } else { Duration::ZERO };
        let ends = begins + begun + Duration::from_millis(dice.random_range(LASTS_MS));
        if ends + QUIET_AFTER > span {
            return events;
        }
        let there: Vec<&Fault> = events.iter().filter(|event| event.ends > begins).map(|event| &event.fault).collect();
        let fitting =
            (0..DRAWS_MAX).map(|_| fault(kind, &mut dice)).find(|fault| there.iter().all(|it| apart(it, fault)));
        match fitting {
            Some(fault) => {
                events.push(Event { begins, ends, fault });
                begins += Duration::from_millis(dice.random_range(PAUSE_MS));
            }
            // Try this kind again once the active faults are over.
            None => {
                kinds.push(kind);
                begins = events.iter().map(|event| event.ends).fold(begins, Duration::max);
            }
        }
    }
}

/// The loss of a majority, after all other faults were mended.
#[must_use]
pub fn last_act(seed: u64, begins: Duration) -> Event {
    let left = Place::members().choose(&mut ChaCha8Rng::seed_from_u64(seed));
    let places = Place::members().filter(|member| Some(*member) != left).collect();
    Event { begins, ends: begins + UNNOTICED, fault: Fault::QuorumLost { places } }
}

/// Draws the faults of a soak: one process after the other is restarted or killed, except the witnesses.
#[must_use]
pub fn churn(seed: u64, span: Duration) -> Vec<Event> {
    let mut dice = ChaCha8Rng::seed_from_u64(seed);
    let mut events = Vec::new();
    let mut begins = CHURN_EVERY;
    while begins + CHURN_EVERY < span {
        let kind = *[Kind::Restart, Kind::Kill, Kind::KillRouter, Kind::KillEngine].choose(&mut dice).expect("four");
        let fault = std::iter::repeat_with(|| fault(kind, &mut dice))
            .find(|fault| Place::witnesses().all(|witness| !fault.places().contains(&witness)))
            .expect("every kind has others, too");
        events.push(Event { begins, ends: begins + AWAY, fault });
        begins += CHURN_EVERY;
    }
    events
}

/// Whether two faults may be active at the same time.
fn apart(one: &Fault, other: &Fault) -> bool {
    let these = one.places();
    let those = other.places();
    let member = |places: &[Place]| places.iter().any(|place| matches!(place, Place::Member(_)));
    let router = |places: &[Place]| places.iter().any(|place| matches!(place, Place::Router(_)));
    // A place that is cut off from all others is also cut off from those of the other fault, which would then lose more
    // than one.
    let alone = |fault: &&Fault| matches!(fault.kind(), Kind::Aside | Kind::AsideOneWay | Kind::Expired);
    let sets = [one, other].iter().any(alone);
    let shared = these.iter().any(|place| those.contains(place));
    let members = if sets { member(&these) || member(&those) } else { member(&these) && member(&those) };
    let routers = router(&these) && router(&those);
    !shared && !members && !routers
}

fn fault(kind: Kind, dice: &mut ChaCha8Rng) -> Fault {
    let one_way = if dice.random_bool(0.5) { Way::In } else { Way::Out };
    match kind {
        Kind::PairCut | Kind::PairCutOneWay => {
            let way = if kind == Kind::PairCut { Way::Both } else { one_way };
            // Operators call the leader, whichever member that is, so cut them off from all.
            if dice.random_bool(0.4) {
                return Fault::Cut { at: Place::members().collect(), from: Place::Host, way };
            }
            let pair = Place::fabric().sample(dice, 2);
            Fault::Cut { at: vec![pair[0]], from: pair[1], way }
        }
        Kind::Aside | Kind::AsideOneWay => {
            // Include at most one member, so that the others are a majority.
            let member = Place::members().choose(dice).filter(|_| dice.random_bool(0.7));
            let nodes = dice.random_range(usize::from(member.is_none())..=2);
            let mut places: Vec<Place> = member.into_iter().chain(Place::nodes().sample(dice, nodes)).collect();
            places.sort_unstable();
            Fault::Aside { places, way: if kind == Kind::Aside { Way::Both } else { one_way } }
        }
        Kind::Loss => Fault::Loss { at: anywhere(dice), percent: dice.random_range(LOSS_PERCENT) },
        Kind::Cap => Fault::Cap { at: anywhere(dice), kbit: dice.random_range(CAP_KBIT) },
        Kind::Late => Fault::Late { at: anywhere(dice), by: Duration::from_millis(dice.random_range(LATE_MS)) },
        Kind::Kill => Fault::Kill { at: daemon(dice) },
        Kind::KillRouter => Fault::Kill { at: Place::routers().choose(dice).expect("there are some") },
        Kind::KillEngine => Fault::Kill { at: Place::engines().choose(dice).expect("there are some") },
        Kind::Freeze => Fault::Freeze { places: vec![daemon(dice)] },
        Kind::QuorumFrozen => {
            let mut places = Place::members().sample(dice, 2);
            places.sort_unstable();
            Fault::Freeze { places }
        }
        Kind::Restart => Fault::Restart { at: anywhere(dice) },
        Kind::FullDisk => Fault::FullDisk { at: daemon(dice) },
        Kind::DiskErrors => Fault::DiskErrors { at: daemon(dice) },
        Kind::BitRot => Fault::BitRot { at: Place::nodes().choose(dice).expect("there are some") },
        Kind::ClockJump => Fault::ClockJump { at: anywhere(dice), by_s: dice.random_range(CLOCK_JUMP_S) },
        Kind::Expired => Fault::Expired { at: anywhere(dice) },
        Kind::QuorumLost => last_act(dice.random(), Duration::ZERO).fault,
    }
}

fn anywhere(dice: &mut ChaCha8Rng) -> Place {
    Place::fabric().choose(dice).expect("the fabric has places")
}

/// Draws a process whose loss fails no request.
fn daemon(dice: &mut ChaCha8Rng) -> Place {
    let daemons: Vec<Place> = Place::members().chain(Place::nodes()).collect();
    *daemons.choose(dice).expect("there are members and nodes")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const SPAN: Duration = Duration::from_secs(240);

    #[test]
    fn a_seed_always_draws_the_same_schedule() {
        assert_eq!(draw(7, SPAN, &Kind::DRAWN), draw(7, SPAN, &Kind::DRAWN));
        assert_ne!(draw(7, SPAN, &Kind::DRAWN), draw(8, SPAN, &Kind::DRAWN));
        assert!(draw(7, Duration::from_secs(5), &Kind::DRAWN).is_empty());
    }

    #[test]
    fn every_kind_is_drawn_and_the_end_has_no_faults() {
        for seed in 0..200 {
            let events = draw(seed, SPAN, &Kind::DRAWN);
            let kinds: BTreeSet<Kind> = events.iter().map(|event| event.fault.kind()).collect();
            assert_eq!(kinds.len(), Kind::DRAWN.len(), "seed {seed}: {kinds:?}");
            assert!(events.iter().all(|event| event.begins >= QUIET_BEFORE && event.ends + QUIET_AFTER <= SPAN));
            assert!(events.iter().all(|event| event.begins < event.ends));
        }
    }

    #[test]
    fn witnesses_have_no_faults() {
        let events = churn(7, Duration::from_secs(7200));
        assert!(events.len() > 100 && events.iter().all(|event| event.ends < event.begins + CHURN_EVERY));
        let troubled: BTreeSet<Place> = events.iter().flat_map(|event| event.fault.places()).collect();
        assert!(Place::witnesses().all(|witness| !troubled.contains(&witness)), "{troubled:?}");
        assert_eq!(troubled.len(), Place::all().count() - Place::witnesses().count());
    }

    #[test]
    fn a_majority_of_members_is_left_unless_two_are_frozen() {
        for seed in 0..200 {
            let events = draw(seed, SPAN, &Kind::DRAWN);
            for event in &events {
                let there = events.iter().filter(|it| it.begins <= event.begins && event.begins < it.ends);
                let there: Vec<&Fault> = there.map(|it| &it.fault).collect();
                assert!(there.len() <= 4, "seed {seed}: {there:?}");
                let troubled: Vec<Place> = there.iter().flat_map(|fault| fault.places()).collect();
                let once: BTreeSet<&Place> = troubled.iter().collect();
                assert_eq!(once.len(), troubled.len(), "seed {seed}: a place has one fault at a time: {there:?}");
                let lost = |fault: &&&Fault| !matches!(fault, Fault::Cut { .. });
                let members = there.iter().filter(lost).flat_map(|fault| fault.places());
                let members = members.filter(|place| matches!(place, Place::Member(_))).count();
                let frozen = there.iter().any(|fault| fault.kind() == Kind::QuorumFrozen);
                assert!(members <= 1 || frozen, "seed {seed}: {there:?}");
            }
        }
    }
}
