//! Model of a tenant's account, one call at a time: its settings, its keys, and its leases within the budget.
//!
//! A lease expires without a notification: it may be gone as soon as its time is over, but counts as present until an
//! observation shows otherwise. Log time runs no faster than the history's clock, so a lease that was granted by a call
//! that began at `t` lasts until `t + ttl` at least.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_types::{IndexKey, KeyId, LogTime, TenantSettings};

use crate::linear::{Model, Timed};

/// Identifies a lease by the first block of its prefix, which no other lease has.
pub type Tag = u32;

/// The other blocks of a prefix, which leases may share, as one bit each.
pub type Shared = u64;

/// Number of blocks that leases may share.
pub const SHARED_BLOCKS: u8 = 8;

/// A tenant's account.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Account {
    /// `None` if the tenant does not exist.
    tenant: Option<Tenant>,
    leases: BTreeMap<Tag, Lease>,
    /// Earliest time at which the last step can have happened.
    not_before: u64,
}

/// An existing tenant.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Tenant {
    /// Current settings.
    pub settings: Settings,
    /// Names of its API keys.
    pub keys: BTreeSet<KeyId>,
}

/// The settings that histories change.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Settings {
    /// The tenant's share when tenants compete.
    pub weight: u16,
    /// Most blocks that its leases may pin.
    pub lease_blocks_max: u32,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Lease {
    shared: Shared,
    /// End of the lease in log time, if an answer has said so.
    until: Option<LogTime>,
    /// Earliest time at which it can expire.
    ends_from: u64,
}

/// Kind of a call.
#[derive(Clone, Debug)]
pub enum Action {
    /// Creates the tenant or changes its settings.
    Put(Settings),
    /// Removes the tenant with its keys and leases.
    Remove,
    /// Adds an API key.
    AddKey(KeyId),
    /// Removes an API key.
    RemoveKey(KeyId),
    /// Grants a lease.
    Grant {
        /// Tag of the lease.
        tag: Tag,
        /// The other blocks of its prefix.
        shared: Shared,
        /// Time to live.
        ttl: Duration,
    },
    /// Renews a lease.
    Renew {
        /// Tag of the lease.
        tag: Tag,
        /// New time to live, from now on.
        ttl: Duration,
    },
    /// Releases a lease.
    Release {
        /// Tag of the lease.
        tag: Tag,
    },
    /// Reads the account.
    Read,
}

/// Outcome of a call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CallOutcome {
    /// The outcome is unknown.
    Unknown,
    /// The call succeeded.
    Done,
    /// The lease was granted or renewed until this time.
    Leased(LogTime),
    /// The call was refused.
    Refused,
    /// A read returned this tenant.
    Tenant(Option<Tenant>),
    /// A read returned exactly these leases.
    Leases(BTreeSet<Tag>),
}

/// A call and its outcome.
#[derive(Clone, Debug)]
pub struct Call {
    /// What was requested.
    pub action: Action,
    /// The outcome.
    pub answer: CallOutcome,
}

impl From<&TenantSettings> for Settings {
    fn from(settings: &TenantSettings) -> Self {
        Self { weight: settings.weight, lease_blocks_max: settings.lease_blocks_max }
    }
}

impl Account {
    fn pinned(&self) -> u32 {
        let shared = self.leases.values().fold(0, |shared, lease| shared | lease.shared);
        shared.count_ones() + u32::try_from(self.leases.len()).expect("few leases")
    }

    fn takes(&self, shared: Shared) -> bool {
        let Some(tenant) = &self.tenant else { return false };
        let known = self.leases.values().fold(0, |shared, lease| shared | lease.shared);
        self.pinned() + 1 + (shared & !known).count_ones() <= tenant.settings.lease_blocks_max
    }

    /// The account if this lease expired before `end`; `None` if it cannot have.
    fn without(&self, tag: Tag, end: u64) -> Option<Self> {
        let mut account = self.clone();
        let lease = account.leases.remove(&tag)?;
        account.not_before = account.not_before.max(lease.ends_from);
        (lease.ends_from <= end).then_some(account)
    }

