//! Checks the configuration, and refuses settings that no router could run with.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tokio::sync::Semaphore;
use weft_engines::invalid_config::InvalidConfig;
use weft_index::PrefixIndex;
use weft_types::{ByteSize, Salts};

use super::{Config, Limits, ModelConfig};
use crate::callers::{Keyless, KeysConfig};
use crate::cors::Cors;

impl Config {
    /// Refuses settings that no router could run with.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn check(&self) -> Result<(), InvalidConfig> {
        let Limits { requests, connections, .. } = self.limits;
        for (setting, got) in [("limits.requests", requests), ("limits.connections", connections)] {
            if !(1..=Semaphore::MAX_PERMITS).contains(&got) {
                return InvalidConfig::of(setting, got, format!("1 to {}", Semaphore::MAX_PERMITS));
            }
        }
        self.check_fabric()?;
        if self.admission.passing > 0 && self.admission.waiting == 0 {
            return InvalidConfig::of("admission.waiting", 0, "at least 1 if `admission.passing` is set");
        }
        self.check_numbers()?;
        self.check_bodies()?;
        self.report.check()?;
        if let Some(origin) = self.cors_origins.iter().find(|origin| !Cors::is_origin(origin)) {
            let expected = "an origin without a path, as browsers send it, such as https://chat.example.com (small \
                            letters, no *, not the scheme's own port), or * alone";
            return InvalidConfig::of("cors_origins", origin, expected);
        }
        let is_nowhere = |model: &&ModelConfig| model.folder.is_none() && model.on_hub().is_none();
        if let Some(ModelConfig { name, repository, .. }) = self.models.iter().find(is_nowhere) {
            let expected = "ORG/NAME on Hugging Face, such as Qwen/Qwen3-8B; by default it is `models.name`. Or set \
                            `models.folder`";
            return InvalidConfig::of("models.repository", repository.as_ref().unwrap_or(name), expected);
        }
        let is_none = |shares: &BTreeMap<String, u32>| shares.values().all(|share| *share == 0);
        if let Some((alias, _)) = self.aliases.iter().find(|(_, shares)| is_none(shares)) {
            return InvalidConfig::of(
                "aliases",
                alias,
                "at least one model with a share above 0, such as { llama = 1 }",
            );
        }
        if let Some(collector) = self.traces.collector.as_ref().filter(|url| !url.starts_with("http://")) {
            return InvalidConfig::of("traces.collector", collector, "a URL such as http://127.0.0.1:4317");
        }
        self.check_callers()?;
        let least = ByteSize::from_bytes(2 * PrefixIndex::BUDGET_MIN as u64);
        if self.index_bytes.bytes() < least.bytes() {
            return InvalidConfig::of("index_bytes", self.index_bytes, format!("at least {least}"));
        }
        self.sources().check()?;
        self.check_times()
    }

    fn check_fabric(&self) -> Result<(), InvalidConfig> {
        let is_named = |(name, port): (&str, &str)| !name.contains([':', '/', ',']) && port.parse::<u16>().is_ok();
        let is_address =
            |addr: &String| addr.parse::<SocketAddr>().is_ok() || addr.rsplit_once(':').is_some_and(is_named);
        if let Some(addr) = self.routers.iter().find(|addr| !is_address(addr)) {
            return InvalidConfig::of("routers", addr, "ip:port or name:port, such as 10.0.0.5:7421");
        }
        let is_elsewhere = |addr: &&String| addr.parse::<SocketAddr>().is_ok_and(|addr| !addr.ip().is_loopback());
        if self.metadata.is_empty()
            && self.admin.ip().is_loopback()
            && let Some(other) = self.routers.iter().find(is_elsewhere)
        {
            let expected = format!("an address at which {other} can reach this host, such as 0.0.0.0:7421");
            return InvalidConfig::of("admin", self.admin, expected);
        }
        // Unlike a node's fabric address, it may be `0.0.0.0`, since it is not announced to others.
        let elsewhere = self.metadata.iter().find(|member| !member.ip().is_loopback());
        if let Some(member) = elsewhere.filter(|_| self.fabric.ip().is_loopback()) {
            let port = self.fabric.port();
            let expected = format!("an address of this host that can reach {member}, such as 0.0.0.0:{port}");
            return InvalidConfig::of("fabric", self.fabric, expected);
        }
        Ok(())
    }

    fn check_bodies(&self) -> Result<(), InvalidConfig> {
        let Limits { body, bodies, .. } = self.limits;
        if body.bytes() == 0 {
            return InvalidConfig::of("limits.body", "0B", "the largest size of a request, such as 32MiB");
        }
        // The default may exceed a small `bodies`, and is lowered to it then.
        if bodies.bytes() == 0 || body != Limits::default().body && bodies.bytes() < body.bytes() {
            return InvalidConfig::of("limits.bodies", bodies, "at least `limits.body`");
        }
        Ok(())
    }

    /// Refuses a router that could not tell its callers apart, a salt that vLLM refuses, and too many counted tenants.
    fn check_callers(&self) -> Result<(), InvalidConfig> {
        let could_know = self.keys.file.is_some() || !self.metadata.is_empty();
        if self.keys.keyless == Keyless::Loopback && !self.http.ip().is_loopback() && !could_know {
            let expected = "a loopback address, or API keys (`keys.file`, or `metadata` with tenants); `keys.keyless = \
                            \"always\"` serves everybody who can connect";
            return InvalidConfig::of("http", self.http, expected);
        }
        if !Salts::may_be_a_tenants(&self.cache_salt) {
            let expected = "at most 73 characters, none of them @, /, \\ or NUL, such as `openssl rand -hex 32` prints";
            return InvalidConfig::of("cache_salt", "a secret that vLLM would refuse", expected);
        }
        if self.keys.counted_tenants > KeysConfig::COUNTED_TENANTS_MAX {
            let expected = format!("at most {}, since each has its own time series", KeysConfig::COUNTED_TENANTS_MAX);
            return InvalidConfig::of("keys.counted_tenants", self.keys.counted_tenants, expected);
        }
        Ok(())
    }

    fn check_numbers(&self) -> Result<(), InvalidConfig> {
        let prefill = ("priors.prefill_tokens_per_second", self.priors.prefill_tokens_per_second);
        let numbers = self.admission.numbers().map(|share| (share, 0.0..1e12, "a number from 0")).chain([
            (prefill, 1.0..1e12, "a number from 1"),
            (("traces.share", self.traces.share), 0.0..1.0 + f64::EPSILON, "a number from 0 to 1"),
        ]);
        for ((setting, got), range, expected) in numbers {
            if !range.contains(&got) {
                return InvalidConfig::of(setting, got, expected);
            }
        }
        Ok(())
    }

    fn check_times(&self) -> Result<(), InvalidConfig> {
        let limits = &self.limits;
        let health = &self.health;
        let spans = [
            ("limits.head_within", limits.head_within),
            ("limits.body_within", limits.body_within),
            ("limits.first_byte_within", limits.first_byte_within),
            ("limits.endpoint_stall", limits.endpoint_stall),
            ("admission.wait_within", self.admission.wait_within),
            ("health.every", health.every),
            ("health.within", health.within),
        ];
        match spans.into_iter().find(|(_, span)| span.is_zero()) {
            None => Ok(()),
            Some((setting, _)) => InvalidConfig::of(setting, "0s", "a time over 0, such as 2s"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_addresses_than_loopback_are_accepted_if_callers_are_known_or_all_are_served() {
        let metadata = "metadata = ['10.0.0.1:7400']\nfabric = '0.0.0.0:7420'";
        for reason in ["keys.file = 'k.toml'", "keys.keyless = 'always'", metadata] {
            toml::from_str::<Config>(&format!("http = '0.0.0.0:8080'\n{reason}")).unwrap().check().unwrap();
        }
    }

    #[test]
    fn little_room_for_bodies_lowers_the_default_limit_of_each() {
        let config: Config = toml::from_str("limits.bodies = '16MiB'").unwrap();
        config.check().unwrap();
        assert_eq!(config.limits.body_bytes_max(), 16 << 20);
    }

    #[test]
    fn invalid_settings_are_refused_by_name() {
        for (text, expected) in [
            ("[limits]\nrequests = 0", "limits.requests is 0: expected 1 to "),
            ("[limits]\nconnections = 4611686018427387904", "limits.connections is 4611686018427387904"),
            ("routers = ['other']", "routers is other: expected ip:port or name:port"),
            ("routers = ['http://other:7421']", "routers is http://other:7421: expected ip:port or name:port"),
            ("routers = ['::1']", "routers is ::1: expected ip:port or name:port"),
            ("routers = ['a:7421, b:7421']", "routers is a:7421, b:7421: expected ip:port or name:port"),
            ("routers = ['10.0.0.1:7421']", "admin is 127.0.0.1:7421: expected an address at which 10.0.0.1:7421"),
            (
                "metadata = ['127.0.0.1:7400', '10.0.0.1:7400']",
                "fabric is 127.0.0.1:7420: expected an address of this host that can reach 10.0.0.1:7400",
            ),
            ("http = '0.0.0.0:8080'", "http is 0.0.0.0:8080: expected a loopback address, or API keys"),
            ("keys.counted_tenants = 1001", "keys.counted_tenants is 1001: expected at most 1000"),
            ("cache_salt = 'c2Vj/g=='", "cache_salt is a secret that vLLM would refuse: expected at most 73"),
            ("[health]\nevery = '0s'", "health.every is 0s: expected a time over 0"),
            ("cors_origins = ['https://a.b/']", "cors_origins is https://a.b/: expected an origin without a path"),
            ("cors_origins = ['https://*.a.b']", "cors_origins is https://*.a.b: expected an origin without a path"),
            ("models = [{ name = 'llama' }]", "models.repository is llama: expected ORG/NAME on Hugging Face"),
            ("aliases.chat = { llama = 0 }", "aliases is chat: expected at least one model with a share"),
            ("limits.body = '0B'", "limits.body is 0B: expected the largest size"),
            ("limits.bodies = '0B'", "limits.bodies is 0B: expected at least `limits.body`"),
            ("limits = { body = '3MiB', bodies = '2MiB' }", "limits.bodies is 2MiB: expected at least `limits.body`"),
            ("priors.prefill_tokens_per_second = nan", "priors.prefill_tokens_per_second is NaN: expected"),
            ("traces.share = 7.0", "traces.share is 7: expected a number from 0 to 1"),
            ("traces.collector = 'blah'", "traces.collector is blah: expected a URL"),
            ("admission.tenants.acme.weight = -1.0", "admission.tenants.weight is -1: expected a number from 0"),
            (
                "[[endpoints]]\nid = 'a'\nurl = 'http://a'\n[[endpoints]]\nid = 'a'\nurl = 'http://b'",
                "endpoints.id is a: expected a different name for each endpoint",
            ),
        ] {
            let error = toml::from_str::<Config>(text).unwrap().check().unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
