//! What an engine reports about its identity, and the node's answer. It is kept while no daemon runs, and reported
//! again to the next one. There is the last identity, one mismatch, sums, and a few checks.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use weft_attach::{
    Checked, Counts, Identified, Identify, Identity, Lineage, Mismatch, Revise, ToNode, UnidentifiedReason, Verdicts,
    one_line,
};
use weft_types::BlockHash;

use crate::revision;

/// Oldest version of the socket's protocol that has [`Identify`].
const SINCE: u16 = 3;

/// Oldest version that has [`Lineage`] and [`Checked`].
const VERDICTS_SINCE: u16 = 7;

/// Most checks that wait for a daemon: a second of them at most, while one runs.
const CHECKS_MAX: usize = 256;

/// The identity of one client's engine, and the results of its checks. It may be used before the client is attached.
/// No call waits.
#[derive(Debug, Default)]
pub struct IdentityReport {
    state: Mutex<State>,
    /// Notified when there is something to send.
    pub(crate) changed: Notify,
    answered: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Always with a lineage.
    last: Option<Identify>,
    is_identity_sent: bool,
    mismatch: Option<Mismatch>,
    is_mismatch_sent: bool,
    counts: Counts,
    checks: Vec<Checked>,
    /// The last ones, and how many have arrived.
    verdicts: (Arc<Verdicts>, u64),
}

impl IdentityReport {
    /// Sets the identity, which has to be [`Identity::checked`]. Another digest, or other settings of a private
    /// identity, end a mismatch.
    pub fn identify(&self, identity: Identity) {
        self.identify_formerly(identity, None);
    }

    /// As [`Self::identify`], for an engine that has a [former](Lineage::former) digest, which has to be valid.
    pub fn identify_formerly(&self, identity: Identity, former: Option<String>) {
        let mut state = self.state.lock();
        let before = state.last.as_ref().map(|last| &last.identity);
        if before == Some(&identity) {
            return;
        }
        if before.is_none_or(|before| before.digest != identity.digest || before.digest == Identity::PRIVATE) {
            state.mismatch = None;
        }
        let number = state.last.as_ref().map_or(1, |last| last.number + 1);
        let lineage = Some(Lineage { former: former.filter(|_| identity.may_inherit), inherited: None });
        state.last = Some(Identify { number, inherits: (!identity.may_inherit).then_some(false), identity, lineage });
        state.reset();
        self.changed.notify_one();
    }

    /// Whether the engine hashes its blocks with the revision of its contract, instead of the digest of its last
    /// identity. `None` until the node has answered. The answer outlasts restarts of the node, except that `true`
    /// becomes `false` if a restarted node finds that another identity, or none, is the heir.
    #[must_use]
    pub fn inherits(&self) -> Option<bool> {
        self.state.lock().last.as_ref()?.inherits
    }

    /// The former digest that stands for that of the last identity, once [`Self::inherits`] is known.
    #[must_use]
    pub fn inherited(&self) -> Option<String> {
        self.state.lock().last.as_ref()?.lineage.as_ref()?.inherited.clone()
    }

    /// The node's last verdicts, and a number that grows with each.
    #[must_use]
    pub fn verdicts(&self) -> (Arc<Verdicts>, u64) {
        self.state.lock().verdicts.clone()
    }

    /// Reports that the engine has compared a block with what it computes. `mismatch` says what differed.
    pub fn report_check(&self, block: BlockHash, mismatch: Option<&str>) {
        let mut state = self.state.lock();
        if state.checks.len() < CHECKS_MAX {
            state.checks.push(Checked { block, mismatch: mismatch.map(one_line) });
        }
        self.changed.notify_one();
    }

    /// Counts a comparison of so many tokens.
    pub fn count_comparison(&self, tokens: u64, is_match: bool) {
        let counts = &mut self.state.lock().counts;
        counts.verified_tokens = counts.verified_tokens.saturating_add(tokens);
        counts.matches += u64::from(is_match);
        counts.mismatches += u64::from(!is_match);
        self.changed.notify_one();
    }

    /// Counts a block with NaN or infinity.
    pub(crate) fn count_non_finite(&self) {
        self.state.lock().counts.non_finite_blocks += 1;
        self.changed.notify_one();
    }

    /// Counts a request that has bypassed weft.
    pub fn count_unidentified(&self, reason: UnidentifiedReason) {
        *self.state.lock().counts.unidentified.entry(reason).or_default() += 1;
        self.changed.notify_one();
    }

    /// As [`Self::count_comparison`], for an engine that stops using blocks after a `mismatch`. The first one is kept.
    pub fn count_verification(&self, tokens: u64, mismatch: Option<&str>) {
        self.count_comparison(tokens, mismatch.is_none());
        if let Some(text) = mismatch {
            self.state.lock().mismatch.get_or_insert_with(|| Mismatch { description: one_line(text) });
            self.changed.notify_one();
        }
    }

