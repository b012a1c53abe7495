//! Finds out why part of a prompt was not reused, as far as the router can know: from what the index listed when the
//! request was routed, and from earlier requests.

use std::time::Duration;

use serde_json::{Value, json};
use weft_engines::outcome::Outcome;
use weft_engines::residency::LISTED_AFTER;
use weft_policy::Considered;
use weft_prompts::fingerprints::Fingerprints;
use weft_prompts::prompt::Prompts;
use weft_report::Break;
use weft_types::{ByteSize, EndpointId, PrefixChange};

use super::{Attempt, Caches, Entry, Record};

/// One reason why tokens of a prompt were not reused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Miss {
    /// The prompt was not tokenised, and its engine does not tell its blocks.
    NotCounted,
    /// The same, since the body was too large for the tokenizer.
    TooLarge,
    /// The engine tokenises the prompt differently from the router: their counts of its tokens differ, or an earlier
    /// prompt that began like it was misread. At least the first `alike` tokens are the same.
    OtherTokens { engine: Option<u32>, router: u32, alike: u32 },
    /// These tokens were expected in the endpoint's device memory, but the engine computed them.
    NotOnDevice { endpoint: EndpointId, tokens: u32 },
    /// The endpoint could have loaded these tokens, but computing them was expected to be faster.
    SlowerThanComputing { from: String, tokens: u32 },
    /// These tokens were to be loaded, but the engine computed them.
    NotLoaded { from: String, tokens: u32 },
    /// The endpoint that had these tokens was tried first, and failed.
    HolderFailed { endpoint: EndpointId, tokens: u32 },
    /// Another endpoint had these tokens, but a higher cost.
    CostlierThere { endpoint: EndpointId, tokens: u32 },
    /// An earlier request with these tokens went to this endpoint, but those after the first `listed` were not in the
    /// index.
    Unlisted { endpoint: EndpointId, tokens: u32, listed: u32, before: Duration, why: Why },
    /// A node had the blocks of these tokens, but not the tails at their end.
    NoTail { tokens: u32 },
    /// Another tenant sent a request with these tokens.
    OtherTenant { tokens: u32 },
    /// The same tenant sent a request with these tokens, under another salt.
    OtherSalt { tokens: u32 },
    /// An earlier prompt has the same first tokens, and differs after them: the conversation went on differently, or it
    /// was rendered by another template or tokenizer.
    Differs { request: String, same_tokens: u32 },
    /// The client has changed what it had sent before, which has cost these tokens. `message`: as in [`Break`].
    ClientChanged { change: PrefixChange, message: u32, tokens: u32 },
    /// None of the requests that it was `compared` with began like this one.
    NeverStored { compared: usize },
}

/// Why tokens were not listed, as far as that is known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Why {
    /// The endpoint that had computed them was not available, or another engine has taken its place.
    HolderGone,
    /// The node that reported for the endpoint that had computed them is gone.
    NodeGone,
    /// They were computed too recently.
    TooFresh,
    /// The index was out of date by this much.
    IndexOld(Duration),
    /// The index no longer listed them.
    Evicted,
    /// There is no index, and the engine was expected to have evicted them.
    NotKept,
}

impl Miss {
    pub(crate) fn as_json(&self) -> Value {
        let at = |endpoint: &EndpointId, tokens: &u32| json!({ "endpoint": endpoint, "tokens": tokens });
        let (reason, mut miss) = match self {
            Self::NotCounted | Self::TooLarge => ("not-counted", json!({})),
            Self::OtherTokens { engine, router, alike } => {
                ("other-tokens", json!({ "engine": engine, "router": router, "tokens": alike }))
            }
            Self::NotOnDevice { endpoint, tokens } => ("not-on-device", at(endpoint, tokens)),
            Self::SlowerThanComputing { from, tokens } => {
                ("slower-than-computing", json!({ "from": from, "tokens": tokens }))
            }
            Self::NotLoaded { from, tokens } => ("not-loaded", json!({ "from": from, "tokens": tokens })),
            Self::HolderFailed { endpoint, tokens } => ("holder-failed", at(endpoint, tokens)),
            Self::CostlierThere { endpoint, tokens } => ("costlier-there", at(endpoint, tokens)),
            Self::Unlisted { endpoint, tokens, why, .. } => (why.as_str(), at(endpoint, tokens)),
            Self::NoTail { tokens } => ("no-tail", json!({ "tokens": tokens })),
            Self::OtherTenant { tokens } => ("other-tenant", json!({ "tokens": tokens })),
            Self::OtherSalt { tokens } => ("other-salt", json!({ "tokens": tokens })),
            Self::Differs { request, same_tokens } => ("differs", json!({ "request": request, "tokens": same_tokens })),
            Self::ClientChanged { change, message, tokens } => {
                ("client-changed-prefix", json!({ "change": change, "message": message, "tokens": tokens }))
            }
            Self::NeverStored { .. } => ("never-stored", json!({})),
        };
        miss["reason"] = reason.into();
        miss["says"] = self.says().into();
        miss
    }

