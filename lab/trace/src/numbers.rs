//! Numbers as spreadsheets write them: `1,234.5`, `1.234,5`, `1 234`.

use serde_json::Value;

use crate::options::Decimal;
use crate::summary::{Flaw, brief};

/// Reads the numbers of one file.
#[derive(Debug)]
pub(crate) struct Numbers {
    /// The decimal mark, as soon as it is known.
    mark: Option<Decimal>,
    /// Whether the user or the layout says so, rather than earlier numbers.
    is_fixed: bool,
    has_semicolons: bool,
}

impl Numbers {
    /// `separator`: that of a table. Where it is a comma, as in JSON, the decimal mark is a point.
    pub(crate) fn new(chosen: Option<Decimal>, separator: Option<u8>) -> Self {
        let mark = chosen.or(matches!(separator, None | Some(b',')).then_some(Decimal::Point));
        Self { mark, is_fixed: mark.is_some(), has_semicolons: separator == Some(b';') }
    }

    /// A number of tokens or turns.
    pub(crate) fn count(&mut self, name: &str, value: &Value) -> Result<u32, Flaw> {
        let number = self.read(name, value, true)?.filter(|it| it.fract() == 0.0 && *it <= f64::from(u32::MAX));
        number.map(|number| number as u32).ok_or_else(|| Flaw::wrong(name, value, "a whole number, such as 1024"))
    }

    /// A number from 0 on; `None` if it is something else.
    pub(crate) fn read(&mut self, name: &str, value: &Value, is_whole: bool) -> Result<Option<f64>, Flaw> {
        let number = match value {
            Value::String(text) => self.parse(text.trim(), is_whole).map_err(|()| {
                Flaw::Ambiguous(format!(
                    "{} is {}, which may have a fraction or thousands: say which with --decimal point or --decimal comma",
                    brief(name),
                    brief(text)
                ))
            })?,
            value => value.as_f64(),
        };
        Ok(number.filter(|number| number.is_finite() && *number >= 0.0))
    }

    fn parse(&mut self, text: &str, is_whole: bool) -> Result<Option<f64>, ()> {
        let Some(last) = text.rfind(['.', ',']) else { return Ok(with_mark(text, Decimal::Point)) };
        let mark = match [Decimal::Point, Decimal::Comma].map(|mark| with_mark(text, mark)) {
            _ if self.is_fixed => self.mark.ok_or(())?,
            [None, None] => return Ok(None),
            [Some(_), None] => Decimal::Point,
            [None, Some(_)] => Decimal::Comma,
            [Some(point), Some(comma)] if is_whole && (point.fract() == 0.0) != (comma.fract() == 0.0) => {
                if point.fract() == 0.0 { Decimal::Point } else { Decimal::Comma }
            }
            _ => match (self.mark, text.as_bytes()[last]) {
                (Some(mark), _) => mark,
                (None, b'.') if !is_whole => Decimal::Point,
                (None, b',') if !is_whole && self.has_semicolons => Decimal::Comma,
                (None, _) => return Err(()),
            },
        };
        if *self.mark.get_or_insert(mark) == mark { Ok(with_mark(text, mark)) } else { Err(()) }
    }
}

/// The number, if it is one with this decimal mark. Other marks have to stand between groups of three digits.
fn with_mark(text: &str, mark: Decimal) -> Option<f64> {
    let (mark, other) = if mark == Decimal::Point { ('.', ',') } else { (',', '.') };
    if let Some(number) = text.parse().ok().filter(|_| mark == '.') {
        return Some(number);
    }
    let (whole, fraction) = text.split_once(mark).unwrap_or((text, "0"));
    let groups: Vec<&str> = whole.split([other, ' ', '\u{a0}', '\u{202f}', '\'']).collect();
    let is_grouped = (1..=3).contains(&groups[0].len()) && !groups[0].starts_with('0');
    let is_valid = groups.len() == 1 || is_grouped && groups[1..].iter().all(|group| group.len() == 3);
    format!("{}.{fraction}", groups.concat()).parse().ok().filter(|_| is_valid)
}
