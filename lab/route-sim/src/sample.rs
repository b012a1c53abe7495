//! Makes of some conversations of a log a workload that loads a few engines as the whole log loads a fleet.
//!
//! The beginnings of the conversations move together or apart, until the load is right. The pauses inside each stay as
//! they are, since they decide what a cache still has.
//!
//! ```text
//!   log       ──a──a───────────b─b──────────c────c──
//!   shorter   c ┊ ─a─ca─b─b─c      what passes the end comes in at the beginning; ┊ ends the warm-up
//!   longer    ──a──a──────────────c────c── ──────b─b──────      one part of the fleet after the other
//! ```

use crate::conversations::mix;
use crate::{Turn, Workload};

/// Length of the warm-up in front of a shortened log, as a share of that.
const WARM_UP: f64 = 0.3;

/// Whole conversations of a log.
#[derive(Clone, Debug)]
pub struct Sample {
    /// The requests, as the log has them.
    pub workload: Workload,
    /// For each of them.
    arrivals: Vec<Arrival>,
    span_s: f64,
}

#[derive(Clone, Copy, Debug)]
struct Arrival {
    conversation: u32,
    /// When the conversation began, and how long after that the request came.
    began_s: f64,
    offset_s: f64,
    /// Leading blocks that other conversations have, too.
    shared: usize,
}

impl Sample {
    /// `arrivals`: the conversation of each request, and its time in the log, ascending. `span_s`: length of the log.
    #[must_use]
    pub fn new(workload: Workload, arrivals: &[(u32, f64)], span_s: f64) -> Self {
        let mut users: Vec<Option<(u32, bool)>> = vec![None; workload.blocks];
        for (request, (conversation, _)) in workload.requests.iter().zip(arrivals) {
            for block in request.blocks.iter() {
                let (first, is_shared) = users[*block as usize].get_or_insert((*conversation, false));
                *is_shared |= first != conversation;
            }
        }
        let mut beginnings = hashbrown::HashMap::new();
        let arrivals = workload.requests.iter().zip(arrivals).map(|(request, &(conversation, at_s))| {
            let began_s = *beginnings.entry(conversation).or_insert(at_s);
            let shared =
                request.blocks.partition_point(|block| users[*block as usize].is_some_and(|(_, shared)| shared));
            Arrival { conversation, began_s, offset_s: at_s - began_s, shared }
        });
        Self { arrivals: arrivals.collect(), workload, span_s: span_s.max(1.0) }
    }

    /// Length of the log, in seconds.
    #[must_use]
    pub fn span_s(&self) -> f64 {
        self.span_s
    }

    /// The requests over `times` the length of the log.
    ///
    /// `scatter`: 1 if a conversation stays in the simulated part of the fleet. Routing that ignores prompts spreads its
    /// turns over all parts, so that they seldom find each other's blocks: then it is the number of these parts.
    #[must_use]
    pub fn over(&self, times: f64, scatter: f64) -> Workload {
        let length_s = times * self.span_s;
        let parts = times.ceil();
        let is_shortened = times < 1.0;
        // The time, the request, and which copy of its conversation it belongs to.
        let mut placed: Vec<(f64, usize, u64)> = Vec::new();
        for (number, arrival) in self.arrivals.iter().enumerate() {
            let part = (chance(!u64::from(arrival.conversation)) * parts).floor();
            let at_s = (part + arrival.began_s / self.span_s) / parts * length_s + arrival.offset_s;
            let lap = if is_shortened { (at_s / length_s).floor() } else { 0.0 };
            let at_s = at_s - lap * length_s;
            placed.push((at_s, number, lap as u64));
            if is_shortened && at_s > (1.0 - WARM_UP) * length_s {
                placed.push((at_s - length_s, number, lap as u64 + 1));
            }
        }
        placed.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        let first_s = placed.first().map_or(0.0, |(at_s, ..)| *at_s);
        let mut sessions = hashbrown::HashSet::new();
        let turns = placed.iter().map(|&(at_s, number, copy)| {
            let request = &self.workload.requests[number];
            let Arrival { conversation, shared, .. } = self.arrivals[number];
            let session = request.session.map(|session| mix(mix(mix(session) ^ copy) ^ u64::from(conversation)));
            let follows = session.is_some_and(|session| !sessions.insert(session));
            let salt = mix(mix(copy) ^ (chance(number as u64) * scatter) as u64);
            let name = |(at, block): (usize, &u32)| u64::from(*block) ^ if at < shared { 0 } else { salt };
            Turn {
                after_s: if follows { request.after_s } else { at_s - first_s },
                session,
                input_tokens: request.input_tokens,
                output_tokens: request.output_tokens,
                calls_tool: request.calls_tool,
                blocks: request.blocks.iter().enumerate().map(name).collect(),
            }
        });
        let warm_up = placed.partition_point(|(at_s, ..)| *at_s < 0.0);
        Workload { warm_up, ..Workload::new(turns, self.workload.block_tokens) }
    }
}

/// A number from 0 to 1 that looks random.
fn chance(number: u64) -> f64 {
    (mix(number) >> 11) as f64 / (1_u64 << 53) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 1,000 chats in 1,000 seconds behind one system prompt, each with a second turn after 10 seconds.
    fn chats() -> Sample {
        let mut arrivals: Vec<_> = (0..2000).map(|at| (at / 2, f64::from(at / 2 + at % 2 * 10))).collect();
        arrivals.sort_by(|a, b| a.1.total_cmp(&b.1));
        let turns = arrivals.iter().map(|&(chat, after_s)| Turn {
            after_s,
            session: None,
            input_tokens: 21,
            output_tokens: 1,
            calls_tool: false,
            blocks: vec![0, 1 + u64::from(chat)],
        });
        Sample::new(Workload::new(turns, 10), &arrivals, 1000.0)
    }

    #[test]
    fn the_load_changes_and_the_pauses_of_a_conversation_do_not() {
        for times in [0.1, 1.0, 7.5] {
            let workload = chats().over(times, 1.0);
            let counted = &workload.requests[workload.warm_up..];
            assert_eq!((counted.len(), workload.warm_up > 0), (2000, times < 1.0));
            let span_s = counted[1999].after_s - counted[0].after_s;
            assert!((span_s / (1000.0 * times) - 1.0).abs() < 0.03, "{span_s} s at {times}");
            let pause = |request: &crate::Request| {
                let first = workload.requests.iter().find(|first| first.blocks == request.blocks).unwrap();
                (request.after_s - first.after_s).round()
            };
            assert_eq!(counted.iter().filter(|request| pause(request) == 10.0).count(), 1000, "at {times}");
        }
    }

    #[test]
    fn scattered_turns_share_only_what_conversations_share() {
        let bound = |scatter| chats().over(1.0, scatter).bound() * 21.0;
        assert!((bound(1.0) - 15.0).abs() < 0.1 && (bound(10.0) - 10.5).abs() < 0.2, "{} {}", bound(1.0), bound(10.0));
    }
}
