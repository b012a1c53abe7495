//! Blocking HTTP client with JSON, so that tests read from top to bottom.

use std::io::Write;
use std::net::TcpStream;

use anyhow::{Context, Result};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::http::request;
use hyper::{Method, Request};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::Value;

use crate::PATIENCE;

/// Sends a GET request. Returns the status and the body.
///
/// # Errors
/// There is no answer.
pub fn get(url: &str) -> Result<(u16, String)> {
    send(Request::builder().method(Method::GET).uri(url).body(Full::default())?)
}

/// Value of a series on a page of metrics, by its name and labels as printed; 0 if the series or the process does not
/// exist yet.
///
/// # Panics
/// The value is not a whole number.
#[must_use]
pub fn metric(url: &str, series: &str) -> u64 {
    let (_, all) = get(url).unwrap_or_default();
    let value = all.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    value.map_or(0, |value| value.parse().expect("a count"))
}

/// Sends a POST request with JSON. Returns the status and the JSON answer.
///
/// # Errors
/// There is no answer, or it is not JSON.
pub fn post(url: &str, body: &Value) -> Result<(u16, Value)> {
    post_with(Request::builder(), url, body)
}

/// Like [`post`], with this API key.
///
/// # Errors
/// See [`post`].
pub fn post_as(url: &str, key: &str, body: &Value) -> Result<(u16, Value)> {
    post_with(Request::builder().header("x-api-key", key), url, body)
}

/// Like [`post`], with this user agent. The body may be JSON as text.
///
/// # Errors
/// See [`post`].
pub fn post_by(url: &str, agent: &str, body: &impl ToString) -> Result<(u16, Value)> {
    post_with(Request::builder().header("user-agent", agent), url, body)
}

/// Sends a POST request with JSON to `address`, and does not wait for the answer. Dropping the returned stream cancels
/// the request.
///
/// # Errors
/// The connection is refused.
pub fn begin(address: &str, path: &str, body: &Value) -> Result<TcpStream> {
    let mut client = TcpStream::connect(address)?;
    let body = body.to_string();
    client.set_read_timeout(Some(PATIENCE))?;
    let head = format!("POST {path} HTTP/1.1\r\nhost: {address}\r\ncontent-type: application/json");
    client.write_all(format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
    Ok(client)
}

fn post_with(request: request::Builder, url: &str, body: &impl ToString) -> Result<(u16, Value)> {
    let body = Full::new(Bytes::from(body.to_string()));
    let request = request.method(Method::POST).uri(url).header("content-type", "application/json");
    let (status, text) = send(request.body(body)?)?;
    Ok((status, serde_json::from_str(&text).with_context(|| format!("not JSON: {text}"))?))
}

fn send(request: Request<Full<Bytes>>) -> Result<(u16, String)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let exchange = async {
            let client = Client::builder(TokioExecutor::new()).build_http();
            let response = client.request(request).await?;
            let status = response.status().as_u16();
            let body = response.into_body().collect().await?.to_bytes();
            Ok((status, String::from_utf8(body.to_vec())?))
        };
        tokio::time::timeout(PATIENCE, exchange).await?
    })
}
