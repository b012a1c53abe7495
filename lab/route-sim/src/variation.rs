//! Ways in which real fleets and their traffic are less even than [`Traffic`] and [`Setup`]. Each applies to any of them.

use crate::{Setup, Traffic, Workload};

/// A change to a fleet or its traffic, at the same mean load.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Variation {
    /// The sessions of 15 s all begin in the first tenth of that time.
    Bursts,
    /// All answers are equally long, as in benchmarks. So the latest ones are those at the slowest engine.
    EqualAnswers,
    /// The way to an engine's scheduler and back takes 20 ms on average, so requests miss steps that are about to begin.
    Latency,
    /// Half of the load is another kind of traffic: growing chats, or beside those, prompts with nothing in common.
    MixedTraffic,
    /// The engines have the speeds 0.5, 1.5 and 1, in turn.
    UnequalEngines,
}

impl Variation {
    /// All of them, by their names in commands.
    pub const ALL: [(&'static str, Self); 5] = [
        ("bursts", Self::Bursts),
        ("equal-answers", Self::EqualAnswers),
        ("latency", Self::Latency),
        ("mixed-traffic", Self::MixedTraffic),
        ("unequal-engines", Self::UnequalEngines),
    ];

    /// The fleet with this variation.
    #[must_use]
    pub fn setup(self, setup: Setup) -> Setup {
        match self {
            Self::Latency => Setup { latency_s: 0.02, ..setup },
            Self::UnequalEngines => Setup { factors: &[0.5, 1.5, 1.0], ..setup },
            Self::Bursts | Self::EqualAnswers | Self::MixedTraffic => setup,
        }
    }

    /// [`Traffic::workload`] with this variation.
    #[must_use]
    pub fn workload(self, traffic: &Traffic, setup: &Setup, load: f64, span_s: f64, seed: u64) -> Workload {
        match self {
            Self::Bursts => in_bursts(traffic.workload(setup, load, span_s, seed)),
            Self::EqualAnswers => Traffic { answers_vary: false, ..*traffic }.workload(setup, load, span_s, seed),
            Self::MixedTraffic => {
                let other = if traffic.name == Traffic::CHATS.name { Traffic::UNRELATED } else { Traffic::CHATS };
                let half = |traffic: &Traffic, seed| traffic.workload(setup, load / 2.0, span_s, seed);
                together(half(traffic, seed), half(&other, !seed))
            }
            Self::Latency | Self::UnequalEngines => traffic.workload(setup, load, span_s, seed),
        }
    }
}

fn in_bursts(mut workload: Workload) -> Workload {
    const EVERY_S: f64 = 15.0;
    for first in workload.requests.iter_mut().filter(|request| request.first) {
        first.after_s -= 0.9 * (first.after_s % EVERY_S);
    }
    workload
}

/// The requests of both, which have no blocks or sessions in common.
fn together(mut all: Workload, more: Workload) -> Workload {
    let requests = all.requests.len();
    let blocks = u32::try_from(all.blocks).expect("blocks are numbered with 32 bits");
    let sessions = all.requests.iter().filter_map(|request| request.session).max().map_or(0, |last| last + 1);
    all.blocks += more.blocks;
    for mut request in more.requests {
        request.next = request.next.map(|next| requests + next);
        request.session = request.session.map(|session| sessions + session);
        request.blocks = request.blocks.iter().map(|block| blocks + block).collect();
        all.requests.push(request);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chats(variation: Variation) -> Workload {
        variation.workload(&Traffic::CHATS, &Setup::default(), 0.1, 40.0, 1)
    }

    #[test]
    fn sessions_begin_in_bursts_and_go_on_at_their_own_pace() {
        let (first, later): (Vec<_>, Vec<_>) = chats(Variation::Bursts).requests.into_iter().partition(|one| one.first);
        assert!(first.iter().all(|one| one.after_s % 15.0 <= 1.5) && first.iter().any(|one| one.after_s > 15.0));
        assert!(later.iter().any(|one| one.after_s % 15.0 > 1.5));
    }

    #[test]
    fn equal_answers_have_the_mean_length() {
        assert!(chats(Variation::EqualAnswers).requests.iter().all(|one| one.output_tokens == 250));
    }

    #[test]
    fn the_kinds_of_mixed_traffic_share_no_blocks_and_no_sessions() {
        let half = Traffic::ALL[3].workload(&Setup::default(), 0.05, 40.0, 1);
        let mixed = Variation::MixedTraffic.workload(&Traffic::ALL[3], &Setup::default(), 0.1, 40.0, 1);
        let (agents, chats) = mixed.requests.split_at(half.requests.len());
        assert!(agents.iter().all(|agent| agent.session < chats[0].session));
        assert!(chats.iter().all(|chat| (half.blocks..mixed.blocks).contains(&(chat.blocks[0] as usize))));
        assert!(chats.iter().all(|chat| chat.next.is_none_or(|next| mixed.requests[next].session == chat.session)));
    }
}
