//! Decides which identity, if any, inherits the blocks that engines without an identity have stored under a contract
//! (docs/adr/0048). The heir hashes with the contract's own revision, and any other engine with its digest.
//!
//! ```text
//!   survey: this node, all others, the bucket ─► no such blocks anywhere ─► nobody inherits, for good
//!                                             └► claim: the bucket, the first node, all others ─► heir
//! ```
//!
//! Blocks under a [`former`] digest are inherited by the same claims, on records of their own.
//!
//! # Invariants
//! - each node, and the bucket, accepts one claim per contract, and stores it before it answers;
//! - an identity becomes the heir only if all of them have accepted its claim;
//! - without all answers, no new heir is named, and nothing is settled for good: the next engine asks again.

mod file;
mod former;
mod layout;
mod peers;
mod record;

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout_at};
use weft_attach::{Identify, Identity};
use weft_types::{ContractId, EndpointId, ModelKey, NodeSpec};

use self::file::HeirFile;
pub use self::layout::{AskLayout, LayoutRequest, UsedLayout};
pub(crate) use self::peers::HeirPeers;
pub use self::peers::{AskHeir, HeirRequest};
pub use self::record::HeirRecord;
use crate::disk::Phase;
use crate::known_contracts::KnownContracts;
use crate::tiers::Tiers;

/// Longest wait for the survey, and again for the claim. Each takes a few round trips and syncs.
const STEP_WITHIN: Duration = Duration::from_secs(2);

/// Interval for checking whether the disk tier has been opened.
const OPENED_PAUSE: Duration = Duration::from_millis(20);

/// A record, or why it is unknown.
type Answer = Result<HeirRecord, String>;

/// What an engine inherits. Its ranks share it, so that all get the same answer, even one that was given in doubt.
pub(crate) type Decision = OnceCell<Inheritance>;

/// With which revision an engine hashes its blocks, if not with its digest.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Inheritance {
    /// With that of its contract.
    pub(crate) is_heir: bool,
    /// Else with this former digest.
    pub(crate) digest: Option<String>,
}

/// An engine, its contract and its digest.
type Claimant = (EndpointId, ContractId, String);

/// This node's part in naming heirs.
#[derive(Debug)]
pub(crate) struct Heirs {
    file: HeirFile,
    contracts: Arc<KnownContracts>,
    tiers: Tiers,
    /// `None` without `metadata`.
    peers: Option<HeirPeers>,
    /// Each session keeps at most one alive.
    decisions: Mutex<HashMap<Claimant, Weak<Decision>>>,
}

/// What several answers amount to.
struct Tally {
    record: HeirRecord,
    /// Why an answer is missing.
    doubt: Option<String>,
}

impl Tally {
    fn of(answers: impl IntoIterator<Item = Answer>) -> Self {
        let mut tally = Self { record: HeirRecord::Unused, doubt: None };
        for answer in answers {
            match answer {
                Ok(record) => tally.record = tally.record.merge(record),
                Err(error) => tally.doubt = Some(error),
            }
        }
        tally
    }

    fn certain(self) -> Answer {
        self.doubt.map_or(Ok(self.record), Err)
    }
}

impl Heirs {
    pub(crate) fn open(
        state_dir: &Path,
        contracts: Arc<KnownContracts>,
        tiers: Tiers,
        peers: Option<HeirPeers>,
    ) -> Arc<Self> {
        Arc::new(Self { file: HeirFile::open(state_dir), contracts, tiers, peers, decisions: Mutex::default() })
    }

    /// What an engine with this model key inherits. Its other ranks get the same answer while the [`Decision`] is kept.
    pub(crate) async fn decide(
        &self,
        endpoint: &EndpointId,
        key: &ModelKey,
        request: &Identify,
    ) -> (Inheritance, Arc<Decision>) {
        let Identity { digest, may_inherit, .. } = &request.identity;
        let contract = former::record_of(key, &key.revision);
        let may_claim = *may_inherit && request.inherits != Some(false);
        let has_inherited = may_claim && request.inherits == Some(true);
        let decision = match may_inherit {
            true => self.decision((endpoint.clone(), contract, digest.clone())),
            false => Arc::default(),
        };
        let in_doubt = |error: String| {
            tracing::warn!(%endpoint, %contract, error,
                "cannot tell whether an engine inherits blocks of an earlier release: it does not until it is restarted");
        };
        let decided = decision.get_or_init(|| async {
            let inherited = match self.inherited_digest(key, request).await {
                Ok(inherited) => inherited,
                Err(_) if self.is_recorded_heir(contract, digest).await => None,
                Err(error) => {
                    in_doubt(error);
                    return Inheritance::default();
                }
            };
            let name = inherited.as_ref().unwrap_or(digest);
            let is_heir = match self.settle(contract, may_claim.then_some(name), has_inherited).await {
                Ok(record) => may_claim && record == HeirRecord::Heir(name.clone()),
                Err(error) if may_claim && !has_inherited => {
                    in_doubt(error);
                    false
                }
                Err(_) => has_inherited,
            };
            Inheritance { is_heir, digest: inherited }
        });
        let Inheritance { is_heir, digest } = decided.await.clone();
        let digest = if request.inherits.is_some() { former::in_use(request) } else { digest };
        (Inheritance { is_heir: is_heir && may_claim, digest }, decision)
    }

