//! Authentication: finds the tenant of an API key, and its salt.
//!
//! Keys come from metadata's tenants and from a file. Both are followed, and changes apply from the next request on.
//! Only hashes of keys are kept, and compared in constant time. What a key gives access to depends on these sources
//! alone, and on nothing else that a caller sends.

mod config;
mod file;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use http::HeaderMap;
use http::header::{AUTHORIZATION, HeaderName, HeaderValue};
use tokio::time::{MissedTickBehavior, interval};
use tracing::{info, warn};
use weft_engines::faults::Faults;
use weft_metadata_client::{Accounts, Follower};
use weft_prompts::caller::Caller;
use weft_types::{ApiKey, GroupId, KeyHash, KeyId, Salt, SharingGroup, TenantId};

pub use self::config::{Keyless, KeysConfig};
pub(crate) use self::file::KeyFile;
pub use self::file::KeyFileError;
use crate::config::Config;
use crate::refusal::Refusal;

/// Header in which Anthropic's clients send their key; others use `Authorization`.
const API_KEY: HeaderName = HeaderName::from_static("x-api-key");
/// Prefix of all weft API keys.
const KEY_PREFIX: &str = "weft_";

/// All callers whose requests are served, found by their API keys.
pub(crate) struct Callers {
    config: Config,
    known: ArcSwap<Known>,
    faults: Arc<Faults>,
}

/// API keys and tenants, as last read from the file and from metadata.
#[derive(Default)]
struct Known {
    keys: HashMap<KeyId, (KeyHash, Arc<Caller>)>,
    tenants: usize,
    /// Weights of metadata's tenants.
    weights: HashMap<TenantId, u16>,
    /// The caller that all requests without a key are attributed to; `None`: such requests are refused.
    keyless: Option<Arc<Caller>>,
    /// Metadata's tenants are not loaded yet: an unknown key may still turn out to be valid.
    loading: bool,
}

impl Callers {
    /// Interval at which the file of API keys is read again.
    const RELOAD_EVERY: Duration = Duration::from_secs(1);

    /// Starts with the tenants of the file. If metadata is followed, its tenants are not loaded yet.
    pub(crate) fn new(config: &Config, file: Option<&KeyFile>, follows_metadata: bool, faults: Arc<Faults>) -> Self {
        let callers = Self { config: config.clone(), known: ArcSwap::default(), faults };
        let accounts = (!follows_metadata).then(Accounts::default);
        callers.put(file, accounts.as_ref());
        callers
    }

    /// The caller of a request, by the API key in its headers.
    pub(crate) fn identify(&self, headers: &HeaderMap) -> Result<Arc<Caller>, Refusal> {
        let known = self.known.load();
        let refuse = |refusal| if known.loading { Refusal::KeysNotLoaded } else { refusal };
        match presented(headers) {
            Some(text) if text.starts_with(KEY_PREFIX) => {
                let found = text.parse::<ApiKey>().ok().and_then(|key| known.find(&key));
                found.ok_or_else(|| refuse(Refusal::WrongKey))
            }
            // A key of another kind is meant for the engine: the request counts as one without a key.
            other => known
                .keyless
                .clone()
                .ok_or_else(|| refuse(if other.is_some() { Refusal::WrongKey } else { Refusal::NoKey })),
        }
    }

    /// Whether requests without a key are served.
    pub(crate) fn serves_anybody(&self) -> bool {
        self.known.load().keyless.is_some()
    }

    /// The caller of a request that a gateway forwards. Without an API key, the request is queued as one of the tenant
    /// that the gateway names, and shares cached blocks with all other requests without a key.
    pub(crate) fn identify_for(&self, headers: &HeaderMap, turns_of: Option<TenantId>) -> Result<Arc<Caller>, Refusal> {
        let caller = self.identify(headers)?;
        let has_key = || presented(headers).is_some_and(|key| key.starts_with(KEY_PREFIX));
        let Some(tenant) = turns_of.filter(|_| !has_key()) else { return Ok(caller) };
        let weight = self.known.load().weight_of(&tenant);
        Ok(Arc::new(caller.queued_as(tenant, weight)))
    }