    fn says(&self) -> String {
        match self {
            Self::NotCounted => {
                "the router could not tokenise this prompt, and the engine did not tell its blocks, so they cannot be \
                 looked up in the index. An engine tells them if it has a node and weft's connector, both of this release. \
                 For other engines, `models` needs their tokenizer and chat template (`weft doctor` reports this)"
                    .to_owned()
            }
            Self::TooLarge => format!(
                "the body is larger than {}, the limit for tokenising in the router, so the prompt was not looked up \
                 in the index",
                ByteSize::from_bytes(Prompts::READ_BYTES_MAX as u64)
            ),
            Self::OtherTokens { engine, router, alike } => {
                let found = match engine.filter(|engine| engine != router) {
                    Some(engine) => format!("the engine counted {engine} tokens, the router {router}: their"),
                    None => {
                        "the index could not tell who had an earlier prompt that began like this one: probably, the \
                         directory is full (`weft doctor`), or the engine's and the router's"
                            .to_owned()
                    }
                };
                let after = if *alike > 0 { format!(" somewhere after the first {alike}") } else { String::new() };
                format!(
                    "{found} templates or tokenizers differ{after}, and blocks after the difference cannot be found. \
                     Compare the engine's tokenizer.json and chat template (`--chat-template`, chat_template.jinja or \
                     tokenizer_config.json) with the router's (`models`)"
                )
            }
            Self::NotOnDevice { endpoint, tokens } => format!(
                "the router expected {tokens} more tokens in the memory of {endpoint} than there were: evicted, lost \
                 when the engine restarted, never kept, or still being computed for another request"
            ),
            Self::SlowerThanComputing { from, tokens } => {
                format!(
                    "{tokens} tokens could have been loaded from {from}, but computing them was expected to be faster"
                )
            }
            Self::NotLoaded { from, tokens } => format!(
                "{tokens} tokens should have been loaded from {from}, but were computed: the endpoint's node expected \
                 computing to be faster, or they arrived too late (see its weft_node_decisions_total and \
                 weft_node_fetch_failures_total); or the node did not answer"
            ),
            Self::HolderFailed { endpoint, tokens } => {
                format!("{endpoint} had {tokens} tokens, and was tried first, but failed")
            }
            Self::CostlierThere { endpoint, tokens } => {
                format!("{endpoint} had {tokens} tokens, but a higher total cost, including its queue")
            }
            Self::Unlisted { endpoint, tokens, listed, before, why } => {
                let which = match listed {
                    0 => format!("{tokens} tokens"),
                    listed => format!("of {tokens} tokens, those after {listed}"),
                };
                format!("{which} were sent to {endpoint} {} s earlier, but {}", before.as_secs(), why.says())
            }
            Self::NoTail { tokens } => format!(
                "the blocks of {tokens} tokens were cached, but not the recurrent state or the window at their end: no \
                 earlier prompt had ended or branched there, or it was evicted"
            ),
            Self::OtherTenant { tokens } => format!(
                "another tenant sent the same {tokens} tokens: tenants share only prompts that are published in a \
                 sharing group"
            ),
            Self::OtherSalt { tokens } => {
                format!(
                    "the same {tokens} tokens were sent with another `cache_salt`: blocks are not shared between salts"
                )
            }
            Self::Differs { request, same_tokens } => format!(
                "request {request} began with the same {same_tokens} tokens, but differs within the next {}: it was \
                 another turn, or a template or tokenizer rendered the same turn differently",
                Fingerprints::CHUNK_TOKENS
            ),
            Self::ClientChanged { change, message, tokens } => {
                let place = if *message == 0 { String::new() } else { format!(" (message {message})") };
                format!("the client {}{place}, so about {tokens} tokens were computed again: {}", change.says(), change.fix())
            }
            Self::NeverStored { compared } => format!(
                "none of {compared} recorded requests had the same first {} tokens (is there a date or an id near the \
                 start?)",
                Fingerprints::CHUNK_TOKENS
            ),
        }
    }
}

