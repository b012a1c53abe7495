//! Settings of the report.

use http::HeaderName;
use serde::Deserialize;
use weft_engines::invalid_config::InvalidConfig;
use weft_report::Query;

/// Settings of `weft report`, and of the metrics behind it.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ReportConfig {
    /// Headers that name a request's application; the first one that it has counts. Of `user-agent`, only the first product
    /// counts, without its version. `api-key` stands for the id of the caller's weft key. Default
    /// `["x-application", "x-title", "user-agent"]`.
    pub application: Vec<String>,
    /// What an hour of one GPU costs, in any currency. Default none: savings are only shown in GPU-hours.
    pub gpu_hour_price: Option<f64>,
}

impl Default for ReportConfig {
    fn default() -> Self {
        Self { application: ["x-application", "x-title", "user-agent"].map(str::to_owned).into(), gpu_hour_price: None }
    }
}

impl ReportConfig {
    pub(crate) fn check(&self) -> Result<(), InvalidConfig> {
        const SECRET: [&str; 4] = ["authorization", "proxy-authorization", "x-api-key", "cookie"];
        for name in &self.application {
            if !name.parse::<HeaderName>().is_ok_and(|name| !SECRET.contains(&name.as_str())) {
                return InvalidConfig::of(
                    "report.application",
                    name,
                    "the name of a header without secrets, or api-key",
                );
            }
        }
        match self.gpu_hour_price.filter(|price| !Query::is_price(*price)) {
            Some(price) => InvalidConfig::of("report.gpu_hour_price", price, "0 or more, such as 2.5"),
            None => Ok(()),
        }
    }
}
