//! Pauses the calls to a daemon that does not answer. Each pause is twice as long as the one before, and ends early
//! when anything arrives from the daemon. So a daemon that hangs costs its callers one deadline, then next to nothing;
//! and one that only stalls is used again at once, since its late answer ends the pause.

use std::time::Duration;

use tokio::time::Instant;

/// Pause after the first silence: long enough that callers do not notice, short enough that a stall does not cost many
/// hits.
const PAUSE: Duration = Duration::from_millis(500);

/// Maximum number of doublings, which gives pauses of 32 s. One deadline is lost between two pauses.
const DOUBLINGS_MAX: u32 = 6;

/// Tracks whether a daemon answers. The time is an argument of each function.
#[derive(Debug)]
pub(crate) struct Silence {
    pub(crate) last_received: Instant,
    paused_until: Option<Instant>,
    silences: u32,
}

impl Silence {
    /// A daemon from which something has just arrived.
    pub(crate) fn new(now: Instant) -> Self {
        Self { last_received: now, paused_until: None, silences: 0 }
    }

    /// Records that something arrived from the daemon.
    pub(crate) fn received(&mut self, now: Instant) {
        *self = Self::new(now);
    }

    /// Records that a call made at `asked` was not answered in time. Returns the pause that follows; `None` if the
    /// daemon is only busy (something has arrived since), or if another call has already started the pause.
    pub(crate) fn unanswered(&mut self, asked: Instant, now: Instant) -> Option<Duration> {
        if self.last_received > asked || self.paused_until.is_some_and(|until| until > asked) {
            return None;
        }
        let pause = PAUSE * (1 << self.silences.min(DOUBLINGS_MAX));
        self.silences = self.silences.saturating_add(1);
        self.paused_until = Some(now + pause);
        Some(pause)
    }

    /// Whether calls are paused now.
    pub(crate) fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Duration = Duration::from_millis(300);

    #[test]
    fn each_silence_in_a_row_is_left_alone_for_twice_as_long() {
        let mut now = Instant::now();
        let mut silence = Silence::new(now);
        let pauses = (0..9).map(|_| {
            let asked = now;
            now += DEADLINE;
            let pause = silence.unanswered(asked, now).unwrap();
            assert!(silence.is_paused(now) && !silence.is_paused(now + pause));
            now += pause;
            pause.as_millis()
        });
        assert_eq!(pauses.collect::<Vec<_>>(), [500, 1000, 2000, 4000, 8000, 16_000, 32_000, 32_000, 32_000]);
    }

    #[test]
    fn calls_of_one_silence_count_once() {
        let asked = Instant::now();
        let mut silence = Silence::new(asked);
        assert_eq!(silence.unanswered(asked, asked + DEADLINE), Some(PAUSE));
        let beside = asked + DEADLINE / 2;
        assert_eq!(silence.unanswered(beside, beside + DEADLINE), None);
    }

    #[test]
    fn an_answer_ends_the_pause_and_resets_its_length() {
        let asked = Instant::now();
        let mut silence = Silence::new(asked);
        assert_eq!(silence.unanswered(asked, asked + DEADLINE), Some(PAUSE));
        let woken = asked + DEADLINE * 2;
        silence.received(woken);
        assert!(!silence.is_paused(woken));
        assert_eq!(silence.unanswered(woken, woken + DEADLINE), Some(PAUSE), "counted from the first again");
    }

    #[test]
    fn busy_is_not_silent() {
        let asked = Instant::now();
        let mut silence = Silence::new(asked);
        silence.received(asked + DEADLINE / 2);
        assert_eq!(silence.unanswered(asked, asked + DEADLINE), None);
    }
}
