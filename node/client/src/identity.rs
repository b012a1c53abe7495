//! What an engine reports about its identity, and the node's answer. It is kept while no daemon runs, and reported
//! again to the next one. Nothing is queued: there is the last identity, one mismatch, and sums.

use parking_lot::Mutex;
use tokio::sync::Notify;
use weft_attach::{Counts, Identified, Identify, Identity, Mismatch, Revise, ToNode, UnidentifiedReason, one_line};

use crate::revision;

/// Oldest version of the socket's protocol that has [`Identify`].
const SINCE: u16 = 3;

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
    last: Option<Identify>,
    is_identity_sent: bool,
    mismatch: Option<Mismatch>,
    is_mismatch_sent: bool,
    counts: Counts,
}

impl IdentityReport {
    /// Sets the identity, which has to be [`Identity::checked`]. Another digest, or other settings of a private
    /// identity, end a mismatch.
    pub fn identify(&self, identity: Identity) {
        let mut state = self.state.lock();
        let before = state.last.as_ref().map(|last| &last.identity);
        if before == Some(&identity) {
            return;
        }
        if before.is_none_or(|before| before.digest != identity.digest || before.digest == Identity::PRIVATE) {
            state.mismatch = None;
        }
        let number = state.last.as_ref().map_or(1, |last| last.number + 1);
        state.last = Some(Identify { number, inherits: (!identity.may_inherit).then_some(false), identity });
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

    /// Counts a request that has bypassed weft.
    pub fn count_unidentified(&self, reason: UnidentifiedReason) {
        *self.state.lock().counts.unidentified.entry(reason).or_default() += 1;
        self.changed.notify_one();
    }

    /// Counts tokens that the engine has computed, and compared with what it could have loaded. `mismatch` says what
    /// differed; the first one is kept.
    pub fn count_verification(&self, tokens: u64, mismatch: Option<&str>) {
        let mut state = self.state.lock();
        state.counts.verified_tokens = state.counts.verified_tokens.saturating_add(tokens);
        match mismatch {
            None => state.counts.matches += 1,
            Some(text) => {
                state.counts.mismatches += 1;
                state.mismatch.get_or_insert_with(|| Mismatch { description: one_line(text) });
            }
        }
        self.changed.notify_one();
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
        }
        self.answered.notify_one();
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
            if version >= SINCE {
                messages.push(ToNode::Identify(last.clone()));
            } else {
                let inherits = *last.inherits.get_or_insert(false);
                if !inherits && version >= revision::SINCE {
                    messages.push(ToNode::Revise(Revise { revision: last.identity.digest.clone() }));
                }
                self.answered.notify_one();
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
    fn a_late_answer_is_not_taken_for_the_next_identity() {
        let report = IdentityReport::default();
        report.identify(identity("a"));
        report.identify(identity("b"));
        report.answer(Identified { number: 1, inherits: true });
        assert_eq!(report.inherits(), None);
        report.answer(Identified { number: 2, inherits: false });
        report.identify(identity("b"));
        assert_eq!(report.inherits(), Some(false));
    }
}
