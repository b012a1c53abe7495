//! The engine whose speeds are measured: finds its model, and sends requests that share no prefix.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use http::{StatusCode, Uri};
use rand::RngExt;
use serde::Deserialize;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use weft_command::client::{Answered, Client, Failure};

use super::predict::{Arrival, Times};
use crate::http as small_http;

/// Longest wait for an answer. An engine on a CPU needs minutes for long prompts.
const TIMEOUT: Duration = Duration::from_secs(600);
/// Words of prompts. In most tokenizers, each is a single token.
const WORDS: [&str; 32] = [
    "time", "year", "people", "way", "day", "man", "thing", "woman", "life", "child", "world", "school", "state",
    "family", "group", "country", "problem", "hand", "part", "place", "case", "week", "company", "system", "program",
    "question", "work", "number", "night", "point", "home", "water",
];
/// Words of the request that tells how many tokens a word has.
const PROBE_WORDS: u32 = 200;
/// Tokens of its answer.
const PROBE_OUTPUT_TOKENS: u32 = 2;

/// A running engine.
#[derive(Debug)]
pub(super) struct Target {
    client: Client,
    completions: Uri,
    pub(super) model: String,
    tokens_per_word: f64,
}

/// What an engine did with a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seen {
    /// The request. Its prompt has as many tokens as the engine counted.
    pub(super) arrival: Arrival,
    /// From when it was due.
    pub(super) times: Times,
}

#[derive(Deserialize)]
struct Models {
    data: Vec<Listed>,
}

#[derive(Deserialize)]
struct Listed {
    id: String,
}

impl Target {
    /// Finds the engine's model unless it is given, and sends a first request.
    pub(super) async fn find(url: &str, model: Option<&str>, api_key: Option<&str>) -> anyhow::Result<Self> {
        let url = url.trim_end_matches('/').trim_end_matches("/v1");
        let model = match model {
            Some(model) => model.to_owned(),
            None => served_model(url).await?,
        };
        let completions = format!("{url}/v1/completions");
        let completions = completions.parse().with_context(|| format!("'{completions}' is not a URL"))?;
        let client = Client::new(api_key);
        let mut target = Self { client, completions, model, tokens_per_word: 1.0 };
        let probe = target.ask(PROBE_WORDS, PROBE_OUTPUT_TOKENS, Instant::now()).await?;
        target.tokens_per_word = probe.usage.prompt_tokens as f64 / f64::from(PROBE_WORDS);
        Ok(target)
    }

    /// Sends the requests when they are due, and waits for all answers. `on_answer` is called after each one.
    pub(super) async fn serve(
        self: &Arc<Self>,
        arrivals: &[Arrival],
        on_answer: impl Fn(),
    ) -> anyhow::Result<Vec<Seen>> {
        let start = Instant::now();
        let mut running = JoinSet::new();
        for (number, arrival) in arrivals.iter().copied().enumerate() {
            let target = Arc::clone(self);
            running.spawn(async move {
                let due = start + Duration::from_secs_f64(arrival.at_s);
                sleep_until(due).await;
                let words = (f64::from(arrival.prompt_tokens) / target.tokens_per_word).round().max(1.0) as u32;
                let answered = target.ask(words, arrival.output_tokens, due).await?;
                let prompt_tokens = u32::try_from(answered.usage.prompt_tokens)?;
                let times =
                    Times { first_s: answered.first_token.as_secs_f64(), last_s: answered.last_token.as_secs_f64() };
                anyhow::Ok((number, Seen { arrival: Arrival { prompt_tokens, ..arrival }, times }))
            });
        }
        let mut seen = Vec::with_capacity(arrivals.len());
        while let Some(ended) = running.join_next().await {
            seen.push(ended.context("a request's task panicked")??);
            on_answer();
        }
        seen.sort_by_key(|(number, _)| *number);
        Ok(seen.into_iter().map(|(_, seen)| seen).collect())
    }

