//! Sessions take turns on an engine. Mirrors make room for those that return, and not for those that have ended.

use std::collections::VecDeque;
use std::ops::Range;

use weft_types::{Checksum, Owner};

use super::*;
use crate::{DeviceId, HitYield, Reservation};

const SLOTS: u32 = 100;
const DEVICE_BLOCKS: usize = 40;

/// Each prompt is one block.
struct Engine {
    tier: HostTier,
    device: DeviceId,
    cached: VecDeque<BlockHash>,
    single_prompts: u32,
    write_backs: usize,
}

impl Engine {
    /// Device and memory are full of prompts that never return.
    fn full(slots: u32) -> Self {
        let mut tier = HostTier::new(slots, Box::new(HitYield::new(slots)));
        tier.set_ready(slots);
        let device = tier.add_device(DEVICE_BLOCKS, Box::new(drop)).unwrap();
        let mut engine = Self { tier, device, cached: VecDeque::new(), single_prompts: 0, write_backs: 0 };
        engine.rounds(0..0, 2 * slots as usize);
        engine
    }

    /// In each round, each session has a turn, and one prompt is new. Returns the sessions' misses, and all write-backs.
    fn rounds(&mut self, sessions: Range<u32>, rounds: usize) -> (usize, usize) {
        let mut misses = 0;
        for _ in 0..rounds {
            for session in sessions.clone() {
                misses += usize::from(!self.is_hit(session));
            }
            self.single_prompts += 1;
            self.is_hit(u32::MAX - self.single_prompts);
        }
        (misses, std::mem::take(&mut self.write_backs))
    }

    fn is_hit(&mut self, prompt: u32) -> bool {
        let block = BlockHash::from_bytes(std::array::from_fn(|at| prompt.to_le_bytes()[at % 4]));
        if self.cached.contains(&block) {
            self.tier.note_prompt(&[]);
            return true;
        }
        self.tier.note_prompt(&[block]);
        let pinned = self.tier.pin_leading(&[block]).pop();
        if self.cached.len() == DEVICE_BLOCKS {
            self.evict();
        }
        match pinned {
            Some(pinned) => self.tier.unpin(pinned.slot).unwrap(),
            None => self.store(&block),
        }
        if self.tier.wants_backing() {
            self.tier.back(self.device, Owner::NOBODY, &[block]);
        }
        self.cached.push_back(block);
        pinned.is_some()
    }

    fn evict(&mut self) {
        let block = self.cached.pop_front().unwrap();
        if self.tier.begin_write_back(&block) {
            self.store(&block);
            self.write_backs += 1;
        }
        self.tier.withdraw(self.device, &[block]);
    }

    fn store(&mut self, block: &BlockHash) {
        let Reservation::Granted(slot) = self.tier.reserve(block) else { panic!("no slot") };
        self.tier.commit(slot, Checksum::from_u64(0)).unwrap();
    }
}

#[test]
fn sessions_that_fit_into_memory_are_not_written_back() {
    let mut engine = Engine::full(SLOTS);
    engine.rounds(0..70, 4);
    assert_eq!(engine.rounds(0..70, 100), (0, 0));
    assert_eq!((engine.tier.held().on_device, engine.tier.needs_backing()), (0, false));
}

#[test]
fn sessions_that_need_the_device_too_hit_from_their_second_turn_on() {
    let mut engine = Engine::full(SLOTS);
    assert_eq!(engine.rounds(0..135, 1).0, 135);
    assert!((0..135).all(|session| engine.is_hit(session)));
}

#[test]
fn ample_memory_needs_the_device_only_while_that_makes_the_sessions_fit() {
    let mut engine = Engine::full(4 * SLOTS);
    for (sessions, is_needed) in [(0..425, true), (0..100, false), (0..425, true), (1000..1900, false)] {
        engine.rounds(sessions.clone(), 20);
        assert_eq!(engine.tier.wants_backing(), is_needed, "{sessions:?}");
        let (misses, write_backs) = engine.rounds(sessions.clone(), 5);
        assert_eq!((misses == 0, write_backs > 0), (sessions.len() < 440, is_needed), "{sessions:?}");
    }
}

#[test]
fn sessions_that_need_a_quarter_of_the_device_are_mostly_not_written_back() {
    let mut engine = Engine::full(SLOTS);
    engine.rounds(0..108, 4);
    let (misses, write_backs) = engine.rounds(0..108, 100);
    assert_eq!(misses, 0);
    assert!(write_backs < 108 * 100 / 2, "{write_backs}");
}

#[test]
fn the_horizon_moves_out_when_sessions_return_later() {
    let mut engine = Engine::full(SLOTS);
    engine.rounds(0..45, 100);
    engine.rounds(100..230, 3);
    assert_eq!(engine.rounds(100..230, 20).0, 0);
}
