//! Token counts that an engine reports, under the names that they have in each API.

/// Tokens of a prompt, by the engine's own count.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Usage {
    /// All of them, cached or not.
    pub(crate) prompt_tokens: u32,
    /// Those that it did not compute; `None`: it does not report them.
    pub(crate) cached_tokens: Option<u32>,
}

/// The counts in a response. Of each, the last one that was read is valid.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    input: Option<u32>,
    output: Option<u32>,
    /// Cached tokens that are part of `input`, as in OpenAI's APIs.
    cached: Option<u32>,
    /// Tokens that were read from the cache, and written to it. In Anthropic's API, they are not part of `input`.
    read: Option<u32>,
    written: Option<u32>,
    /// Cached and computed tokens in llama.cpp's `timings`, which it sends even without a `usage`.
    reused: Option<u32>,
    computed: Option<u32>,
    /// A `usage` has begun, and no count of its input was read yet.
    is_new_usage: bool,
}

impl Counts {
    /// Reads a member, of which `before` ends with the name and `value` begins with the value.
    pub(super) fn read(&mut self, before: &[u8], value: &[u8]) {
        let Some(name) = name(before) else { return };
        let count = match name {
            b"usage" => {
                self.is_new_usage |= !value.starts_with(b"null");
                return;
            }
            b"completion_tokens" | b"output_tokens" | b"predicted_n" | b"eval_count" => &mut self.output,
            b"cache_n" => &mut self.reused,
            b"prompt_n" => &mut self.computed,
            b"prompt_tokens" | b"input_tokens" | b"prompt_eval_count" => &mut self.of_prompt(value).input,
            b"cached_tokens" => &mut self.of_prompt(value).cached,
            b"cache_read_input_tokens" => &mut self.of_prompt(value).read,
            b"cache_creation_input_tokens" => &mut self.of_prompt(value).written,
            _ => return,
        };
        if starts_with_digit(value) {
            *count = number(value);
        }
    }

    /// A `usage` that counts the prompt replaces all earlier counts of it, which must not be added to its own.
    fn of_prompt(&mut self, value: &[u8]) -> &mut Self {
        if self.is_new_usage && starts_with_digit(value) {
            *self = Self { output: self.output, ..Self::default() };
        }
        self
    }

    /// Those of the prompt.
    pub(super) fn usage(&self) -> Option<Usage> {
        let Some(input) = self.input else {
            let prompt_tokens = self.computed?.saturating_add(self.reused.unwrap_or(0));
            return Some(Usage { prompt_tokens, cached_tokens: self.reused });
        };
        if self.cached.is_some() {
            return Some(Usage { prompt_tokens: input, cached_tokens: self.cached });
        }
        let others = self.read.unwrap_or(0).saturating_add(self.written.unwrap_or(0));
        Some(Usage { prompt_tokens: input.saturating_add(others), cached_tokens: self.read.or(self.reused) })
    }

    pub(super) fn output_tokens(&self) -> Option<u32> {
        self.output
    }
}

/// The name in quotes that these bytes end with, if it is no longer than those of counts and texts.
pub(super) fn name(before: &[u8]) -> Option<&[u8]> {
    const BYTES_MAX: usize = 32;
    let quoted = before.trim_ascii_end().strip_suffix(b"\"")?;
    let length = quoted.iter().rev().take(BYTES_MAX).position(|byte| *byte == b'"')?;
    Some(&quoted[quoted.len() - length..])
}

fn starts_with_digit(value: &[u8]) -> bool {
    value.first().is_some_and(u8::is_ascii_digit)
}

/// The whole number that a value begins with; `None`: it is too large.
fn number(value: &[u8]) -> Option<u32> {
    let mut digits = value.iter().take_while(|byte| byte.is_ascii_digit());
    digits.try_fold(0_u32, |sum, digit| sum.checked_mul(10)?.checked_add(u32::from(digit - b'0')))
}
