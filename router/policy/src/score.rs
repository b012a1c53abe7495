//! The cost of one endpoint.

use crate::rate::{Rate, Rates};
use crate::step::Step;
use crate::{Overlap, Priors, Source, Terms};

/// What is expected of a request, whichever endpoint it goes to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outlook {
    /// Tokens of the prompt.
    pub(crate) tokens: u32,
    /// Expected tokens of the answer.
    pub(crate) length: f64,
    /// Least time for the answer, divided by the least time for its first token; at most [`Outlook::HASTE_MAX`].
    pub(crate) haste: f64,
    /// Leading tokens that the prompt has in common with a request in flight, at any endpoint.
    pub(crate) prefix_tokens: u32,
    /// Later requests with that prefix that an endpoint can expect.
    pub(crate) followers: f64,
    /// Answers that later requests with that prefix need not run beside, if an idle endpoint gets it, too.
    pub(crate) spared: f64,
    /// Mean over the endpoints of their requests, times their [`Standing::slowness`].
    pub(crate) usual_load: f64,
    /// Least [`Crowding::places_taken`] at any endpoint, and at most 1.
    pub(crate) places_taken: f64,
    /// Share of their time in which the endpoints compute contexts that were evicted soon after their last use.
    pub(crate) wasted: f64,
    /// Seconds that all wait for each token of [work](Priors::work), because the answers that it delays run beside later ones.
    pub(crate) knock_on: f64,
}

/// What determines the cost of a request at an endpoint, apart from the request itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Standing {
    pub(crate) overlap: Overlap,
    pub(crate) rates: Rates,
    pub(crate) step: Step,
    /// Factor by which that is longer than the common step of all endpoints.
    pub(crate) slowness: f64,
    /// Requests that the endpoint is answering.
    pub(crate) in_flight: f64,
    /// Those of them that have no first token yet, as many as there would be if prompts were equally long at all
    /// endpoints. Who comes next cares for the time in a queue, not for the number of requests.
    pub(crate) waiting: f64,
    /// Tokens of context that run there.
    pub(crate) context_tokens: f64,
    /// Seconds until a request that is sent there now would have its turn, if there is room for it.
    pub(crate) wait: f64,
    pub(crate) crowding: Crowding,
    /// The prompt fits into KV memory that has never been used, so it evicts nothing.
    pub(crate) is_fresh: bool,
    /// The last request of the same session went there.
    pub(crate) is_near: bool,
    /// Leading tokens that the prompt has in common with a request there.
    pub(crate) shared_tokens: u32,
    /// Tokens of a prefix that would take memory there, although it is in use elsewhere.
    pub(crate) twice_tokens: f64,
    /// Seconds for loading the request's adapter.
    pub(crate) adapter_seconds: f64,
    /// Seconds until both links of the best fetch are free.
    pub(crate) links: f64,
    /// Weight of a token that is copied to the endpoint's node, relative to computing one.
    pub(crate) copies: f64,
}

/// How full an endpoint would be with the request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Crowding {
    /// Tokens that need KV memory there, relative to those that fit.
    pub(crate) fill: f64,
    /// The part of that which the request adds.
    pub(crate) added: f64,
    /// Requests there, relative to its places; 0 if these are unknown.
    pub(crate) places_taken: f64,
    /// Share of what is cached, and not in use, that the requests ahead of it will have evicted by its turn.
    pub(crate) evicts: f64,
    /// Time until there is room for the request, relative to the duration of an answer.
    pub(crate) answers: f64,
    /// The same for a limit that may be unknown, or that answers may grow into, times the chance of that.
    pub(crate) unseen_answers: f64,
    /// The request may have to wait for room, for all that the router knows.
    pub(crate) may_block: bool,
    pub(crate) scarce: Scarce,
}

/// What limits the requests that run at an endpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Scarce {
    #[default]
    Nothing,
    /// They take more of its places than of its memory, so it does not help to save memory.
    Places,
    /// They take most of its memory.
    Memory,
}

/// Weight of a second until the first token, when nobody can read yet, in that of a second until the last one. It
/// includes that the last token comes later, too.
const FIRST_TOKEN: f64 = 8.0;

/// Requests that will wait behind a prompt, for each one that waits now: a queue that has formed is likely to grow.
const BEHIND: f64 = 2.0;

/// Requests that wait, beyond which a further one shares its step with them. Chosen in the simulator.
const SHARING_STEPS: f64 = 4.0;

/// Weight of a token that is computed while memory is full, relative to the time that it takes.
const EVICTS: f64 = 64.0;