    /// Every way in which just enough leases may have expired before `end` for a new lease to fit.
    fn making_room(&self, shared: Shared, end: u64) -> Vec<Self> {
        let by_leases = |one: &Self, other: &Self| one.leases.keys().cmp(other.leases.keys());
        let mut ways = Vec::new();
        // Each round ends one more lease. Its accounts are deduplicated, or every order of expiries would be tried.
        let mut accounts: Vec<Self> = self.tenant.iter().map(|_| self.clone()).collect();
        while !accounts.is_empty() {
            let mut fewer = Vec::new();
            for account in accounts {
                if account.takes(shared) {
                    ways.push(account);
                } else {
                    fewer.extend(account.leases.keys().filter_map(|tag| account.without(*tag, end)));
                }
            }
            fewer.sort_by(by_leases);
            fewer.dedup();
            accounts = fewer;
        }
        ways.sort_by(by_leases);
        ways
    }

    fn change_tenant(&self, change: impl FnOnce(&mut Tenant) -> bool) -> Vec<Self> {
        let mut account = self.clone();
        let changed = account.tenant.as_mut().is_some_and(change);
        changed.then_some(account).into_iter().collect()
    }
}

impl Model for Account {
    type State = Self;
    type Call = Call;

    fn step(state: &Self, timed: &Timed<Call>) -> Vec<Self> {
        let end = timed.ended.unwrap_or(u64::MAX);
        if end < state.not_before {
            return Vec::new();
        }
        let Call { action, answer } = &timed.call;
        match answer {
            CallOutcome::Refused => refuse(state, action, end),
            CallOutcome::Tenant(seen) if *seen == state.tenant => vec![state.clone()],
            CallOutcome::Leases(seen) => see(state, seen, end).into_iter().collect(),
            CallOutcome::Tenant(_) => Vec::new(),
            CallOutcome::Unknown | CallOutcome::Done => happen(state, action, None, (timed.began, end)),
            CallOutcome::Leased(until) => happen(state, action, Some(*until), (timed.began, end)),
        }
    }
}

/// Possible states after a call that succeeded.
fn happen(state: &Account, action: &Action, until: Option<LogTime>, (began, end): (u64, u64)) -> Vec<Account> {
    let last = |ttl: Duration| began + micros(ttl);
    match action {
        Action::Put(settings) => {
            let keys = state.tenant.as_ref().map(|tenant| tenant.keys.clone()).unwrap_or_default();
            vec![Account { tenant: Some(Tenant { settings: *settings, keys }), ..state.clone() }]
        }
        Action::Remove if state.tenant.is_some() => {
            vec![Account { not_before: state.not_before, ..Account::default() }]
        }
        Action::AddKey(key) => state.change_tenant(|tenant| tenant.keys.insert(key.clone())),
        Action::RemoveKey(key) => state.change_tenant(|tenant| tenant.keys.remove(key)),
        Action::Grant { tag, shared, ttl } => {
            let granted = Lease { shared: *shared, until, ends_from: last(*ttl) };
            let mut ways = state.making_room(*shared, end);
            for account in &mut ways {
                _ = account.leases.insert(*tag, granted.clone());
            }
            ways
        }
        Action::Renew { tag, ttl } => {
            let mut account = state.clone();
            let Some(lease) = account.leases.get_mut(tag) else { return Vec::new() };
            if until.is_some() && until < lease.until {
                return Vec::new();
            }
            lease.until = until.or(lease.until);
            lease.ends_from = lease.ends_from.max(last(*ttl));
            vec![account]
        }
        Action::Release { tag } => {
            let mut account = state.clone();
            account.leases.remove(tag).map(|_| account).into_iter().collect()
        }
        Action::Remove | Action::Read => Vec::new(),
    }
}

/// Possible states after a call that was refused. There are none if there was no reason to refuse it.
fn refuse(state: &Account, action: &Action, end: u64) -> Vec<Account> {
    let has = |key| state.tenant.as_ref().map(|tenant| tenant.keys.contains(key));
    let rightly = match action {
        Action::Put(_) | Action::Read => false,
        Action::Remove => state.tenant.is_none(),
        Action::AddKey(key) => has(key) != Some(false),
        Action::RemoveKey(key) => has(key) != Some(true),
        Action::Grant { shared, .. } => !state.takes(*shared),
        Action::Renew { tag, .. } | Action::Release { tag } if state.leases.contains_key(tag) => {
            return state.without(*tag, end).into_iter().collect();
        }
        Action::Renew { .. } | Action::Release { .. } => true,
    };
    if rightly { vec![state.clone()] } else { Vec::new() }
}

