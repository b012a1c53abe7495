//! A pool of four real tiers under seeded histories: engines store and load, tiers lodge blocks at each other, and
//! operators pin and clear. Transfers take any number of steps, and some fail. A seed repeats its run exactly.
//!
//! The messages between nodes are left out. `node/tests/node/lending.rs` has them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use weft_attach::SlotRef;
use weft_types::{BlockHash, Checksum, Owner, Tier};

use crate::{HitYield, HostTier, Reservation, TenantShare, Tenants};

const SLOTS: u32 = 32;
/// Hosts of the engines that get a request. The third is mostly idle, and the fourth has no engine.
const ENGINES: [usize; 9] = [0, 0, 0, 0, 1, 1, 1, 1, 2];
const HOSTS: usize = 4;
/// Slots that each tenant may have at a host.
const QUOTAS: [Option<usize>; 3] = [Some(5), Some(14), None];
const BLOCKS: u8 = 200;
const STEPS: usize = 2000;
const CHECKSUM: Checksum = Checksum::from_u64(0);

fn hash(number: u8) -> BlockHash {
    BlockHash::from_bytes([number; 32])
}

fn tenant_of(block: &BlockHash) -> usize {
    usize::from(block.as_bytes()[0]) % QUOTAS.len()
}

fn owner(tenant: usize) -> Owner {
    Owner::from_bytes([u8::try_from(tenant).unwrap() + 1; 8])
}

struct Host {
    tier: HostTier,
    /// Blocks that came as guests, and that no engine here has used since.
    guests: BTreeSet<BlockHash>,
}

impl Host {
    fn new() -> Self {
        let mut tenants = Tenants::default();
        for (tenant, slots) in QUOTAS.iter().enumerate() {
            let quota: BTreeMap<_, _> = slots.iter().map(|slots| (Tier::Host, *slots as u64)).collect();
            tenants.add(TenantShare { tenant: None, weight: 100, quota }, [owner(tenant)]);
        }
        let mut tier = HostTier::new(SLOTS, Box::new(HitYield::new(SLOTS)));
        tier.set_ready(SLOTS);
        tier.set_tenants(Arc::new(tenants), 1);
        Self { tier, guests: BTreeSet::new() }
    }

    fn own_blocks(&self) -> BTreeSet<BlockHash> {
        self.tier.blocks().filter(|block| !self.guests.contains(block)).collect()
    }

    /// An engine here needs a block, which is loaded, fetched or computed.
    fn serve(&mut self, block: &BlockHash) {
        let before = self.tier.held();
        if let Reservation::Granted(slot) = self.tier.reserve_for(owner(tenant_of(block)), block) {
            let after = self.tier.held();
            if after.evicted - after.over_quota > before.evicted - before.over_quota {
                assert_eq!(after.guests, 0, "a block of this host has made room before a guest");
            }
            self.tier.commit(slot, CHECKSUM).unwrap();
        }
        for pinned in self.tier.pin_leading(&[*block]) {
            self.tier.unpin(pinned.slot).unwrap();
            self.guests.remove(block);
        }
    }
}

/// Blocks that have been read at the borrower, and have slots at the lender.
struct Transfer {
    borrower: usize,
    lender: usize,
    blocks: Vec<(BlockHash, SlotRef)>,
}

struct Pool {
    hosts: Vec<Host>,
    transfers: Vec<Transfer>,
    pinned: Vec<BlockHash>,
    /// Blocks that no engine has computed since they were cleared.
    cleared: BTreeSet<BlockHash>,
    /// Blocks that engines have got from lenders.
    borrowed: usize,
}

impl Pool {
    fn request(&mut self, host: usize, block: &BlockHash) {
        let is_here = self.hosts[host].tier.contains(block);
        if let Some(source) = self.hosts.iter_mut().find(|peer| !is_here && peer.tier.contains(block)) {
            self.borrowed += usize::from(source.guests.contains(block));
            source.tier.cede(&block.index_key());
        }
        self.cleared.remove(block);
        self.hosts[host].serve(block);
    }

    fn begin_transfer(&mut self, borrower: usize, lender: usize) {
        let leaving = self.hosts[borrower].tier.to_lodge();
        let own = self.hosts[lender].own_blocks();
        let mut blocks = Vec::new();
        for candidate in leaving {
            let block = candidate.block;
            assert!(!self.hosts[borrower].guests.contains(&block), "a guest is passed on");
            let reservation = self.hosts[lender].tier.reserve_guest(candidate.owner, &block);
            let is_taken = !matches!(reservation, Reservation::Full | Reservation::Pending);
            self.hosts[borrower].tier.note_lodged(&[block], is_taken);
            if let Reservation::Granted(slot) = reservation {
                blocks.push((block, slot));
            }
        }
        assert_eq!(self.hosts[lender].own_blocks(), own, "a guest has replaced a block of the lender");
        self.transfers.push(Transfer { borrower, lender, blocks });
    }