    async fn is_recorded_heir(&self, contract: ContractId, digest: &str) -> bool {
        let record = in_time(Instant::now() + STEP_WITHIN, "state_dir", self.file.get(contract)).await;
        record == Ok(Some(HeirRecord::Heir(digest.to_owned())))
    }

    /// This node's record, after it has considered the claim in the request.
    pub(crate) async fn answer(&self, request: &HeirRequest) -> Answer {
        self.answer_by(request, Instant::now() + STEP_WITHIN).await
    }

    async fn answer_by(&self, request: &HeirRequest, until: Instant) -> Answer {
        let Some(digest) = &request.claim else {
            return in_time(until, "the disk", self.own_record(request.contract)).await;
        };
        Identity::check_digest(digest).map_err(|error| error.to_string())?;
        let accept = |record: HeirRecord| if record.is_open() { HeirRecord::Claimed(digest.clone()) } else { record };
        in_time(until, "state_dir", self.file.update(request.contract, accept)).await
    }

    fn decision(&self, claimant: Claimant) -> Arc<Decision> {
        let mut decisions = self.decisions.lock();
        decisions.retain(|_, decision| decision.strong_count() > 0);
        let decision = decisions.get(&claimant).and_then(Weak::upgrade).unwrap_or_default();
        decisions.insert(claimant, Arc::downgrade(&decision));
        decision
    }

    /// Finds out who inherits, and makes that the digest `claim` if it is still possible.
    async fn settle(&self, contract: ContractId, claim: Option<&str>, has_inherited: bool) -> Answer {
        let until = Instant::now() + STEP_WITHIN;
        // Recorded now: the blocks that this engine stores would later look like those of one without an identity.
        let own = async {
            let found = match has_inherited {
                true => HeirRecord::Unclaimed,
                false => self.own_record(contract).await?,
            };
            self.file.update(contract, |record| record.merge(found)).await
        };
        let own = in_time(until, "the disk", own).await?;
        if own == HeirRecord::Nobody || (claim.is_none() && own != HeirRecord::Unused) {
            return Ok(own);
        }
        let (nodes, survey) = self.survey(contract, own, until).await;
        let until = Instant::now() + STEP_WITHIN;
        let may_claim = claim.is_some() && (survey.record.is_open() || survey.record.digest() == claim);
        let found = match survey.record {
            HeirRecord::Unused => {
                survey.certain()?;
                self.propose_to_bucket(contract, HeirRecord::Nobody, until).await?
            }
            HeirRecord::Unclaimed | HeirRecord::Claimed(_) if may_claim => {
                survey.certain()?;
                self.claim(contract, claim.unwrap_or_default(), &nodes, until).await?
            }
            record => record,
        };
        in_time(until, "state_dir", self.file.update(contract, |record| record.merge(found))).await
    }

    /// Reads the records of all nodes and of the bucket. Also returns the nodes.
    async fn read_records(&self, contract: ContractId, until: Instant) -> (Vec<NodeSpec>, Vec<Answer>) {
        let of_nodes = async {
            let Some(peers) = &self.peers else { return (Vec::new(), Vec::new()) };
            match peers.nodes(until).await {
                Ok(nodes) => {
                    let answers = self.ask(&nodes, &HeirRequest { contract, claim: None }, until).await;
                    (nodes, answers)
                }
                Err(error) => (Vec::new(), vec![Err(error)]),
            }
        };
        let of_bucket = in_time(until, "the bucket", self.bucket_record(contract));
        let ((nodes, mut answers), of_bucket) = tokio::join!(of_nodes, of_bucket);
        answers.push(of_bucket);
        (nodes, answers)
    }

