//! Logging to standard error, and the metrics registry of the process. Created once by `run` and passed down, not
//! global.

use std::fmt;

use prometheus::{IntGauge, Opts, Registry};
use serde::Deserialize;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, fmt as text};

/// The `[log]` section of every role's configuration.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogConfig {
    /// Filter directives of `tracing`, such as `info` or `info,weft_node=debug`. Default
    /// `info,openraft=off,object_store=warn`: openraft logs errors for events that are normal while a group forms,
    /// elects or stops, and object_store logs every request that it retries. weft itself logs what matters of both.
    pub level: String,
    /// Format of log lines: `text` or `json`. Default `text`.
    pub format: LogFormat,
}

/// Format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line, for log collectors.
    Json,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self { level: "info,openraft=off,object_store=warn".to_owned(), format: LogFormat::Text }
    }
}

/// Why logging could not be set up.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TelemetryError {
    /// The filter does not parse.
    #[error(
        "log.level '{level}' is not a filter: expected a level (error, warn, info, debug, trace) or target=level pairs"
    )]
    Level {
        /// As configured.
        level: String,
    },
    /// The process already has a subscriber.
    #[error("logging is already set up in this process")]
    Twice(#[source] tracing_subscriber::util::TryInitError),
}

/// Handle through which components are observed.
#[derive(Clone)]
pub struct Telemetry {
    /// Where components register their metrics.
    pub registry: Registry,
    level: String,
}

impl fmt::Debug for Telemetry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Telemetry").field("level", &self.level).finish_non_exhaustive()
    }
}

impl Telemetry {
    /// Installs the process's subscriber, and creates the registry.
    ///
    /// # Errors
    /// The filter does not parse, or this was called before.
    pub fn init(log: &LogConfig) -> Result<Self, TelemetryError> {
        let filter = filter(&log.level)?;
        let lines = text::layer().with_writer(std::io::stderr);
        let lines = match log.format {
            LogFormat::Text => lines.with_ansi(std::io::IsTerminal::is_terminal(&std::io::stderr())).boxed(),
            LogFormat::Json => lines.json().boxed(),
        };
        tracing_subscriber::registry().with(filter).with(lines).try_init().map_err(TelemetryError::Twice)?;
        Ok(Self { registry: registry(), level: log.level.clone() })
    }

    /// Creates a registry without a subscriber, for tests that run many components in one process.
    #[must_use]
    pub fn for_tests() -> Self {
        Self { registry: registry(), level: "off".to_owned() }
    }

    /// The current log filter.
    #[must_use]
    pub fn level(&self) -> &str {
        &self.level
    }
}

/// Parses a filter, and refuses words that are not levels. `tracing` would interpret such a word as a target and
/// disable all others, so a typo would hide even the reason why a process cannot start.
fn filter(level: &str) -> Result<EnvFilter, TelemetryError> {
    let is_meant = |directive: &str| directive.contains('=') || directive.parse::<LevelFilter>().is_ok();
    let filter = level.split(',').all(is_meant).then(|| EnvFilter::try_new(level).ok());
    filter.flatten().ok_or_else(|| TelemetryError::Level { level: level.to_owned() })
}

/// Creates a registry with the metrics that every process has.
fn registry() -> Registry {
    let opts =
        Opts::new("weft_build_info", "1, with the version of the program, and the commit that it was built from.");
    let opts = opts.const_label("commit", weft_version::commit());
    let info = IntGauge::with_opts(opts.const_label("version", weft_version::VERSION));
    let info = info.expect("a constant name and label are valid");
    let registry = Registry::new();
    info.set(1);
    registry.register(Box::new(info)).expect("it is the first there");
    registry
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_that_is_no_level_is_refused() {
        for level in ["info", "WARN", "off", &LogConfig::default().level, "weft_node=debug", ""] {
            assert!(filter(level).is_ok(), "{level}");
        }
        for level in ["warning", "inof", "info,verbose", "weft_node=verbose", "weft_node"] {
            let error = filter(level).unwrap_err().to_string();
            assert!(error.contains("expected a level"), "{level}: {error}");
        }
    }
}
