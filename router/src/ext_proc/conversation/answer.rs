//! An engine's answer on its way through a gateway. The request's id and the endpoint are added to its headers, the
//! salt of the request is masked in errors, and the time of the first token and the outcome are recorded.

use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;
use http::HeaderValue;
use http::header::CONTENT_TYPE;
use tonic::Status;
use weft_engines::announcement::{Announcement, is_comment};
use weft_engines::endpoint::ENDPOINT_HEADER;
use weft_engines::outcome::Outcome;
use weft_engines::salt_mask::Mask;

use super::{Asked, Head, NAMESPACE, Picked, handled};
use crate::exchange::Exchange;
use crate::ext_proc::wire::{HeaderChanges, HttpBody, HttpHeaders, Kind, Metadata, Verdict};
use crate::gateway::REQUEST_ID_HEADER;
use crate::usage::Meter;

/// Name in [`NAMESPACE`] under which the gateway reports the endpoint that it asked last.
const SERVED: &str = "x-gateway-destination-endpoint-served";

/// The answer to one request. Its methods return what the gateway has to do with each part.
pub(super) struct ResponseHandler<'a> {
    asked: &'a Asked,
    picked: &'a Picked,
    salt: &'a Bytes,
    exchange: Exchange,
    /// Whether this is the answer of another endpoint than the picked one, which the gateway had to fall back to.
    is_others: bool,
    /// Outcome of the request if the whole answer passes.
    ends_as: Outcome,
    /// Whether the first token has yet to come.
    waits_for_token: bool,
    /// Masks the salt in an error.
    mask: Option<Mask>,
    meter: Meter,
}

impl<'a> ResponseHandler<'a> {
    pub(super) fn new(asked: &'a Asked, picked: &'a Picked, salt: &'a Bytes, exchange: Exchange) -> Self {
        let ends_as = Outcome::Answered;
        let meter = Meter::default();
        Self { asked, picked, salt, exchange, is_others: false, ends_as, waits_for_token: false, mask: None, meter }
    }

    pub(super) fn headers(&mut self, headers: HttpHeaders, metadata: Option<&Metadata>) -> Result<Verdict, Status> {
        let HttpHeaders { headers, end_of_stream } = headers;
        let head = Head::read(headers.unwrap_or_default())?;
        if let Ok(status) = head.status.parse() {
            self.exchange.record_status(status);
            self.ends_as = Outcome::of(status);
            let pick = &self.picked.endpoint;
            self.is_others = metadata.and_then(served).is_some_and(|served| pick.socket() != Some(served));
            pick.replied(Instant::now(), (!self.is_others).then_some(status));
            // The request or the gateway may be to blame, not the endpoint: the next probe decides.
            if self.is_others || status.is_server_error() {
                pick.record_doubtful_error();
            }
            if self.is_others {
                let reason = "a gateway had to ask another";
                pick.full(Instant::now(), reason);
                // From here on, nothing that the answer shows is learnt of the picked endpoint.
                self.exchange.failed(&pick.id, reason);
            } else if self.ends_as == Outcome::Refused {
                pick.blame_for_refusal(Instant::now());
            } else if self.ends_as == Outcome::Failed {
                pick.record_failure(Instant::now(), self.picked.routing.model.engines());
            }
            self.mask = Mask::of(status, self.salt).filter(|_| self.picked.takes_salt);
        }
        let kind = head.headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
        let is_stream = kind.starts_with(b"text/event-stream");
        self.waits_for_token = self.picked.routing.streamed && is_stream;
        self.meter = Meter::new(is_stream && self.ends_as == Outcome::Answered && self.asked.shows_answer)
            .with_id(self.exchange.lengths.is_some());
        // A gateway that does not send the body here will not report its end either.
        self.passed(end_of_stream || !self.asked.shows_answer);
        let mut changes = HeaderChanges::default();
        changes.set(REQUEST_ID_HEADER.as_str(), &self.picked.routing.id);
        changes.set(ENDPOINT_HEADER.as_str(), &self.picked.endpoint.id.to_string());
        Ok(Verdict::ResponseHeaders(handled(Some(changes), None)))
    }

    pub(super) fn body(&mut self, mut chunk: HttpBody) -> Verdict {
        if self.waits_for_token && !Announcement::default().goes_on(&chunk.body) {
            self.waits_for_token = false;
            self.exchange.first_token();
        }
        if !self.is_others && !is_comment(&chunk.body) {
            self.picked.endpoint.record_response(Instant::now());
        }
        self.meter.push(&chunk.body);
        if !self.waits_for_token && !self.is_others {
            self.exchange.goes_on(&self.meter);
        }
        if let Some(mask) = &mut self.mask {
            chunk.body = mask.pass(chunk.body, chunk.end_of_stream);
        }
        self.passed(chunk.end_of_stream);
        Verdict::ResponseBody(handled(None, Some(chunk)))
    }

    /// The answer ends with trailers. Returns the part of the body that the mask held back, which has to go before
    /// them.
    pub(super) fn trailers(&mut self) -> Option<Verdict> {
        self.passed(true);
        let mut mask = self.mask.take().filter(|mask| mask.held() > 0)?;
        let rest = HttpBody { body: mask.pass(Bytes::new(), true), end_of_stream: false };
        Some(Verdict::ResponseBody(handled(None, Some(rest))))
    }

    /// Records that a part of the answer passed. `last`: no later part will be seen.
    fn passed(&mut self, last: bool) {
        self.exchange.outcome = if last { self.ends_as } else { Outcome::Cancelled };
    }
}

impl Drop for ResponseHandler<'_> {
    /// Counts the tokens of the answer, however the conversation ends: if the client disconnects, the gateway breaks it
    /// off.
    fn drop(&mut self) {
        self.exchange.wrote(&self.picked.endpoint, &self.meter);
    }
}

/// Address of the endpoint that gave the answer, if the gateway names it.
fn served(metadata: &Metadata) -> Option<SocketAddr> {
    match &metadata.filters.get(NAMESPACE)?.fields.get(SERVED)?.kind {
        Some(Kind::Text(addr)) => addr.parse().ok(),
        _ => None,
    }
}
