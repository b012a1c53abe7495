//! Routing decisions: computes the cost of each endpoint that could answer, picks the cheapest, and books the request
//! there.

use std::time::{Duration, Instant};

use smallvec::SmallVec;
use weft_types::EndpointId;

use super::cache_size::CacheSize;
use super::endpoint::Endpoint;
use super::lost::{self, Lost};
use super::overflow::{Taken, expect_overflow};
use super::seen::Seen;
use super::{Fleet, Routed};
use crate::holders::Holders;
use crate::next_step::Phase;
use crate::rate::{Rate, Rates};
use crate::score::{Crowding, Outlook, Standing, score};
use crate::step::Step;
use crate::{Ask, Candidate, Considered, Decision, Overlap, Pace, Policy, Ticket, places, popular};

/// Endpoints, with the cost of a request at each. Both lists are in the same order.
pub(super) struct Weighed<'c, 'a> {
    pub(super) snapshots: Vec<Snapshot<'c, 'a>>,
    pub(super) considered: Vec<Considered>,
    pub(super) outlook: Outlook,
}

impl Weighed<'_, '_> {
    /// This router's share of the requests at these endpoints, with the one that is weighed. The other routers may fill
    /// the room that it leaves.
    pub(super) fn own_share(&self) -> f64 {
        let all: f64 = self.snapshots.iter().map(|snapshot| f64::from(snapshot.in_flight)).sum();
        let of_others: f64 = self.snapshots.iter().map(|snapshot| f64::from(snapshot.of_others)).sum();
        1.0 - of_others / (all + 1.0)
    }
}

/// State of an endpoint at the time of a decision.
pub(super) struct Snapshot<'c, 'a> {
    pub(super) candidate: &'c Candidate<'a>,
    pub(super) rates: Rates,
    pace: Pace,
    pub(super) step: Step,
    /// Requests that the endpoint is answering, including those of other routers.
    pub(super) in_flight: u32,
    /// Those of other routers.
    pub(super) of_others: u32,
    /// Those that have no first token yet.
    pub(super) waiting: u32,
    /// Seconds until their prompts are computed.
    prompt_seconds: f64,
    /// Tokens of context that run there.
    context_tokens: f64,
    /// Whether a first token has ever come from it, or a request there has ended in any way.
    has_answered: bool,
    /// [`Endpoint::is_blurred`].
    is_blurred: bool,
    /// Whether requests of other routers wait there.
    others_wait: bool,
    /// Seconds that these take, with those that were probably sent since the last reports.
    others_seconds: f64,
    /// Cost of copying a token to its node, relative to computing one.
    copies: f64,
    seen: Seen,
    cache_size: CacheSize,
    pub(super) lost: Lost,
    /// Most leading tokens that the prompt has in common with a request there.
    pub(super) shared_tokens: u32,
    /// Seconds to load the request's adapter, times the likelihood that it has to be loaded.
    adapter_seconds: f64,
    /// Leading tokens of the prompt that earlier requests will have computed there by the request's turn.
    coming_tokens: u32,
    /// When a request there was last found to wait for longer than its prompt explains.
    pub(super) late: Option<Instant>,
    // The rest is known only when the endpoints have been compared.
    /// [`Pace::slowness`].
    pub(super) slowness: f64,
    /// How far its step has got; `None` if it is idle.
    phase: Option<Phase>,
    pub(super) crowding: Crowding,
    pub(super) taken: Taken,
    /// As in [`Standing`].
    is_fresh: bool,
    /// Leading tokens of the prompt in its device memory.
    pub(super) device_tokens: u32,
    /// As in [`Standing`].
    pub(super) twice_tokens: f64,
}

impl Snapshot<'_, '_> {
    /// Seconds for a step with what runs there.
    pub(super) fn duration_of_step(&self) -> f64 {
        self.step.seconds(self.context_tokens)
    }
}

impl Fleet {
    /// Costs that differ by less count as equal. Predictions are no more accurate than that, and routers that do not
    /// know of each other must not all pick the same endpoint.
    const TIE_SECONDS: f64 = 1e-3;

