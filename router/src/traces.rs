//! OpenTelemetry traces, which follow requests across clients, routers and engines. Off unless a collector is
//! configured.
//!
//! ```text
//!   client's traceparent ─► request ─┬─ decide
//!                                    └─ engine ─► traceparent to the engine, whose own spans go on from there
//! ```
//! Spans are sent by a thread of their own. If a collector is slow or down, spans are dropped; no request waits for it.

mod config;

use std::time::{Duration, SystemTime};

use http::{HeaderMap, HeaderName, HeaderValue};
use opentelemetry::propagation::{Extractor, Injector, TextMapPropagator};
use opentelemetry::trace::{SpanBuilder, SpanKind, Status, TraceContextExt, TracerProvider};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{ExporterBuildError, SpanExporter, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider, SpanData};
use percent_encoding::percent_decode_str;
use tracing::{info, warn};
use weft_engines::outcome::Outcome;
use weft_prompts::prompt::Surface;
use weft_types::{EndpointId, Name};

pub use self::config::TracesConfig;
use crate::explain::Record;

/// Timeout for the collector to take the last spans when a router stops.
const LAST_WITHIN: Duration = Duration::from_secs(2);

/// Where spans are sent; `None`: no collector is configured.
#[derive(Debug)]
pub(crate) struct Traces(Option<(SdkTracerProvider, SdkTracer)>);

/// Trace of one request.
#[derive(Debug)]
pub(crate) struct Trace {
    tracer: SdkTracer,
    request: Context,
    /// Span at the engine that the request was sent to last.
    engine: Option<Context>,
}

impl Traces {
    /// Must be called inside a tokio runtime. This does not connect to the collector yet.
    ///
    /// # Errors
    /// The collector's URL is invalid.
    pub(crate) fn new(config: &TracesConfig, name: &Name) -> Result<Self, ExporterBuildError> {
        let Some(collector) = &config.collector else { return Ok(Self(None)) };
        let exporter = SpanExporter::builder().with_tonic().with_endpoint(collector).build()?;
        let resource = resource(name, |variable| std::env::var_os(variable)?.into_string().ok());
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(LoggedExporter { exporter, collector: collector.clone(), fails: false.into() })
            .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(config.share))))
            .with_resource(resource)
            .build();
        let tracer = provider.tracer("weft");
        Ok(Self(Some((provider, tracer))))
    }

    /// Begins the trace of a request, as a part of the client's trace if the headers name one.
    pub(crate) fn begin(&self, surface: Surface, headers: &HeaderMap) -> Option<Box<Trace>> {
        let (_, tracer) = self.0.as_ref()?;
        let name = match surface {
            Surface::Chat => "POST /v1/chat/completions",
            Surface::Completion => "POST /v1/completions",
            Surface::Tokens => "POST /inference/v1/generate",
            Surface::Messages => "POST /v1/messages",
            Surface::Responses => "POST /v1/responses",
            Surface::Aside | Surface::Other => "request",
        };
        let client = TraceContextPropagator::new().extract_with_context(&Context::new(), &Headers(headers));
        let span = SpanBuilder::from_name(name).with_kind(SpanKind::Server).start_with_context(tracer, &client);
        Some(Box::new(Trace { tracer: tracer.clone(), request: client.with_span(span), engine: None }))
    }

    /// Sends the last spans, and ends the exporter.
    pub(crate) async fn end(&self) {
        let Some((provider, _)) = self.0.clone() else { return };
        let ended = tokio::task::spawn_blocking(move || provider.shutdown_with_timeout(LAST_WITHIN)).await;
        if !matches!(ended, Ok(Ok(()))) {
            info!("could not send the last traces to the collector");
        }
    }
}

/// What sends the spans. `variable` reads the environment, whose attributes override ours, as
/// OpenTelemetry specifies for all its SDKs.
fn resource(name: &Name, variable: impl Fn(&str) -> Option<String>) -> Resource {
    let ours = [
        KeyValue::new("service.name", "weft-router"),
        KeyValue::new("service.instance.id", name.to_string()),
        KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
    ];
    let text = variable("OTEL_RESOURCE_ATTRIBUTES").unwrap_or_default();
    let given = attributes(&text).unwrap_or_else(|wrong| {
        warn!(
            "OTEL_RESOURCE_ATTRIBUTES is ignored: expected name=value, separated by commas, with other characters as %XX, \
             but it contains '{wrong}'"
        );
        Vec::new()
    });
    let service = variable("OTEL_SERVICE_NAME").filter(|service| !service.is_empty());
    let service = service.map(|service| KeyValue::new("service.name", service));
    Resource::builder_empty().with_attributes(ours.into_iter().chain(given).chain(service)).build()
}

/// Parses `name=value,name=value`.
///
/// # Errors
/// The first part that is something else.
fn attributes(text: &str) -> Result<Vec<KeyValue>, &str> {
    let parts = text.split(',').filter(|part| !part.trim().is_empty());
    let attribute = |part| {
        let (name, value) = str::split_once(part, '=').ok_or(part)?;
        let value = percent_decode_str(value.trim()).decode_utf8().map_err(|_| part)?.into_owned();
        if name.trim().is_empty() { Err(part) } else { Ok(KeyValue::new(name.trim().to_owned(), value)) }
    };
    parts.map(attribute).collect()
}

