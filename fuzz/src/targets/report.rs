//! What a node or another router says for a report, and a query: each is refused, or gives a report.

use weft_prompts::turns::Turns;
use weft_report::{Findings, NodeResponse, Query, Report};
use weft_types::codec;

pub(super) fn check(bytes: &[u8]) {
    let query = Query::parse(&String::from_utf8_lossy(bytes)).unwrap_or_default();
    assert!(query.span.since > query.span.until);
    let response = codec::decode(bytes).or_else(|_| codec::decode(bytes).map(|counts| (counts, Default::default())));
    let of_node = response
        .ok()
        .map(|(counts, conditions)| Findings::of(Vec::new(), vec![Ok(NodeResponse { counts, conditions })]));
    for findings in of_node.into_iter().chain(serde_json::from_slice(bytes).ok()) {
        assert!(Report::of(&findings, &query).actions.len() <= 8);
    }
    if let Ok(list) = codec::decode(bytes) {
        Turns::default().add_remote(list);
    }
}
