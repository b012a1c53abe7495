//! Relays an engine's answer to the client.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use tokio::time::{Sleep, sleep};
use tracing::warn;
use weft_engines::announcement::{Announcement, is_comment};
use weft_engines::endpoint::Endpoint;
use weft_engines::outcome::Outcome;
use weft_engines::upstream::EngineBody;
use weft_service::run::chain;

use crate::cache_creation::CacheCreation;
use crate::exchange::Exchange;
use crate::refusal::Api;
use crate::usage::{Meter, UsageFilter};

/// How often the engine's probes are checked while more of an answer is awaited.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// The body of an engine's answer, passed on byte for byte, except for its usage.
#[derive(Debug)]
pub(crate) struct Relay {
    /// The first frame, which arrived before the client got the head of the answer.
    first: Option<Frame<Bytes>>,
    rest: EngineBody,
    /// The last frame was passed on, or there will be none.
    ended: bool,
    /// [`Relay::finish`] was called.
    finished: bool,
    /// API of a client that gets its answer as a stream of events, in which an error can be reported.
    events: Option<Api>,
    /// Outcome of the request, if its answer is passed on to the end.
    ends_as: Outcome,
    endpoint: Arc<Endpoint>,
    exchange: Exchange,
    meter: Meter,
    /// Takes out a usage that only the router has asked for.
    filter: Option<UsageFilter>,
    stall: Duration,
    /// What to add to the engine's `usage`. Boxed, since few requests ask for it.
    creation: Option<Box<CacheCreation>>,
    /// Made when the relay first has to wait: most answers that are not streamed arrive at once.
    deadline: Option<Pin<Box<Sleep>>>,
    heard: tokio::time::Instant,
}

/// Why an answer ends early. If it is a stream of events, the client is told; if not, its connection is closed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RelayError {
    #[error("endpoint {endpoint} failed in the middle of its answer: {reason}")]
    EndpointFailed { endpoint: String, reason: String },
    #[error("this router is shutting down, and could not wait for the end of this answer: try again")]
    ShuttingDown,
}

impl RelayError {
    /// Error code, as OpenAI's clients expect it.
    fn code(&self) -> &'static str {
        match self {
            Self::EndpointFailed { .. } => "endpoint_failed",
            Self::ShuttingDown => "shutting_down",
        }
    }
}

impl Relay {
    pub(crate) fn new(
        first: Option<Frame<Bytes>>,
        rest: EngineBody,
        events: Option<Api>,
        ends_as: Outcome,
        endpoint: Arc<Endpoint>,
        exchange: Exchange,
        stall: Duration,
    ) -> Self {
        let heard = tokio::time::Instant::now();
        let is_stream = events.is_some() && ends_as == Outcome::Answered;
        let filter = (is_stream && exchange.hides_usage).then(UsageFilter::default);
        let mut meter = Meter::new(is_stream).with_id(exchange.lengths.is_some());
        if let Some(bytes) = first.as_ref().and_then(Frame::data_ref) {
            meter.push(bytes);
        }
        Self {
            first,
            rest,
            ended: false,
            finished: false,
            events,
            ends_as,
            endpoint,
            exchange,
            meter,
            filter,
            stall,
            creation: None,
            deadline: None,
            heard,
        }
    }

    /// Adds this to the answer's `usage`.
    pub(crate) fn with_creation(mut self, creation: Option<CacheCreation>) -> Self {
        self.creation = creation.map(Box::new);
        self
    }