impl Trace {
    /// Adds the span of the routing decision, which has taken so long until now.
    pub(crate) fn decided(&self, took: Duration) {
        let began = SystemTime::now() - took;
        SpanBuilder::from_name("decide").with_start_time(began).start_with_context(&self.tracer, &self.request);
    }

    /// Begins the span at an engine, and passes the trace on to the engine in a header.
    pub(crate) fn sent(&mut self, endpoint: &EndpointId, headers: &mut HeaderMap) {
        let span = SpanBuilder::from_name("engine")
            .with_kind(SpanKind::Client)
            .with_attributes([KeyValue::new("weft.endpoint", endpoint.to_string())])
            .start_with_context(&self.tracer, &self.request);
        let engine = self.request.with_span(span);
        TraceContextPropagator::new().inject_context(&engine, &mut HeadersMut(headers));
        self.engine = Some(engine);
    }

    /// Ends the span at the engine with an error.
    pub(crate) fn failed(&mut self, reason: &str) {
        if let Some(engine) = self.engine.take() {
            engine.span().set_status(Status::error(reason.to_owned()));
        }
    }

    /// Records in the engine's span that the first byte of the answer has arrived.
    pub(crate) fn first_token(&self) {
        if let Some(engine) = &self.engine {
            engine.span().add_event("first token", Vec::new());
        }
    }

    /// Ends the trace, with the outcome of the request.
    pub(crate) fn ended(self, outcome: Outcome, record: Option<&Record>) {
        let span = self.request.span();
        if !span.is_recording() {
            return;
        }
        span.set_attribute(KeyValue::new("weft.outcome", outcome.as_str()));
        if matches!(outcome, Outcome::Failed | Outcome::Broken) {
            span.set_status(Status::error(outcome.as_str()));
        }
        let Some(record) = record else { return };
        let tokens = |name, tokens: u32| KeyValue::new(name, i64::from(tokens));
        span.set_attributes([
            KeyValue::new("weft.request", record.request.to_string()),
            KeyValue::new("gen_ai.request.model", record.model.clone()),
            tokens("weft.prompt_tokens", record.prompt.tokens),
        ]);
        span.set_attributes(record.expected_hit_tokens().map(|hit| tokens("weft.expected_hit_tokens", hit)));
        let cached = record.usage.and_then(|usage| usage.cached_tokens);
        span.set_attributes(cached.map(|hit| tokens("weft.hit_tokens", hit)));
    }
}

/// Logs once when the collector stops taking spans, and once when it takes them again.
#[derive(Debug)]
struct LoggedExporter {
    exporter: SpanExporter,
    collector: String,
    fails: std::sync::atomic::AtomicBool,
}

impl opentelemetry_sdk::trace::SpanExporter for LoggedExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let outcome = self.exporter.export(batch).await;
        let failed = self.fails.swap(outcome.is_err(), std::sync::atomic::Ordering::Relaxed);
        match &outcome {
            Err(error) if !failed => {
                warn!(collector = self.collector, "cannot send traces to the collector, so they are dropped: {error}")
            }
            Ok(()) if failed => info!(collector = self.collector, "the collector accepts traces again"),
            _ => {}
        }
        outcome
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(HeaderName::as_str).collect()
    }
}

struct HeadersMut<'a>(&'a mut HeaderMap);

impl Injector for HeadersMut<'_> {
    fn set(&mut self, key: &str, value: String) {
        if let (Ok(name), Ok(value)) = (key.parse::<HeaderName>(), HeaderValue::from_str(&value))
            && !value.is_empty()
        {
            self.0.insert(name, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attribute(resource: &Resource, name: &'static str) -> Option<String> {
        resource.get(&name.into()).map(|value| value.to_string())
    }

    #[test]
    fn the_environment_names_the_service_and_adds_attributes() {
        let of = |service: &str, attributes: &str| {
            let service = service.to_owned();
            let attributes = attributes.to_owned();
            resource(&"r1".parse().unwrap(), move |variable| match variable {
                "OTEL_SERVICE_NAME" => Some(service.clone()),
                "OTEL_RESOURCE_ATTRIBUTES" => Some(attributes.clone()),
                _ => None,
            })
        };
        let ours = of("", "");
        assert_eq!(attribute(&ours, "service.name").unwrap(), "weft-router");
        assert_eq!(attribute(&ours, "service.instance.id").unwrap(), "r1");
        let given = of("", "service.name=gateway, k8s.pod.name = weft%2Drouter%2c0 ,");
        assert_eq!(attribute(&given, "service.name").unwrap(), "gateway");
        assert_eq!(attribute(&given, "k8s.pod.name").unwrap(), "weft-router,0");
        assert_eq!(attribute(&given, "service.instance.id").unwrap(), "r1", "what is not given stays");
        assert_eq!(attribute(&of("first", "service.name=second"), "service.name").unwrap(), "first");
        for bad in ["a=b,c", "a=%ff", "=b"] {
            assert_eq!(attributes(bad).unwrap_err(), bad.rsplit(',').next().unwrap());
            assert_eq!(attribute(&of("", bad), "a"), None, "all of it is ignored");
        }
    }
}
