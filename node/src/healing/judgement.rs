//! What follows from the checks of all engines: which blocks are wrong, and which engines are at fault. It depends on
//! nothing but the notices, so all nodes agree.
//!
//! A mismatch alone does not say who is wrong. So each disputed block has *accusers*, and *supporters*: its writer, and
//! the engines that have computed what is stored. Engines count by their names. Their nodes see to it that a device has
//! only [one vote](super::tenures).

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use weft_attach::{Standing, Verdicts, one_line};
use weft_types::{BlockHash, EndpointId};

use crate::notices::{Condemnation, EngineStart, NoticeSet};

/// Engines that outvote one.
const QUORUM: usize = 2;

/// An engine that may not store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Fault {
    /// The engine.
    pub engine: EngineStart,
    /// What it may still do, and why.
    pub standing: Standing,
    /// When the last mismatch about it was found, in milliseconds since 1970.
    pub at_ms: u64,
}

impl Fault {
    /// Why, as printable text.
    #[must_use]
    pub fn reason(&self) -> String {
        match &self.standing {
            Standing::Trusted => String::new(),
            Standing::LoadsOnly(reason) | Standing::Apart(reason) => one_line(reason),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let forbidden = if matches!(self.standing, Standing::Apart(_)) { "neither load nor" } else { "not" };
        write!(f, "{}, so it may {forbidden} store", self.reason())
    }
}

#[derive(Debug)]
struct Dispute {
    block: BlockHash,
    first_ms: u64,
    last_ms: u64,
    /// The first one first.
    accusers: Vec<EngineStart>,
    supporters: Vec<EngineStart>,
    writer: Option<EngineStart>,
}

/// All verdicts.
#[derive(Debug, Default)]
pub(crate) struct Judgement {
    pub(crate) faults: BTreeMap<EngineStart, Fault>,
    /// Also those that the notices do not have yet.
    pub(crate) condemnations: BTreeSet<Condemnation>,
    /// Blocks that are neither condemned nor cleared of the charge, with their accusers.
    pub(crate) open: BTreeMap<BlockHash, Vec<EngineStart>>,
    /// Engines whose other blocks are in doubt.
    pub(super) suspects: BTreeSet<EngineStart>,
    doubted: BTreeSet<u64>,
    /// Who has computed what is stored, by block.
    matches: HashMap<u64, Vec<EngineStart>>,
}

impl Judgement {
    pub(crate) fn of(notices: &NoticeSet) -> Self {
        let mut judgement = Self { condemnations: notices.condemnations.clone(), ..Self::default() };
        for one in &notices.matches {
            judgement.matches.entry(one.block).or_default().push(one.by.clone());
        }
        let mut disputes = disputes(notices, &judgement.matches);
        judgement.find_outvoted_accusers(&disputes);
        judgement.strike_faulty_accusers(&mut disputes);
        judgement.find_faulty_supporters(&disputes);
        judgement.strike_faulty_accusers(&mut disputes);
        judgement.decide_blocks(&disputes);
        judgement.suspects = disputes.iter().filter_map(|dispute| dispute.writer.clone()).collect();
        judgement.suspects.extend(judgement.faults.keys().cloned());
        judgement.find_doubted(notices);
        judgement
    }

    /// Whether engines are asked to check this block.
    pub(super) fn is_in_question(&self, block: &BlockHash) -> bool {
        self.doubted.contains(&block.name()) || self.open.contains_key(block)
    }

    /// Blocks that prefixes go around, at least for some engines.
    pub(crate) fn detours(&self) -> impl Iterator<Item = u64> {
        let condemned = self.condemnations.iter().map(|one| &one.block);
        condemned.chain(self.open.keys()).map(BlockHash::name)
    }

    /// What an engine is told.
    pub(crate) fn verdicts(&self, engine: &EngineStart) -> Verdicts {
        let is_among = |engines: &[EngineStart]| engines.iter().any(|other| other.endpoint == engine.endpoint);
        let is_checked = |block: &u64| self.matches.get(block).is_some_and(|engines| is_among(engines));
        let mut verdicts = Verdicts {
            wrong: self.condemnations.iter().map(|one| one.block.name()).collect(),
            disputed: Vec::new(),
            doubted: self.doubted.iter().copied().filter(|block| !is_checked(block)).collect(),
            standing: self.faults.get(engine).map(|fault| fault.standing.clone()).unwrap_or_default(),
        };
        for (block, accusers) in &self.open {
            if accusers.contains(engine) {
                verdicts.wrong.push(block.name());
            } else if !is_checked(&block.name()) {
                verdicts.disputed.push(block.name());
            }
        }
        verdicts
    }

    /// For operators: why an engine is at fault, or that nobody has confirmed what it has found.
    pub(crate) fn dispute_of(&self, engine: &EngineStart) -> Option<String> {
        if let Some(fault) = self.faults.get(engine) {
            return Some(fault.to_string());
        }
        let blocks = self.open.values().filter(|accusers| accusers.contains(engine)).count();
        (blocks > 0).then(|| {
            format!(
                "stored KV deviates from what it computes, at {blocks} of the blocks that it has checked. It has \
                 replaced them, and no further engine has said yet who is right"
            )
        })
    }

