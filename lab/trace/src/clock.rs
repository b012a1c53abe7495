//! Puts the times of a file on one axis, and finds their unit.
//!
//! | the times are | their unit is |
//! |---|---|
//! | named by the user, or in the column's name | that one |
//! | since 1970 | shown by their size |
//! | near 46,000, with fractions, within a month | days, as in spreadsheets |
//! | in a published format | that format's, unless the rate would be absurd |
//! | anything else | unknown: an error |

use hashbrown::HashMap;
use xxhash_rust::xxh3::xxh3_64;

use crate::options::{Options, TimeUnit};
use crate::row::SessionId;
use crate::summary::Flaw;

/// Requests a second of a file without times.
const RATE: f64 = 1.0;
/// Sessions whose last time is remembered. With more, all begin anew.
const SESSIONS_MAX: usize = 1 << 20;
/// The years 2000 to 2100 in a spreadsheet's days.
const SPREADSHEET_DAYS: std::ops::Range<f64> = 36_526.0..73_051.0;
/// The years 1998 to 2286 in seconds since 1970.
const EPOCH_S: std::ops::Range<f64> = 9e8..1e10;
/// Longest trace: ten years.
const SPAN_MS_MAX: f64 = 3.2e11;

/// The time of a request, as its record has it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Stamp {
    None,
    /// Milliseconds since 1970.
    Date(f64),
    Number(f64),
    /// Seconds since the previous request of the session.
    Delta(f64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Axis {
    Untimed,
    Dated,
    Relative,
    Deltas,
}

/// The times of one file.
#[derive(Debug)]
pub(crate) struct Clock {
    axis: Axis,
    unit: Option<TimeUnit>,
    rate: f64,
    requests: u64,
    earliest: f64,
    latest: f64,
    has_fractions: bool,
    /// Time of each session's last request, or of the last one without a time.
    sessions_ms: HashMap<Option<SessionId>, f64>,
}

impl Clock {
    /// The kind of time that most of the first requests have is that of the file. `named`: the unit in their name.
    pub(crate) fn new(first: &[Stamp], named: Option<TimeUnit>, options: &Options) -> Self {
        let unit = options.time_unit.or(named);
        let count = |axis: &Axis| first.iter().filter(|stamp| axis_of(**stamp, unit).0 == *axis).count();
        let most = [Axis::Untimed, Axis::Deltas, Axis::Relative, Axis::Dated].into_iter().max_by_key(count);
        Self {
            axis: most.filter(|_| options.rate.is_none()).unwrap_or(Axis::Untimed),
            unit,
            rate: options.rate.unwrap_or(RATE),
            requests: 0,
            earliest: f64::MAX,
            latest: 0.0,
            has_fractions: false,
            sessions_ms: HashMap::new(),
        }
    }

    pub(crate) fn is_untimed(&self) -> bool {
        self.axis == Axis::Untimed
    }

    /// The time of a record with so many requests.
    pub(crate) fn time(&mut self, stamp: Stamp, session: Option<&SessionId>, requests: usize) -> Result<f64, Flaw> {
        let time = match (self.axis, axis_of(stamp, self.unit), stamp) {
            (Axis::Untimed, ..) => {
                // Each request comes at a random time in its share of a second.
                let chance = xxh3_64(&self.requests.to_le_bytes()) as f64 / u64::MAX as f64;
                1e3 * (self.requests as f64 + chance) / self.rate
            }
            (Axis::Deltas, (Axis::Deltas, seconds), _) => {
                if self.sessions_ms.len() >= SESSIONS_MAX {
                    self.sessions_ms.clear();
                }
                let last_ms = self.sessions_ms.entry(session.cloned()).or_default();
                *last_ms += 1e3 * seconds;
                *last_ms
            }
            (axis, (own, time), _) if axis == own => time,
            // A long trace passes the size of a time since 1970.
            (Axis::Relative, _, Stamp::Number(number)) if number < 2.0 * self.latest => number,
            (_, _, Stamp::None) => return Err(Flaw::unreadable("it has no time, unlike the others".to_owned())),
            _ => {
                let reason = "its time is far from the others, or of another kind: if it is right, set --time-unit";
                return Err(Flaw::unreadable(reason.to_owned()));
            }
        };
        self.requests += requests as u64;
        self.earliest = self.earliest.min(time);
        self.latest = self.latest.max(time);
        self.has_fractions |= time.fract() != 0.0;
        Ok(time)
    }

    /// Milliseconds in the unit of the times, and how they were read. `usual`: the unit of the file's format.
    pub(crate) fn finish(
        &self,
        name: &str,
        usual: Option<TimeUnit>,
        options: &Options,
    ) -> Result<(f64, String), String> {
        let span = (self.latest - self.earliest).max(0.0);
        let (unit, how) = match self.axis {
            Axis::Untimed => (TimeUnit::Ms, format!("assumed, at {} a second: set the rate with --rate", self.rate)),
            Axis::Dated => (TimeUnit::Ms, format!("`{name}`, as dates")),
            Axis::Deltas => (TimeUnit::Ms, format!("`{name}`, in seconds since the session's previous request")),
            Axis::Relative => {
                let unit =
                    self.unit.or_else(|| self.guess(name, span, usual)).or(options.fallback_unit).ok_or_else(|| {
                        format!(
                            "`{name}` goes from {} to {}, and nothing shows its unit: say whether these are seconds or \
                         milliseconds with --time-unit s or --time-unit ms",
                            self.earliest, self.latest
                        )
                    })?;
                let advice = if self.unit.is_some() { "" } else { " (if not, set --time-unit)" };
                (unit, format!("`{name}`, in {}{advice}", unit.name()))
            }
        };
        if span * unit.millis() > SPAN_MS_MAX || self.latest * unit.millis() > 1e15 {
            return Err(format!("its times span more than ten years, read as {how}: check them and --time-unit"));
        }
        Ok((unit.millis(), how))
    }

    fn guess(&self, name: &str, span: f64, usual: Option<TimeUnit>) -> Option<TimeUnit> {
        let requests = self.requests as f64;
        // Seconds that are taken for milliseconds look like this.
        let is_absurd =
            requests >= 100.0 && span < requests.max(10e3) || requests >= 10.0 && self.has_fractions && span < 60e3;
        match usual {
            _ if span == 0.0 => usual.or(Some(TimeUnit::Ms)),
            _ if SPREADSHEET_DAYS.contains(&self.earliest) && span <= 31.0 && self.has_fractions => {
                Some(TimeUnit::Days)
            }
            Some(TimeUnit::Ms) if is_absurd => None,
            // The documented field, if it spans a quarter of an hour: as seconds, that would be weeks.
            None if name == "timestamp" && span >= 1e6 && span > requests && !self.has_fractions => Some(TimeUnit::Ms),
            usual => usual,
        }
    }
}

fn axis_of(stamp: Stamp, unit: Option<TimeUnit>) -> (Axis, f64) {
    match stamp {
        Stamp::None => (Axis::Untimed, 0.0),
        Stamp::Date(millis) if EPOCH_S.contains(&(millis / 1e3)) => (Axis::Dated, millis),
        // Programs write the year 1 or 1970 for a time that they do not know.
        Stamp::Date(_) => (Axis::Untimed, 0.0),
        Stamp::Delta(seconds) => (Axis::Deltas, seconds),
        Stamp::Number(number) => {
            let units = [TimeUnit::S, TimeUnit::Ms, TimeUnit::Us, TimeUnit::Ns];
            let mut readings = units.iter().filter(|_| unit.is_none()).map(|unit| number * unit.millis());
            let dated = readings.find(|millis| EPOCH_S.contains(&(millis / 1e3)));
            dated.map_or((Axis::Relative, number), |millis| (Axis::Dated, millis))
        }
    }
}
