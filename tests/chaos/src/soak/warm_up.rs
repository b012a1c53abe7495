//! Fills a router's records of its latest requests. At a soak's rate that would take over two hours, and look like a leak.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;

/// More than the 4,096 that a router keeps for `weft explain`.
const REQUESTS: &str = "4200";
/// Time in which they are sent. Two cores can serve them in that time, since they are short.
const SPAN: &str = "5m";
const LENGTH_SCALE: &str = "0.02";

/// Sends the requests to this router, and waits for their responses.
pub(super) async fn warm_up(weft: &Path, router: SocketAddr) -> Result<()> {
    let output = Command::new(weft)
        .args(["bench", "trace", "--json", "--length-scale", LENGTH_SCALE, "--requests", REQUESTS, "--span", SPAN])
        .args(["--url", &format!("http://{router}")])
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .context("cannot start weft bench trace")?;
    ensure!(output.status.success(), "the warm-up has failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
