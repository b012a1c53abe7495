//! The outcome of a bench, the same for all: a name, where it ran, its parameters, and bars.
//!
//! A bar is a value and, where there is one, its *limit*: what a peer or the hardware reaches, measured in the same
//! run. Their ratio is what can be compared between machines; the value alone cannot.

use std::fmt::Write;

use serde::Serialize;
use serde_json::{Map, Value};

use super::machine::Machine;

/// What a bench measured.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Outcome {
    pub(crate) name: String,
    pub(crate) machine: Machine,
    /// Commit of the checkout it ran in; empty outside of one.
    pub(crate) commit: String,
    pub(crate) params: Map<String, Value>,
    pub(crate) bars: Vec<Bar>,
}

/// Names of the goals that benches missed. They ran to their ends: weft got slower, or the machine was busy.
#[derive(Debug, thiserror::Error)]
#[error("missed goals: {}", .0.join(", "))]
pub(crate) struct Missed(pub(crate) Vec<String>);

/// One measured value. JSON has null where there is no limit or no goal.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Bar {
    pub(crate) id: String,
    pub(crate) value: f64,
    pub(crate) unit: &'static str,
    /// What a peer or the hardware reached in the same run, in the same unit.
    pub(crate) limit: Option<f64>,
    /// `value / limit`.
    pub(crate) ratio: Option<f64>,
    /// Standard error of the ratio, if enough turns were measured. Tables show it.
    #[serde(skip)]
    error: Option<f64>,
    /// What the ratio should be, such as `>= 0.8`; the value, where there is no limit.
    pub(crate) goal: Option<String>,
    /// Whether it is.
    pub(crate) held: Option<bool>,
}

impl Bar {
    /// A value without a limit.
    pub(crate) fn value(id: impl Into<String>, value: f64, unit: &'static str) -> Self {
        Self { id: id.into(), value, unit, limit: None, ratio: None, error: None, goal: None, held: None }
    }

    /// Sets the limit. Comes before any goal, which is one for the ratio then.
    pub(crate) fn against(self, limit: f64) -> Self {
        debug_assert!(self.goal.is_none(), "{}: its goal was set for the value", self.id);
        let ratio = (limit != 0.0).then(|| self.value / limit);
        Self { limit: Some(limit), ratio, ..self }
    }

    /// Values and limits that were measured in turns: the pair with the median ratio counts, because a busy machine
    /// slows both halves of a pair down.
    pub(crate) fn paired(id: impl Into<String>, values: &[f64], limits: &[f64], unit: &'static str) -> Self {
        let mut pairs: Vec<_> = values.iter().copied().zip(limits.iter().copied()).collect();
        pairs.sort_by(|a, b| (a.0 / a.1).total_cmp(&(b.0 / b.1)));
        let (value, limit) = pairs.get(pairs.len() / 2).copied().unwrap_or_default();
        let ratios: Vec<_> = pairs.iter().map(|(value, limit)| value / limit).collect();
        Self { error: error_of_median(&ratios), ..Self::value(id, value, unit).against(limit) }
    }

    /// The ratio (the value, without a limit) should be at least this.
    pub(crate) fn at_least(self, goal: f64) -> Self {
        let held = self.ratio.unwrap_or(self.value) >= goal;
        Self { goal: Some(format!(">= {goal}")), held: Some(held), ..self }
    }

    /// The ratio (the value, without a limit) should be at most this.
    pub(crate) fn at_most(self, goal: f64) -> Self {
        let held = self.ratio.unwrap_or(self.value) <= goal;
        Self { goal: Some(format!("<= {goal}")), held: Some(held), ..self }
    }

    /// The ratio as it is shown, with its error.
    fn ratio_text(&self) -> String {
        match (self.ratio, self.error) {
            (Some(ratio), Some(error)) => format!("{ratio:.2} ± {error:.2}"),
            (Some(ratio), None) => format!("{ratio:.2}"),
            (None, _) => String::new(),
        }
    }
}

/// Standard error of the median of ascending values; `None` if they are too few. It follows from their quartiles, so a turn
/// in which the machine stalled does not change it.
fn error_of_median(ascending: &[f64]) -> Option<f64> {
    /// Of normally distributed values, the median has 1.253 times the error of the mean, and the quartiles are 1.349 standard
    /// deviations apart.
    const PER_QUARTILE_RANGE: f64 = 1.253 / 1.349;
    const VALUES_MIN: usize = 8;
    let count = ascending.len();
    let range = || ascending[count - 1 - count / 4] - ascending[count / 4];
    (count >= VALUES_MIN).then(|| PER_QUARTILE_RANGE * range() / (count as f64).sqrt())
}

impl Missed {
    /// Fails if any of the outcomes missed a goal.
    pub(crate) fn check(outcomes: &[Outcome]) -> Result<(), Self> {
        let bars = outcomes.iter().flat_map(|outcome| outcome.bars.iter().map(move |bar| (&outcome.name, bar)));
        let missed = bars.filter(|(_, bar)| bar.held == Some(false));
        let missed: Vec<_> = missed.map(|(name, bar)| format!("{} of {name}", bar.id)).collect();
        if missed.is_empty() { Ok(()) } else { Err(Self(missed)) }
    }
}

