//! The future answer to a call. Its caller receives it, or it is undone.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};
use weft_attach::ToEngine;

use crate::link::Link;

/// A call in flight. When it is dropped, an answer that has already arrived is undone. If the answer arrives later, the
/// link undoes it.
#[derive(Debug)]
pub(crate) struct PendingCall<'a> {
    link: &'a Link,
    asked: Instant,
    receiver: oneshot::Receiver<ToEngine>,
}

impl<'a> PendingCall<'a> {
    pub(crate) fn new(link: &'a Link, asked: Instant, receiver: oneshot::Receiver<ToEngine>) -> Self {
        Self { link, asked, receiver }
    }

    /// Waits for the answer. `None` if nothing at all arrives from the daemon for so long.
    pub(crate) async fn until_silent_for(mut self, silence: Duration) -> Option<ToEngine> {
        let mut since = self.asked;
        loop {
            if let Ok(answer) = timeout_at(since + silence, &mut self.receiver).await {
                return answer.ok();
            }
            if self.link.last_received() <= since {
                self.link.unanswered(since, silence);
                return None;
            }
            since = self.link.last_received();
        }
    }

    /// Waits for the answer. `None` if there is none in time.
    pub(crate) async fn within(mut self, deadline: Duration) -> Option<ToEngine> {
        match timeout(deadline, &mut self.receiver).await {
            Ok(answer) => answer.ok(),
            Err(_) => {
                self.link.unanswered(self.asked, deadline);
                None
            }
        }
    }
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        self.receiver.close();
        if let Ok(answer) = self.receiver.try_recv() {
            self.link.undo(&answer);
        }
    }
}