    fn blame(&mut self, engine: &EngineStart, at_ms: u64, standing: Standing) {
        self.faults.entry(engine.clone()).or_insert_with(|| Fault { engine: engine.clone(), standing, at_ms });
    }

    fn find_outvoted_accusers(&mut self, disputes: &[Dispute]) {
        for Dispute { accusers, supporters, last_ms, .. } in disputes {
            let against = names(accusers);
            let agreeing = names(supporters);
            if agreeing.len() < QUORUM {
                continue;
            }
            let (blamed, reason) = match against.len() < agreeing.len() {
                true => (accusers.clone(), format!("it computes other KV than {}, which agree", listed(&agreeing))),
                false => {
                    let reason = format!("{} compute other KV than {}", listed(&against), listed(&agreeing));
                    ([&accusers[..], supporters].concat(), reason)
                }
            };
            for engine in &blamed {
                self.blame(engine, *last_ms, Standing::Apart(reason.clone()));
            }
        }
    }

    fn strike_faulty_accusers(&self, disputes: &mut Vec<Dispute>) {
        for dispute in disputes.iter_mut() {
            // What a writer says against its own block still counts.
            let writer = dispute.writer.as_ref();
            dispute.accusers.retain(|accuser| !self.faults.contains_key(accuser) || Some(accuser) == writer);
        }
        disputes.retain(|dispute| !dispute.accusers.is_empty());
    }

    fn find_faulty_supporters(&mut self, disputes: &[Dispute]) {
        let mut opposed = BTreeMap::<&EngineStart, (BTreeSet<&EndpointId>, u64)>::new();
        for dispute in disputes {
            let is_outvoted = names(&dispute.accusers).len() >= QUORUM;
            for engine in dispute.supporters.iter().filter(|_| is_outvoted).chain(&dispute.writer) {
                let (accusers, last_ms) = opposed.entry(engine).or_default();
                accusers.extend(names(&dispute.accusers));
                *last_ms = dispute.last_ms.max(*last_ms);
            }
        }
        for (engine, (accusers, last_ms)) in opposed.into_iter().filter(|(_, (accusers, _))| accusers.len() >= QUORUM) {
            let reason = format!("{} have found KV wrong that it has computed", listed(&accusers));
            self.blame(engine, last_ms, Standing::LoadsOnly(reason));
        }
    }

    fn decide_blocks(&mut self, disputes: &[Dispute]) {
        let condemned: HashSet<_> = self.condemnations.iter().map(|one| one.block).collect();
        for Dispute { block, first_ms, accusers, supporters, writer, .. } in disputes {
            let is_faulty = |engine: &EngineStart| self.faults.contains_key(engine);
            let is_of_faulty = writer.as_ref().is_some_and(is_faulty) && supporters.iter().all(is_faulty);
            if condemned.contains(block) {
                continue;
            } else if names(accusers).len() >= QUORUM || is_of_faulty {
                self.condemnations.insert(Condemnation { at_ms: *first_ms, block: *block });
            } else {
                self.open.insert(*block, accusers.clone());
            }
        }
    }

    fn find_doubted(&mut self, notices: &NoticeSet) {
        for doubt in notices.doubts.iter().filter(|doubt| self.suspects.contains(&doubt.writer)) {
            let can_vouch = |by: &EngineStart| by.endpoint != doubt.writer.endpoint && !self.faults.contains_key(by);
            let is_vouched_for = |block: &&u64| self.matches.get(block).is_some_and(|all| all.iter().any(can_vouch));
            self.doubted.extend(doubt.blocks.iter().filter(|block| !is_vouched_for(block)));
        }
        for condemnation in &self.condemnations {
            self.doubted.remove(&condemnation.block.name());
        }
    }
}

fn disputes(notices: &NoticeSet, matches: &HashMap<u64, Vec<EngineStart>>) -> Vec<Dispute> {
    let mut disputes = BTreeMap::new();
    for mismatch in &notices.mismatches {
        let dispute = disputes.entry(mismatch.block).or_insert_with(|| Dispute {
            block: mismatch.block,
            first_ms: mismatch.at_ms,
            last_ms: 0,
            accusers: Vec::new(),
            supporters: matches.get(&mismatch.block.name()).cloned().unwrap_or_default(),
            writer: None,
        });
        dispute.last_ms = mismatch.at_ms;
        dispute.accusers.push(mismatch.by.clone());
        dispute.writer = dispute.writer.take().or_else(|| mismatch.writer.clone());
    }
    for Dispute { accusers, supporters, writer, .. } in disputes.values_mut() {
        supporters.extend(writer.clone());
        supporters.retain(|supporter| accusers.iter().all(|accuser| accuser.endpoint != supporter.endpoint));
    }
    disputes.into_values().collect()
}

fn names<'a>(engines: impl IntoIterator<Item = &'a EngineStart>) -> BTreeSet<&'a EndpointId> {
    engines.into_iter().map(|engine| &engine.endpoint).collect()
}

/// The first few of at least two names.
fn listed(names: &BTreeSet<&EndpointId>) -> String {
    let first: Vec<_> = names.iter().take(QUORUM).map(ToString::to_string).collect();
    match names.len() - first.len() {
        0 => first.join(" and "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

#[cfg(test)]
mod tests;
