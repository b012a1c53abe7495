//! The levels at which this node lists its blocks. The leader's answers bound them: they rise at once, since the
//! directory would be full, and fall only after a while, since the room may be that of a node that is restarting.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use weft_metadata_client::{Allowance, AllowanceRequest, Levels, MetadataClient};

/// Time between two questions to the leader. A tenth of the directory is kept free for what nodes store meanwhile.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// Time for which there has to be room before more blocks are listed: longer than a node takes to restart.
const ROOM_FOR: Duration = Duration::from_secs(300);

/// The node's levels. Pure state: the clock is an argument.
#[derive(Debug, Default)]
pub(super) struct Sampling {
    levels: Levels,
    /// Since when every answer has allowed lower levels.
    room_since: Option<Instant>,
}

impl Sampling {
    pub(super) fn levels(&self) -> Levels {
        self.levels
    }

    /// Follows an answer of the leader.
    pub(super) fn follow(&mut self, allowance: &Allowance, now: Instant) {
        self.levels = self.levels.max(allowance.least);
        if self.levels <= allowance.most {
            self.room_since = None;
        } else if now >= *self.room_since.get_or_insert(now) + ROOM_FOR {
            self.levels = allowance.most;
            self.room_since = None;
        }
    }
}

/// Tells the leader the latest counts now and then, and passes its answers on. Failures are left to the reporter and the
/// keep-alives to log. Never returns while the reporter runs.
pub(super) async fn keep_asking(
    metadata: MetadataClient,
    counts: watch::Receiver<Option<AllowanceRequest>>,
    answers: watch::Sender<Option<Allowance>>,
) {
    while !answers.is_closed() {
        tokio::time::sleep(ASK_EVERY).await;
        let Some(request) = counts.borrow().clone() else { continue };
        if let Ok(Some(allowance)) = metadata.allowance(&request, ASK_EVERY).await {
            answers.send_replace(Some(allowance));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_rise_at_once_and_fall_after_there_was_room_for_a_while() {
        let disk = |level: u8| Levels { disk: level.into(), ..Levels::default() };
        let start = Instant::now();
        let mut sampling = Sampling::default();
        let mut follow = |seconds, least, most| {
            let allowance = Allowance { least: disk(least), most: disk(most), values: 0, openings: 0 };
            sampling.follow(&allowance, start + Duration::from_secs(seconds));
            sampling.levels().disk.get()
        };
        assert_eq!([follow(0, 0, 1), follow(1, 3, 3), follow(2, 2, 3)], [0, 3, 3]);
        assert_eq!([follow(10, 1, 2), follow(200, 3, 3), follow(320, 1, 2)], [3, 3, 3], "the room did not last");
        assert_eq!([follow(619, 1, 2), follow(620, 1, 2)], [3, 2]);
    }
}