    fn end_transfer(&mut self, number: usize, has_failed: bool) {
        let Transfer { borrower, lender, blocks } = self.transfers.swap_remove(number);
        for (block, slot) in blocks {
            if has_failed {
                self.hosts[lender].tier.abort(slot).unwrap();
                self.hosts[borrower].tier.note_lodged(&[block], false);
            } else {
                let Host { tier, guests } = &mut self.hosts[lender];
                tier.commit_pinned(slot, CHECKSUM).unwrap();
                tier.unpin(slot).unwrap();
                guests.insert(block);
                self.hosts[borrower].tier.cede(&block.index_key());
            }
        }
    }

    /// Pins a block in place of the oldest pin.
    fn pin(&mut self, block: BlockHash) {
        self.pinned.insert(0, block);
        self.pinned.truncate(4);
        for host in &mut self.hosts {
            host.tier.set_leased(Arc::new(self.pinned.iter().map(BlockHash::index_key).collect()));
            host.tier.review_leases(0..SLOTS as usize);
        }
    }

    fn clear(&mut self, block: BlockHash) {
        for host in &mut self.hosts {
            host.tier.remove(&block);
        }
        self.cleared.insert(block);
    }

    /// Which host has which pinned block.
    fn pinned_copies(&self) -> BTreeSet<(usize, BlockHash)> {
        let copies = (0..HOSTS).flat_map(|host| self.pinned.iter().map(move |block| (host, *block)));
        copies.filter(|(host, block)| self.hosts[*host].tier.contains(block)).collect()
    }

    fn step(&mut self, dice: &mut StdRng) {
        let block = hash(dice.random_range(0..BLOCKS));
        let engine = ENGINES[dice.random_range(0..ENGINES.len())];
        let in_flight = self.transfers.iter().flat_map(|transfer| &transfer.blocks).next().map(|(block, _)| *block);
        match dice.random_range(0..20) {
            0..10 => self.request(engine, &block),
            10..14 => self.begin_transfer(engine, (engine + dice.random_range(1..HOSTS)) % HOSTS),
            14..19 if self.transfers.is_empty() => {}
            14..19 => self.end_transfer(dice.random_range(0..self.transfers.len()), dice.random_bool(0.2)),
            _ if dice.random() => self.pin(in_flight.unwrap_or(block)),
            _ => self.clear(in_flight.unwrap_or(block)),
        }
    }

    fn check(&self, pinned_before: BTreeSet<(usize, BlockHash)>) {
        for (host, block) in pinned_before {
            let may_go = self.cleared.contains(&block) || !self.pinned.contains(&block);
            assert!(may_go || self.hosts[host].tier.contains(&block), "a pinned block is evicted");
        }
        for host in &self.hosts {
            let mut slots = [0; QUOTAS.len()];
            for block in host.tier.blocks() {
                assert!(!self.cleared.contains(&block), "a cleared block has returned");
                slots[tenant_of(&block)] += 1;
            }
            let is_within = |(slots, quota): (&usize, Option<usize>)| quota.is_none_or(|quota| *slots <= quota);
            assert!(slots.iter().zip(QUOTAS).all(is_within), "a quota is exceeded: {slots:?}");
        }
    }
}

/// Returns how many blocks came from lenders.
fn play(seed: u64) -> usize {
    let mut dice = StdRng::seed_from_u64(seed);
    let hosts = (0..HOSTS).map(|_| Host::new()).collect();
    let mut pool = Pool { hosts, transfers: Vec::new(), pinned: Vec::new(), cleared: BTreeSet::new(), borrowed: 0 };
    for _ in 0..STEPS {
        let pinned = pool.pinned_copies();
        pool.step(&mut dice);
        pool.check(pinned);
    }
    pool.borrowed
}

#[test]
fn quotas_pins_and_clears_hold_in_a_pool_and_no_block_circles() {
    #[expect(clippy::disallowed_methods, reason = "`make sim` asks for more seeds")]
    let seeds = std::env::var("POOL_SEEDS").map_or(100, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        let borrowed = std::panic::catch_unwind(|| play(seed)).unwrap_or_else(|_| panic!("seed {seed}"));
        assert!(borrowed > 0, "seed {seed}: no block came from a lender");
    }
}