    /// Applies changes of the file and of metadata's tenants, until dropped.
    pub(crate) async fn follow(self: Arc<Self>, mut file: Option<KeyFile>, follower: Option<Follower>) {
        let mut accounts = follower.as_ref().map(Follower::accounts_changes);
        let mut loaded = match &follower {
            Some(_) => None,
            None => Some(Arc::<Accounts>::default()),
        };
        let mut ticks = interval(Self::RELOAD_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let next = async {
                match (&follower, &mut accounts) {
                    (Some(follower), Some(accounts)) => {
                        follower.warm().await;
                        // Nothing may be awaited after `changed`: a tick of the file would drop this future, and the
                        // change would be lost.
                        if loaded.is_some() && accounts.changed().await.is_err() {
                            std::future::pending::<()>().await;
                        }
                        Arc::clone(&accounts.borrow_and_update())
                    }
                    _ => std::future::pending().await,
                }
            };
            tokio::select! {
                next = next => {
                    // Leases change all the time, and do not affect API keys.
                    let same = loaded.as_ref().is_some_and(|last| last.tenants == next.tenants && last.groups == next.groups);
                    loaded = Some(next);
                    if same {
                        continue;
                    }
                }
                _ = ticks.tick(), if file.is_some() => {
                    let Some(known) = file.take() else { continue };
                    let (next, changed) = known.reread(&self.faults).await;
                    file = Some(next);
                    if !changed {
                        continue;
                    }
                }
            }
            self.put(file.as_ref(), loaded.as_deref());
            let known = self.known.load();
            info!(
                tenants = known.tenants,
                keys = known.keys.len(),
                keyless = known.keyless.is_some(),
                "API keys changed"
            );
        }
    }

    /// Whether all API keys are loaded, including metadata's.
    pub(crate) fn is_loaded(&self) -> bool {
        !self.known.load().loading
    }

    /// Whether callers may belong to different tenants. All callers without a key are one tenant.
    pub(crate) fn know_tenants(&self) -> bool {
        let known = self.known.load();
        known.loading || known.tenants > 0
    }

    /// How many tenants and keys are known, for the router's state.
    pub(crate) fn describe(&self) -> serde_json::Value {
        let known = self.known.load();
        serde_json::json!({
            "tenants": known.tenants, "keys": known.keys.len(), "keyless": known.keyless.is_some(), "told": !known.loading,
        })
    }

    fn put(&self, file: Option<&KeyFile>, accounts: Option<&Accounts>) {
        let mut known = Known { loading: accounts.is_none(), ..Known::default() };
        let mut unsalted = None;
        let groups_of = |names: &BTreeSet<GroupId>| -> Vec<SharingGroup> {
            let known = accounts.map(|accounts| &accounts.groups);
            let groups = names.iter().filter_map(|name| known?.get(name));
            groups.filter(|group| !group.prefixes.is_empty()).cloned().collect()
        };
        for (id, tenant) in accounts.iter().flat_map(|accounts| &accounts.tenants) {
            known.weights.insert(id.clone(), tenant.settings.weight);
            let Some(secrets) = &tenant.secrets else { continue };
            let salt = secrets.salt.as_ref().map(Salt::reveal).unwrap_or_default();
            let groups = groups_of(&tenant.settings.groups);
            if salt.is_empty() && unsalted.is_none() {
                unsalted = Some((id.clone(), groups.clone()));
            }
            known.add(Caller::new(Some(id.clone()), tenant.settings.weight, salt, groups), &secrets.keys);
        }
        for (id, tenant) in file.iter().flat_map(|file| file.tenants()) {
            let weight = known.weight_of(id);
            let salt = tenant.salt.clone();
            let groups = groups_of(&tenant.groups);
            known.add(Caller::new(Some(id.clone()), weight, salt, groups), &tenant.keys);
        }
        let is_loopback = self.config.http.ip().is_loopback();
        let serves = match self.config.keys.keyless {
            Keyless::Always => true,
            Keyless::Never => false,
            Keyless::Loopback => is_loopback && !known.loading && known.tenants == 0 && file.is_none(),
        };
        known.keyless = serves.then(|| {
            let (tenant, groups) = unsalted.unzip();
            let weight = tenant.as_ref().map_or(Known::WEIGHT, |tenant| known.weight_of(tenant));
            let salt = self.config.cache_salt.clone();
            let groups = groups.unwrap_or_default();
            Arc::new(Caller::new(tenant, weight, salt, groups))
        });
        let before = self.known.swap(Arc::new(known));
        if before.keyless.is_some() != serves {
            self.warn_of_keyless(serves);
        }
        if let Some(accounts) = accounts {
            self.check_admission(file, accounts);
            self.check_groups(file, accounts);
        }
    }

