//! What the cache saves, what is lost, and what to do about it (docs/report.md, docs/adr/0065).
//!
//! ```text
//!  engine's counts ─┬─ + what the router knew ─► Tally ─► a router's Ledger ─┐
//!                   └──────────────────────────► Tally ─► a node's Ledger ───┼─► Findings ─► Report
//!  loads and stores ─► a node's Sampler ─► Samples of all nodes ─► Curve ────┤
//!  a node's Conditions ─────────────────────────────────────────────────────┘
//! ```
//! Times are arguments, in seconds since the process began to count.

mod actions;
mod attribution;
mod conditions;
mod curve;
mod findings;
mod handed_over;
mod ledger;
mod miniature;
mod pages;
mod problems;
mod query;
mod replay;
mod report;
mod sample;
mod tally;
mod unrouted;
mod words;

pub use actions::Action;
pub use attribution::{Break, Foreknowledge, Observation, Prefill};
pub use conditions::{AskConditions, Conditions, EngineModel, Problem, WriteLimit};
pub use curve::{Curve, Point};
pub use findings::{
    AskExcerpt, AskPrefills, Excerpt, ExcerptRequest, ExcerptResponse, Findings, NodeResponse, Prefills, Tags,
};
pub use handed_over::AskHandedOver;
pub use ledger::{Labels, Ledger, Span};
pub use pages::pages;
pub use query::Query;
pub use report::{BreakRow, Group, Part, Report, Savings};
pub use sample::{Capacity, Sample, Sampler, Use};
pub use tally::{Reason, Source, Tally};
pub use words::{bytes, percent, short};
