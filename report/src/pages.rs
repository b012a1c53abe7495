//! The report on the admin port of a router or a node.

use std::sync::Arc;

use serde_json::{Value, json};
use tokio::sync::Mutex;
use weft_service::admin::{Content, Page};

use crate::findings::Findings;
use crate::ledger::Span;
use crate::query::Query;
use crate::report::Report;

/// `/report`, and `/report/findings`, from which `weft report` makes one for several processes. One request at a time may
/// `gather`, so that this takes one core at most.
pub fn pages<F>(gather: impl Fn(Span) -> F + Send + 'static) -> [Page; 2]
where
    F: Future<Output = Findings> + Send + 'static,
{
    let gather = Arc::new(Mutex::new(gather));
    let page = |path, show: fn(&Findings, &Query) -> Value| {
        let gather = Arc::clone(&gather);
        let answer = move |query: String| {
            let gather = Arc::clone(&gather);
            Box::pin(async move {
                let query = match Query::parse(&query) {
                    Ok(query) => query,
                    Err(reason) => return Some(Content::Refused(reason)),
                };
                let gather = gather.lock_owned().await;
                // A task keeps the lock even if the client hangs up.
                let gathering = tokio::spawn(async move {
                    let findings = gather(query.span);
                    show(&findings.await, &query)
                });
                gathering.await.ok().map(Content::Json)
            }) as _
        };
        Page { path, answer: Arc::new(answer) }
    };
    [
        page("/report", |findings, query| json!(Report::of(findings, query))),
        page("/report/findings", |findings, _| json!(findings)),
    ]
}
