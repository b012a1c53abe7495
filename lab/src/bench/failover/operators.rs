//! Operators that write in a loop: change a tenant's quota, grant a lease, release the oldest lease.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use weft_metadata_client::MetadataClient;
use weft_types::{ByteSize, IndexKey, LeaseId, Operated, OperatorAction, TenantId, TenantSettings, Tier};

use super::DEADLINE;
use super::ack_log::AckLog;
use super::acknowledged::Acknowledged;

/// Tenants per operator.
const TENANTS: usize = 8;
/// Leases that an operator holds before it releases the oldest.
const LEASES: usize = 64;
/// Blocks per lease.
const LEASE_BLOCKS: u32 = 16;
/// Time to live of a lease: longer than any run.
const TTL: Duration = Duration::from_secs(3600);

/// An operator, with one request in flight at a time.
pub(crate) struct Operator {
    client: MetadataClient,
    tenants: Vec<TenantId>,
    leases: VecDeque<LeaseId>,
    dice: ChaCha8Rng,
    acknowledged: Acknowledged,
}

impl Operator {
    pub(crate) fn new(client: MetadataClient, number: usize) -> Self {
        let tenant =
            |tenant| format!("tenant-{number}-{tenant}").parse().expect("letters, digits and dashes are a name");
        Self {
            client,
            tenants: (0..TENANTS).map(tenant).collect(),
            leases: VecDeque::new(),
            dice: ChaCha8Rng::seed_from_u64(number as u64),
            acknowledged: Acknowledged::default(),
        }
    }

    /// Runs until `stop` is cancelled. Returns what was acknowledged.
    pub(crate) async fn run(
        mut self,
        acks: Arc<AckLog>,
        place: usize,
        stop: CancellationToken,
    ) -> anyhow::Result<Acknowledged> {
        for turn in 0.. {
            if stop.is_cancelled() {
                break;
            }
            let begun = Instant::now();
            match turn % 3 {
                0 => self.put_tenant(turn).await?,
                1 => self.grant(turn).await?,
                _ if self.leases.len() > LEASES => self.release().await?,
                _ => continue,
            }
            acks.acknowledged(place, begun, Instant::now());
        }
        Ok(self.acknowledged)
    }

    async fn put_tenant(&mut self, turn: usize) -> anyhow::Result<()> {
        let tenant = self.tenant(turn);
        let quota = [(Tier::Host, ByteSize::from_mib(1 + turn as u64))].into();
        let settings = TenantSettings { quota, ..TenantSettings::default() };
        let action = OperatorAction::PutTenant { tenant: tenant.clone(), settings: settings.clone(), unsalted: false };
        match self.client.operate(action, DEADLINE).await? {
            Operated::Done => self.acknowledged.tenants.insert(tenant, settings),
            other => bail!("a tenant was answered {other:?}"),
        };
        Ok(())
    }

    async fn grant(&mut self, turn: usize) -> anyhow::Result<()> {
        // The tenant that was written just before.
        let tenant = self.tenant(turn - 1);
        let prefix = (0..LEASE_BLOCKS).map(|_| IndexKey::from_bytes(self.dice.random())).collect();
        let action = OperatorAction::GrantLease { tenant: tenant.clone(), prefix, ttl: TTL };
        match self.client.operate(action, DEADLINE).await? {
            Operated::Leased { lease, .. } => {
                self.acknowledged.leases.insert(lease, (tenant, LEASE_BLOCKS));
                self.leases.push_back(lease);
            }
            other => bail!("a lease was answered {other:?}"),
        }
        Ok(())
    }

    async fn release(&mut self) -> anyhow::Result<()> {
        let Some(lease) = self.leases.pop_front() else { return Ok(()) };
        self.client.operate(OperatorAction::ReleaseLease { lease }, DEADLINE).await?;
        self.acknowledged.leases.remove(&lease);
        self.acknowledged.released.insert(lease);
        Ok(())
    }

    fn tenant(&self, turn: usize) -> TenantId {
        self.tenants[turn / 3 % TENANTS].clone()
    }
}