impl Why {
    const fn as_str(self) -> &'static str {
        match self {
            Self::HolderGone => "holder-gone",
            Self::NodeGone => "node-gone",
            Self::TooFresh | Self::IndexOld(_) => "not-listed-yet",
            Self::Evicted | Self::NotKept => "evicted",
        }
    }

    fn says(self) -> String {
        match self {
            Self::HolderGone => {
                "that engine was full, late or unready, or has been out, paused, gone or restarted since".to_owned()
            }
            Self::NodeGone => "that engine's node is gone, so its cached blocks are no longer listed".to_owned(),
            Self::TooFresh => "were not in the index yet when this request was routed".to_owned(),
            Self::IndexOld(age) => {
                format!("were not in the index, which was {} s old, when this request was routed", age.as_secs())
            }
            Self::Evicted => {
                "are no longer listed anywhere: evicted, cleared, lost when the engine or its node restarted, or never \
                 stored"
                    .to_owned()
            }
            Self::NotKept => {
                "that engine has probably evicted them (without an index, the router cannot be sure)".to_owned()
            }
        }
    }
}

/// Reasons why tokens were not reused, starting with those that came closest to being a hit; none if almost all were
/// reused.
pub(super) fn diagnose(record: &Entry, earlier: &[Entry]) -> Vec<Miss> {
    let record = record.lock();
    let Some((attempt, failed)) = record.attempts.split_last() else { return Vec::new() };
    let full = record.prompt.tokens_of(record.prompt.fingerprints.tokens());
    let more = |tokens: u32, than: u32| {
        record.prompt.reusable_tokens(tokens) >= than.saturating_add(Fingerprints::CHUNK_TOKENS)
    };
    let local = || format!("the node of {}", attempt.picked.endpoint);
    let peer = attempt.picked.peer.as_ref().map(|peer| format!("node {peer}"));
    let mut misses = Vec::new();
    let terms = &attempt.picked.terms;
    let expected = record.prompt.expected_hit_tokens(terms);
    let loads = terms.local_tokens + terms.peer_tokens;
    let cached = record.usage.and_then(|usage| record.prompt.cached_tokens(&usage));
    if let Some(cached) = cached {
        let on_device = expected.saturating_sub(loads);
        if more(on_device, cached) {
            let endpoint = attempt.picked.endpoint.clone();
            misses.push(Miss::NotOnDevice { endpoint, tokens: on_device - cached });
        }
        if more(expected, cached) && loads > 0 {
            let from = peer.clone().filter(|_| terms.peer_tokens > 0).unwrap_or_else(local);
            misses.push(Miss::NotLoaded { from, tokens: (expected - cached).min(loads) });
        }
    }
    if let Some(Break { change, message, tokens }) = record.broken.clone() {
        let from = cached.unwrap_or(expected).max(tokens.start);
        misses.extend(more(tokens.end, from).then(|| Miss::ClientChanged {
            change,
            message,
            tokens: tokens.end - from,
        }));
    }
    // The engine may have had more cached than the router knew.
    let reused = expected.max(cached.unwrap_or(0));
    if !more(full, reused) {
        return misses;
    }
    let own = &attempt.picked.overlap;
    if more(own.local_tokens.max(own.peer_tokens), reused) {
        let (from, tokens) = match peer {
            Some(peer) if own.peer_tokens > own.local_tokens => (peer, own.peer_tokens),
            _ => (local(), own.local_tokens),
        };
        misses.push(Miss::SlowerThanComputing { from, tokens });
    }
    let failed = || failed.iter().map(|attempt| &attempt.picked);
    let near = |one: &Considered| one.overlap.device_tokens.max(one.overlap.local_tokens);
    if let Some(best) = failed().max_by_key(|one| near(one)).filter(|one| more(near(one), reused)) {
        misses.push(Miss::HolderFailed { endpoint: best.endpoint.clone(), tokens: near(best) });
    }
    if let Some(best) = attempt.others.iter().max_by_key(|one| near(one)).filter(|one| more(near(one), reused)) {
        misses.push(Miss::CostlierThere { endpoint: best.endpoint.clone(), tokens: near(best) });
    }
    let held = |one: &Considered| near(one).max(one.overlap.peer_tokens);
    let listed =
        attempt.others.iter().chain([&attempt.picked]).chain(failed()).map(held).max().unwrap_or(0).max(reused);
    let tokens = record.prompt.tokens_without_tail;
    if tokens > listed {
        misses.push(Miss::NoTail { tokens });
    }
    let listed = listed.max(tokens);
    if more(full, listed) {
        match record.prompt.counted {
            true => {
                misses.extend(other_tokens(&record, attempt));
                misses.push(unlisted(&record, listed, earlier));
            }
            false if record.is_announced => misses.push(unlisted(&record, listed, earlier)),
            false if record.prompt.too_large => misses.push(Miss::TooLarge),
            false => misses.push(Miss::NotCounted),
        }
    }
    misses
}

