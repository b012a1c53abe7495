//! The requests for one model that a router holds back while all endpoints are full, in the order of their arrival.
//!
//! Only the first one asks again and again whether it may go: see [`Fleet::holds`](crate::Fleet::holds). The others are
//! called when they are first, or when a request with their prefix has gone to an endpoint.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::Beginning;

/// Requests that are held back. `W`: whatever the caller needs to call one.
#[derive(Debug)]
pub struct Line<W> {
    held: BTreeMap<LinePlace, HeldRequest<W>>,
    next_place: u64,
}

/// Identifies a request in a line. Never reused there.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LinePlace(u64);

/// The verdict that a request is not sent yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hold {
    /// It may go if an endpoint gets a prompt that has more than this many leading tokens in common with it.
    pub(crate) shared_tokens: u32,
    /// Some endpoint has room for it: it waits only for the sake of others.
    pub has_room: bool,
}

/// How long a request has been in its line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Waited {
    /// Its own time there.
    pub own: Duration,
    /// That of the first request; `None`: it is the first.
    pub first: Option<Duration>,
}

#[derive(Debug)]
struct HeldRequest<W> {
    beginning: Beginning,
    /// `None`: it has not asked yet.
    hold: Option<Hold>,
    waiter: W,
}

impl Hold {
    /// Time after which the first request of a line asks again. Each endpoint has a request waiting meanwhile, so none
    /// is idle.
    pub const ASK_EVERY: Duration = Duration::from_millis(20);
}

impl<W> Line<W> {
    /// Requests that are compared with one that leaves, which bounds the time for that.
    const COMPARED_MAX: usize = 256;

    /// Adds a request at the end.
    pub fn enter(&mut self, beginning: Beginning, waiter: W) -> LinePlace {
        self.next_place += 1;
        let place = LinePlace(self.next_place);
        self.held.insert(place, HeldRequest { beginning, hold: None, waiter });
        place
    }

    /// The request that came first, if there is any.
    #[must_use]
    pub fn first(&self) -> Option<(LinePlace, &W)> {
        self.held.first_key_value().map(|(place, request)| (*place, &request.waiter))
    }

    /// Records the last verdict on a request.
    pub fn hold(&mut self, place: LinePlace, hold: Hold) {
        if let Some(request) = self.held.get_mut(&place) {
            request.hold = Some(hold);
        }
    }

    /// Removes a request. Returns those that should now ask whether they may go, in order.
    pub fn leave(&mut self, place: LinePlace) -> impl Iterator<Item = (LinePlace, &W)> {
        let left = self.held.remove(&place).map(|request| request.beginning).unwrap_or_default();
        let follows = move |request: &HeldRequest<W>| {
            let shared_tokens = || request.beginning.shared_tokens([&left].into_iter());
            request.hold.is_some_and(|hold| shared_tokens() > hold.shared_tokens)
        };
        let near = self.held.iter().take(Self::COMPARED_MAX).enumerate();
        let called = near.filter(move |(rank, (next, request))| (*rank == 0 && place < **next) || follows(request));
        called.map(|(_, (place, request))| (*place, &request.waiter))
    }
}

impl<W> Default for Line<W> {
    fn default() -> Self {
        Self { held: BTreeMap::new(), next_place: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_leaves_calls_the_next_first_and_those_with_its_prefix() {
        let mut line = Line::default();
        let [a, b, c, _, _] = [("a", 1), ("b", 2), ("c", 3), ("d", 1), ("e", 3)].map(|(name, document)| {
            let place = line.enter(Beginning::new(0, 100, [7, document].into()), name);
            line.hold(place, Hold { shared_tokens: 150, has_room: false });
            place
        });
        let mut leave = |place| line.leave(place).map(|(_, name)| *name).collect::<String>();
        assert_eq!([c, a, b].map(&mut leave), ["e", "bd", "d"]);
    }
}
