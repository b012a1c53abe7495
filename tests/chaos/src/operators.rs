//! Operators set budgets, and grant, renew and release leases while faults happen. They record every call with its
//! answer and its time. In the end, the state of every member is read.
//!
//! Tenants are independent, so the history of each is checked separately. All operators work on the same tenant at a
//! time, so that their calls overlap, and go on to the next one before its history is too long to be checked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use weft_histories::account::{
    Action, Call, CallOutcome, SHARED_BLOCKS, Settings, Shared, Tag, Tenant, micros, prefix, tag_of,
};
use weft_histories::linear::Timed;
use weft_metadata_client::{MetadataClient, MetadataError};
use weft_metadata_proto::v1::{LeasesResponse, TenantsResponse};
use weft_types::{LeaseId, Operated, OperatorAction, TenantId, TenantSettings};

/// Number of calls about one tenant before operators go on to the next.
const CALLS_A_TENANT: usize = 30;
/// Longest pause between two calls of an operator.
const PAUSE_MAX: Duration = Duration::from_millis(400);
/// Deadlines of calls: longer than an election, and shorter.
const DEADLINES: [Duration; 3] = [Duration::from_secs(4), Duration::from_secs(4), Duration::from_millis(300)];
/// Lifetimes of leases: some outlast the run, and some end during it.
const TTLS: [Duration; 3] = [Duration::from_secs(3600), Duration::from_secs(3600), Duration::from_secs(3)];
/// Budgets of tenants in blocks: enough for a few leases.
const BUDGETS: std::ops::Range<u32> = 4..16;

/// Recorded calls by tenant.
pub(crate) type Histories = BTreeMap<TenantId, Vec<Timed<Call>>>;

/// The running operators.
#[derive(Debug)]
pub(crate) struct Operators {
    shared: Arc<Record>,
    working: Vec<JoinHandle<()>>,
}

#[derive(Debug)]
struct Record {
    since: Instant,
    calls: AtomicUsize,
    tags: AtomicUsize,
    stop: AtomicBool,
    recorded: Mutex<Recorded>,
}

#[derive(Debug, Default)]
struct Recorded {
    histories: Histories,
    /// Leases that were granted, and are not known to have ended.
    leases: BTreeMap<TenantId, Vec<(Tag, LeaseId)>>,
}

impl Operators {
    /// Starts one operator for each client.
    #[must_use]
    pub(crate) fn start(clients: Vec<MetadataClient>, seed: u64) -> Self {
        let shared = Arc::new(Record {
            since: Instant::now(),
            calls: AtomicUsize::new(0),
            tags: AtomicUsize::new(0),
            stop: AtomicBool::new(false),
            recorded: Mutex::default(),
        });
        let work = |(number, client): (u64, MetadataClient)| {
            let dice = ChaCha8Rng::seed_from_u64(seed.wrapping_mul(31).wrapping_add(number));
            tokio::spawn(work(Arc::clone(&shared), client, dice))
        };
        let working = (0..).zip(clients).map(work).collect();
        Self { shared, working }
    }

    /// Waits for the last answers, and returns the histories, to which the final state of the members is added later.
    ///
    /// # Errors
    /// An operator panicked.
    pub(crate) async fn finish(self) -> Result<Finished> {
        self.shared.stop.store(true, Ordering::Relaxed);
        for operator in self.working {
            operator.await.context("an operator panicked")?;
        }
        let histories = std::mem::take(&mut self.shared.recorded.lock().histories);
        Ok(Finished { since: self.shared.since, histories })
    }
}

/// The histories after the last call of the operators.
#[derive(Debug)]
pub(crate) struct Finished {
    since: Instant,
    /// Calls by tenant, with what was read back so far.
    pub(crate) histories: Histories,
}

impl Finished {
    /// Current time on the clock of the histories, which is after all recorded calls.
    #[must_use]
    pub(crate) fn now(&self) -> u64 {
        micros(self.since.elapsed())
    }

    /// Adds to every tenant's history what a member answered between two moments.
    pub(crate) fn read_back(&mut self, (began, ended): (u64, u64), tenants: &TenantsResponse, leases: &LeasesResponse) {
        for (tenant, history) in &mut self.histories {
            for answer in [found(tenant, tenants), held(tenant, leases)] {
                history.push(Timed { call: Call { action: Action::Read, answer }, began, ended: Some(ended) });
            }
        }
    }
}

