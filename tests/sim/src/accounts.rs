//! Operators set quotas, add and remove tenants and keys, grant, renew and release leases, and read the state. Every
//! call is recorded with its outcome and its time, for the invariants to check.

pub(crate) mod record;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use weft_histories::account::{Action, CallOutcome, SHARED_BLOCKS, Settings, Tag, Tenant, prefix, tag_of};
use weft_metadata_client::{MetadataClient, MetadataError};
use weft_transport::Fabric;
use weft_types::{ApiKey, KeyId, LeaseId, Name, OperatorAction, RequestId, TenantId, TenantSettings};

use self::record::{Record, Request};
use crate::event_log::EventLog;

/// Deadlines of calls: longer than an election, and shorter.
const DEADLINES: [Duration; 2] = [Duration::from_secs(3), Duration::from_millis(300)];

/// Number of tenants that may exist.
const TENANTS: usize = 2;

/// Number of keys that each tenant may have.
const KEYS: usize = 3;

/// Budgets of tenants in blocks: enough for a few leases.
const BUDGETS: std::ops::Range<u32> = 2..16;

/// Lifetimes of leases: some shorter than a run, and some longer.
const TTLS: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(4), Duration::from_secs(600)];

/// The operators, and the record of their calls.
#[derive(Debug)]
pub(crate) struct Accounts {
    operators: Vec<Operator>,
    record: Arc<Mutex<Record>>,
    tags: Tag,
}

/// An operator, who makes one call at a time.
#[derive(Debug)]
struct Operator {
    name: Name,
    client: MetadataClient,
    addr: SocketAddr,
    busy: Arc<AtomicBool>,
    event_log: Arc<EventLog>,
}

fn tenant(number: usize) -> TenantId {
    format!("tenant-{number}").parse().expect("a name")
}

/// Keys belong to a single tenant each, so that the history of each tenant can be checked separately.
fn key(tenant: usize, number: usize) -> KeyId {
    format!("key-{tenant}-{number}").parse().expect("a name")
}

impl Accounts {
    /// Creates operators, each with its own fabric, and an empty record.
    pub(crate) fn new(
        fabrics: Vec<(Name, Fabric)>,
        members: &[SocketAddr],
        random: &mut ChaCha8Rng,
        event_log: &Arc<EventLog>,
    ) -> Self {
        let operator = |(name, fabric): (Name, Fabric)| Operator {
            name,
            addr: fabric.local_addr(),
            client: MetadataClient::new(fabric, members.to_vec()).with_seed(random.random()),
            busy: Arc::default(),
            event_log: Arc::clone(event_log),
        };
        Self { operators: fabrics.into_iter().map(operator).collect(), record: Arc::default(), tags: 0 }
    }

    pub(crate) fn addrs(&self) -> impl Iterator<Item = SocketAddr> {
        self.operators.iter().map(|operator| operator.addr)
    }

    /// Whether no call is in flight.
    pub(crate) fn is_quiet(&self) -> bool {
        self.operators.iter().all(|operator| !operator.busy.load(Ordering::Relaxed))
    }

    /// Reads the record of all calls so far.
    pub(crate) fn record<T>(&self, look: impl FnOnce(&Record) -> T) -> T {
        look(&self.record.lock())
    }

    /// Has most of the idle operators start a call about the same tenant at the same time. Returns descriptions of the
    /// calls.
    pub(crate) fn ask(&mut self, random: &mut ChaCha8Rng) -> Vec<String> {
        let of = random.random_range(0..TENANTS);
        let free: Vec<usize> =
            (0..self.operators.len()).filter(|at| !self.operators[*at].busy.load(Ordering::Relaxed)).collect();
        let mut words = Vec::new();
        for at in free {
            if random.random_bool(0.2) {
                continue;
            }
            let name = self.operators[at].name.clone();
            let deadline = *DEADLINES.choose(random).expect("there are some");
            match self.choose(of, random) {
                Some((action, asked)) => {
                    words.push(format!("{name} asks: {asked} ({action:?})"));
                    let request = RequestId::new(random.random());
                    self.change(at, of, (action, asked), request, deadline);
                }
                None => {
                    words.push(format!("{name} looks at the accounts"));
                    self.look(at, deadline);
                }
            }
        }
        words
    }