fn see(state: &Account, seen: &BTreeSet<Tag>, end: u64) -> Option<Account> {
    if !seen.iter().all(|tag| state.leases.contains_key(tag)) {
        return None;
    }
    let mut gone = state.leases.keys().filter(|tag| !seen.contains(tag));
    gone.try_fold(state.clone(), |account, tag| account.without(*tag, end))
}

/// The blocks of a lease's prefix.
#[must_use]
pub fn prefix(tag: Tag, shared: Shared) -> Vec<IndexKey> {
    let mut first = [0xee; 16];
    first[..4].copy_from_slice(&tag.to_le_bytes());
    let shared = (0..SHARED_BLOCKS).filter(|bit| shared & (1 << bit) > 0).map(|bit| IndexKey::from_bytes([bit; 16]));
    std::iter::once(IndexKey::from_bytes(first)).chain(shared).collect()
}

/// The tag of the lease that has this first block.
#[must_use]
pub fn tag_of(first: &IndexKey) -> Tag {
    let bytes = first.as_bytes();
    Tag::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
}

/// Converts a duration to the time unit of histories.
///
/// # Panics
/// The duration is over half a million years.
#[must_use]
pub fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).expect("a run is shorter")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::linear::{Refused, check};

    const SECOND: u64 = 1_000_000;
    const TTL: Duration = Duration::from_secs(10);

    fn put(lease_blocks_max: u32) -> (Action, CallOutcome) {
        (Action::Put(Settings { weight: 1, lease_blocks_max }), CallOutcome::Done)
    }

    fn grant(tag: Tag, shared: Shared) -> Action {
        Action::Grant { tag, shared, ttl: TTL }
    }

    fn leased(second: u64) -> CallOutcome {
        CallOutcome::Leased(LogTime::from_micros(second * SECOND))
    }

    fn leases(tags: &[Tag]) -> (Action, CallOutcome) {
        (Action::Read, CallOutcome::Leases(tags.iter().copied().collect()))
    }

    /// Checks a history of calls, with the seconds of their beginning and end; 0 for no end.
    fn accepts(history: &[((Action, CallOutcome), u64, u64)]) -> bool {
        let timed = |((action, answer), began, ended): &((Action, CallOutcome), u64, u64)| {
            let call = Call { action: action.clone(), answer: answer.clone() };
            Timed { call, began: began * SECOND, ended: (*ended > 0).then_some(ended * SECOND) }
        };
        let history: Vec<_> = history.iter().map(timed).collect();
        match check::<Account>(Account::default(), &history) {
            Ok(()) => true,
            Err(Refused::NotLinearisable { .. }) => false,
            Err(Refused::Undecided) => panic!("so short a history is decided"),
        }
    }

    #[test]
    fn concurrent_grants_must_have_a_sequential_order() {
        let base = (put(3), 1, 2);
        let one = grant(1, 0b01);
        let two = grant(2, 0b10);
        let granted = |action: &Action| (action.clone(), leased(13));
        assert!(accepts(&[base.clone(), (granted(&one), 3, 5), ((two.clone(), CallOutcome::Refused), 3, 5)]));
        assert!(!accepts(&[base.clone(), (granted(&one), 3, 5), (granted(&two), 3, 5)]), "only one of them fits");
        let shares = grant(2, 0b01);
        assert!(!accepts(&[(put(2), 1, 2), (granted(&one), 3, 5), (granted(&shares), 3, 5)]));
        assert!(
            accepts(&[base.clone(), (granted(&one), 3, 5), (granted(&shares), 3, 5)]),
            "a shared block counts once"
        );
        assert!(!accepts(&[base.clone(), ((one.clone(), CallOutcome::Refused), 3, 5)]), "refused without a reason");
        let raised = (put(9), 3, 5);
        assert!(
            accepts(&[base.clone(), raised, (granted(&one), 3, 5), (granted(&two), 3, 5)]),
            "the budget may have been raised first"
        );
        let lost = [base, (put(1), 3, 4), (granted(&one), 5, 6)];
        assert!(!accepts(&lost), "the lower budget was forgotten");
    }

    #[test]
    fn a_lease_lasts_for_its_whole_ttl_and_may_then_expire() {
        let base = [(put(9), 1, 1), ((grant(1, 1), leased(12)), 2, 3)];
        let with = |more: &[((Action, CallOutcome), u64, u64)]| accepts(&[&base[..], more].concat());
        let renew = |second| ((Action::Renew { tag: 1, ttl: TTL }, leased(second)), 8, 9);
        assert!(with(&[(leases(&[1]), 11, 11)]) && with(&[(leases(&[1]), 30, 30)]), "it may outlive its ttl");
        assert!(!with(&[(leases(&[]), 11, 11)]), "it expired too early");
        assert!(with(&[(leases(&[]), 12, 12)]));
        assert!(!with(&[(leases(&[]), 13, 13), (leases(&[1]), 14, 14)]), "an expired lease must not come back");
        assert!(!with(&[renew(18), (leases(&[]), 13, 13)]), "the renewal was lost");
        assert!(with(&[renew(18), (leases(&[]), 19, 19)]));
        assert!(!with(&[renew(11)]), "renewed to an earlier end");
        let release = |answer| (Action::Release { tag: 1 }, answer);
        assert!(!with(&[(release(CallOutcome::Refused), 4, 5)]) && with(&[(release(CallOutcome::Refused), 14, 15)]));
        assert!(!with(&[(release(CallOutcome::Done), 4, 5), (release(CallOutcome::Done), 6, 7)]), "released twice");
        assert!(!with(&[(release(CallOutcome::Done), 4, 5), (leases(&[1]), 6, 7)]), "a release was lost");
        let full = [(put(2), 4, 4), ((grant(2, 2), leased(15)), 5, 6)];
        assert!(!with(&full));
        assert!(
            with(&[(put(2), 4, 4), ((grant(2, 2), leased(23)), 13, 14), (leases(&[2]), 15, 15)]),
            "the first lease has expired"
        );
        assert!(!with(&[(put(2), 4, 4), ((grant(2, 2), leased(23)), 13, 14), (leases(&[1, 2]), 15, 15)]));
    }

    #[test]
    fn a_call_that_timed_out_may_have_happened_once() {
        let base = [(put(9), 1, 1), ((grant(1, 1), CallOutcome::Unknown), 2, 0)];
        let with = |more: &[((Action, CallOutcome), u64, u64)]| accepts(&[&base[..], more].concat());
        assert!(with(&[(leases(&[]), 3, 3), (leases(&[1]), 4, 4), (leases(&[]), 12, 12)]));
        assert!(with(&[(leases(&[]), 50, 50)]));
        assert!(!with(&[(leases(&[1]), 4, 4), (leases(&[]), 11, 11)]));
        assert!(!with(&[(leases(&[1]), 4, 4), (leases(&[]), 12, 12), (leases(&[1]), 13, 13)]));
    }

    #[test]
    fn reads_return_the_last_keys_and_settings() {
        let key: KeyId = "a".parse().unwrap();
        let seen = |lease_blocks_max, keys: &[&KeyId]| {
            let settings = Settings { weight: 1, lease_blocks_max };
            let tenant = Tenant { settings, keys: keys.iter().copied().cloned().collect() };
            (Action::Read, CallOutcome::Tenant(Some(tenant)))
        };
        let add = (Action::AddKey(key.clone()), CallOutcome::Done);
        let history = [(put(5), 1, 1), (add.clone(), 2, 3), (seen(5, &[&key]), 4, 4)];
        assert!(accepts(&history));
        assert!(!accepts(&[(put(5), 1, 1), (add.clone(), 2, 3), (seen(5, &[]), 4, 4)]), "a key was lost");
        assert!(!accepts(&[(put(5), 1, 1), (add.clone(), 2, 3), (add, 4, 5)]), "the same key twice");
        assert!(!accepts(&[(put(5), 1, 1), (put(6), 2, 3), (seen(5, &[]), 4, 4)]), "a stale read");
        assert!(accepts(&[(put(5), 1, 1), (put(6), 2, 0), (seen(5, &[]), 4, 4), (seen(6, &[]), 5, 5)]));
        let gone = (Action::Read, CallOutcome::Tenant(None));
        assert!(!accepts(&[(put(5), 1, 1), (gone.clone(), 4, 4)]), "a tenant was lost");
        assert!(accepts(&[(put(5), 1, 1), ((Action::Remove, CallOutcome::Done), 2, 3), (gone, 4, 4)]));
    }
}
