//! What a node knows of itself that explains lost hits, and that counts do not show.

use serde::{Deserialize, Serialize};
use weft_types::{control_message, methods};

methods! {
    /// Returns a node's conditions. For routers and nodes. Releases up to 03f06e94 refuse it.
    pub AskConditions = 114, "conditions": () => Conditions;
}

/// Response of [`AskConditions`].
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Conditions {
    /// Name of the node.
    pub node: String,
    /// What its drives may write.
    pub writes: WriteLimit,
    /// Its engines.
    pub engines: Vec<EngineModel>,
    /// What `weft doctor` finds there, but for the budget of writes.
    pub problems: Vec<Problem>,
}

control_message!(Conditions);

/// The budget of a node's drives.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct WriteLimit {
    /// `u64::MAX`: there is no limit.
    pub bytes_per_day: u64,
    /// It is a setting. Otherwise, larger drives could be written once a day.
    pub is_set: bool,
    /// What was left when the node started, in days' budgets.
    pub first_balance_days: f64,
    /// Nothing is left now.
    pub is_spent: bool,
}

impl Default for WriteLimit {
    /// That of a node without drives.
    fn default() -> Self {
        Self { bytes_per_day: 0, is_set: false, first_balance_days: 1.0, is_spent: false }
    }
}

impl WriteLimit {
    /// The budget if the drives had this size.
    pub(crate) fn bytes_per_day_at(self, drive_bytes: f64) -> f64 {
        (self.bytes_per_day as f64).max(if self.is_set { 0.0 } else { drive_bytes })
    }
}

/// What an engine serves.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EngineModel {
    /// Names of the model in requests.
    pub names: Vec<String>,
    /// The same for engines that share blocks.
    pub identity: u64,
}

/// Something that is wrong at a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Problem {
    /// What is the case.
    pub seen: String,
    /// What to do about it.
    pub remedy: String,
}

#[cfg(test)]
mod tests {
    use weft_types::codec::encode;

    use super::*;

    #[test]
    fn golden_bytes() {
        let conditions = Conditions {
            node: "n".to_owned(),
            writes: WriteLimit { bytes_per_day: 7, is_set: true, first_balance_days: 0.5, is_spent: false },
            engines: vec![EngineModel { names: vec!["m".to_owned()], identity: 9 }],
            problems: vec![Problem { seen: "s".to_owned(), remedy: "r".to_owned() }],
        };
        let writes = [7, 1, 0, 0, 0, 0, 0, 0, 0xe0, 0x3f, 0];
        assert_eq!(
            encode(&conditions),
            [&[1, b'n'][..], &writes, &[1, 1, 1, b'm', 9], &[1, 1, b's', 1, b'r']].concat()
        );
    }
}
