//! Functions for fuzz targets (`fuzz/`).

use std::sync::Arc;

use bytes::{Buf, Bytes};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, StatusCode};
use tokio::runtime::{Builder, Runtime};
use weft_engines::salt_mask::Mask;
use weft_engines::upstream;
use weft_prompts::content::Outline;
use weft_prompts::prompt::Surface;
use weft_prompts::scan::Scan;

use crate::config::Config;
use crate::gateway::Gateway;
use crate::usage::{Meter, UsageFilter};
use crate::{ext_proc, router};

/// The body with this `cache_salt` in place of any other; `None`: it is refused.
#[must_use]
pub fn salted(body: &[u8], salt: &str) -> Option<Bytes> {
    let scan = Scan::parse(body).ok()?;
    let salted = scan.salted(&Bytes::copy_from_slice(body), Some(salt));
    Some(salted.read().copy_to_bytes(salted.bytes()))
}

/// The model that a form names.
#[must_use]
pub fn model_of_form(body: &[u8]) -> Option<String> {
    let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("multipart/form-data"))]);
    Some(Scan::of(Surface::Other, &headers, body).ok()?.model?.into_owned())
}

/// The fingerprint of a body's content; `None`: the body is refused, or has none.
#[must_use]
pub fn fingerprint(body: &[u8]) -> Option<u64> {
    Some(Outline::of(0, &Scan::parse(body).ok()?).ends.last()?.fingerprint)
}

/// The engine's counts in an answer that comes in these pieces: tokens of the prompt, and those that it did not
/// compute.
#[must_use]
pub fn counted<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> Option<(u32, Option<u32>)> {
    let mut meter = Meter::new(true);
    for piece in pieces {
        meter.push(piece);
    }
    meter.usage().map(|usage| (usage.prompt_tokens, usage.cached_tokens))
}

/// What a client that did not ask for the usage gets of a stream that comes in these pieces.
#[must_use]
pub fn without_usage<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut filter = UsageFilter::default();
    let mut passed = Vec::new();
    for piece in pieces {
        passed.extend_from_slice(&filter.pass(Bytes::copy_from_slice(piece), false));
    }
    passed.extend_from_slice(&filter.pass(Bytes::new(), true));
    passed
}

/// Status of the error that a stream begins with; `None`: it begins with none.
#[must_use]
pub fn error_in(first: &[u8]) -> Option<u16> {
    upstream::error_in(first).map(|(status, _)| status.as_u16())
}

/// What a client gets of an engine's error that comes in these pieces, after the salt of its request was masked.
///
/// # Panics
/// Panics if the salt is empty.
#[must_use]
pub fn masked<'a>(salt: &str, pieces: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let salt = Bytes::copy_from_slice(salt.as_bytes());
    let mut mask = Mask::of(StatusCode::BAD_REQUEST, &salt).expect("an error may repeat a salt");
    let mut passed = Vec::new();
    for piece in pieces {
        passed.extend_from_slice(&mask.pass(Bytes::copy_from_slice(piece), false));
    }
    passed.extend_from_slice(&mask.pass(Bytes::new(), true));
    passed
}

/// An endpoint picker with one engine, which gets no requests.
#[derive(Debug)]
pub struct Picker {
    runtime: Runtime,
    gateway: Arc<Gateway>,
}

impl Picker {
    /// Starts an endpoint picker whose callers have the salt `salt`.
    ///
    /// # Panics
    /// Panics if this process may open no more file descriptors.
    #[must_use]
    pub fn start() -> Self {
        let config = "cache_salt = 'salt'\nendpoints = [{ id = 'e', url = 'http://127.0.0.1:9', models = ['m'] }]";
        let config = toml::from_str::<Config>(config).expect("its settings are known");
        let runtime = Builder::new_current_thread().enable_all().build().expect("there are descriptors");
        let gateway = runtime.block_on(async { router::gateway(&config) }).expect("it needs no files");
        Self { runtime, gateway }
    }

    /// Runs a conversation with a gateway that sends these gRPC messages and hangs up. Returns the number of verdicts,
    /// and how many of them are answers in an engine's place.
    #[must_use]
    pub fn verdicts(&self, said: &[u8]) -> (usize, usize) {
        self.runtime.block_on(ext_proc::verdicts(&self.gateway, Bytes::copy_from_slice(said)))
    }
}
