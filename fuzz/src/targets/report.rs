//! What a node or another router says for a report, and a query: each is refused, or gives a report.

use weft_prompts::turns::Turns;
use weft_report::{Findings, Query, Report};
use weft_types::codec;

pub(super) fn check(bytes: &[u8]) {
    let query = Query::parse(&String::from_utf8_lossy(bytes)).unwrap_or_default();
    assert!(query.span.since > query.span.until);
    let of_node = codec::decode(bytes).ok().map(|answer| Findings::of(Vec::new(), vec![Ok(answer)]));
    for findings in of_node.into_iter().chain(serde_json::from_slice(bytes).ok()) {
        assert!(Report::of(&findings, &query).actions.len() <= 3);
    }
    if let Ok(list) = codec::decode(bytes) {
        Turns::default().add_remote(list);
    }
}
