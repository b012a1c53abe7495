//! What routers ask each other over the fabric.

use serde::{Deserialize, Serialize};
use weft_policy::{ComingPrompt, Load, PauseEvent};
use weft_prompts::turns::TurnList;
use weft_types::{EndpointId, control_message, methods};

// Method numbers 80 to 89 are for routers. Those of commit f29358a9 also call 81, and do without an answer.
methods! {
    /// Like [`Loads`], without memory and work. For routers: all that the release of commit 88fda913 asks and answers.
    pub(super) InFlight = 80, "in_flight": InFlightRequest => InFlightResponse;
    /// Tells which sessions began to pause at a router, or went on there. For routers. The release of commit 88fda913
    /// refuses it.
    pub(super) PauseEvents = 82, "pauses": PausesRequest => PausesResponse;
    /// Tells which long prompts a router has sent to endpoints that have yet to compute them. For routers. The release of
    /// commit 88fda913 refuses it.
    pub(super) ComingPrompts = 83, "coming": ComingRequest => ComingResponse;
    /// Tells what a router has in flight. For routers. The release of commit 88fda913 refuses it.
    pub(super) Loads = 84, "loads": InFlightRequest => LoadsResponse;
    /// Tells what a router keeps of its latest requests. For routers. Releases before 0.2.0 refuse it.
    pub(super) LatestTurns = 85, "turns": ComingRequest => TurnList;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct InFlightRequest {}

/// What a router has in flight, by endpoint.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct LoadsResponse {
    pub(super) loads: Vec<(EndpointId, Load)>,
}

/// The same, as the release of commit 88fda913 encodes it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct InFlightResponse {
    loads: Vec<(EndpointId, ReleasedLoad)>,
}

/// The fields of [`Load`] that the release has, in its order.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
struct ReleasedLoad {
    in_flight: u32,
    waiting: u32,
    wait_seconds: f64,
    least_wait_seconds: f64,
    adapter: Option<u64>,
}

impl From<LoadsResponse> for InFlightResponse {
    fn from(LoadsResponse { loads }: LoadsResponse) -> Self {
        let released = |(endpoint, Load { in_flight, waiting, wait_seconds, least_wait_seconds, adapter, .. })| {
            (endpoint, ReleasedLoad { in_flight, waiting, wait_seconds, least_wait_seconds, adapter })
        };
        Self { loads: loads.into_iter().map(released).collect() }
    }
}

impl From<InFlightResponse> for LoadsResponse {
    fn from(InFlightResponse { loads }: InFlightResponse) -> Self {
        let load = |(endpoint, ReleasedLoad { in_flight, waiting, wait_seconds, least_wait_seconds, adapter })| {
            (endpoint, Load { in_flight, waiting, wait_seconds, least_wait_seconds, adapter, ..Load::default() })
        };
        Self { loads: loads.into_iter().map(load).collect() }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct PausesRequest {
    /// Number with which the last answer ended; at first 0.
    pub(super) after: u64,
}

/// What happened since.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct PausesResponse {
    pub(super) events: Vec<PauseEvent>,
    /// Number to ask with next.
    pub(super) next: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct ComingRequest {
    /// Number with which the last answer ended; at first 0.
    pub(super) after: u64,
}

/// What was sent since, as far as it still waits.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct ComingResponse {
    pub(super) prompts: Vec<ComingPrompt>,
    /// Number to ask with next.
    pub(super) next: u64,
}

control_message!(
    InFlightRequest,
    InFlightResponse,
    LoadsResponse,
    PausesRequest,
    PausesResponse,
    ComingRequest,
    ComingResponse
);

#[cfg(test)]
mod tests {
    use weft_types::codec::{decode, encode};

    use super::*;

    #[test]
    fn loads_are_exchanged_with_the_release_in_its_encoding() {
        let endpoint: EndpointId = "e1".parse().unwrap();
        let load = Load {
            in_flight: 3,
            waiting: 2,
            wait_seconds: 0.5,
            least_wait_seconds: 0.25,
            adapter: None,
            held_tokens: 9,
            work_per_second: 7.0,
        };
        let released = encode(&vec![(endpoint.clone(), (3_u32, 2_u32, 0.5_f64, 0.25_f64, None::<u64>))]);
        assert_eq!(encode(&InFlightResponse::from(LoadsResponse { loads: vec![(endpoint.clone(), load)] })), released);
        let told = LoadsResponse::from(decode::<InFlightResponse>(&released).unwrap());
        assert_eq!(told.loads, [(endpoint, Load { held_tokens: 0, work_per_second: 0.0, ..load })]);
    }
}
