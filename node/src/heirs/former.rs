//! Lets an identity inherit the blocks that its engines have stored under the digest of release 48ee7d3d. That digest is
//! no function of today's, nor the reverse. So two claims make a pair of them: the identity claims the former digest, and
//! then the former digest claims the identity.

use tokio::time::Instant;
use weft_attach::{Identify, Identity};
use weft_types::{Contract, ContractId, ModelKey};

use super::{HeirRecord, Heirs, STEP_WITHIN, Tally, in_time};

/// The key of the record about the blocks of a revision.
pub(super) fn record_of(key: &ModelKey, revision: &str) -> ContractId {
    Contract { model_key: ModelKey { revision: revision.to_owned(), ..key.clone() }, ..Contract::default() }.id()
}

/// The former digest that an engine with an earlier answer works with.
pub(super) fn in_use(request: &Identify) -> Option<String> {
    request.lineage.as_ref()?.inherited.clone()
}

impl Heirs {
    /// The former digest with which all engines of this identity hash their blocks, if they do.
    pub(super) async fn inherited_digest(&self, key: &ModelKey, request: &Identify) -> Result<Option<String>, String> {
        let Some(lineage) = request.lineage.as_ref().filter(|_| request.inherits.is_none()) else {
            return Ok(in_use(request));
        };
        let digest = &request.identity.digest;
        let pair = record_of(key, &format!("former of {digest}"));
        let until = Instant::now() + STEP_WITHIN;
        let record = match in_time(until, "state_dir", self.file.get(pair)).await? {
            Some(HeirRecord::Heir(former)) => return Ok(Some(former)),
            Some(HeirRecord::Nobody) => return Ok(None),
            own => {
                let (_, answers) = self.read_records(pair, until).await;
                let survey = Tally::of(answers.into_iter().chain(own.map(Ok)));
                if survey.record.is_open() { survey.certain()? } else { survey.record }
            }
        };
        let mut former = record.digest().map(str::to_owned);
        if record.is_open() {
            // An engine without a former digest decides nothing for those that have one.
            let Some(own) = &lineage.former else { return Ok(None) };
            Identity::check_digest(own).map_err(|error| error.to_string())?;
            let has_won = self.may_have_blocks(key, own).await?
                && self.settle(record_of(key, own), Some(digest), true).await?.digest() == Some(digest);
            former = has_won.then(|| own.clone());
        }
        let until = Instant::now() + STEP_WITHIN;
        let record = match former {
            Some(former) => self.settle(pair, Some(&former), true).await?,
            None => {
                let found = self.propose_to_bucket(pair, HeirRecord::Nobody, until).await?;
                in_time(until, "state_dir", self.file.update(pair, |record| record.merge(found))).await?
            }
        };
        Ok(record.digest().map(str::to_owned))
    }

    /// Whether any node has had an engine with this digest, or has blocks of which it does not know the engines.
    async fn may_have_blocks(&self, key: &ModelKey, former: &str) -> Result<bool, String> {
        let estate = record_of(key, former);
        let contract = record_of(key, &key.revision);
        let until = Instant::now() + STEP_WITHIN;
        if self.contracts.is_revised_to(estate) || in_time(until, "the disk", self.has_on_disk(contract)).await? {
            return Ok(true);
        }
        let ((_, listed), (_, mut inherited)) =
            tokio::join!(self.read_records(estate, until), self.read_records(contract, until));
        // The heir of a contract is listed with the contract's revision, and named only by the record.
        inherited.extend(self.file.get(contract).await.transpose());
        let listed = Tally::of(listed);
        if listed.record != HeirRecord::Unused || Tally::of(inherited).record.digest() == Some(former) {
            return Ok(true);
        }
        listed.certain()?;
        match &self.tiers.objects {
            Some(objects) => in_time(until, "the bucket", objects.has_contract(contract)).await,
            None => Ok(false),
        }
    }
}