    /// What those records amount to, with this node's own and with what the bucket has.
    async fn survey(&self, contract: ContractId, own: HeirRecord, until: Instant) -> (Vec<NodeSpec>, Tally) {
        let (nodes, mut answers) = self.read_records(contract, until).await;
        answers.push(Ok(own));
        // Only as a last resort, since it takes minutes to list a large bucket.
        if let Some(objects) = &self.tiers.objects
            && answers.iter().all(|answer| *answer == Ok(HeirRecord::Unused))
        {
            answers.push(in_time(until, "the bucket", objects.has_contract(contract)).await.map(evidence));
        }
        (nodes, Tally::of(answers))
    }

    /// Has all accept a claim. Rivals ask in the same order, so that the loser stops before anybody has accepted its
    /// claim, which would cancel the winner's.
    async fn claim(&self, contract: ContractId, digest: &str, mut nodes: &[NodeSpec], until: Instant) -> Answer {
        let request = HeirRequest { contract, claim: Some(digest.to_owned()) };
        let mut record = HeirRecord::Unclaimed;
        if self.tiers.objects.is_some() {
            record = self.propose_to_bucket(contract, HeirRecord::Claimed(digest.to_owned()), until).await?;
        }
        // Nodes of earlier releases leave it open.
        while record.is_open()
            && let Some(first) = nodes.split_off(..1)
        {
            record = Tally::of(self.ask(first, &request, until).await).certain()?;
        }
        if !record.is_open() && record.digest() != Some(digest) {
            return Ok(record);
        }
        let mut answers = self.ask(nodes, &request, until).await;
        answers.extend([Ok(record), self.answer_by(&request, until).await]);
        Ok(match Tally::of(answers).certain()? {
            HeirRecord::Claimed(accepted) if accepted == digest => HeirRecord::Heir(accepted),
            record => record,
        })
    }

    /// Asks nodes at the same time. This one may be among them.
    async fn ask(&self, nodes: &[NodeSpec], request: &HeirRequest, until: Instant) -> Vec<Answer> {
        let answers = nodes.iter().map(|node| async move {
            match self.peers.as_ref().filter(|peers| peers.0.me != node.id) {
                Some(peers) => peers.ask(node, request, until).await,
                None => self.answer_by(request, until).await,
            }
        });
        join_all(answers).await
    }

    /// The stored record, together with this node's evidence of engines without an identity.
    async fn own_record(&self, contract: ContractId) -> Answer {
        let is_used = self.contracts.is_used_without_identity(contract) || self.contracts.is_revised_to(contract);
        if let Some(record) = self.file.get(contract).await? {
            return Ok(record.merge(evidence(is_used)));
        }
        Ok(evidence(is_used || self.has_on_disk(contract).await?))
    }

    async fn has_on_disk(&self, contract: ContractId) -> Result<bool, String> {
        let Some(disk) = &self.tiers.disk else { return Ok(false) };
        while disk.phase() == Phase::Opening {
            sleep(OPENED_PAUSE).await;
        }
        Ok(disk.tier().is_some_and(|tier| tier.knows_contract(contract.checksum())))
    }

    async fn bucket_record(&self, contract: ContractId) -> Answer {
        let Some(objects) = &self.tiers.objects else { return Ok(HeirRecord::Unused) };
        let Some(text) = objects.heir(contract).await? else { return Ok(HeirRecord::Unused) };
        serde_json::from_slice(&text).map_err(|error| format!("the bucket's record about the heir is damaged: {error}"))
    }

    /// Gives the bucket a record unless it has one, and returns the one that it has then.
    async fn propose_to_bucket(&self, contract: ContractId, record: HeirRecord, until: Instant) -> Answer {
        let Some(objects) = &self.tiers.objects else { return Ok(record) };
        let proposed = async {
            let stored = self.bucket_record(contract).await?;
            if !stored.is_open() {
                return Ok(stored);
            }
            objects.create_heir(contract, serde_json::to_vec(&record).map_err(|error| error.to_string())?).await?;
            let stored = self.bucket_record(contract).await?;
            if stored.is_open() {
                Err("the bucket has not kept its record about the heir".to_owned())
            } else {
                Ok(stored)
            }
        };
        in_time(until, "the bucket", proposed).await
    }
}

fn evidence(is_used: bool) -> HeirRecord {
    if is_used { HeirRecord::Unclaimed } else { HeirRecord::Unused }
}

async fn in_time<T>(until: Instant, asked: &str, answer: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    timeout_at(until, answer).await.unwrap_or_else(|_| Err(format!("{asked} has not answered within {STEP_WITHIN:?}")))
}
