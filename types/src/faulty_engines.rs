//! What routers ask nodes in order to avoid engines that compute wrong KV.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{EndpointId, Incarnation, control_message, methods};

// Method number 117 belongs to the node.
methods! {
    /// Returns the engines of the whole cluster that verification has found at fault. For routers. Releases up to 03f06e94
    /// refuse it.
    pub AskFaultyEngines = 117, "faulty_engines": () => FaultyEngines;
}

/// Response of [`AskFaultyEngines`]. A verdict is on one start of an engine.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FaultyEngines(pub BTreeSet<(EndpointId, Incarnation)>);

control_message!(FaultyEngines);
