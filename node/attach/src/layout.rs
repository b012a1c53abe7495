//! Messages by which an engine learns, before it attaches, which of two layouts its deployment uses.

use serde::{Deserialize, Serialize};
use weft_types::ContractId;

/// Sent instead of a hello. The node answers, and closes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChooseLayout {
    /// The engine's contract with the newest layout.
    pub newest: ContractId,
    /// That with the layout of earlier releases.
    pub former: ContractId,
}

/// Answer to [`ChooseLayout`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChosenLayout {
    /// Else the cluster has blocks or engines with the former layout only.
    pub is_newest: bool,
}
