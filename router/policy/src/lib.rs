//! Routing policy: which endpoint serves a request. Endpoints are filtered, scored and picked by what the router itself
//! observes.
//!
//! The endpoint is picked at which people wait least: for the first token, for the rest of the answer, and because of
//! others. All terms are in seconds:
//!
//! ```text
//! cost(k)    = first(k) + answer(k) + others(k) + full(k) - shared(k) + copies(k) + avoided(k)
//!
//! first(k)   = (8 + haste) · (max(wait(k), fetch(k)) + prefill(k))
//! wait(k)    = time until k's next step + time to compute the prompts that wait at k, which share steps + room(k)
//! room(k)    = time until enough answers have ended at k: for a place, and for KV memory
//! fetch(k)   = time to load cached tokens from the tiers of k's node, and from a peer what they lack
//! prefill(k) = a step + adapter(k) + time to compute the new tokens
//! answer(k)  = length · (empty step + time to read a token · (context that runs at k + prompt))
//! others(k)  = (requests beside it at k + 1 + 2 · 8 · those that wait) · (prefill(k) - a step)
//!              + (requests at k + 1 + 2 · 8 · min(4, those that wait)) · a step
//!              + knock-on · mean time of all endpoints to compute the new tokens
//!              + requests at k · length · time to read a token · prompt
//! full(k)    = 2 · haste · room(k) + displaces(k) · time to compute the new tokens
//!              + (8 + 3 · haste) · expected wait at a limit of k that is unknown, or that its answers may outgrow
//!              + 2 · 8 · (8 + haste) · min(1, fill(k) without the request)⁴ · twice(k) · answer(k)
//! displaces(k) = max(64 · min(1, fill(k))⁴, 256 · share of the places that is taken everywhere²)
//!              + max(2 if the session was not at k, 96 · losing), unless the prompt fits into never used memory of k
//! shared(k)  = followers / (followers + 1) of what computing a common prefix adds to first(k) and others(k)
//!              + spared · length · time to read a token · that prefix, if k is idle
//! copies(k)  = tokens copied to k's node · time to compute a token, if copies fill 5 % of its tiers
//! avoided(k) = how long other endpoints are still preferred, if k was full or late
//! ```
//!
//! - An engine computes in steps. Each one reads the weights of the model and the context of every running request, and
//!   gives each of them a token. So an answer takes longer where much context runs, and adds to everybody else's time:
//!   by its prompt once, and by its context with each step.
//! - The tokens of streams show when the next step of k begins. Whether a request gets there in time for it is learnt.
//! - The first token counts eight times, because nobody can read before it. *Haste* is the least time for the answer at
//!   any endpoint, divided by the least time for the first token, and at most 100. With it, a first token that comes 10 %
//!   later costs about as much as an answer that takes 10 % longer, even if answers are long.
//! - *Requests beside it* are as many as is usual for an endpoint with the speed of k, but at most twice those at k.
//!   Otherwise, long prompts would gather where few requests run, and the answers there would be the slowest by far.
//! - For each request that waits at k, two more are likely to wait behind this one: queues that have formed grow. *Those
//!   that wait* are counted by the time that their prompts take, so a queue of a few long prompts counts like one of many
//!   short ones. In a long queue, prompts share their steps.
//! - An answer that is delayed runs beside later ones, and delays them in turn. *Knock-on* is the mean number of requests at an
//!   endpoint, times the mean time of a step for context and prompts, divided by that of an empty one (at most 10). So the
//!   busier the fleet, the less do sessions move for a short wait.
//! - The weights were chosen in the simulator. `weft bench fleet --random` checks them on other fleets.
//! - Of what is not in device memory, k computes, loads from its node or fetches from a peer whatever costs least.
//! - Device memory counts as it will be when the request has its turn. The requests ahead of it, also those of other
//!   routers, will have evicted part of what is cached now, and all of it if they need the memory that running requests leave.
//!   But a prefix that the prompt shares with a request there stays cached, or will be by then, so a second request with the
//!   same prefix need not go elsewhere and have it computed twice. If k does not report its cache, it has what it was sent,
//!   less what later requests have displaced.
//! - `full`: a wait for room lasts a part of an answer, and those behind it wait, too. And a prompt that is computed where
//!   memory is short evicts what sessions there will need again. *Fill* is the tokens of all requests at k, those of a
//!   common prefix once, divided by those that fit into its KV memory. If k does not say how many that are, fill is
//!   0 until an endpoint was full, or has evicted a prompt. Once k is full, each new token evicts one, however many wait: if
//!   fill counted beyond 1, sessions would move between overloaded endpoints. *Losing* is 1 if the endpoints spend an eighth
//!   of their time on contexts that were evicted soon after their last use, and less in proportion. Then a session that
//!   moves evicts others, even where little runs; but not at an endpoint whose memory has never been filled. While all
//!   places are taken, a prompt that is computed keeps every answer at k in its place for longer. *Twice* is
//!   the share of k's memory that a prefix would take which is in use elsewhere, but not at k. Even if k has it cached,
//!   that memory is lost to others during the answer. If a prefix is in use at k, but by fewer requests than elsewhere, a
//!   part of it counts while memory is short. Nothing counts where places are scarcer than memory.
//! - `shared`: a prefix that many requests have is computed once at k for all that follow, so the first does not bear
//!   the whole cost. Otherwise, an endpoint that lacks a long system prompt would get nothing. The fuller k is, the
//!   fewer *followers* count. A prefix that few endpoints have, such as a document, draws its requests to these, where they
//!   slow each other down: *spared* is how many answers they need not run beside if one more endpoint has it.
//! - `adapter`: time to load the request's adapter × likelihood that k must; 0 if k answers far fewer than others.
//! - `copies`: if a session moves, its blocks are copied, and the tiers have less room for others. Tokens count as
//!   copied if another node has them and k's has not, whether k fetches or computes them. A few copies do no harm, but
//!   a session must not move for every short wait.
//!
//! Everything that is not known is learnt from the answers: when their first tokens come, how long the others take while
//! how much context runs and how many prompts are computed, how long answers get, and how much runs at an endpoint when a
//! request waits there for no other reason. Endpoints of a model count as equally fast until their answers show a
//! difference of a fifth, and one with slower steps as slower with prompts, until first tokens show that. The first tokens of
//! non-streamed answers are never seen: they are assumed to come as predicted, as far as there is room, but not before that
//! of a streamed answer ahead, and not after the end of one behind. Without any streams, the speed of prompts follows from
//! how much longer answers take beside them. Until its [`Places`] are known, an endpoint with more requests than the others, and than any has
//! run, may have none left. Until the size of its memory is known, answers may outgrow that of an endpoint which holds more
//! than the others.
//! `docs/routing-study.md` compares the policy with others.
//!
//! Before that, [`Queue`] decides which requests are admitted at all, [`Fleet::holds`] whether one waits in the router
//! because memory or places are short, and [`Fleet::hand_over`] whether a prefill-only endpoint computes the prompt first.
//! After the answer, [`Pauses`] tells whether the session's context will be needed again.
//!
//! # Invariants
//! - an endpoint that is not usable is never picked;
//! - the same inputs give the same decision: time and random numbers are arguments;
//! - memory is bounded by the number of endpoints and of requests in flight.
//!
//! # Absent on purpose
//! - the engines' own gauges, but for the size of their memory and their places, which do not change: they are outdated
//!   when they arrive, and rejecting endpoints by outdated data makes routers herd.