    /// Resolves when no identity waits for its answer.
    pub(crate) async fn settled(&self) {
        while self.state.lock().last.as_ref().is_some_and(|last| last.inherits.is_none()) {
            self.answered.notified().await;
        }
    }

    /// Records the node's answer, unless it is about an earlier identity.
    pub(crate) fn answer(&self, answer: Identified) {
        if let Some(last) = self.state.lock().last.as_mut().filter(|last| last.number == answer.number) {
            last.inherits = Some(answer.inherits);
            if answer.inherited.is_some() {
                last.lineage.get_or_insert_default().inherited = answer.inherited;
            }
        }
        self.answered.notify_one();
    }

    /// Records the node's verdicts.
    pub(crate) fn set_verdicts(&self, verdicts: Verdicts) {
        let (last, number) = &mut self.state.lock().verdicts;
        if **last != verdicts {
            *last = Arc::new(verdicts);
            *number += 1;
        }
    }

    /// Has identity and mismatch reported, since the daemon does not know them.
    pub(crate) fn reset(&self) {
        self.state.lock().reset();
    }

    /// Takes the messages that still have to be sent to a node with this version of the protocol. An earlier node names
    /// no heir, and only learns the revision.
    pub(crate) fn take(&self, version: u16) -> Vec<ToNode> {
        let state = &mut *self.state.lock();
        let mut messages = Vec::new();
        if let Some(last) = &mut state.last
            && !std::mem::replace(&mut state.is_identity_sent, true)
        {
            if version >= VERDICTS_SINCE {
                messages.push(ToNode::Identify(last.clone()));
            } else if version >= SINCE {
                messages.push(ToNode::Identify(as_formerly(last)));
            } else {
                let digest = as_formerly(last).identity.digest;
                if !*last.inherits.get_or_insert(false) && version >= revision::SINCE {
                    messages.push(ToNode::Revise(Revise { revision: digest }));
                }
                self.answered.notify_one();
            }
        }
        let checks = std::mem::take(&mut state.checks);
        if version >= VERDICTS_SINCE {
            messages.extend(checks.into_iter().map(ToNode::Checked));
        } else {
            state.counts.non_finite_blocks = 0;
            if let Some(description) = checks.into_iter().find_map(|checked| checked.mismatch) {
                state.mismatch.get_or_insert(Mismatch { description });
            }
        }
        if version < SINCE {
            return messages;
        }
        if let Some(mismatch) = &state.mismatch
            && !std::mem::replace(&mut state.is_mismatch_sent, true)
        {
            messages.push(ToNode::Mismatch(mismatch.clone()));
        }
        if state.counts != Counts::default() {
            messages.push(ToNode::Counts(std::mem::take(&mut state.counts)));
        }
        messages
    }
}

/// The identity for a node that knows no former digests. Unless it has an answer, the engine takes its former one.
fn as_formerly(last: &mut Identify) -> Identify {
    let lineage = last.lineage.get_or_insert_default();
    if last.inherits.is_none() {
        lineage.inherited = lineage.former.clone();
    }
    let digest = lineage.inherited.clone().unwrap_or_else(|| last.identity.digest.clone());
    Identify { identity: Identity { digest, ..last.identity.clone() }, lineage: None, ..*last }
}

impl State {
    fn reset(&mut self) {
        self.is_identity_sent = false;
        self.is_mismatch_sent = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(digest: &str) -> Identity {
        Identity { digest: digest.to_owned(), settings: [].into(), may_inherit: true }
    }

    #[test]
    fn an_earlier_node_gets_only_messages_that_it_knows() {
        for (version, expected) in [(1, vec![]), (2, vec![ToNode::Revise(Revise { revision: "a".to_owned() })])] {
            let report = IdentityReport::default();
            report.identify(identity("a"));
            report.count_verification(1, Some("differs"));
            assert_eq!((report.take(version), report.inherits()), (expected, Some(false)));
        }
    }

    #[test]
    fn with_a_node_of_48ee7d3d_an_engine_keeps_its_former_digest_and_shows_its_mismatch() {
        let report = IdentityReport::default();
        report.identify_formerly(identity("a"), Some("former".to_owned()));
        report.report_check(BlockHash::ROOT, Some("differs"));
        let stated = Identify { number: 1, identity: identity("former"), inherits: None, lineage: None };
        let mismatch = Mismatch { description: "differs".to_owned() };
        assert_eq!(report.take(4), [ToNode::Identify(stated), ToNode::Mismatch(mismatch)]);
        report.answer(Identified { number: 1, inherits: false, inherited: None });
        assert_eq!(report.inherited().as_deref(), Some("former"));
    }

    #[test]
    fn a_late_answer_is_not_taken_for_the_next_identity() {
        let report = IdentityReport::default();
        report.identify(identity("a"));
        report.identify(identity("b"));
        report.answer(Identified { number: 1, inherits: true, inherited: None });
        assert_eq!(report.inherits(), None);
        report.answer(Identified { number: 2, inherits: false, inherited: None });
        report.identify(identity("b"));
        assert_eq!(report.inherits(), Some(false));
    }
}
