//! Which program an engine is, and what follows from that for its requests.

use serde_json::Value;

/// An engine's program, by `owned_by` in its list of models.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Program {
    /// vLLM.
    Vllm,
    /// SGLang, with what it says at `/server_info`; `None`: it has not answered there yet.
    Sglang(Option<SglangInfo>),
    /// llama.cpp's server.
    LlamaCpp,
    /// Any other.
    Other,
}

/// What differs between SGLang's versions and settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SglangInfo {
    /// It takes a `cache_salt` at `/v1/messages`: 1.0.1 does (`entrypoints/anthropic/serving.py`), 0.5.23 does not.
    pub salts_messages: bool,
    /// It runs with `--stream-response-default-include-usage`.
    always_reports_usage: bool,
}

impl Program {
    pub(crate) fn of(owned_by: &str) -> Self {
        match owned_by {
            "vllm" => Self::Vllm,
            "sglang" => Self::Sglang(None),
            "llamacpp" => Self::LlamaCpp,
            _ => Self::Other,
        }
    }

    /// Whether its streams have their counts of tokens if `stream_options.include_usage` is set, and not otherwise.
    /// llama.cpp always has them, in `timings`.
    pub fn reports_usage_on_request(self) -> bool {
        matches!(self, Self::Vllm | Self::Sglang(Some(SglangInfo { always_reports_usage: false, .. })))
    }
}

impl SglangInfo {
    /// Reads the answer to `/server_info`, which is empty if the engine refuses to give one.
    pub(crate) fn read(answer: &str) -> Self {
        let info: Value = serde_json::from_str(answer).unwrap_or_default();
        // The server that is written in Rust has its own code for each API.
        let is_python = info["frontend"].as_str().is_none_or(|frontend| frontend == "python");
        Self {
            salts_messages: is_python
                && info["version"].as_str().is_some_and(|version| is_at_least(version, [1, 0, 1])),
            always_reports_usage: info["stream_response_default_include_usage"] == true,
        }
    }
}

/// Whether the version of a Python package (PEP 440) is this release, or a later one.
fn is_at_least(version: &str, release: [u32; 3]) -> bool {
    let end = version.find(|sign: char| !sign.is_ascii_digit() && sign != '.').unwrap_or(version.len());
    let (numbers, suffix) = version.split_at(end);
    let mut numbers = numbers.split('.').map(|number| number.parse().unwrap_or(0));
    let its: [u32; 3] = std::array::from_fn(|_| numbers.next().unwrap_or(0));
    let is_released = suffix.is_empty() || suffix.starts_with("post") || suffix.starts_with('+');
    its > release || its == release && is_released
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_sglang_that_is_known_to_take_the_salt_at_messages_counts() {
        let salts = |version| SglangInfo::read(&format!(r#"{{"version": "{version}"}}"#)).salts_messages;
        assert_eq!(["1.0.1", "1.0.1.post1", "1.0.1+cu130", "1.1", "1.0.10", "2.0.0rc1"].map(salts), [true; 6]);
        assert_eq!(["0.5.23", "1.0.0", "1.0.1rc1", "1.0.1.dev3", "0.0.0.dev0", "main", ""].map(salts), [false; 7]);
        for info in ["", "[]", r#"{"version": "1.0.1", "frontend": "rust"}"#] {
            assert!(!SglangInfo::read(info).salts_messages, "{info}");
        }
    }
}