    async fn ask(&self, words: u32, output_tokens: u32, due: Instant) -> anyhow::Result<Answered> {
        let body = json!({
            "model": self.model, "prompt": prompt(words), "max_tokens": output_tokens, "ignore_eos": true,
            "temperature": 0, "stream": true, "stream_options": {"include_usage": true},
        });
        let answer = self.client.ask(&self.completions, Bytes::from(body.to_string()), due, TIMEOUT).await;
        let (_, answered) = answer.map_err(|failure| {
            let advice = advice(&failure);
            anyhow!(failure).context(format!("a request to {} failed: {advice}", self.completions))
        })?;
        ensure!(
            answered.usage.completion_tokens == u64::from(output_tokens),
            "an answer has {} tokens instead of {output_tokens}: expected an engine that obeys `max_tokens` and \
             `ignore_eos`, as vLLM and SGLang do",
            answered.usage.completion_tokens
        );
        ensure!(
            answered.usage.cached_tokens() == 0,
            "{} tokens of a random prompt were cached: expected an engine without other clients",
            answered.usage.cached_tokens()
        );
        Ok(answered)
    }
}

/// What to do about a failed request.
fn advice(failure: &Failure) -> &'static str {
    match failure {
        Failure::Status { status, .. } => match *status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => "set the engine's API key in WEFTADMIN_API_KEY",
            StatusCode::NOT_FOUND => "pass a --model that the engine serves",
            _ => {
                "expected an engine that knows `ignore_eos`, as vLLM and SGLang do, and that takes prompts of \
                 --prompt-tokens"
            }
        },
        _ => "see the engine's log",
    }
}

/// The first model that the engine lists.
async fn served_model(url: &str) -> anyhow::Result<String> {
    let (status, text) = small_http::get(&format!("{url}/v1/models"))
        .await
        .with_context(|| format!("no engine answers at {url}: start it, or pass another --url"))?;
    ensure!(status != 401, "{url} requires an API key: set WEFTADMIN_API_KEY, and pass --model");
    ensure!(
        status == 200,
        "{url}/v1/models answers with status {status}: expected the address of an OpenAI-compatible engine as --url"
    );
    let models: Models = serde_json::from_str(&text).with_context(|| {
        format!("{url}/v1/models does not list models: expected the address of an OpenAI-compatible engine as --url")
    })?;
    let model = models.data.into_iter().next().with_context(|| format!("{url} serves no model: load one first"))?;
    Ok(model.id)
}

/// Random words. They are new in each run, since an engine may have cached those of an earlier one.
fn prompt(words: u32) -> String {
    let mut dice = rand::rng();
    let mut prompt = String::new();
    for _ in 0..words {
        prompt.push_str(WORDS[dice.random_range(0..WORDS.len())]);
        prompt.push(' ');
    }
    prompt
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use weft_engine_sim::{Config, EngineSim};
    use weft_service::telemetry::Telemetry;

    use super::*;

    async fn engine() -> EngineSim {
        let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../weft/assets/sim-8b");
        let mut config = Config::new("e1".parse().unwrap(), folder);
        config.addr = "127.0.0.1:0".parse().unwrap();
        EngineSim::bind(config, &Telemetry::for_tests()).await.unwrap()
    }

    #[tokio::test]
    async fn prompts_have_about_as_many_tokens_as_they_should() {
        let engine = engine().await;
        let target = Arc::new(Target::find(engine.url(), None, None).await.unwrap());
        assert_eq!(target.model, "sim-8b");
        let arrivals = [100, 500].map(|prompt_tokens| Arrival { at_s: 0.0, prompt_tokens, output_tokens: 3 });
        let seen = target.serve(&arrivals, || ()).await.unwrap();
        for (seen, arrival) in seen.iter().zip(&arrivals) {
            let ratio = f64::from(seen.arrival.prompt_tokens) / f64::from(arrival.prompt_tokens);
            assert!((0.7..1.4).contains(&ratio), "{seen:?} {arrival:?}");
            assert!(seen.times.first_s > 0.0 && seen.times.first_s <= seen.times.last_s, "{seen:?}");
        }
    }

    #[tokio::test]
    async fn an_error_says_what_to_do() {
        let engine = engine().await;
        let error = Target::find(engine.url(), Some("other"), None).await.unwrap_err();
        assert!(format!("{error:#}").contains("pass a --model that the engine serves"), "{error:#}");
        let error = Target::find(&format!("{}/other", engine.url()), None, None).await.unwrap_err();
        assert!(format!("{error:#}").contains("expected the address of an OpenAI-compatible engine"), "{error:#}");
    }
}