/// The same while the fleet loses contexts, however little runs at the endpoint: the token evicts one that a session
/// is going to need, and computing that again evicts the next.
const EVICTS_CONTEXTS: f64 = 96.0;

/// The same if nothing shows that what it evicts is needed: enough to prefer memory that has never been used. A session
/// does not move for that: its endpoint may have more of it cached than the router knows.
const EVICTS_ANY: f64 = 2.0;

/// The same while all places of the fleet are taken: every answer at the endpoint keeps its place for that much longer,
/// and all who wait for one anywhere wait longer.
const KEEPS_PLACES: f64 = 256.0;

/// [`Outlook::wasted`] from which that counts in full.
const WASTED_MUCH: f64 = 0.125;

impl Outlook {
    /// Most that haste counts. First tokens that come at once must not make everything else irrelevant.
    pub(crate) const HASTE_MAX: f64 = 100.0;
}

/// Terms of the cheapest source for this endpoint.
pub(crate) fn score(outlook: &Outlook, standing: &Standing, priors: &Priors) -> Terms {
    let [nothing, loads @ ..] = Source::ALL;
    let cost = |source| cost(outlook, standing, source, priors);
    let nothing = cost(nothing);
    let overlap = &standing.overlap;
    // At most endpoints there is nothing to load.
    if overlap.local_tokens.max(overlap.peer_tokens) <= overlap.device_tokens {
        return nothing;
    }
    let loads = loads.map(cost).into_iter();
    loads.fold(nothing, |best, next| if next.cost_seconds < best.cost_seconds { next } else { best })
}