    /// The frame as the client gets it.
    fn for_client(&mut self, frame: Frame<Bytes>) -> Frame<Bytes> {
        let is_last = self.is_end_stream();
        if let Some(filter) = &mut self.filter {
            return frame.map_data(|data| filter.pass(data, is_last));
        }
        let added = self.creation.as_ref().zip(frame.data_ref()).and_then(|(creation, data)| creation.added_to(data));
        added.map_or(frame, Frame::data)
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, RelayError>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(first)));
        }
        if self.ended {
            return Poll::Ready(None);
        }
        Poll::Ready(match self.poll_rest(cx) {
            Poll::Pending if self.exchange.is_cut_off() => Some(self.break_off(RelayError::ShuttingDown)),
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Some(Ok(frame))) => {
                if let Some(bytes) = frame.data_ref() {
                    self.meter.push(bytes);
                    if !self.exchange.awaits_token {
                        self.exchange.goes_on(&self.meter);
                    } else if !Announcement::default().goes_on(bytes) {
                        self.exchange.first_token();
                    }
                }
                Some(Ok(frame))
            }
            Poll::Ready(Some(Err(reason))) => Some(self.endpoint_failed(reason)),
            Poll::Ready(None) => {
                self.ended = true;
                self.exchange.outcome = self.ends_as;
                // With a last frame, the filter gives up what it holds.
                self.filter.as_ref().is_some_and(UsageFilter::holds).then(|| Ok(Frame::data(Bytes::new())))
            }
        })
    }

    fn poll_rest(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, String>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.rest).poll_frame(cx) {
            self.heard = tokio::time::Instant::now();
            // vLLM's server sends comments even if its engine hangs.
            let is_sent = |frame: &Frame<Bytes>| !frame.data_ref().is_some_and(|bytes| is_comment(bytes));
            if matches!(&frame, Some(Ok(frame)) if is_sent(frame)) {
                self.endpoint.record_response(self.heard.into_std());
            }
            return Poll::Ready(frame.map(|frame| frame.map_err(|error| chain(&error))));
        }
        // One timer for each answer, which is only reset when it fires: there may be thousands of frames.
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(sleep(self.stall.min(LOOK_EVERY))));
        while deadline.as_mut().poll(cx).is_ready() {
            let now = tokio::time::Instant::now();
            let due = self.heard + self.stall;
            if due <= now {
                return Poll::Ready(Some(Err(format!("it sent nothing for {:?}", self.stall))));
            }
            if self.endpoint.hangs() {
                return Poll::Ready(Some(Err("it does not answer probes".to_owned())));
            }
            deadline.as_mut().reset(due.min(now + LOOK_EVERY));
        }
        Poll::Pending
    }

    /// Counts the answer, and no longer the request: the client may send its next one before this is dropped, and that
    /// should find its engine idle.
    fn finish(&mut self) {
        if std::mem::replace(&mut self.finished, true) {
            return;
        }
        // hyper does not poll a body of known length again after its last byte.
        if self.exchange.outcome == Outcome::Cancelled && self.is_end_stream() {
            self.exchange.outcome = self.ends_as;
        }
        self.exchange.wrote(&self.endpoint, &self.meter);
        self.exchange.leave();
    }

    fn endpoint_failed(&mut self, reason: String) -> Result<Frame<Bytes>, RelayError> {
        let request = self.exchange.request();
        let endpoint = &self.endpoint.id;
        warn!(request, %endpoint, "an endpoint did not finish its answer: {reason}");
        self.endpoint.record_doubtful_error();
        self.break_off(RelayError::EndpointFailed { endpoint: self.endpoint.id.to_string(), reason })
    }

    fn break_off(&mut self, error: RelayError) -> Result<Frame<Bytes>, RelayError> {
        self.ended = true;
        self.exchange.outcome = Outcome::Broken;
        match self.events {
            Some(api) => Ok(Frame::data(api.event(error.code(), &error.to_string()))),
            None => Err(error),
        }
    }
}

impl Body for Relay {
    type Data = Bytes;
    type Error = RelayError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, RelayError>>> {
        let polled = self.poll_next(cx).map_ok(|frame| self.for_client(frame));
        if self.is_end_stream() {
            self.finish();
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && (self.ended || self.rest.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        if self.creation.is_some() || self.filter.is_some() {
            return SizeHint::default();
        }
        let first = self.first.as_ref().and_then(Frame::data_ref).map_or(0, |data| data.len() as u64);
        let rest = self.rest.size_hint();
        let mut hint = SizeHint::new();
        hint.set_lower(first + rest.lower());
        if let Some(upper) = rest.upper() {
            hint.set_upper(first + upper);
        }
        hint
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.finish();
    }
}
