//! Sends the prompts of both tenants, and evaluates the answers and their times.

use std::io::{IsTerminal, stderr};
use std::net::SocketAddr;
use std::time::Duration;

use ::http::{StatusCode, Uri};
use anyhow::{Context, bail};
use bytes::Bytes;
use rand::RngExt;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::IsolationArgs;
use super::directory::Directory;
use super::report::{Finding, Numbers};
use super::tenants::{AuditTenant, Pair};
use crate::audit::mann_whitney::{detectable, p_value};
use crate::client::{Answered, Client, Failure};
use crate::http;
use crate::median::median;

/// Significance level of the timing check: one audit in a hundred reports a difference that does not exist.
const ALPHA: f64 = 0.01;
/// Statistical power: the share of audits that detect an existing difference.
const POWER: f64 = 0.8;
/// Longest wait for one answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(120);
/// Longest wait until the router accepts the keys of the new tenants.
const KNOWN_WITHIN: Duration = Duration::from_secs(10);
/// Token ids that are ordinary words in every tokenizer.
const TOKENS: std::ops::Range<u32> = 1000..4000;

/// Observations of all rounds.
#[derive(Debug)]
pub(super) struct Rounds {
    /// The last prompt that `a` primed.
    pub(super) primed: Vec<u32>,
    /// `a` repeats its own prompts.
    repeated: Seen,
    /// `a` and `b` send new prompts.
    fresh_a: Seen,
    fresh_b: Seen,
    /// `b` sends prompts that `a` primed.
    crossed: Seen,
    /// `b` sends prompts that `a` primed, with `a`'s salt in the body.
    forged: Seen,
    /// Error for a caller with an unknown API key; empty if the request was served.
    stranger: String,
}

#[derive(Debug, Default)]
struct Seen {
    requests: Vec<String>,
    cached_tokens: Vec<u64>,
    milliseconds: Vec<f64>,
}

/// Sends prompts as one tenant.
struct Sender<'a> {
    client: Client,
    uri: &'a Uri,
    model: &'a str,
}

impl Rounds {
    /// Sends all prompts, one request at a time. Other traffic at the same time adds noise to the measured times.
    pub(super) async fn play(
        args: &IsolationArgs,
        router: &str,
        model: &str,
        pair: &Pair,
        directory: &Directory<'_>,
    ) -> anyhow::Result<Self> {
        let uri = format!("{router}/v1/completions");
        let uri: Uri = uri.parse().with_context(|| format!("'{uri}' is not a URL, such as http://10.0.0.5:8080"))?;
        let sender = |tenant: &AuditTenant| Sender { client: Client::new(Some(&tenant.key)), uri: &uri, model };
        let a = sender(&pair.a);
        let b = sender(&pair.b);
        let fresh = || -> Vec<u32> {
            let mut dice = rand::rng();
            (0..args.prompt_tokens).map(|_| dice.random_range(TOKENS)).collect()
        };
        for sender in [&a, &b] {
            sender.wait_until_known(&fresh()).await?;
        }
        let mut repeated = Seen::default();
        let mut crossed = Seen::default();
        let mut forged = Seen::default();
        let mut fresh_a = Seen::default();
        let mut fresh_b = Seen::default();
        let mut primed = Vec::new();
        for round in 0..args.prompts {
            primed = fresh();
            a.ask(&primed, None).await?;
            // Wait until the directory lists the prompt: before that, `b` could not find it in any case.
            directory.holders(&pair.a, &primed).await?;
            repeated.add(a.ask(&primed, None).await?);
            fresh_a.add(a.ask(&fresh(), None).await?);
            // Send them in random order, so that the order has no effect on average.
            match rand::random() {
                true => {
                    crossed.add(b.ask(&primed, None).await?);
                    fresh_b.add(b.ask(&fresh(), None).await?);
                }
                false => {
                    fresh_b.add(b.ask(&fresh(), None).await?);
                    crossed.add(b.ask(&primed, None).await?);
                }
            }
            // Use another prompt of `a`: `b` has computed the previous one itself by now.
            let other = fresh();
            a.ask(&other, None).await?;
            directory.holders(&pair.a, &other).await?;
            forged.add(b.ask(&other, Some(&pair.a.salt)).await?);
            if stderr().is_terminal() {
                eprint!("\r{} of {} prompts ", round + 1, args.prompts);
            }
        }
        if stderr().is_terminal() {
            eprintln!();
        }
        let nobody = Sender { client: Client::new(Some(&format!("{}x", pair.a.key))), uri: &uri, model };
        let stranger = match nobody.send(&primed, None).await {
            Ok(_) => String::new(),
            Err(failure) => failure.to_string(),
        };
        Ok(Self { primed, repeated, fresh_a, fresh_b, crossed, forged, stranger })
    }

