//! A small HTTP client for admin ports and demonstrations.

use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;

/// Longest wait for an answer: admin ports answer from memory.
const DEADLINE: Duration = Duration::from_secs(5);
/// Largest answer: the state of a node with a few hundred endpoints is some 100 KB.
const BODY_MAX: usize = 16 << 20;

/// Sends a GET request. Returns the status and the body as text.
pub async fn get(url: &str) -> anyhow::Result<(u16, String)> {
    get_within(url, DEADLINE).await
}

/// The same for a page that takes longer to make.
pub(crate) async fn get_within(url: &str, deadline: Duration) -> anyhow::Result<(u16, String)> {
    let (head, text) = request(url, deadline).await?;
    Ok((head.status.as_u16(), text))
}

/// Sends a GET request. Returns the head and the body as text.
pub async fn get_with_head(url: &str) -> anyhow::Result<(http::response::Parts, String)> {
    request(url, DEADLINE).await
}

async fn request(url: &str, deadline: Duration) -> anyhow::Result<(http::response::Parts, String)> {
    let uri = url.parse().with_context(|| format!("'{url}' is not a URL"))?;
    let client = Client::builder(TokioExecutor::new()).build_http::<Empty<Bytes>>();
    let answer = async {
        let (head, body) = client.get(uri).await.with_context(|| format!("{url}: no answer"))?.into_parts();
        let body = Limited::new(body, BODY_MAX).collect().await.map_err(anyhow::Error::from_boxed)?;
        Ok((head, String::from_utf8_lossy(&body.to_bytes()).into_owned()))
    };
    tokio::time::timeout(deadline, answer).await.with_context(|| format!("{url}: no answer within {deadline:?}"))?
}
