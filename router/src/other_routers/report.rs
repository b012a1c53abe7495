//! What routers exchange for the report: their latest turns each second, and their counts when it is asked for.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures_util::future::join_all;
use serde_json::json;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use weft_prompts::turns::TurnList;
use weft_report::{AskExcerpt, AskHandedOver, Excerpt, ExcerptRequest, ExcerptResponse, Findings, Query, Span};
use weft_service::admin::{Content, Page};
use weft_service::run::chain;
use weft_transport::{Fabric, Routes};
use weft_types::{Role, codec};

use super::methods::{ComingRequest, LatestTurns};
use super::{Link, WITHIN};
use crate::accounting::Accounting;
use crate::gateway::Gateway;

/// Longest wait for another router's counts. It may itself wait twice for a node that hangs.
const COUNTS_WITHIN: Duration = Duration::from_secs(3);

/// What all routers and nodes have counted in a span.
pub(crate) async fn gather(fabric: Option<Fabric>, gateway: Arc<Gateway>, span: Span) -> Findings {
    let accounting = &gateway.accounting;
    let others = gateway.other_routers.lock().clone();
    let others = join_all(others.into_iter().map(|addr| {
        let link = Link::to(addr, fabric.as_ref(), &gateway);
        async move {
            let (excerpt, handed_over) = tokio::join!(link.excerpt(span), link.handed_over(span));
            (excerpt.map_err(|reason| format!("router {addr}: {reason}")), handed_over)
        }
    }));
    let (own, others, nodes) = tokio::join!(accounting.excerpt(span), others, accounting.of_nodes(span));
    let own = (Ok(own), Some(accounting.handed_over(span)));
    let (routers, handed_over): (Vec<_>, Vec<_>) = others.into_iter().chain([own]).unzip();
    let mut findings = spawn_blocking(|| Findings::of(routers, nodes)).await.unwrap_or_default();
    findings.price = accounting.price;
    findings.handed_over = handed_over.into_iter().flatten().map(|router| (router.process, router)).collect();
    findings
}

/// Answers other routers on the fabric.
pub(super) fn routes(routes: Routes, accounting: &Arc<Accounting>) -> Routes {
    let [listing, counting, handing_over] = [(); _].map(|()| Arc::clone(accounting));
    let excerpt = move |_, ExcerptRequest { span, .. }| {
        let counting = Arc::clone(&counting);
        async move { Ok(ExcerptResponse { excerpt: counting.excerpt(span).await, samples: Vec::new() }) }
    };
    routes
        .rpc::<LatestTurns, _, _>(&[Role::Router], move |_, ComingRequest { after }| {
            ready(Ok(listing.turns.list(after)))
        })
        .rpc::<AskExcerpt, _, _>(&[Role::Router], excerpt)
        .rpc::<AskHandedOver, _, _>(&[Role::Router], move |_, ExcerptRequest { span, .. }| {
            ready(Ok(handing_over.handed_over(span)))
        })
}

/// Answers them on the admin port. In plain JSON, a turn would cost more time than routing its request.
pub(super) fn pages(accounting: &Arc<Accounting>) -> [Page; 2] {
    let [listing, counting] = [(); _].map(|()| Arc::clone(accounting));
    let turns = move |number: String| {
        let list = number.parse().ok().map(|number| BASE64_STANDARD.encode(codec::encode(&listing.turns.list(number))));
        Box::pin(ready(list.map(|list| Content::Json(list.into())))) as _
    };
    let excerpt = move |query: String| {
        let counting = Arc::clone(&counting);
        Box::pin(async move { Some(Content::Json(json!(counting.excerpt(Query::parse(&query).ok()?.span).await))) })
            as _
    };
    [Page { path: "/turns/{number}", answer: Arc::new(turns) }, Page { path: "/report/own", answer: Arc::new(excerpt) }]
}

impl Link {
    /// The other router's turns from a number on; `None`: it does not tell.
    pub(super) async fn turns(&self, after: u64) -> Option<TurnList> {
        match self {
            Self::Fabric(fabric, target) => {
                fabric.call::<LatestTurns>(target, &ComingRequest { after }, WITHIN).await.ok()
            }
            Self::Admin(link) => {
                let list: String = timeout(WITHIN, link.get(&format!("/turns/{after}"))).await.ok()?.ok()?;
                codec::decode(&BASE64_STANDARD.decode(list).ok()?).ok()
            }
        }
    }

    /// `None`: it does not tell. Routers without a fabric have no nodes that could count a prompt twice.
    async fn handed_over(&self, span: Span) -> Option<Excerpt> {
        let Self::Fabric(fabric, target) = self else { return None };
        fabric.call::<AskHandedOver>(target, &ExcerptRequest { span, nodes: 0 }, COUNTS_WITHIN).await.ok()
    }

    async fn excerpt(&self, span: Span) -> Result<Excerpt, String> {
        match self {
            Self::Fabric(fabric, target) => {
                let answer = fabric.call::<AskExcerpt>(target, &ExcerptRequest { span, nodes: 0 }, COUNTS_WITHIN).await;
                Ok(answer.map_err(|error| chain(&error))?.excerpt)
            }
            Self::Admin(link) => {
                let answer = timeout(COUNTS_WITHIN, link.get(&format!("/report/own?{}", span.as_query()))).await;
                answer.map_err(|late| late.to_string())?
            }
        }
    }
}