    /// Draws a call; `None` stands for a read.
    fn choose(&mut self, of: usize, random: &mut ChaCha8Rng) -> Option<(Action, OperatorAction)> {
        let tenant = tenant(of);
        let ttl = *TTLS.choose(random).expect("there are some");
        let known = self.record.lock().leases_of(&tenant);
        let known = known.choose(random).copied();
        let key = key(of, random.random_range(0..KEYS));
        Some(match (random.random_range(0..100), known) {
            (0..12, _) => return None,
            (12..25, _) => {
                let settings =
                    Settings { weight: random.random_range(1..1000), lease_blocks_max: random.random_range(BUDGETS) };
                let Settings { weight, lease_blocks_max } = settings;
                let asked = TenantSettings { weight, lease_blocks_max, ..TenantSettings::default() };
                (Action::Put(settings), OperatorAction::PutTenant { tenant, settings: asked, unsalted: false })
            }
            (25..28, _) => (Action::Remove, OperatorAction::RemoveTenant { tenant }),
            (28..36, _) => {
                let hash = ApiKey::new(key.clone(), [0; 32]).hash();
                (Action::AddKey(key.clone()), OperatorAction::AddKey { tenant, key, hash })
            }
            (36..42, _) => (Action::RemoveKey(key.clone()), OperatorAction::RemoveKey { tenant, key }),
            (42..56, Some((tag, lease))) => (Action::Renew { tag, ttl }, OperatorAction::RenewLease { lease, ttl }),
            (56..64, Some((tag, lease))) => (Action::Release { tag }, OperatorAction::ReleaseLease { lease }),
            _ => {
                self.tags += 1;
                let tag = self.tags;
                let shared = random.random_range(0..1 << SHARED_BLOCKS);
                let prefix = prefix(tag, shared);
                (Action::Grant { tag, shared, ttl }, OperatorAction::GrantLease { tenant, prefix, ttl })
            }
        })
    }

    fn change(
        &self,
        at: usize,
        of: usize,
        (action, asked): (Action, OperatorAction),
        request: RequestId,
        deadline: Duration,
    ) {
        let Operator { name, client, busy, event_log, .. } = &self.operators[at];
        let by = name.clone();
        let client = client.clone();
        let busy = Arc::clone(busy);
        let record = Arc::clone(&self.record);
        let event_log = Arc::clone(event_log);
        busy.store(true, Ordering::Relaxed);
        tokio::spawn(async move {
            let began = record.lock().now();
            let operated = client.operate_as(request, asked, deadline).await;
            if let Err(MetadataError::Unavailable { .. }) = &operated {
                event_log.note(format_args!("{by} was not answered within {deadline:?}"));
            }
            record.lock().asked(Request { tenant: tenant(of), by, request, began, action }, operated);
            busy.store(false, Ordering::Relaxed);
        });
    }

    /// Reads the accounts from any member, as of the state that it has applied.
    fn look(&self, at: usize, deadline: Duration) {
        let Operator { client, busy, .. } = &self.operators[at];
        let client = client.clone();
        let busy = Arc::clone(busy);
        let record = Arc::clone(&self.record);
        busy.store(true, Ordering::Relaxed);
        tokio::spawn(async move {
            if let Ok(seen) = client.tenants(deadline).await {
                for tenant in (0..TENANTS).map(tenant) {
                    let status = seen.tenants.iter().find(|status| status.tenant == tenant);
                    let found = status.map(|status| Tenant {
                        settings: Settings::from(&status.settings),
                        keys: status.keys.iter().cloned().collect(),
                    });
                    record.lock().read_stale(tenant, CallOutcome::Tenant(found));
                }
            }
            if let Ok(seen) = client.leases(deadline).await {
                for tenant in (0..TENANTS).map(tenant) {
                    let its = seen.leases.iter().filter(|lease| lease.tenant == tenant);
                    let tags: BTreeSet<Tag> = its.map(|lease| tag_of(&lease.first)).collect();
                    record.lock().read_stale(tenant, CallOutcome::Leases(tags));
                }
            }
            busy.store(false, Ordering::Relaxed);
        });
    }
}

/// All tenants that may exist.
pub(crate) fn tenants() -> impl Iterator<Item = TenantId> {
    (0..TENANTS).map(tenant)
}

/// Tag and number of a known lease.
pub(crate) type Known = (Tag, LeaseId);