    /// Picks an endpoint for a request, and books the request there. `dice` is any random number. Returns `None` if no
    /// candidate is usable.
    pub fn decide(&mut self, now: Instant, ask: &Ask, candidates: &[Candidate<'_>], dice: u64) -> Option<Decision> {
        self.decide_near(now, ask, candidates, None, dice)
    }

    /// Like [`Fleet::decide`], but among endpoints with the same cost, prefers `near`: the one that served the
    /// request's session before.
    pub fn decide_near(
        &mut self,
        now: Instant,
        ask: &Ask,
        candidates: &[Candidate<'_>],
        near: Option<&EndpointId>,
        dice: u64,
    ) -> Option<Decision> {
        let weighed = self.weigh(now, ask, answering(candidates), near);
        let picked = self.pick(&weighed.considered, near, dice)?;
        self.count_lost(now, ask, &weighed, picked);
        let Weighed { snapshots, considered, outlook } = weighed;
        self.popular.add(now, &ask.beginning, outlook.prefix_tokens);
        let ticket = self.book(now, ask, &considered[picked], &snapshots[picked]);
        Some(Decision::new(picked, considered, ticket))
    }

    pub(super) fn weigh<'c, 'a: 'c>(
        &mut self,
        now: Instant,
        ask: &Ask,
        candidates: impl Iterator<Item = &'c Candidate<'a>>,
        near: Option<&EndpointId>,
    ) -> Weighed<'c, 'a> {
        let length = self.lengths.expected(ask.beginning.space());
        // There may be thousands: a list that grows would be copied again and again.
        let mut snapshots = Vec::with_capacity(candidates.size_hint().1.unwrap_or(0));
        snapshots.extend(candidates.map(|candidate| self.snapshot(now, ask, candidate)));
        self.compare(now, ask, length, &mut snapshots);
        if ask.adapter.is_some() {
            spread_adapters(&mut snapshots);
        }
        let outlook = self.outlook(now, ask, length, &snapshots);
        self.find_scattered(ask, outlook.prefix_tokens, &mut snapshots);
        let waiting_per_second = waiting_per_second(&snapshots);
        // Endpoints with the same model key share one slice of nodes, which is searched once for all of them.
        let mut holders: SmallVec<[Holders<'_>; 1]> = SmallVec::new();
        let consider = |snapshot: &Snapshot<'c, 'a>| {
            let nodes = snapshot.candidate.nodes;
            let place = holders.iter().position(|known| known.are(nodes)).unwrap_or_else(|| {
                holders.push(Holders::new(nodes, |node| self.links.sends_in(now, node)));
                holders.len() - 1
            });
            self.consider(now, &outlook, snapshot, &holders[place], waiting_per_second * snapshot.prompt_seconds, near)
        };
        let considered = snapshots.iter().map(consider).collect();
        Weighed { snapshots, considered, outlook }
    }

    fn outlook(&self, now: Instant, ask: &Ask, length: f64, snapshots: &[Snapshot<'_, '_>]) -> Outlook {
        let mut least_first = f64::INFINITY;
        let mut least_step = f64::INFINITY;
        let mut prefix_tokens = 0;
        let mut load = 0.0;
        let mut places_taken: f64 = 1.0;
        for snapshot in snapshots {
            let step = snapshot.duration_of_step();
            let wait = snapshot.prompt_seconds + snapshot.crowding.answers * length * step;
            let computing = snapshot.rates.prefill.seconds_for(ask.tokens.saturating_sub(snapshot.device_tokens));
            least_first = least_first.min(wait + step + computing);
            least_step = least_step.min(step);
            prefix_tokens = prefix_tokens.max(snapshot.shared_tokens);
            load += f64::from(snapshot.in_flight) * snapshot.slowness;
            places_taken = places_taken.min(snapshot.crowding.places_taken);
        }
        let haste = (length * least_step / least_first.max(Self::TIE_SECONDS)).min(Outlook::HASTE_MAX);
        let busy = snapshots.iter().filter(|snapshot| snapshot.in_flight > 0);
        let holders = busy.clone().filter(|snapshot| snapshot.shared_tokens == prefix_tokens).count();
        let busy = busy.count().max(1) as f64;
        // A system prompt is in use wherever anything runs, a document at a few endpoints.
        let spread = (holders as f64 / busy).powi(3);
        // Idle endpoints do not count: if all have to compute the prefix, the sooner the better.
        let followers = spread * self.popular.followers(now, &ask.beginning, prefix_tokens) / busy;
        let idle = 1.0 - busy / snapshots.len() as f64;
        let spared = popular::spared_by_another(holders) * (1.0 - spread) * idle;
        let wasted = lost::wasted(snapshots, length);
        Outlook {
            tokens: ask.tokens,
            length,
            haste,
            prefix_tokens,
            followers,
            spared,
            usual_load: load / snapshots.len() as f64,
            places_taken,
            wasted,
            knock_on: knock_on(snapshots),
        }
    }

    fn snapshot<'c, 'a>(&mut self, now: Instant, ask: &Ask, candidate: &'c Candidate<'a>) -> Snapshot<'c, 'a> {
        let others = self.other_routers.load(now, &candidate.endpoint);
        let endpoint = self.endpoints.get_or_insert_with(&candidate.endpoint, || Endpoint::new(now, &self.priors));
        endpoint.advance(now, others, &self.priors);
        self.crowded = self.crowded.max(endpoint.late);
        let shared_tokens = endpoint.prefixes.shared_tokens(ask);
        // A guess includes the prompts that wait there, unless the engine was found to keep nothing.
        let most = if candidate.reported { shared_tokens } else { shared_tokens.min(candidate.device_tokens) };
        let own_coming = if most > 0 { endpoint.waiting.coming(&ask.beginning).min(most) } else { 0 };
        let prompt_seconds = endpoint.waiting.seconds(now) + others.wait_seconds;
        Snapshot {
            candidate,
            rates: endpoint.rates,
            pace: self.other_routers.with_theirs(now, &candidate.endpoint, endpoint.pace),
            step: endpoint.step,
            in_flight: endpoint.in_flight.saturating_add(others.in_flight),
            of_others: others.in_flight,
            waiting: endpoint.waiting.count().saturating_add(others.waiting),
            context_tokens: endpoint.context_tokens(ask.tokens.into()),
            prompt_seconds,
            has_answered: endpoint.stepped.is_some(),
            is_blurred: endpoint.is_blurred(now),
            others_wait: others.waiting > 0,
            others_seconds: others.wait_seconds,
            copies: endpoint.copies.weight(now, candidate.tier_tokens),
            seen: endpoint.first_tokens.seen,
            cache_size: endpoint.cache_size,
            lost: endpoint.lost,
            shared_tokens,
            adapter_seconds: ask.adapter.map_or(0.0, |adapter| endpoint.adapters.load_seconds(adapter)),
            coming_tokens: own_coming.max(self.coming.tokens(now, &candidate.endpoint, &ask.beginning)),
            late: endpoint.late,
            slowness: 1.0,
            phase: None,
            crowding: Crowding::default(),
            taken: Taken::default(),
            is_fresh: false,
            device_tokens: candidate.device_tokens,
            twice_tokens: 0.0,
        }
    }

    /// Endpoints of a model are usually equally fast and large. So what is known of one counts for the others, until
    /// their own answers show a difference: a new one gets its part at once. `length`: of an answer.
    fn compare(&mut self, now: Instant, ask: &Ask, length: f64, snapshots: &mut [Snapshot<'_, '_>]) {
        /// A queue that lasts for many reports of other routers.
        const LONG_QUEUE_SECONDS: f64 = 1.0;
        let prior = Rate::prior(self.priors.prefill_tokens_per_second).tokens_per_second();
        let measured = Rate::common(snapshots.iter().map(|snapshot| &snapshot.rates.prefill), prior);
        let known = measured.or(self.priors.configured_prefill());
        // First tokens may have waited behind prompts of other routers. That error would be a far larger one of the step.
        let sure = known.filter(|_| snapshots.iter().all(|snapshot| snapshot.of_others == 0));
        let step = Pace::common(snapshots.iter().map(|snapshot| &snapshot.pace), &self.priors, sure);
        let answered = || snapshots.iter().any(|snapshot| snapshot.has_answered).then_some(step);
        let tokens_per_second = known.unwrap_or_else(|| self.priors.prefill_by(answered()));
        let mean_in_flight = mean_in_flight(snapshots);
        let seen = Seen::at_any(snapshots.iter().map(|snapshot| &snapshot.seen));
        let cache_size = CacheSize::of_all(snapshots.iter().map(|snapshot| snapshot.cache_size));
        let most_places = snapshots.iter().filter_map(|snapshot| snapshot.candidate.places).max();
        for snapshot in &mut *snapshots {
            snapshot.slowness = snapshot.pace.slowness(step);
            snapshot.step = step.times(snapshot.slowness);
            // A GPU whose steps are slower computes prompts more slowly, too, unless its first tokens show otherwise.
            let expected = tokens_per_second / snapshot.slowness;
            // First tokens in a queue with other routers' prompts show nothing. The few that came before it formed would
            // make equal endpoints look unequal for as long as it lasts.
            let is_shared = snapshot.others_wait && snapshot.prompt_seconds > LONG_QUEUE_SECONDS;
            snapshot.rates.prefill = if is_shared || snapshot.is_blurred {
                Rate::prior(expected)
            } else {
                snapshot.rates.prefill.among(expected, prior)
            };
            if let Some(endpoint) = self.endpoints.get_mut(&snapshot.candidate.endpoint) {
                endpoint.set_speeds(snapshot.step, snapshot.rates.prefill);
                snapshot.phase = endpoint.phase(now, snapshot.candidate.last_token);
                let memory_tokens = endpoint.memory_tokens(snapshot.candidate, &cache_size);
                endpoint.room.set_memory(memory_tokens);
                let places = places::assumed(snapshot.candidate, most_places, snapshot.seen.most_requests());
                endpoint.room.set_places(places);
                snapshot.is_fresh = endpoint.freed.is_unused(ask.tokens, memory_tokens);
                snapshot.device_tokens =
                    endpoint.cached_tokens(ask, snapshot.candidate, snapshot.shared_tokens, &cache_size);
                snapshot.crowding = endpoint.crowding(ask.tokens - snapshot.shared_tokens, length, &seen);
                snapshot.taken = endpoint.taken(length);
                if places.is_none() {
                    snapshot.crowding.unseen_answers += seen.unseen_wait(snapshot.in_flight.into(), mean_in_flight);
                }
            }
        }
        expect_overflow(snapshots, seen.most_tokens());
    }

    /// Cost of the request at an endpoint. `waiting`: as in [`Standing`].
    fn consider(
        &self,
        now: Instant,
        outlook: &Outlook,
        snapshot: &Snapshot<'_, '_>,
        holders: &Holders<'_>,
        waiting: f64,
        near: Option<&EndpointId>,
    ) -> Considered {
        let Snapshot { candidate, rates, coming_tokens, device_tokens, crowding, .. } = snapshot;
        let (overlap, peer) = holders.overlap(candidate.node.as_ref(), *device_tokens.max(coming_tokens));
        let unused_tokens = device_tokens.saturating_sub(snapshot.shared_tokens);
        let kept_tokens = device_tokens - (f64::from(unused_tokens) * crowding.evicts).ceil() as u32;
        let links = match (&peer, &candidate.node) {
            (Some(from), Some(to)) => self.links.free_in(now, from, to),
            _ => 0.0,
        };
        let standing = Standing {
            overlap: Overlap { device_tokens: kept_tokens.max(*coming_tokens), ..overlap },
            rates: *rates,
            step: snapshot.step,
            slowness: snapshot.slowness,
            in_flight: snapshot.in_flight.into(),
            waiting,
            context_tokens: snapshot.context_tokens,
            wait: snapshot.prompt_seconds + snapshot.phase.map_or(0.0, |phase| self.missed_steps.wait(phase)),
            crowding: *crowding,
            is_fresh: snapshot.is_fresh,
            is_near: near == Some(&candidate.endpoint),
            shared_tokens: snapshot.shared_tokens,
            twice_tokens: snapshot.twice_tokens,
            adapter_seconds: snapshot.adapter_seconds,
            links,
            copies: snapshot.copies,
        };
        let mut terms = score(outlook, &standing, &self.priors);
        let avoided_seconds = candidate.avoided.as_secs_f64();
        terms.cost_seconds += avoided_seconds;
        let endpoint = candidate.endpoint.clone();
        let in_flight = snapshot.in_flight;
        Considered { endpoint, in_flight, avoided_seconds, overlap, peer, terms }
    }

    /// Index of the best endpoint by the fleet's policy. If several are equally good, `dice` decides.
    pub(super) fn pick(&self, considered: &[Considered], near: Option<&EndpointId>, dice: u64) -> Option<usize> {
        let cost = |one: &Considered| one.terms.cost_seconds;
        let in_flight = |one: &Considered| f64::from(one.in_flight);
        let last = |name: &EndpointId| self.endpoints.get(name).and_then(|endpoint| endpoint.last);
        let all = Shortlist { considered, indices: (0..considered.len()).collect() };
        let best = match self.policy {
            // Of endpoints with equal costs, the one with the fewest requests in flight. Then the one that got none for
            // longest: its cache is the oldest, and a session there is least likely to go on.
            Policy::Weft | Policy::Approximate => {
                let last = |one: &Considered| last(&one.endpoint).map_or(-1.0, |ticket| ticket.0 as f64);
                all.least(cost, Self::TIE_SECONDS).prefer(near).least(in_flight, 0.0).least(last, 0.0)
            }
            Policy::LeastRequests => all.least(in_flight, 0.0).prefer(near),
            Policy::LeastTokens => all.least(|one| one.terms.wait_seconds + one.avoided_seconds, 0.0).prefer(near),
            Policy::LongestPrefix => {
                let held = |one: &Considered| f64::from(one.overlap.device_tokens.max(one.overlap.local_tokens));
                all.least(|one| -held(one), 0.0).prefer(near).least(in_flight, 0.0)
            }
            Policy::RoundRobin => {
                let turn = |index: &usize| (last(&considered[*index].endpoint), &considered[*index].endpoint);
                return all.indices.into_iter().min_by_key(turn);
            }
        };
        let count = u64::try_from(best.indices.len()).ok().filter(|count| *count > 0)?;
        Some(best.indices[usize::try_from(dice % count).ok()?])
    }

    pub(super) fn book(&mut self, now: Instant, ask: &Ask, picked: &Considered, snapshot: &Snapshot<'_, '_>) -> Ticket {
        /// Share of its own time from which other routers' prompts would make the endpoint look slower than the rest.
        const BLURS: f64 = 0.2;
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        let terms = picked.terms;
        let mut links_free = true;
        if let (1.., Some(from), Some(to)) = (terms.peer_tokens, &picked.peer, &snapshot.candidate.node) {
            links_free = self.links.free_in(now, from, to) == 0.0;
            let seconds = snapshot.rates.peer.seconds_for(terms.peer_tokens);
            // The first token shows that the fetch is over. It is only seen if the answer is streamed.
            let seen_to_end = ask.streamed.then_some(ticket);
            self.links.book(now, from, to, Duration::from_secs_f64(seconds), seen_to_end);
        }
        let endpoint = self.endpoints.get_or_insert_with(&picked.endpoint, || Endpoint::new(now, &self.priors));
        if snapshot.candidate.tier_tokens > 0 {
            endpoint.copies.add(now, picked.overlap.copied_tokens());
        }
        let probe = endpoint.probe(ask, snapshot.candidate, snapshot.shared_tokens, &self.priors);
        let alone = endpoint.book(now, ticket, ask, &terms, snapshot.candidate.reported, &self.priors);
        let routed = Routed {
            endpoint: picked.endpoint.clone(),
            terms,
            tokens: ask.tokens,
            shared_tokens: snapshot.shared_tokens,
            space: ask.beginning.space(),
            streamed: ask.streamed,
            routed: now,
            alone,
            beside_others: snapshot.in_flight > 0,
            phase: snapshot.phase,
            links_free,
            behind_others: snapshot.others_wait || snapshot.others_seconds > BLURS * terms.prefill_seconds,
            may_block: snapshot.crowding.may_block,
            context_tokens: snapshot.context_tokens + f64::from(ask.tokens),
            work_done: endpoint.work.predicted(),
            batch: None,
            probe,
        };
        self.requests.insert(ticket, Box::new(routed));
        ticket
    }
}

/// The usable candidates, without those that compute prompts for others, unless there are no others.
pub(super) fn answering<'c, 'a>(candidates: &'c [Candidate<'a>]) -> impl Iterator<Item = &'c Candidate<'a>> {
    let usable = candidates.iter().filter(|candidate| candidate.usable);
    let has_others = usable.clone().any(|candidate| !candidate.prefills);
    usable.filter(move |candidate| !(candidate.prefills && has_others))
}

pub(super) fn mean_in_flight(snapshots: &[Snapshot<'_, '_>]) -> f64 {
    snapshots.iter().map(|snapshot| f64::from(snapshot.in_flight)).sum::<f64>() / snapshots.len() as f64
}

/// Speed at which these endpoints together compute prompts.
pub(super) fn tokens_per_second(snapshots: &[Snapshot<'_, '_>]) -> f64 {
    snapshots.iter().map(|snapshot| snapshot.rates.prefill.tokens_per_second()).sum()
}

/// [`Outlook::knock_on`]. Answers that last longer run beside more context and more prompts, and delay further ones. If a
/// share s of a step is for context and prompts, these delays add up to s / (1 - s) of the first.
fn knock_on(snapshots: &[Snapshot<'_, '_>]) -> f64 {
    /// Near s = 1, a small error of the learnt step would be a large one here.
    const FACTOR_MAX: f64 = 10.0;
    let factor = |one: &Snapshot<'_, '_>| {
        (one.step.stretch * one.duration_of_step() - one.step.empty) / one.step.empty.max(f64::MIN_POSITIVE)
    };
    let factors: f64 = snapshots.iter().map(factor).sum();
    // By each endpoint's own speed, prompts would gather at one that happens to look fast.
    mean_in_flight(snapshots) * factors.min(FACTOR_MAX * snapshots.len() as f64) / tokens_per_second(snapshots)
}

/// Requests that wait at all endpoints, for each second that their prompts take.
fn waiting_per_second(snapshots: &[Snapshot<'_, '_>]) -> f64 {
    let waiting: f64 = snapshots.iter().map(|snapshot| f64::from(snapshot.waiting)).sum();
    let seconds: f64 = snapshots.iter().map(|snapshot| snapshot.prompt_seconds).sum();
    if seconds > 0.0 { waiting / seconds } else { 0.0 }
}

/// Ignores the time to load an adapter at endpoints that answer far fewer requests than others. Short prompts hardly
/// ever wait, so one endpoint would otherwise get all requests for an adapter, and answer them slowly.
fn spread_adapters(snapshots: &mut [Snapshot<'_, '_>]) {
    /// This many requests more or less do not slow an endpoint down.
    const FEW: f64 = 4.0;
    let many = mean_in_flight(snapshots) - FEW;
    for snapshot in snapshots.iter_mut().filter(|snapshot| 2.0 * f64::from(snapshot.in_flight) < many) {
        snapshot.adapter_seconds = 0.0;
    }
}

/// Endpoints that are left to pick from, as indices into `considered`.
struct Shortlist<'c> {
    considered: &'c [Considered],
    indices: SmallVec<[usize; 8]>,
}

impl Shortlist<'_> {
    /// Keeps the endpoints whose `key` is at most `tie` above the lowest. If no key is a number, all are kept: a wrong estimate
    /// must not make the router refuse requests.
    fn least(mut self, key: impl Fn(&Considered) -> f64, tie: f64) -> Self {
        if self.indices.len() > 1 {
            // `min` turns NaN into infinity.
            let of = |index: &usize| key(&self.considered[*index]).min(f64::INFINITY);
            let least = self.indices.iter().map(of).fold(f64::INFINITY, f64::min);
            self.indices.retain(|index| of(index) <= least + tie);
        }
        self
    }

    /// Keeps only this endpoint, if it is on the list.
    fn prefer(mut self, endpoint: Option<&EndpointId>) -> Self {
        let is_preferred = |index: &usize| Some(&self.considered[*index].endpoint) == endpoint;
        if self.indices.iter().any(is_preferred) {
            self.indices.retain(|index| is_preferred(index));
        }
        self
    }
}