/// Whether the engine tokenises the prompt differently from the router: by their counts or, since these may be equal,
/// by an earlier prompt that was misread. What the index lists was stored by engines, so that up to there both have the
/// same tokens.
fn other_tokens(record: &Record, attempt: &Attempt) -> Option<Miss> {
    let engine = record.usage.map(|usage| usage.prompt_tokens);
    let router = record.prompt.tokens;
    let indexed = |(one, caches): (&Considered, &Caches)| {
        let device_tokens = if caches.is_guess { 0 } else { one.overlap.device_tokens };
        device_tokens.max(one.overlap.local_tokens).max(one.overlap.peer_tokens)
    };
    let alike = attempt.considered().map(indexed).max().unwrap_or(0);
    let differs = record.prompt.is_misread || engine.is_some_and(|engine| engine != router);
    differs.then_some(Miss::OtherTokens { engine, router, alike })
}

/// Why the index listed no more than the first `listed` tokens.
fn unlisted(record: &Record, listed: u32, earlier: &[Entry]) -> Miss {
    let more = |tokens: u32| record.prompt.reusable_tokens(tokens) >= listed.saturating_add(Fingerprints::CHUNK_TOKENS);
    let mut ours = None::<(u32, &Entry)>;
    let mut theirs = (0, false);
    let mut compared = 0;
    for entry in earlier {
        let other = entry.lock();
        // An engine did not compute a prompt that it did not accept.
        let was_refused = matches!(other.ended, Some((Outcome::Declined | Outcome::Refused | Outcome::Failed, _)));
        if other.model != record.model || other.prompt.counted != record.prompt.counted || was_refused {
            continue;
        }
        let common = record.prompt.tokens_of(record.prompt.fingerprints.common_tokens(&other.prompt.fingerprints));
        if other.prompt.space != record.prompt.space {
            theirs = theirs.max((common, other.tenant == record.tenant));
            continue;
        }
        compared += 1;
        if ours.is_none_or(|(best, _)| common >= best) {
            ours = Some((common, entry));
        }
    }
    if let Some((tokens, entry)) = ours.filter(|(tokens, _)| more(*tokens))
        && let Some(miss) = lost(record, tokens, listed, &entry.lock())
    {
        return miss;
    }
    match (ours, theirs) {
        (_, (tokens, true)) if more(tokens) => Miss::OtherSalt { tokens },
        (_, (tokens, false)) if more(tokens) => Miss::OtherTenant { tokens },
        (Some((same_tokens @ 1.., entry)), _) => {
            Miss::Differs { request: entry.lock().request.to_string(), same_tokens }
        }
        _ => Miss::NeverStored { compared },
    }
}

/// Why tokens that an `earlier` request had computed were not listed.
fn lost(record: &Record, tokens: u32, listed: u32, earlier: &Record) -> Option<Miss> {
    let last = earlier.attempts.last()?;
    let is_fresh = earlier.ended.is_none_or(|(_, took)| earlier.at + took + LISTED_AFTER > record.at);
    let why = match record.index_age {
        _ if !record.there.contains(&last.number) => Why::HolderGone,
        _ if record.without_node.contains(&last.number) => Why::NodeGone,
        None => Why::NotKept,
        Some(age) if age > LISTED_AFTER => Why::IndexOld(age),
        Some(_) if is_fresh => Why::TooFresh,
        Some(_) => Why::Evicted,
    };
    let endpoint = last.picked.endpoint.clone();
    let before = record.at.saturating_duration_since(earlier.at);
    Some(Miss::Unlisted { endpoint, tokens, listed, before, why })
}

#[cfg(test)]
mod tests;
