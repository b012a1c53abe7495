//! The revision of the engine's weights, if they have changed since it started. Like the device tier, it is kept to be
//! reported again to a restarted daemon.

use weft_attach::Revise;

/// Oldest version of the socket's protocol that has [`Revise`].
pub(crate) const SINCE: u16 = 2;

/// The revision, and whether it still has to be reported.
#[derive(Debug, Default)]
pub(crate) struct Revision {
    now: Option<String>,
    is_reported: bool,
}

impl Revision {
    /// Records a change of the weights.
    pub(crate) fn change(&mut self, revision: &str) {
        *self = Self { now: Some(revision.to_owned()), is_reported: false };
    }

    /// Has the revision reported, since the daemon does not know it.
    pub(crate) fn reset(&mut self) {
        self.is_reported = false;
    }

    /// Takes the message that still has to be sent to a node with this version of the protocol. Earlier ones do not
    /// know it, so that routers go on looking for blocks of the first revision.
    pub(crate) fn take(&mut self, version: u16) -> Option<Revise> {
        let is_due = !std::mem::replace(&mut self.is_reported, true) && version >= SINCE;
        self.now.clone().filter(|_| is_due).map(|revision| Revise { revision })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_is_reported_once_to_each_daemon_that_understands_it() {
        let mut revision = Revision::default();
        assert_eq!(revision.take(SINCE), None);
        revision.change("r2");
        let report = Revise { revision: "r2".to_owned() };
        assert_eq!((revision.take(SINCE), revision.take(SINCE)), (Some(report.clone()), None));
        revision.reset();
        assert_eq!(revision.take(SINCE - 1), None);
        revision.reset();
        assert_eq!(revision.take(SINCE), Some(report));
    }
}
