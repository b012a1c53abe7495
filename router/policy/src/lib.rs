//! Routing policy: which engine serves a request. It has three steps.
//!
//! ```text
//!   responses, reports ─► estimate ─► EngineEstimate ─► score ─► cost in seconds ─► admit ─► send now, or hold
//!                         one record for each engine    request, record, Weights    while all engines are full
//! ```
//! - **Estimate** (`estimate.rs`): what runs and waits at each engine, its limits and its speeds, as an [`EngineEstimate`].
//!   Everything in it is learnt from the responses that pass through the router.
//! - **Score** (`score.rs`, which has the formula): a pure function of the request, that record and the [`Weights`]. The
//!   lowest cost wins.
//! - **Admit** (`admit.rs`): [`Fleet::holds`] keeps a request in the router while no engine has room for it, or their
//!   memory is reserved for sessions.
//!
//! A [`Fleet`] runs the three. Before that, [`Queue`] decides which requests are admitted at all, and [`Fleet::hand_over`]
//! whether a prefill-only engine computes the prompt first. After the response, [`Pauses`] tells whether the session's
//! context will be needed again.
//!
//! # Invariants
//! - an endpoint that is not usable is never picked;
//! - the same inputs give the same decision: time and random numbers are arguments;
//! - memory is bounded by the number of endpoints and of requests in flight.
//!
//! # Absent on purpose
//! - the engines' own gauges, but for the size of their memory and their batch limit, which do not change: they are
//!   outdated when they arrive, and rejecting endpoints by outdated data makes routers herd;
//! - terms and estimates that earn under 2 % and prevent no large loss (`docs/routing-study.md`).

mod admission;
mod admit;
mod beginning;
mod by_name;
mod decision;
mod estimate;
mod fleet;
mod holders;
mod pauses;
mod score;
mod turn;

pub use admission::{Arrival, Bounds, Entered, Next, Priority, Queue, QueuePlace, Refused, Share, Why};
pub use admit::line::{Hold, Line, LinePlace, Waited};
pub use beginning::Beginning;
pub use decision::{Ask, Candidate, Considered, Decision, Overlap, Source, Ticket};
pub use estimate::EngineEstimate;
pub use estimate::coming::ComingPrompt;
pub use estimate::other_routers::Load;
pub use estimate::places::{Gauges, Places};
pub use estimate::rate::Priors;
pub use fleet::{EndpointView, Fleet};
pub use pauses::{Expected, PauseEvent, Pauses};
pub use score::{Costs, ScoringContext, Terms, Weights};
pub use turn::turn;

use serde::{Deserialize, Serialize};

/// Rule by which one of the usable endpoints is picked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Policy {
    /// The endpoint with the least cost: see [`Costs`].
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
