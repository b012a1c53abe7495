//! The table in which nodes and routers keep [conversations](weft_types::Conversation) (docs/adr/0049).
//!
//! A node has those of its engines, for as long as it has their blocks. A router has the latest of all nodes, and for the
//! others [cues](Cues): which node to ask.

mod cues;
mod journal;
mod pages;
mod record;
mod table;

pub use cues::{AskCues, CueList, Cues, NodeNumber};
pub use journal::{Change, Snapshot};
pub use record::Record;
pub use table::{STRIDE, Table};
