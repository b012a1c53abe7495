//! HTTP requests for probes, metrics, clocks and single prompts.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::http::response::Parts;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;

/// Longest wait for an answer.
const WITHIN: Duration = Duration::from_secs(5);

/// Returns the status and body of a GET request. Every call uses a new connection.
///
/// # Errors
/// No answer in time.
pub(crate) async fn get(url: &str) -> Result<(u16, String)> {
    let (parts, text) = ask(url).await?;
    Ok((parts.status.as_u16(), text))
}

/// Posts JSON, and returns the status.
///
/// # Errors
/// No answer in time.
pub(crate) async fn post(url: &str, body: &serde_json::Value) -> Result<u16> {
    let request = Request::post(url).header("content-type", "application/json").body(body.to_string().into())?;
    Ok(send(request).await?.0.status.as_u16())
}

/// Sum of all series of a metric that begin with `series`; 0 if there are none.
///
/// # Errors
/// There is no answer in time, or a value is not a number.
pub(crate) async fn metric(url: &str, series: &str) -> Result<u64> {
    let (_, text) = ask(url).await?;
    let values = text.lines().filter(|line| line.starts_with(series)).filter_map(|line| line.rsplit(' ').next());
    Ok(values.map(str::parse::<f64>).sum::<Result<f64, _>>()? as u64)
}

/// Wall-clock time of the server, in seconds since 1970.
///
/// # Errors
/// No answer in time, or one without a date.
pub(crate) async fn clock(url: &str) -> Result<f64> {
    let (parts, _) = ask(url).await?;
    let date = parts.headers.get("date").context("answers have a date")?;
    Ok(httpdate::parse_http_date(date.to_str()?)?.duration_since(UNIX_EPOCH)?.as_secs_f64())
}

async fn ask(url: &str) -> Result<(Parts, String)> {
    send(Request::get(url).body(Full::default())?).await
}

async fn send(request: Request<Full<Bytes>>) -> Result<(Parts, String)> {
    let url = request.uri().clone();
    let exchange = async {
        let client = Client::builder(TokioExecutor::new()).build_http();
        let (parts, body) = client.request(request).await?.into_parts();
        let body = body.collect().await?.to_bytes();
        Ok((parts, String::from_utf8_lossy(&body).into_owned()))
    };
    tokio::time::timeout(WITHIN, exchange).await.with_context(|| format!("{url}: no answer within {WITHIN:?}"))?
}