    /// Logs that callers without a key are served from now on, or refused.
    fn warn_of_keyless(&self, are_served: bool) {
        if !are_served {
            warn!(
                "callers without an API key are now refused, since there is a tenant: create a key for each (`weft \
                 tenant key add`), or set `keys.keyless = \"always\"`"
            );
            return;
        }
        let Config { engine_key_file, endpoints, .. } = &self.config;
        let engines = match engine_key_file.is_some() || endpoints.iter().any(|endpoint| endpoint.key_file.is_some()) {
            true => " This includes engines that require an API key, since the router adds it.",
            false => "",
        };
        warn!(
            "callers without an API key are served at {}. They all count as one tenant, and can find out each other's \
             prompts by timing.{engines} To refuse them, set `keys.keyless = \"never\"`, and create tenants with keys",
            self.config.http
        );
    }

    /// Reports tenants in `admission.tenants` that neither the file nor metadata has: the tenant that was meant would
    /// have no limit. With `ext_proc` there is no such check, since a gateway may name any tenant.
    fn check_admission(&self, file: Option<&KeyFile>, accounts: &Accounts) {
        let is_known = |tenant: &TenantId| {
            self.config.ext_proc.is_some()
                || accounts.tenants.contains_key(tenant)
                || file.is_some_and(|file| file.tenants().contains_key(tenant))
        };
        let names = self.config.admission.tenants.keys().filter(|tenant| !is_known(tenant));
        let unknown = names.map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let fault = format!(
            "there is no tenant {unknown}, so these settings have no effect: correct the name, or add the tenant"
        );
        self.faults.set("admission.tenants", (!unknown.is_empty()).then_some(fault));
    }

    /// Reports sharing groups in the file that metadata does not have: nothing is shared in them.
    fn check_groups(&self, file: Option<&KeyFile>, accounts: &Accounts) {
        let named = file.into_iter().flat_map(|file| file.tenants().values()).flat_map(|tenant| &tenant.groups);
        let unknown: BTreeSet<_> = named.filter(|group| !accounts.groups.contains_key(*group)).collect();
        let names = unknown.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let fault =
            format!("there is no sharing group {names}: correct the name, or add it with `weft tenant group add`");
        self.faults.set("groups in keys.file", (!unknown.is_empty()).then_some(fault));
    }
}

impl std::fmt::Debug for Callers {
    /// Shows no salt.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Callers({})", self.describe())
    }
}

impl Known {
    /// Weight of tenants that metadata does not know, which is its default for new tenants.
    const WEIGHT: u16 = 100;

    /// Adds a caller with its keys. Metadata's are added first, so that a key of the file is ignored if its id is
    /// taken.
    fn add<'a>(&mut self, caller: Caller, keys: impl IntoIterator<Item = (&'a KeyId, &'a KeyHash)>) {
        let caller = Arc::new(caller);
        self.tenants += 1;
        for (id, hash) in keys {
            if self.keys.contains_key(id) {
                let tenant = caller.tenant.as_ref().map(tracing::field::display);
                warn!(key = %id, tenant, "another API key has the same id, so this one is ignored: create a new one");
                continue;
            }
            self.keys.insert(id.clone(), (*hash, Arc::clone(&caller)));
        }
    }

    /// Weight of a tenant in the admission queue.
    fn weight_of(&self, tenant: &TenantId) -> u16 {
        self.weights.get(tenant).copied().unwrap_or(Self::WEIGHT)
    }

    fn find(&self, key: &ApiKey) -> Option<Arc<Caller>> {
        let (hash, caller) = self.keys.get(key.id())?;
        (*hash == key.hash()).then(|| Arc::clone(caller))
    }
}

