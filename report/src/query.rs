//! What a report is to be about, as in the query of `/report`.

use crate::ledger::{Labels, Span};

/// What requests can be grouped by.
#[derive(Clone, Copy)]
pub(crate) enum Dimension {
    Model,
    Tenant,
    Application,
}

impl Dimension {
    pub(crate) const ALL: [Self; 3] = [Self::Model, Self::Tenant, Self::Application];

    pub(crate) fn of<T>(self, labels: &Labels<T>) -> &T {
        [&labels.model, &labels.tenant, &labels.application][self as usize]
    }
}

/// Selects requests.
#[derive(Clone, PartialEq, Debug)]
pub struct Query {
    /// When they ended.
    pub span: Span,
    /// Labels that they have; `None`: any.
    pub only: Labels<Option<String>>,
    /// Price of a GPU-hour, instead of the configured one.
    pub price: Option<f64>,
}

impl Default for Query {
    /// All requests of the last day.
    fn default() -> Self {
        Self { span: Span { since: 24 * 3600, until: 0 }, only: Labels::default(), price: None }
    }
}

impl Query {
    /// Reads the query of a URL.
    ///
    /// # Errors
    /// As [`Query::of`].
    pub fn parse(query: &str) -> Result<Self, String> {
        let pairs: Vec<(String, String)> = serde_urlencoded::from_str(query).map_err(|error| error.to_string())?;
        Self::of(pairs.iter().map(|(name, value)| (name.as_str(), value.as_str())))
    }

    /// Reads parameters, each a name and a value. Empty ones count as missing.
    ///
    /// # Errors
    /// What is wrong, and what was expected.
    pub fn of<'a>(parameters: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self, String> {
        let mut query = Self::default();
        for (name, value) in parameters.into_iter().filter(|(_, value)| !value.is_empty()) {
            let wrong = |expected| format!("`{name}` is {value:?}: expected {expected}");
            let age = || seconds(value).ok_or_else(|| wrong("a time before now, such as 30m, 12h or 7d"));
            match name {
                "since" => query.span.since = age()?,
                "until" if value.eq_ignore_ascii_case("now") => {}
                "until" => query.span.until = age()?,
                "model" => query.only.model = Some(value.to_owned()),
                "tenant" => query.only.tenant = Some(value.to_owned()),
                "application" => query.only.application = Some(value.to_owned()),
                "price" => {
                    let price = value.trim().parse().ok().filter(|price| Self::is_price(*price));
                    query.price =
                        Some(price.ok_or_else(|| wrong("the price of a GPU-hour without a currency, such as 2.50"))?);
                }
                _ => {
                    return Err(format!(
                        "unknown parameter {name:?}: expected since, until, model, tenant, application or price"
                    ));
                }
            }
        }
        match query.span {
            Span { since, .. } if since > Span::SECONDS_MAX => {
                Err("`since` is more than 7d, for which counts are kept: use the Grafana dashboard for longer spans"
                    .to_owned())
            }
            Span { since, until } if since <= until => Err("`since` has to be longer ago than `until`".to_owned()),
            _ => Ok(query),
        }
    }

    /// Whether a GPU-hour can cost so much.
    #[must_use]
    pub fn is_price(price: f64) -> bool {
        price.is_finite() && price >= 0.0
    }

    pub(crate) fn selects(&self, labels: &Labels) -> bool {
        Dimension::ALL.iter().all(|by| by.of(&self.only).as_ref().is_none_or(|name| name == by.of(labels)))
    }
}

impl Span {
    /// The query of a URL that selects it.
    #[must_use]
    pub fn as_query(self) -> String {
        format!("since={}s&until={}s", self.since, self.until)
    }
}

fn seconds(text: &str) -> Option<u64> {
    // Nobody who types `30M` here means months.
    Some(humantime::parse_duration(&text.trim().to_lowercase()).ok()?.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_is_read_as_people_type_it_or_refused_with_the_cause() {
        let query = Query::parse("since=1H+30M&until=&application=a%26b&price=2.5").unwrap();
        assert_eq!((query.span.since, query.only.application.as_deref(), query.price), (5400, Some("a&b"), Some(2.5)));
        assert_eq!(Query::parse(&query.span.as_query()).unwrap().span, query.span);
        for (query, cause) in [
            ("since=2027-01-01", "such as 30m"),
            ("since=8d", "Grafana"),
            ("until=2d", "longer ago"),
            ("price=2,50", "such as 2.50"),
            ("price=NaN", "such as 2.50"),
            ("app=x", "unknown parameter"),
        ] {
            assert!(Query::parse(query).unwrap_err().contains(cause), "{query}");
        }
    }
}