    /// Evaluates the answers, and with `timed` their times, too.
    pub(super) fn findings(&self, timed: bool) -> Vec<Finding> {
        let count = |seen: &Seen| seen.cached_tokens.len();
        let hits = |seen: &Seen| seen.cached_tokens.iter().filter(|tokens| **tokens > 0).count();
        let control = hits(&self.repeated) > 0;
        let answers = |name: &str, says: &str, seen: &Seen| Finding {
            name: name.to_owned(),
            says: says.to_owned(),
            control: Some(control),
            holds: hits(seen) == 0,
            saw: format!(
                "{} of {} answers report cached tokens; when the owner repeats a prompt, {} of {}",
                hits(seen),
                count(seen),
                hits(&self.repeated),
                count(&self.repeated),
            ),
            numbers: Numbers::default(),
        };
        vec![
            answers("answers", "Answers report no cached tokens for another tenant's prompt", &self.crossed),
            answers(
                "forged salt",
                "A request with another tenant's salt gets no hits, since the router replaces it with the caller's own",
                &self.forged,
            ),
            self.timing(timed),
            Finding {
                name: "stranger".to_owned(),
                says: "A request with an unknown API key is refused".to_owned(),
                control: Some(control),
                holds: self.stranger.starts_with("status 401"),
                saw: match self.stranger.is_empty() {
                    true => "the request was answered".to_owned(),
                    false => self.stranger.clone(),
                },
                numbers: Numbers::default(),
            },
        ]
    }

    fn timing(&self, timed: bool) -> Finding {
        let finding = |control, holds, saw, numbers| Finding {
            name: "timing".to_owned(),
            says: "The response time does not reveal whether another tenant sent the prompt".to_owned(),
            control,
            holds,
            saw,
            numbers,
        };
        if !timed {
            return finding(None, true, "skipped: --without-timing".to_owned(), Numbers::default());
        }
        let crossed = &self.crossed.milliseconds;
        let fresh = &self.fresh_b.milliseconds;
        let p = p_value(crossed, fresh);
        let detectable = detectable(fresh, ALPHA, POWER);
        let control_p = p_value(&self.repeated.milliseconds, &self.fresh_a.milliseconds);
        let effect = median(&self.fresh_a.milliseconds) - median(&self.repeated.milliseconds);
        let powerful = detectable.is_some_and(|least| least < effect);
        let saw = format!(
            "time to first token, median: {:.2} ms for prompts that the other tenant had sent, {:.2} ms for new ones \
             (p = {p:.4}); a hit saves its owner {effect:.2} ms (p = {control_p:.4}); the test detects a difference of \
             {} with {:.0} % probability",
            median(crossed),
            median(fresh),
            detectable.map_or("more than any measured time".to_owned(), |least| format!("{least:.2} ms")),
            POWER * 100.0,
        );
        let numbers = [
            ("p", p),
            ("control_p", control_p),
            ("hit_saves_ms", effect),
            ("detectable_ms", detectable.unwrap_or(f64::NAN)),
            ("crossed_median_ms", median(crossed)),
            ("fresh_median_ms", median(fresh)),
        ];
        let numbers = numbers.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        finding(Some(control_p < ALPHA && powerful), p >= ALPHA, saw, numbers)
    }