/// Removes weft API keys from headers that go to an engine. Other keys stay, since they are meant for the engine.
pub(crate) fn strip_keys(headers: &mut HeaderMap) {
    for name in [AUTHORIZATION, API_KEY] {
        let ours =
            |value: &HeaderValue| value.as_bytes().windows(KEY_PREFIX.len()).any(|part| part == KEY_PREFIX.as_bytes());
        if headers.get_all(&name).iter().any(ours) {
            headers.remove(&name);
        }
    }
}

/// Id of the weft key in a request's headers, which is no secret.
pub(crate) fn key_id(headers: &HeaderMap) -> Option<KeyId> {
    Some(presented(headers)?.parse::<ApiKey>().ok()?.id().clone())
}

/// The key in a request's headers; if there are several, a weft key is preferred.
fn presented(headers: &HeaderMap) -> Option<&str> {
    let bearer = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()).map(|value| {
        let (scheme, rest) = value.split_at_checked("bearer ".len()).unwrap_or(("", value));
        if scheme.eq_ignore_ascii_case("bearer ") { rest.trim() } else { value.trim() }
    });
    let named = headers.get(API_KEY).and_then(|value| value.to_str().ok()).map(str::trim);
    let ours = |text: &&str| text.starts_with(KEY_PREFIX);
    bearer.filter(ours).or(named.filter(ours)).or(bearer).or(named)
}

#[cfg(test)]
mod tests {
    use weft_types::{BlockHasher, ModelKey, PublicPrefix, Salts, Tenant, TenantSecrets, TenantSettings};

    use super::*;

    #[test]
    fn callers_without_a_key_have_the_weight_of_the_tenant_that_they_count_as() {
        let tenant = |(name, weight, salt): (&str, u16, Option<Salt>)| {
            let settings = TenantSettings { weight, ..TenantSettings::default() };
            let secrets = Some(TenantSecrets { salt, keys: [].into() });
            (name.parse::<TenantId>().unwrap(), Tenant { settings, secrets, owner: None, at_rest: None })
        };
        let tenants = [("acme", 300, Some(Salt::from_bytes([1; 32]))), ("open", 200, None)].map(tenant);
        let accounts = Accounts { tenants: tenants.into(), ..Accounts::default() };
        let keys = KeysConfig { keyless: Keyless::Always, ..KeysConfig::default() };
        let callers = Callers::new(&Config { keys, ..Config::default() }, None, true, Arc::default());
        callers.put(None, Some(&accounts));
        let weight = |turns_of: Option<&str>| {
            let turns_of = turns_of.map(|name| name.parse().unwrap());
            callers.identify_for(&HeaderMap::new(), turns_of).unwrap().weight
        };
        assert_eq!([weight(None), weight(Some("acme")), weight(Some("ann"))], [200, 300, 100]);
    }

    #[test]
    fn tenants_of_the_file_share_public_prefixes_of_metadatas_groups() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("keys.toml");
        let key = ApiKey::new("ci".parse().unwrap(), [7; 32]);
        let salt = "ab".repeat(32);
        let hash = key.hash().reveal();
        let acme = format!("[tenants.acme]\nsalt = '{salt}'\nkeys.ci = '{hash}'\ngroups = ['docs', 'gone']");
        std::fs::write(&path, acme).unwrap();
        let file = KeyFile::load(&path).unwrap();

        let model = ModelKey::default();
        let tokens = [5; 100];
        let group = Salt::from_bytes([1; 32]);
        let last = BlockHasher::new(&model.with_salt(group.reveal())).prefix(&tokens)[0];
        let prefixes = [("system".parse().unwrap(), PublicPrefix { blocks: 1, last })].into();
        let docs = SharingGroup { salt: Some(group), prefixes };
        let accounts = Accounts { groups: [("docs".parse().unwrap(), docs)].into(), ..Accounts::default() };

        let faults = Arc::<Faults>::default();
        let callers = Callers::new(&Config::default(), Some(&file), true, Arc::clone(&faults));
        callers.put(Some(&file), Some(&accounts));
        let headers = HeaderMap::from_iter([(API_KEY, key.reveal().parse().unwrap())]);
        let found = callers.identify(&headers).unwrap().salt_with_public(&model, &tokens);
        assert_eq!(found, Some(Salts { tenant: &salt, public: Some((group, 64)) }.to_string()));
        assert!(faults.all().concat().contains("no sharing group gone: "), "{:?}", faults.all());
    }
}
