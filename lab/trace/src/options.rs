//! What a user can say about a file that it does not say itself.

use clap::ValueEnum;

use crate::names::Field;

/// How to read a file.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Reading the file")]
pub struct Options {
    /// Tokens in a block of the trace, if it names blocks. Default: 512, or 16 in Bailian's format.
    #[arg(long = "trace-block-tokens", value_name = "TOKENS", value_parser = clap::value_parser!(u32).range(1..))]
    pub block_tokens: Option<u32>,
    /// Unit of times that are numbers, if neither their name, their size nor the format shows it.
    #[arg(long, value_enum, value_name = "UNIT")]
    pub time_unit: Option<TimeUnit>,
    /// How to read a date such as 01/02/2026.
    #[arg(long, value_enum, value_name = "ORDER")]
    pub(crate) date_order: Option<DateOrder>,
    /// The decimal mark, if a table has numbers such as 13.000.
    #[arg(long, value_enum, value_name = "MARK")]
    pub(crate) decimal: Option<Decimal>,
    /// Which column or JSON field has what, such as `time=sent` or `input-tokens=tok_in`. Also: output-tokens, prompt,
    /// blocks, session, cached-tokens, salt.
    #[arg(long, value_name = "WHAT=NAME", value_delimiter = ',', value_parser = column)]
    pub(crate) column: Vec<(Field, String)>,
    /// Requests a second, instead of the file's times. Default for a file without times: 1.
    #[arg(long, value_parser = rate)]
    pub(crate) rate: Option<f64>,
    /// The model's chat template prints the tools before the system prompt.
    #[arg(long)]
    pub(crate) tools_first: bool,
    /// Go on even if more than 5 % of the rows cannot be read.
    #[arg(long)]
    pub(crate) skip_unreadable: bool,
    /// Unit of times of which nothing shows one. `None`: they are an error.
    #[arg(skip)]
    pub(crate) fallback_unit: Option<TimeUnit>,
}

/// Unit of times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TimeUnit {
    /// Nanoseconds.
    Ns,
    /// Microseconds.
    Us,
    /// Milliseconds.
    Ms,
    /// Seconds.
    S,
    /// Minutes.
    Min,
    /// Hours.
    H,
    /// Days, as in spreadsheets.
    Days,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum DateOrder {
    DayFirst,
    MonthFirst,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Decimal {
    Point,
    Comma,
}

impl TimeUnit {
    /// Each unit with its milliseconds and its spellings, of which the first is the one for reports.
    const ALL: [(Self, f64, &[&str]); 7] = [
        (Self::Ns, 1e-6, &["nanoseconds", "ns", "nanos", "unixnano"]),
        (Self::Us, 1e-3, &["microseconds", "us", "micros"]),
        (Self::Ms, 1.0, &["milliseconds", "ms", "millis", "msec"]),
        (Self::S, 1e3, &["seconds", "s", "sec", "secs"]),
        (Self::Min, 60e3, &["minutes", "min"]),
        (Self::H, 3600e3, &["hours", "h"]),
        (Self::Days, 86_400e3, &["days"]),
    ];

    pub(crate) fn named(word: &str) -> Option<Self> {
        Self::ALL.iter().find(|(.., words)| words.contains(&word)).map(|(unit, ..)| *unit)
    }

    pub(crate) fn millis(self) -> f64 {
        Self::ALL[self as usize].1
    }

    pub(crate) fn name(self) -> &'static str {
        Self::ALL[self as usize].2[0]
    }
}

fn column(text: &str) -> Result<(Field, String), String> {
    let (what, name) = text.split_once('=').unwrap_or_default();
    let field = match what {
        "time" => Field::Time,
        "input-tokens" => Field::InputTokens,
        "output-tokens" => Field::OutputTokens,
        "prompt" => Field::Prompt,
        "blocks" => Field::Blocks,
        "session" => Field::Session,
        "cached-tokens" => Field::CachedTokens,
        "salt" => Field::Salt,
        _ => return Err(
            "expected time, input-tokens, output-tokens, prompt, blocks, session, cached-tokens or salt, then =NAME"
                .to_owned(),
        ),
    };
    Ok((field, name.to_owned()))
}

fn rate(text: &str) -> Result<f64, String> {
    let rate = text.parse().ok().filter(|rate| (1e-6..=1e6).contains(rate));
    rate.ok_or_else(|| "expected requests a second, from 0.000001 to 1000000".to_owned())
}