fn found(tenant: &TenantId, tenants: &TenantsResponse) -> CallOutcome {
    let status = tenants.tenants.iter().find(|status| status.tenant == *tenant);
    CallOutcome::Tenant(status.map(|status| Tenant {
        settings: Settings::from(&status.settings),
        keys: status.keys.iter().cloned().collect(),
    }))
}

fn held(tenant: &TenantId, leases: &LeasesResponse) -> CallOutcome {
    let mut tags = BTreeSet::new();
    for lease in leases.leases.iter().filter(|lease| lease.tenant == *tenant) {
        // All requested leases have different first blocks, so a repeated one stands for a lease that nobody requested.
        if !tags.insert(tag_of(&lease.first)) {
            tags.insert(Tag::MAX);
        }
    }
    CallOutcome::Leases(tags)
}

async fn work(record: Arc<Record>, client: MetadataClient, mut dice: ChaCha8Rng) {
    while !record.stop.load(Ordering::Relaxed) {
        let call = record.calls.fetch_add(1, Ordering::Relaxed);
        let tenant: TenantId =
            format!("tenant-{}", call / CALLS_A_TENANT).parse().expect("letters and digits are a name");
        let known = record.recorded.lock().leases.get(&tenant).cloned().unwrap_or_default();
        let known = known.choose(&mut dice).copied();
        // The first call has to create the tenant.
        let first = call.is_multiple_of(CALLS_A_TENANT);
        let (action, asked) = if first { put(&tenant, &mut dice) } else { record.choose(&tenant, known, &mut dice) };
        let deadline = *DEADLINES.choose(&mut dice).expect("there are some");
        let began = micros(record.since.elapsed());
        let answer = client.operate(asked, deadline).await;
        record.note(tenant, action, began, answer);
        sleep(dice.random_range(Duration::ZERO..PAUSE_MAX)).await;
    }
}

impl Record {
    fn choose(
        &self,
        tenant: &TenantId,
        known: Option<(Tag, LeaseId)>,
        dice: &mut ChaCha8Rng,
    ) -> (Action, OperatorAction) {
        let tenant = tenant.clone();
        let ttl = *TTLS.choose(dice).expect("there are some");
        match (dice.random_range(0..100), known) {
            (0..25, _) => put(&tenant, dice),
            (25..28, _) => (Action::Remove, OperatorAction::RemoveTenant { tenant }),
            (28..45, Some((tag, lease))) => (Action::Renew { tag, ttl }, OperatorAction::RenewLease { lease, ttl }),
            (45..60, Some((tag, lease))) => (Action::Release { tag }, OperatorAction::ReleaseLease { lease }),
            _ => {
                let tag = Tag::try_from(self.tags.fetch_add(1, Ordering::Relaxed)).expect("few leases");
                let shared: Shared = dice.random_range(0..1 << SHARED_BLOCKS);
                let prefix = prefix(tag, shared);
                (Action::Grant { tag, shared, ttl }, OperatorAction::GrantLease { tenant, prefix, ttl })
            }
        }
    }

    fn note(&self, tenant: TenantId, action: Action, began: u64, operated: Result<Operated, MetadataError>) {
        let ended = micros(self.since.elapsed());
        let answer = match &operated {
            Ok(Operated::Leased { until, .. }) => CallOutcome::Leased(*until),
            Ok(_) => CallOutcome::Done,
            Err(MetadataError::Refused(_)) => CallOutcome::Refused,
            Err(_) => CallOutcome::Unknown,
        };
        let mut recorded = self.recorded.lock();
        let leases = recorded.leases.entry(tenant.clone()).or_default();
        match (&action, &operated) {
            (Action::Grant { tag, .. }, Ok(Operated::Leased { lease, .. })) => leases.push((*tag, *lease)),
            (Action::Release { tag }, _) | (Action::Renew { tag, .. }, Err(_)) => leases.retain(|(it, _)| it != tag),
            _ => {}
        }
        let ended = (answer != CallOutcome::Unknown).then_some(ended);
        let call = Timed { call: Call { action, answer }, began, ended };
        recorded.histories.entry(tenant).or_default().push(call);
    }
}

fn put(tenant: &TenantId, dice: &mut ChaCha8Rng) -> (Action, OperatorAction) {
    let weight = dice.random_range(1..1000);
    let lease_blocks_max = dice.random_range(BUDGETS);
    let settings = TenantSettings { weight, lease_blocks_max, ..TenantSettings::default() };
    let action = Action::Put(Settings::from(&settings));
    (action, OperatorAction::PutTenant { tenant: tenant.clone(), settings, unsalted: false })
}
