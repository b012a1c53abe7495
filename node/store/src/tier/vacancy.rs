//! What a tier tells the peers that ask it for memory.

use serde::{Deserialize, Serialize};

/// What a tier has for further guests. Append, never renumber.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Vacancy {
    /// Its own engines need all slots.
    None,
    /// The slots of earlier guests, the oldest of which has stayed for so many seconds.
    AfterGuests(u32),
    /// Slots that nobody needs.
    Free,
}