fn cost(outlook: &Outlook, standing: &Standing, source: Source, priors: &Priors) -> Terms {
    let Outlook { tokens, length, haste, prefix_tokens, followers, spared, .. } = *outlook;
    let Outlook { usual_load, places_taken, wasted, knock_on, .. } = *outlook;
    let Standing { overlap, rates, step, in_flight, context_tokens, crowding, adapter_seconds, links, .. } = standing;
    // The last token is always computed, even if it is cached.
    let device = overlap.device_tokens.min(tokens.saturating_sub(1));
    let local = overlap.local_tokens.clamp(device, tokens.max(device));
    let peer = overlap.peer_tokens.clamp(local, tokens.max(local));
    let (local_tokens, peer_tokens) = match source {
        Source::Nothing => (0, 0),
        Source::Local => (local - device, 0),
        Source::Peer => (local - device, peer - local),
    };
    let load = |tokens, queue: f64, rate: &Rate| match tokens {
        0 => 0.0,
        tokens => queue + priors.load_start_ms / 1e3 + rate.seconds_for(tokens),
    };
    let cached = device + local_tokens + peer_tokens;
    let computed_tokens = tokens.saturating_sub(cached).max(1);
    // The two loads use different links, so they run at the same time.
    let fetch_seconds = load(local_tokens, 0.0, &rates.local).max(load(peer_tokens, *links, &rates.peer));
    let work = priors.work(tokens, computed_tokens);
    let computing_seconds = rates.prefill.seconds_for(work);
    // The prompt is computed in a step, which takes its time in any case.
    let prefill_seconds = step.seconds(*context_tokens) + adapter_seconds + computing_seconds;
    let room_seconds = crowding.answers * length * step.seconds(*context_tokens);
    let wait_seconds = standing.wait + room_seconds;

    let answer_seconds = length * step.seconds(context_tokens + f64::from(tokens));
    // By the requests that are there now, long prompts would gather where few run, and make those answers slow.
    let beside = (usual_load / standing.slowness).min(2.0 * in_flight);
    // One more request is counted for those that come while the prompt is computed.
    let delayed = beside + 1.0 + BEHIND * FIRST_TOKEN * standing.waiting;
    let stepping = in_flight + 1.0 + BEHIND * FIRST_TOKEN * standing.waiting.min(SHARING_STEPS);
    let delaying_seconds = delayed * (adapter_seconds + computing_seconds) + stepping * step.seconds(*context_tokens);
    // Steps take longer for all others, because they read its context, too.
    let reading_seconds = in_flight * length * step.each * f64::from(tokens);
    let others_seconds = delaying_seconds + knock_on * f64::from(work) + reading_seconds;
    // Engines begin requests in order, so those behind it wait for room, too.
    let behind_seconds = BEHIND * haste * room_seconds;
    let first_weight = FIRST_TOKEN + haste;
    let unseen_seconds = crowding.unseen_answers * length * step.seconds(*context_tokens);
    let losing = (wasted / WASTED_MUCH).min(1.0);
    let evicts_any = if standing.is_near { 0.0 } else { EVICTS_ANY };
    let evicts_cache = if standing.is_fresh { 0.0 } else { (EVICTS_CONTEXTS * losing).max(evicts_any) };
    let takes_room = (EVICTS * crowding.fill.min(1.0).powi(4)).max(KEEPS_PLACES * places_taken.powi(2));
    let evicts_seconds = (evicts_cache + takes_room) * computing_seconds;
    // Of the memory that the request adds, this much is for a prefix that is in use elsewhere.
    let added_tokens = tokens.saturating_sub(standing.shared_tokens).max(1);
    let twice = crowding.added * standing.twice_tokens / f64::from(added_tokens);
    let shortage = match crowding.scarce {
        Scarce::Places => 0.0,
        Scarce::Nothing | Scarce::Memory => (crowding.fill - crowding.added).min(1.0).powi(4),
    };
    let twice_seconds = BEHIND * FIRST_TOKEN * first_weight * shortage * twice * answer_seconds;
    let full_seconds =
        behind_seconds + (first_weight + BEHIND * haste) * unseen_seconds + evicts_seconds + twice_seconds;
    // Where memory is short, the prefix may be gone before its followers come.
    let followers = followers * (1.0 - crowding.fill).max(0.0).powi(3);
    let prefix_work = priors.work(prefix_tokens, prefix_tokens.saturating_sub(cached));
    let spared_seconds = if *in_flight == 0.0 { spared * length * step.each * f64::from(prefix_tokens) } else { 0.0 };
    let prefix_cost =
        (first_weight + delayed) * rates.prefill.seconds_for(prefix_work) + knock_on * f64::from(prefix_work);
    let shared_seconds = followers / (followers + 1.0) * prefix_cost + spared_seconds;
    let copies_seconds = standing.copies * rates.prefill.seconds_for(overlap.copied_tokens());
    let first_seconds = first_weight * (wait_seconds.max(fetch_seconds) + prefill_seconds);
    Terms {
        source,
        local_tokens,
        peer_tokens,
        computed_tokens,
        wait_seconds,
        room_seconds,
        fetch_seconds,
        adapter_seconds: *adapter_seconds,
        prefill_seconds,
        first_seconds,
        answer_seconds,
        others_seconds,
        full_seconds,
        shared_seconds,
        cost_seconds: first_seconds + answer_seconds + others_seconds + full_seconds - shared_seconds + copies_seconds,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Prefill at 1,000 tokens per second, loads from the node at 10,000 and from a peer at 2,000. An idle endpoint whose
    /// steps take no time.
    fn standing(overlap: Overlap, wait: f64) -> Standing {
        let rates = Rates { prefill: Rate::prior(1e3), local: Rate::prior(1e4), peer: Rate::prior(2e3) };
        Standing {
            overlap,
            rates,
            step: Step::of(0.0, 0.0),
            slowness: 1.0,
            in_flight: 0.0,
            waiting: 0.0,
            context_tokens: 0.0,
            wait,
            crowding: Crowding::default(),
            is_fresh: true,
            is_near: false,
            shared_tokens: 0,
            twice_tokens: 0.0,
            adapter_seconds: 0.0,
            links: 0.0,
            copies: 0.0,
        }
    }

    const OUTLOOK: Outlook = Outlook {
        tokens: 4_000,
        length: 100.0,
        haste: 20.0,
        prefix_tokens: 0,
        followers: 0.0,
        spared: 0.0,
        usual_load: 0.0,
        places_taken: 0.0,
        wasted: 0.0,
        knock_on: 0.0,
    };

    /// Loads begin at once, and all tokens of a prompt take equally long.
    fn priors() -> Priors {
        Priors { load_start_ms: 0.0, attention_tokens: f64::INFINITY, ..Priors::default() }
    }

    fn terms(standing: &Standing) -> Terms {
        score(&OUTLOOK, standing, &priors())
    }

    #[test]
    fn a_cold_prompt_is_computed() {
        let terms = terms(&standing(Overlap::default(), 0.5));
        assert_eq!((terms.source, terms.computed_tokens), (Source::Nothing, 4_000));
        assert_eq!((terms.ttft_seconds(), terms.others_seconds), (0.5 + 4.0, 4.0));
        assert_eq!(terms.cost_seconds, (8.0 + 20.0) * 4.5 + 4.0);
    }

    #[test]
    fn a_prefix_is_loaded_from_where_it_comes_fastest() {
        let overlap = Overlap { device_tokens: 1_000, local_tokens: 2_000, peer_tokens: 3_000 };
        let terms = terms(&standing(overlap, 0.0));
        assert_eq!((terms.source, terms.local_tokens, terms.peer_tokens), (Source::Peer, 1_000, 1_000));
        assert_eq!(terms.fetch_seconds, 0.5, "the node and the peer send at the same time");
        assert_eq!(terms.ttft_seconds(), 0.5 + 1.0);
    }

    #[test]
    fn a_fetch_slower_than_prefill_is_made_only_if_it_hides_or_spares_others() {
        let overlap = Overlap { peer_tokens: 2_000, ..Overlap::default() };
        let source = |wait, in_flight| {
            let idle = standing(overlap, wait);
            let rates = Rates { peer: Rate::prior(700.0), ..idle.rates };
            score(&Outlook { usual_load: in_flight, ..OUTLOOK }, &Standing { rates, in_flight, ..idle }, &priors())
                .source
        };
        assert_eq!(source(0.0, 0.0), Source::Nothing);
        assert_eq!(source(3.0, 0.0), Source::Peer, "the queue hides it");
        assert_eq!(source(0.0, 20.0), Source::Peer, "twenty requests would wait for this prefill");
    }

    #[test]
    fn a_copy_costs_the_same_whether_it_is_fetched_or_computed() {
        let overlap = Overlap { peer_tokens: 3_000, ..Overlap::default() };
        let [none, more] = [0.0, 2.0].map(|copies| terms(&Standing { copies, ..standing(overlap, 0.0) }));
        assert_eq!((none.source, more.source), (Source::Peer, Source::Peer));
        assert_eq!(more.cost_seconds - none.cost_seconds, 6.0);
    }

    /// Steps of 50 ms without context, and of twice that with 100,000 tokens.
    #[test]
    fn an_answer_takes_longer_beside_others_and_delays_them() {
        let step = Step::of(0.05, 5e-7);
        let beside = |in_flight, context_tokens| {
            let overlap = Overlap { device_tokens: 4_000, ..Overlap::default() };
            let standing = Standing { step, in_flight, context_tokens, ..standing(overlap, 0.0) };
            score(&Outlook { usual_load: in_flight, ..OUTLOOK }, &standing, &priors())
        };
        let alone = beside(0.0, 0.0);
        let busy = beside(20.0, 96_000.0);
        assert_eq!([alone, busy].map(|terms| (terms.answer_seconds * 1e3).round()), [5_200.0, 10_000.0]);
        let delayed = busy.others_seconds - 21.0 * busy.prefill_seconds;
        assert!((delayed - 20.0 * 100.0 * 4_000.0 * 5e-7).abs() < 1e-9, "each step reads its prompt: {busy:?}");
    }

    #[test]
    fn a_prompt_costs_more_where_memory_is_short_unless_it_is_cached() {
        let cost = |fill, device_tokens| {
            let overlap = Overlap { device_tokens, ..Overlap::default() };
            terms(&Standing { crowding: Crowding { fill, ..Crowding::default() }, ..standing(overlap, 0.0) })
                .cost_seconds
        };
        assert!(cost(0.1, 0) / cost(0.0, 0) < 1.001, "there is room");
        assert_eq!(cost(1.0, 0) - cost(0.0, 0), 64.0 * 4.0, "4 s of computing fill it");
        assert_eq!(cost(1.0, 0), cost(1.5, 0));
        assert!(cost(1.0, 3_999) < 1.0);
    }

    #[test]
    fn a_prompt_costs_more_while_contexts_are_lost_unless_it_evicts_nothing() {
        let full = |wasted, is_fresh| {
            let standing = Standing { is_fresh, ..standing(Overlap::default(), 0.0) };
            score(&Outlook { wasted, ..OUTLOOK }, &standing, &priors()).full_seconds
        };
        assert_eq!([0.0, 0.0625, 0.5].map(|wasted| full(wasted, false)), [2.0 * 4.0, 48.0 * 4.0, 96.0 * 4.0]);
        assert_eq!(full(0.5, true), 0.0);
    }

    #[test]
    fn a_cached_prefix_costs_the_memory_that_it_takes_if_it_is_in_use_only_elsewhere() {
        let full = |fill, shared_tokens| {
            let cached = standing(Overlap { device_tokens: 3_000, ..Overlap::default() }, 0.0);
            let crowding = Crowding { fill, added: 0.1, ..Crowding::default() };
            let step = Step::of(0.05, 0.0);
            let twice_tokens = f64::from(3_000 - shared_tokens);
            let standing = Standing { step, crowding, shared_tokens, twice_tokens, ..cached };
            score(&Outlook { prefix_tokens: 3_000, ..OUTLOOK }, &standing, &priors()).full_seconds
        };
        let twice = |fill| (full(fill, 0) - full(fill, 3_000)).round();
        assert_eq!(twice(1.1), 16.0 * 28.0 * 0.075 * 5.0, "7.5 % of the memory for 5 s");
        assert_eq!(twice(0.1), 0.0, "nothing else runs there");
    }

    #[test]
    fn a_prompt_delays_as_many_as_are_usual_for_the_speed_unless_far_fewer_run() {
        let delayed = |slowness, in_flight| {
            let standing = Standing { slowness, in_flight, ..standing(Overlap::default(), 0.0) };
            score(&Outlook { usual_load: 20.0, ..OUTLOOK }, &standing, &priors()).others_seconds / 4.0 - 1.0
        };
        assert_eq!([30.0, 12.0, 3.0].map(|in_flight| delayed(1.0, in_flight)), [20.0, 20.0, 6.0]);
        assert_eq!(delayed(2.0, 12.0), 10.0, "a slower endpoint usually has fewer");
    }

    #[test]
    fn in_a_long_queue_a_prompt_adds_no_step() {
        let for_steps = |waiting| {
            let idle = Standing { waiting, ..standing(Overlap::default(), 0.0) };
            (terms(&Standing { step: Step::of(1.0, 0.0), ..idle }).others_seconds - terms(&idle).others_seconds).round()
        };
        assert_eq!([0.0, 1.0, 4.0, 400.0].map(for_steps), [1.0, 17.0, 65.0, 65.0]);
    }

    #[test]
    fn a_wait_for_room_costs_more_than_one_for_prompts() {
        let idle = Standing { step: Step::of(0.05, 0.0), ..standing(Overlap::default(), 0.0) };
        let for_prompts = terms(&Standing { wait: 2.5, ..idle });
        let for_room = terms(&Standing { crowding: Crowding { answers: 0.5, ..Crowding::default() }, ..idle });
        assert_eq!((for_room.room_seconds, for_room.ttft_seconds()), (2.5, for_prompts.ttft_seconds()));
        assert!((for_room.cost_seconds - for_prompts.cost_seconds - 2.0 * 20.0 * 2.5).abs() < 1e-9);
    }

    #[test]
    fn a_wait_that_may_come_counts_like_one_that_is_sure() {
        let idle = Standing { step: Step::of(0.05, 0.0), ..standing(Overlap::default(), 0.0) };
        let cost = |crowding| terms(&Standing { crowding, ..idle }).cost_seconds.round();
        let roomy = Crowding::default();
        assert_eq!(cost(Crowding { unseen_answers: 0.5, ..roomy }), cost(Crowding { answers: 0.5, ..roomy }));
    }

    #[test]
    fn followers_share_the_cost_of_a_prefix_unless_memory_is_full() {
        let terms = |followers, fill, device_tokens| {
            let idle = standing(Overlap { device_tokens, ..Overlap::default() }, 0.0);
            let standing = Standing { crowding: Crowding { fill, ..Crowding::default() }, ..idle };
            score(&Outlook { prefix_tokens: 3_000, followers, ..OUTLOOK }, &standing, &priors())
        };
        let cached = terms(3.0, 0.0, 3_000).cost_seconds;
        let [alone, one_of_four] = [0.0, 3.0].map(|followers| terms(followers, 0.0, 0));
        assert_eq!(one_of_four.cost_seconds - cached, (alone.cost_seconds - cached) / 4.0);
        assert_eq!(one_of_four.ttft_seconds(), 4.0, "the first token does not come any sooner");
        assert_eq!(terms(3.0, 1.0, 0).shared_seconds, 0.0);
    }

    #[test]
    fn tokens_take_longer_to_compute_behind_a_long_context() {
        let seconds = |tokens: u32| {
            let standing = standing(Overlap { device_tokens: tokens - 1_000, ..Overlap::default() }, 0.0);
            score(&Outlook { tokens, ..OUTLOOK }, &standing, &Priors::default()).prefill_seconds
        };
        assert_eq!([seconds(1_000), seconds(32_768 + 500)], [1.015, 2.0]);
    }

    #[test]
    fn the_last_token_is_always_computed() {
        let terms = terms(&standing(Overlap { device_tokens: 4_000, local_tokens: 4_000, peer_tokens: 4_000 }, 0.0));
        assert_eq!((terms.source, terms.computed_tokens), (Source::Nothing, 1));
    }
}