impl Outcome {
    /// For people: a line a bar. Nested parameters are left to JSON.
    pub(crate) fn table(&self) -> String {
        let mut text = String::new();
        let head = format!("{}: {}", self.name, self.machine);
        let mut line = |line: &str| writeln!(text, "{}", line.trim_end()).expect("a string takes every write");
        line(&head);
        for (name, value) in self.params.iter().filter(|(_, value)| !value.is_object() && !value.is_array()) {
            line(&format!("  {name} = {}", value.as_str().map_or_else(|| value.to_string(), str::to_owned)));
        }
        line(&format!("\n  {:<28}{:>14} {:<10}{:>14}{:>14}{:>11}", "", "value", "", "limit", "ratio", "goal"));
        for bar in &self.bars {
            let limit = bar.limit.map(number).unwrap_or_default();
            let ratio = bar.ratio_text();
            let goal = bar.goal.clone().unwrap_or_default();
            let held = bar.held.map_or("", |held| if held { "held" } else { "MISSED" });
            let value = number(bar.value);
            line(&format!("  {:<28}{value:>14} {:<10}{limit:>14}{ratio:>14}{goal:>11} {held}", bar.id, bar.unit));
        }
        text
    }

    /// A section of Markdown, which says by itself where its figures are from.
    pub(crate) fn markdown(&self, quick: bool) -> String {
        let Self { name, machine, commit, .. } = self;
        let quick = if quick { " --quick" } else { "" };
        let commit = if commit.is_empty() { "no commit" } else { commit };
        let mut text = format!("## {name}\n\n`weft bench {name}{quick}` on {machine}, at {commit}.\n\n");
        let mut line = |line: &str| writeln!(text, "{line}").expect("a string takes every write");
        let params: Vec<_> = self.params.iter().map(|(name, value)| format!("`{name}` = {value}")).collect();
        if !params.is_empty() {
            line(&format!("{}\n", params.join(", ")));
        }
        line("| | value | unit | limit | ratio | goal |");
        line("|---|--:|---|--:|--:|---|");
        for bar in &self.bars {
            let limit = bar.limit.map(number).unwrap_or_default();
            let ratio = bar.ratio_text();
            let held = bar.held.map_or("", |held| if held { " held" } else { " **missed**" });
            let goal = bar.goal.clone().unwrap_or_default();
            line(&format!("| {} | {} | {} | {limit} | {ratio} | {goal}{held} |", bar.id, number(bar.value), bar.unit));
        }
        text
    }
}

/// Four significant digits, or all of a whole number.
pub(crate) fn number(value: f64) -> String {
    if value == 0.0 || (value.fract() == 0.0 && value.abs() < 1e15) {
        return format!("{value}");
    }
    let magnitude = value.abs().log10().floor() as i32;
    format!("{value:.*}", usize::try_from(3 - magnitude).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(bars: Vec<Bar>) -> Outcome {
        let machine = Machine { cpu: "cpu".into(), cores: 2, memory: "8GiB".into(), kernel: "6.1".into() };
        Outcome { name: "hash".into(), machine, commit: "abc".into(), params: Map::new(), bars }
    }

    #[test]
    fn json_has_exactly_the_documented_fields() {
        let bar = Bar::value("speed", 3.0, "GB/s").against(4.0).at_least(0.8);
        let json = serde_json::to_value(outcome(vec![bar])).unwrap();
        let keys = |value: &Value| value.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
        assert_eq!(keys(&json), ["bars", "commit", "machine", "name", "params"]);
        assert_eq!(keys(&json["machine"]), ["cores", "cpu", "kernel", "memory"]);
        let expected = serde_json::json!({
            "id": "speed", "value": 3.0, "unit": "GB/s", "limit": 4.0, "ratio": 0.75, "goal": ">= 0.8", "held": false,
        });
        assert_eq!(json["bars"][0], expected);
        assert_eq!(serde_json::to_value(Bar::value("x", 1.0, "s")).unwrap()["limit"], Value::Null);
    }

    #[test]
    fn a_table_has_no_nested_parameters() {
        let params = serde_json::from_value(serde_json::json!({"members": 3, "rooms": [0.1, 0.2]})).unwrap();
        let table = Outcome { params, ..outcome(vec![]) }.table();
        assert!(table.contains("members = 3") && !table.contains("rooms"), "{table}");
    }

    #[test]
    fn a_section_says_where_its_figures_are_from() {
        let section = outcome(vec![]).markdown(true);
        assert!(
            section.starts_with("## hash\n\n`weft bench hash --quick` on cpu, 2 cores, 8GiB, Linux 6.1, at abc.\n"),
            "{section}"
        );
    }

    #[test]
    fn goals_are_on_the_ratio_where_there_is_a_limit() {
        assert_eq!(Bar::value("x", 3.0, "s").against(2.0).at_most(1.6).held, Some(true));
        assert_eq!(Bar::value("x", 3.0, "s").at_most(1.6).held, Some(false));
    }

    #[test]
    fn a_ratio_from_many_turns_shows_how_much_of_it_may_be_chance() {
        let shown = |values: &[f64]| Bar::paired("x", values, &vec![10.0; values.len()], "us").ratio_text();
        let turns = [13.0, 9.0, 11.0, 12.0, 10.0, 14.0, 8.0, 15.0, 900.0];
        assert_eq!(shown(&turns), "1.20 ± 0.12");
        assert_eq!(shown(&turns[..3]), "1.10");
    }

    #[test]
    fn numbers_have_four_digits() {
        let cases = [(0.0, "0"), (1234.0, "1234"), (12.34567, "12.35"), (0.00123456, "0.001235"), (123456.7, "123457")];
        for (value, text) in cases {
            assert_eq!(number(value), text);
        }
    }
}