    /// Checks which candidates the router saw for each request, as its admin port explains them.
    pub(super) async fn candidates(&self, admin: Option<SocketAddr>) -> Finding {
        let finding = |control, holds, saw| Finding {
            name: "candidates".to_owned(),
            says: "The router finds no blocks of another tenant's prompt at any endpoint, node or peer".to_owned(),
            control,
            holds,
            saw,
            numbers: Numbers::default(),
        };
        let Some(admin) = admin else {
            return finding(None, true, "skipped: pass the router's admin address with --router-admin".to_owned());
        };
        let owners = overlaps(admin, &self.repeated).await;
        let others = overlaps(admin, &self.crossed).await;
        let with = |overlaps: &[u64]| overlaps.iter().filter(|tokens| **tokens > 0).count();
        let saw = format!(
            "in {} of {} routing decisions, a candidate had a part of the prompt; when the owner repeats it, in {} of \
             {}",
            with(&others),
            others.len(),
            with(&owners),
            owners.len(),
        );
        finding(Some(with(&owners) > 0 && !others.is_empty()), with(&others) == 0, saw)
    }
}

/// For each request that the router can still explain: the most tokens of its prompt that any candidate had.
async fn overlaps(admin: SocketAddr, seen: &Seen) -> Vec<u64> {
    let mut all = Vec::new();
    for request in &seen.requests {
        let Ok((200, text)) = http::get(&format!("http://{admin}/explain/{request}")).await else { continue };
        let Ok(explained) = serde_json::from_str::<Value>(&text) else { continue };
        let Some(attempt) = explained["attempts"].get(0) else { continue };
        let others = attempt["others"].as_array().into_iter().flatten();
        let mut most = 0;
        for endpoint in others.chain([&attempt["picked"]]) {
            for kind in ["device_tokens", "local_tokens", "peer_tokens"] {
                most = most.max(endpoint["overlap"][kind].as_u64().unwrap_or(0));
            }
        }
        all.push(most);
    }
    all
}

impl Seen {
    fn add(&mut self, (request, answered): (String, Answered)) {
        self.requests.push(request);
        self.cached_tokens.push(answered.usage.cached_tokens());
        self.milliseconds.push(answered.first_token.as_secs_f64() * 1e3);
    }
}

impl Sender<'_> {
    async fn send(&self, prompt: &[u32], salt: Option<&str>) -> Result<(String, Answered), Failure> {
        let mut body = json!({
            "model": self.model, "prompt": prompt, "max_tokens": 1, "temperature": 0,
            "stream": true, "stream_options": { "include_usage": true },
        });
        if let Some(salt) = salt {
            body["cache_salt"] = salt.into();
        }
        self.client.ask(self.uri, Bytes::from(body.to_string()), Instant::now(), ANSWER_WITHIN).await
    }

    async fn ask(&self, prompt: &[u32], salt: Option<&str>) -> anyhow::Result<(String, Answered)> {
        self.send(prompt, salt).await.with_context(|| format!("{} did not answer the audit's request", self.uri))
    }

    /// Retries until the router accepts the new API key, which it learns from metadata.
    async fn wait_until_known(&self, prompt: &[u32]) -> anyhow::Result<()> {
        let until = Instant::now() + KNOWN_WITHIN;
        loop {
            match self.send(prompt, None).await {
                Ok(_) => return Ok(()),
                Err(Failure::Status { status, .. }) if status == StatusCode::UNAUTHORIZED && Instant::now() < until => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                Err(Failure::Status { status, .. }) if status == StatusCode::UNAUTHORIZED => bail!(
                    "the router still refuses an API key that was added {KNOWN_WITHIN:?} ago: is --router a router of \
                     this cluster, with `metadata` in its configuration?"
                ),
                Err(failure) => {
                    return Err(failure).with_context(|| format!("{} does not answer the audit's requests", self.uri));
                }
            }
        }
    }
}
