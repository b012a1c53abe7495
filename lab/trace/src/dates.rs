//! Dates and times of day as logs and spreadsheets write them. Without a zone, they are in UTC.

use jiff::fmt::strtime;
use jiff::tz::Offset;

use crate::options::DateOrder;

const DAY_MS: f64 = 86_400e3;
/// Formats of dates that can be read in one way only.
const DATES: [&str; 9] =
    ["%Y-%m-%d", "%Y/%m/%d", "%Y.%m.%d", "%d %b %Y", "%d-%b-%Y", "%d/%b/%Y", "%b %d, %Y", "%B %d, %Y", "%a, %d %b %Y"];
const CLOCKS: [&str; 4] = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%.f %p", "%I:%M %p"];

/// Reads the dates of one file.
#[derive(Debug, Default)]
pub(crate) struct Dates {
    /// As the user says, or as the first date shows.
    order: Option<DateOrder>,
    /// The last date with its milliseconds since 1970: the next one is mostly the same.
    last: (String, f64),
    /// The last time that had no date.
    last_clock_ms: Option<f64>,
}

/// Day and month may be in either order.
#[derive(Debug)]
pub(crate) struct AmbiguousDate;

impl Dates {
    pub(crate) fn new(order: Option<DateOrder>) -> Self {
        Self { order, ..Self::default() }
    }

    /// Milliseconds since 1970; `None` if the text is no time. A time without a date is within 12 hours of the last one.
    pub(crate) fn millis(&mut self, text: &str) -> Result<Option<f64>, AmbiguousDate> {
        let text = text.trim().trim_matches(['[', ']']);
        let (date, clock) = text.split_at(clock_begin(text));
        let Some(clock_ms) = clock_ms(clock) else { return Ok(None) };
        let date = date.trim_end_matches(['T', 't', ' ', ',', ':', '_', '@']);
        if date.is_empty() {
            // Any day will do that is not near 1970.
            let last = self.last_clock_ms.unwrap_or(20_000.0 * DAY_MS + clock_ms);
            self.last_clock_ms = Some(clock_ms + ((last - clock_ms) / DAY_MS).round() * DAY_MS);
            return Ok(self.last_clock_ms.filter(|_| !clock.is_empty()));
        }
        if self.last.0 != date {
            let Some(date_ms) = self.date_ms(date)? else { return Ok(None) };
            self.last = (date.to_owned(), date_ms);
        }
        Ok(Some(self.last.1 + clock_ms))
    }

    fn date_ms(&mut self, date: &str) -> Result<Option<f64>, AmbiguousDate> {
        let parse = |format: &str, date: &str| {
            let day = strtime::parse(format, date).ok()?.to_date().ok().filter(|day| day.year() >= 1000)?;
            Some(Offset::UTC.to_timestamp(day.at(0, 0, 0, 0)).ok()?.as_millisecond() as f64)
        };
        if let Some(millis) = DATES.iter().find_map(|format| parse(format, date)) {
            return Ok(Some(millis));
        }
        let slashed = date.replace(['.', '-'], "/");
        let either = |formats: [&str; 2]| formats.iter().find_map(|format| parse(format, &slashed));
        let day_first = either(["%d/%m/%Y", "%d/%m/%y"]);
        let month_first = either(["%m/%d/%Y", "%m/%d/%y"]);
        let order = match (self.order, day_first, month_first) {
            (_, None, None) => return Ok(None),
            (Some(order), ..) => order,
            (None, Some(_), None) => DateOrder::DayFirst,
            (None, None, Some(_)) => DateOrder::MonthFirst,
            _ if date.contains('.') => DateOrder::DayFirst,
            _ if day_first == month_first => return Ok(day_first),
            _ => return Err(AmbiguousDate),
        };
        self.order = Some(order);
        Ok(if order == DateOrder::DayFirst { day_first } else { month_first })
    }
}

/// Where the hours begin, or the end of a date alone.
fn clock_begin(text: &str) -> usize {
    let digits_before = |colon: usize| text[..colon].bytes().rev().take_while(u8::is_ascii_digit).count();
    // Apache's logs have a colon behind the year, too.
    let colon = text.match_indices(':').map(|(at, _)| at).find(|at| digits_before(*at) <= 2);
    colon.map_or(text.len(), |colon| colon - digits_before(colon))
}

/// Milliseconds from midnight in UTC.
fn clock_ms(text: &str) -> Option<f64> {
    if text.is_empty() {
        return Some(0.0);
    }
    let text = text.trim_end_matches(['Z', 'z']).replace("UTC", "").replace("GMT", "").replace(',', ".");
    let (clock, zone) = text.split_at(text.find(['+', '-']).unwrap_or(text.len()));
    let digits = zone.get(1..).unwrap_or_default().trim().replace(':', "");
    let hours_minutes = format!("{digits:0<4}").parse::<u16>().ok().filter(|_| matches!(digits.len(), 0 | 2 | 4))?;
    let zone_s = f64::from(hours_minutes / 100) * 3600.0 + f64::from(hours_minutes % 100) * 60.0;
    let time = CLOCKS.iter().find_map(|format| strtime::parse(format, clock.trim()).ok()?.to_time().ok())?;
    let seconds = time.duration_since(jiff::civil::Time::MIN).as_secs_f64();
    Some(1e3 * if zone.starts_with('-') { seconds + zone_s } else { seconds - zone_s })
}
