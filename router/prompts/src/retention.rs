//! How long a client asks to have its prompt kept in the cache.
//!
//! | API | member | meaning |
//! |---|---|---|
//! | Anthropic | `"cache_control": {"type": "ephemeral", "ttl": "1h"}` in a block of the system prompt, a message or a tool | the prompt up to the end of this block; 5 minutes without `ttl` |
//! | Anthropic | the same in the outermost object | the whole prompt |
//! | OpenAI | `"prompt_cache_options": {"ttl": "30m"}` | the whole prompt, unless `mode` is `explicit`; 30 minutes without `ttl` |
//! | OpenAI | `"prompt_cache_breakpoint": {"mode": "explicit", "ttl": "12h"}` in a part of a message | the prompt up to the end of this part; without `ttl`, for that of the options |
//!
//! OpenAI's `prompt_cache_retention` is an upper limit, and asks for nothing (`openai` 3.76.1,
//! `types/chat/completion_create_params.py`). Where a block ends in the prompt's tokens is not known, so enough is
//! kept to [cover it](crate::conversations::blocks_covering).

use std::time::Duration;

use serde::Deserialize;

use crate::content::CacheMark;
use crate::scan::Scan;

const ANTHROPIC_DEFAULT: Duration = Duration::from_mins(5);
const OPENAI_DEFAULT: Duration = Duration::from_mins(30);

/// The beginning of a prompt, and how long it should stay cached.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Retention {
    /// Length of its content.
    pub bytes: usize,
    /// From the end of each request that uses it.
    pub for_at_least: Duration,
}

/// The value of any of these members.
#[derive(Deserialize)]
struct Options<'a> {
    #[serde(borrow)]
    ttl: Option<&'a str>,
    #[serde(borrow)]
    mode: Option<&'a str>,
}

impl<'a> Options<'a> {
    /// `None`: it is `null`, or no object.
    fn of(value: &'a [u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()?
    }

    /// `None`: neither API has this time.
    fn ttl(&self, default: Duration) -> Option<Duration> {
        match self.ttl {
            None => Some(default),
            Some("5m") => Some(Duration::from_mins(5)),
            Some("30m") => Some(Duration::from_mins(30)),
            Some("1h") => Some(Duration::from_hours(1)),
            Some("12h") => Some(Duration::from_hours(12)),
            Some(_) => None,
        }
    }
}

/// Time of the request's breakpoints that name none.
pub(crate) fn default_ttl(scan: &Scan<'_>) -> Duration {
    let options = scan.cache_options.and_then(Options::of);
    options.and_then(|options| options.ttl(OPENAI_DEFAULT)).unwrap_or(OPENAI_DEFAULT)
}

/// Time for which a mark asks; `None`: it asks for nothing.
pub(crate) fn ttl(mark: CacheMark<'_>, of_breakpoints: Duration) -> Option<Duration> {
    match mark {
        CacheMark::Control(value) => Options::of(value)?.ttl(ANTHROPIC_DEFAULT),
        CacheMark::Breakpoint(value) => Options::of(value)?.ttl(of_breakpoints),
    }
}

/// What a request asks to have kept, the longest time first; each following part is longer. `marks`: those in its
/// content of this `size`, each with its place.
pub(crate) fn asked(scan: &Scan<'_>, marks: &[(usize, Duration)], size: usize) -> Vec<Retention> {
    let control = scan.cache_control.and_then(Options::of).and_then(|control| control.ttl(ANTHROPIC_DEFAULT));
    let implicit = scan.cache_options.and_then(Options::of).filter(|options| options.mode != Some("explicit"));
    let of_all = control.into_iter().chain(implicit.and_then(|options| options.ttl(OPENAI_DEFAULT)));
    let mut asked: Vec<_> = of_all.map(|ttl| (size, ttl)).chain(marks.iter().copied()).collect();
    asked.sort_by_key(|(end, ttl)| std::cmp::Reverse((*ttl, *end)));
    let mut retentions = Vec::new();
    let mut covered = 0;
    for (end, for_at_least) in asked {
        // A shorter part is kept for longer already.
        if end > covered {
            retentions.push(Retention { bytes: end, for_at_least });
            covered = end;
        }
    }
    retentions
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::Outline;

    fn asked(body: &str) -> Vec<(f64, u64)> {
        let Outline { retentions, bytes, .. } = Outline::of(0, &Scan::parse(body.as_bytes()).unwrap());
        retentions
            .iter()
            .map(|it| ((it.bytes as f64 / bytes as f64 * 10.0).round() / 10.0, it.for_at_least.as_secs()))
            .collect()
    }

    /// A system prompt and a message that is three times as long, with further members in each and in the body.
    fn body(of_system: &str, of_text: &str, of_body: &str) -> String {
        let system = "s".repeat(4_000);
        let text = "t".repeat(12_000);
        format!(
            r#"{{"system": [{{"type": "text", "text": "{system}"{of_system}}}],
                "messages": [{{"role": "user", "content": [{{"type": "text", "text": "{text}"{of_text}}}]}}]{of_body}}}"#
        )
    }

    #[test]
    fn the_prompt_is_kept_up_to_the_end_of_a_marked_block() {
        let five = r#", "cache_control": {"type": "ephemeral"}"#;
        let hour = r#", "cache_control" : {"type": "ephemeral", "ttl": "1h"}"#;
        assert_eq!(asked(&body("", "", "")), []);
        assert_eq!(asked(&body(hour, "", "")), [(0.3, 3600)]);
        assert_eq!(asked(&body(hour, five, "")), [(0.3, 3600), (1.0, 300)]);
        assert_eq!(asked(&body(five, hour, "")), [(1.0, 3600)], "the system prompt is part of that");
        assert_eq!(asked(&body("", "", five)), [(1.0, 300)]);
        assert_eq!(asked(&body(r#", "cache_control": null"#, "", "")), []);
        assert_eq!(asked(r#"{"messages": [{"content": "\"cache_control\": {\"ttl\": \"1h\"}"}]}"#), []);
    }

    #[test]
    fn a_mark_before_its_text_covers_it() {
        let text = "t".repeat(4_000);
        let block = format!(r#"{{"cache_control": {{"type": "ephemeral"}}, "text": "{text}", "type": "text"}}"#);
        assert_eq!(asked(&format!(r#"{{"messages": [{{"content": [{block}]}}]}}"#)), [(1.0, 300)]);
    }

    #[test]
    fn openais_ttl_is_a_minimum_and_its_retention_is_no_promise() {
        let options = |value: &str| format!(r#", "prompt_cache_options": {value}"#);
        let breakpoint = r#", "prompt_cache_breakpoint": {"mode": "explicit"}"#;
        let long = r#", "prompt_cache_breakpoint": {"mode": "explicit", "ttl": "12h"}"#;
        assert_eq!(asked(&body("", "", &options(r#"{"ttl": "30m"}"#))), [(1.0, 1800)]);
        assert_eq!(asked(&body("", "", &options(r#"{"mode": "explicit"}"#))), []);
        assert_eq!(asked(&body(breakpoint, "", &options(r#"{"mode": "explicit"}"#))), [(0.3, 1800)]);
        assert_eq!(asked(&body(long, "", &options("{}"))), [(0.3, 43_200), (1.0, 1800)]);
        for nothing in [r#", "prompt_cache_retention": "24h""#, &options("null"), &options(r#"{"ttl": "soon"}"#)] {
            assert_eq!(asked(&body("", "", nothing)), [], "{nothing}");
        }
    }
}
