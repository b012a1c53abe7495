//! Names the application that has sent a request.

use arrayvec::ArrayString;
use http::header::USER_AGENT;
use http::{HeaderMap, HeaderName};
use weft_report::Labels;

use crate::callers::key_id;

/// A client's text, cut to this length.
pub(crate) type Application = ArrayString<48>;

/// The name that the first of these `sources` has.
pub(super) fn of(sources: &[HeaderName], headers: &HeaderMap) -> Application {
    let name = |source: &HeaderName| {
        if source == "api-key" {
            return Some(cut(&key_id(headers)?.to_string()));
        }
        let value = String::from_utf8_lossy(headers.get(source)?.as_bytes());
        Some(cut(if source == USER_AGENT { product(&value) } else { value.trim() }))
    };
    sources.iter().filter_map(name).find(|name| !name.is_empty()).unwrap_or_else(|| cut(Labels::NONE))
}

/// The first product of a user agent, without its version.
fn product(agent: &str) -> &str {
    let first = agent.split_ascii_whitespace().next().unwrap_or_default();
    let is_version = |text: &str| text.trim_start_matches('v').starts_with(|letter: char| letter.is_ascii_digit());
    first.match_indices('/').find(|(at, _)| is_version(&first[at + 1..])).map_or(first, |(at, _)| &first[..at])
}

fn cut(text: &str) -> Application {
    let mut name = Application::new();
    name.push_str(&text[..text.floor_char_boundary(name.capacity())]);
    name
}

#[cfg(test)]
mod tests {
    use weft_types::ApiKey;

    use super::*;

    #[test]
    fn an_application_has_a_short_name_without_versions_or_secrets() {
        let sources = ["x-title", "api-key", "user-agent"].map(HeaderName::from_static);
        let name = |header: &'static str, value: &str| {
            let value = value.as_bytes().try_into().unwrap();
            of(&sources, &HeaderMap::from_iter([(HeaderName::from_static(header), value)])).to_string()
        };
        let agents = ["codex_cli_rs/0.98.0 (Linux)", "OpenAI/Python 2.1.0", "ai-sdk/openai/v3.0", ""];
        assert_eq!(
            agents.map(|agent| name("user-agent", agent)),
            ["codex_cli_rs", "OpenAI/Python", "ai-sdk/openai", "(none)"]
        );
        assert_eq!(name("x-title", &format!("a{}", "é".repeat(99))).len(), 47);
        let key = ApiKey::new("0123456789ab".parse().unwrap(), [7; 32]);
        assert_eq!([name("x-api-key", &key.reveal()), name("api-key", "sk-secret")], ["0123456789ab", "(none)"]);
    }
}
