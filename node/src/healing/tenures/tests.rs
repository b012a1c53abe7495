//! Seeded histories of a fleet with one faulty device, whose pods are replaced at random.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use weft_types::{BlockHash, Incarnation};

use super::*;
use crate::healing::Judgement;

const FAULTY: usize = 0;

/// Device `n` is in host `n % hosts`.
struct Fleet {
    hosts: Vec<Tenures>,
    pods: Vec<EngineStart>,
    /// All engines that have had the faulty device.
    faulty: Vec<EngineStart>,
    /// The writer of each block.
    blocks: Vec<EngineStart>,
    /// The leading blocks whose writers no node remembers.
    forgotten: usize,
    notices: NoticeSet,
    has_guard: bool,
}

impl Fleet {
    fn start(&mut self, device: usize, name: String, incarnation: u64) {
        let engine = EngineStart { endpoint: name.parse().unwrap(), incarnation: Incarnation::new(incarnation) };
        self.faulty.extend((device == FAULTY).then(|| engine.clone()));
        match self.pods.get_mut(device) {
            Some(pod) => *pod = engine,
            None => self.pods.push(engine),
        }
        let hosts = self.hosts.len();
        let attached = self.pods.iter().skip(device % hosts).step_by(hosts).cloned().collect();
        self.hosts[device % hosts].add(attached);
    }

    /// The faulty device always makes the same error.
    fn check(&mut self, device: usize, number: usize, at_ms: u64) {
        let block = BlockHash::from_bytes([u8::try_from(number).unwrap(); 32]);
        let by = self.pods[device].clone();
        let writer = self.blocks[number].clone();
        let tenures = &self.hosts[device % self.hosts.len()];
        if (device == FAULTY) != self.faulty.contains(&writer) {
            let writer = (number >= self.forgotten).then_some(writer);
            let mismatch = Mismatch { at_ms, block, checksum: None, by, writer };
            if !(self.has_guard && tenures.repeats_mismatch(&mismatch, &self.notices)) {
                self.notices.mismatches.insert(mismatch);
            }
        } else if Judgement::of(&self.notices).is_in_question(&block) {
            let matched = Match { at_ms, block: block.name(), by };
            if !(self.has_guard && tenures.repeats_match(&matched, &self.notices)) {
                self.notices.matches.insert(matched);
            }
        }
    }
}

/// Returns whether a healthy engine was ever barred, and whether a faulty one was.
fn play(seed: u64, has_guard: bool) -> (bool, bool) {
    let mut random = StdRng::seed_from_u64(seed);
    let hosts = vec![Tenures::default(); random.random_range(1..=3)];
    let notices = NoticeSet::default();
    let mut fleet =
        Fleet { hosts, pods: Vec::new(), faulty: Vec::new(), blocks: Vec::new(), forgotten: 0, notices, has_guard };
    let devices = random.random_range(2..=6);
    for device in 0..devices {
        fleet.start(device, format!("first-{device}"), 0);
    }
    if random.random_bool(0.3) {
        fleet.forgotten = 40;
        fleet.blocks = (0..fleet.forgotten).map(|_| fleet.pods[random.random_range(0..2)].clone()).collect();
    }
    let mut barred = (false, false);
    for step in 1..=60 {
        let device = if random.random_bool(0.3) { FAULTY } else { random.random_range(0..devices) };
        match random.random_range(0..10) {
            0 => fleet.start(device, fleet.pods[device].endpoint.to_string(), step),
            1 => fleet.start(device, format!("pod-{step}"), step),
            2 => fleet.blocks.push(fleet.pods[device].clone()),
            _ if fleet.blocks.is_empty() => {}
            _ => fleet.check(device, random.random_range(0..fleet.blocks.len()), step),
        }
        for engine in Judgement::of(&fleet.notices).faults.keys() {
            *(if fleet.faulty.contains(engine) { &mut barred.1 } else { &mut barred.0 }) = true;
        }
    }
    barred
}

#[test]
fn one_faulty_device_bars_no_healthy_engine() {
    #[expect(clippy::disallowed_methods, reason = "`make sim` asks for more seeds")]
    let seeds = 0..std::env::var("VERDICT_SEEDS").map_or(1000, |seeds| seeds.parse().unwrap());
    let mut found = 0;
    for seed in seeds.clone() {
        let (healthy, faulty) = play(seed, true);
        assert!(!healthy, "seed {seed}");
        found += u64::from(faulty);
    }
    assert!(found > seeds.end / 3, "the faulty device was found in {found} histories");
    assert!(seeds.into_iter().any(|seed| play(seed, false).0), "the histories need no guard");
}