mod adapters;
mod admission;
mod beginning;
mod by_name;
mod coming;
mod copies;
mod decision;
mod fleet;
mod holders;
mod lengths;
mod line;
mod links;
mod next_step;
mod other_routers;
mod pace;
mod pauses;
mod places;
mod popular;
mod rate;
mod score;
mod step;
mod turn;

pub use admission::{Arrival, Bounds, Entered, Next, Priority, Queue, QueuePlace, Refused, Share, Why};
pub use beginning::Beginning;
pub use coming::ComingPrompt;
pub use decision::{Ask, Candidate, Considered, Decision, Overlap, Source, Terms, Ticket};
pub use fleet::{EndpointView, Fleet};
pub use line::{Hold, Line, LinePlace, Waited};
pub use other_routers::Load;
pub use pace::Pace;
pub use pauses::{Expected, PauseEvent, Pauses};
pub use places::{Gauges, Places};
pub use rate::Priors;
pub use turn::turn;

use serde::{Deserialize, Serialize};

/// Rule by which one of the usable endpoints is picked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Policy {
    /// The endpoint with the least cost, as defined in the crate's documentation.
    #[default]
    Weft,
    /// The next endpoint in order of name, as a plain load balancer does.
    RoundRobin,
    /// The endpoint with the fewest requests in flight.
    LeastRequests,
    /// The endpoint with the least prefill work left.
    LeastTokens,
    /// The endpoint with most of the prompt in its device memory or its node's tiers. If all prompts begin alike, all
    /// of them go to one endpoint. Meant for comparisons, not for production.
    LongestPrefix,
    /// Like `weft`, but guesses what is cached at each endpoint from the prompts that the router sent there, without
    /// tokenizer and index. For engines whose caches are not reported.
    Approximate,
}
