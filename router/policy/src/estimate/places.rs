//! How many requests an engine runs at most at the same time, such as vLLM's `--max-num-seqs`, from its gauges.
//!
//! Streams show that limit, because their first tokens are late. Answers in one piece do not, and vLLM does not tell it.
//! But if requests wait again and again beside the same number that run, and there is memory left, then that is the limit.

use std::time::Duration;

/// What an engine's gauges say at some moment.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Gauges {
    /// Requests that run.
    pub running: u32,
    /// Requests that wait to run.
    pub waiting: u32,
    /// Share of the KV memory that is in use, from 0 to 1.
    pub memory_used: f64,
}

/// What an engine's gauges have shown of its places.
#[derive(Clone, Copy, Debug, Default)]
pub struct Places {
    /// Most requests that ran.
    most: u32,
    /// Readings at which others waited beside that many, since some last waited beside fewer.
    full: u8,
}

impl Places {
    /// Time between two readings: long enough for the requests that run to change, if nothing limits their number.
    pub const READ_EVERY: Duration = Duration::from_secs(2);
    /// Fewer requests are more likely to be limited by their size. Gauges need not be read until there are so many.
    pub const LEAST: u32 = 8;
    /// Readings that have to agree. Requests also wait while long prompts are computed, beside any number.
    const READINGS: u8 = 2;
    /// Beyond this share, requests may wait for memory.
    const MEMORY_USED_MAX: f64 = 0.9;

    /// Learns from a reading.
    pub fn read(&mut self, Gauges { running, waiting, memory_used }: Gauges) {
        if running > self.most {
            *self = Self { most: running, full: 0 };
        }
        if self.full < Self::READINGS && waiting > 0 && memory_used < Self::MEMORY_USED_MAX {
            self.full = if running == self.most { self.full + 1 } else { 0 };
        }
    }

    /// The number of places; `None` if that is unknown.
    #[must_use]
    pub fn get(&self) -> Option<u32> {
        (self.full == Self::READINGS && self.most >= Self::LEAST).then_some(self.most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After readings of so many requests that run, and that wait.
    fn after(readings: &[(u32, u32)], memory_used: f64) -> Option<u32> {
        let mut places = Places::default();
        for (running, waiting) in readings.iter().copied() {
            places.read(Gauges { running, waiting, memory_used });
        }
        places.get()
    }

    #[test]
    fn requests_that_wait_twice_beside_the_most_that_ever_ran_show_the_places() {
        assert_eq!(after(&[(32, 1), (20, 0), (32, 5)], 0.5), Some(32));
        assert_eq!(after(&[(32, 1), (32, 5), (20, 3)], 0.5), Some(32), "later waits have other reasons");
        assert_eq!(after(&[(32, 1), (32, 5), (33, 0)], 0.5), None, "that was chance");
    }

    #[test]
    fn other_waits_show_nothing() {
        assert_eq!(after(&[(32, 0), (32, 0), (32, 1)], 0.5), None);
        assert_eq!(after(&[(32, 1), (30, 4), (32, 5)], 0.5), None, "prompts take long");
        assert_eq!(after(&[(32, 1), (32, 5)], 0.95), None, "memory is full");
        assert_eq!(after(&[(3, 1), (3, 5)], 0.7), None, "the next prompt is too long");
    }
}
