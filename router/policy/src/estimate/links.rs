//! Links between nodes, and the fetches on them that this router caused and that, as far as it knows, are not over.
//!
//! If a link's backlog is underestimated, every further fetch looks cheap, and the backlog grows unnoticed. So a fetch
//! counts as in progress until the first token of its request has come, however fast links are assumed to be.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_types::NodeId;

use crate::Ticket;

/// Sending and receiving link of each node. Idle nodes are not kept.
#[derive(Debug, Default)]
pub(crate) struct Links {
    sends: BTreeMap<NodeId, Link>,
    receives: BTreeMap<NodeId, Link>,
    /// Source and destination of each fetch whose end will be seen.
    under_way: BTreeMap<Ticket, [NodeId; 2]>,
}

/// One direction of a node's link.
#[derive(Debug)]
struct Link {
    /// When all fetches are over, if they take as long as expected.
    until: Instant,
    /// Fetches whose end has not been seen, with the expected duration of each.
    fetches: BTreeMap<Ticket, Duration>,
    /// When the first of these fetches began.
    since: Instant,
}

impl Links {
    /// Seconds until a fetch could begin.
    pub(crate) fn free_in(&self, now: Instant, from: &NodeId, to: &NodeId) -> f64 {
        self.free_at(now, from, to).saturating_duration_since(now).as_secs_f64()
    }

    /// Seconds until a node could begin to send, regardless of the receiver.
    pub(crate) fn sends_in(&self, now: Instant, from: &NodeId) -> f64 {
        self.sends.get(from).map_or(0.0, |link| link.free_at(now).saturating_duration_since(now).as_secs_f64())
    }

    /// Books a fetch that takes this long, beginning as soon as both nodes are free. If its end will be seen,
    /// [`Links::over`] must be called with the `ticket` then.
    pub(crate) fn book(&mut self, now: Instant, from: &NodeId, to: &NodeId, takes: Duration, ticket: Option<Ticket>) {
        let until = self.free_at(now, from, to) + takes;
        for (links, node) in [(&mut self.sends, from), (&mut self.receives, to)] {
            links.retain(|_, link| link.free_at(now) > now);
            let idle = || Link { until, fetches: BTreeMap::new(), since: now };
            let link = links.entry(node.clone()).or_insert_with(idle);
            link.until = until;
            if link.fetches.is_empty() {
                link.since = now;
            }
            link.fetches.extend(ticket.map(|ticket| (ticket, takes)));
        }
        self.under_way.extend(ticket.map(|ticket| (ticket, [from.clone(), to.clone()])));
    }

    /// The fetch of a request is over, or was cancelled.
    pub(crate) fn over(&mut self, now: Instant, ticket: Ticket) {
        let Some([from, to]) = self.under_way.remove(&ticket) else { return };
        for link in [self.sends.get_mut(&from), self.receives.get_mut(&to)].into_iter().flatten() {
            if link.fetches.first_key_value().is_some_and(|(first, _)| *first == ticket) {
                link.since = now;
            }
            link.fetches.remove(&ticket);
        }
    }

    fn free_at(&self, now: Instant, from: &NodeId, to: &NodeId) -> Instant {
        let free_at = |links: &BTreeMap<NodeId, Link>, node| links.get(node).map_or(now, |link| link.free_at(now));
        free_at(&self.sends, from).max(free_at(&self.receives, to))
    }
}

impl Link {
    fn free_at(&self, now: Instant) -> Instant {
        let first = self.fetches.values().next().copied().unwrap_or_default();
        // At most the duration of the first fetch: the backlog of a late link must not shrink just because time passes.
        let spent = now.saturating_duration_since(self.since).min(first);
        self.until.max(now + self.fetches.values().sum::<Duration>() - spent)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a link needs some instant to be free at")]
mod tests {
    use super::*;

    #[test]
    fn a_fetch_keeps_both_ends_busy_until_it_is_seen_to_be_over() {
        let mut links = Links::default();
        let start = Instant::now();
        let at = |seconds: f64| start + Duration::from_secs_f64(seconds);
        let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| name.parse::<NodeId>().unwrap());
        let second = Duration::from_secs(1);
        links.book(start, &a, &b, second, Some(Ticket(1)));
        links.book(start, &a, &c, second, Some(Ticket(2)));
        let free_in = |links: &Links, now, from, to| (links.free_in(at(now), from, to) * 1e3).round();
        assert_eq!(free_in(&links, 0.5, &a, &d), 1500.0);
        assert_eq!(
            [(&d, &b), (&d, &c), (&d, &a)].map(|(from, to)| free_in(&links, 0.5, from, to)),
            [500.0, 1500.0, 0.0]
        );
        // The links are slower than assumed: neither fetch was seen to end.
        assert_eq!(free_in(&links, 5.0, &a, &d), 1000.0);
        links.over(at(5.0), Ticket(1));
        assert_eq!([5.25, 7.0].map(|now| free_in(&links, now, &a, &d)), [750.0, 0.0]);
        links.over(at(7.0), Ticket(2));
        links.book(at(7.0), &d, &c, second, None);
        assert_eq!([7.5, 8.0].map(|now| free_in(&links, now, &d, &a)), [500.0, 0.0], "without a ticket, time decides");
        assert_eq!(links.sends.len(), 1, "idle nodes are not kept");
    }
}
