//! Settings of a router, as in its TOML file. `docs/config.md` is generated from the comments.
//!
//! [`Config`] is the whole file. What belongs to one part of the router is declared beside that part, such as
//! [`KeysConfig`]. [`Config::check`] refuses values that no router could run with.
//!
//! An *engine* is a server such as vLLM or SGLang. An *endpoint* is an engine as the router sees it: a name, a URL, and
//! whether it is healthy. *Metadata* is the service that knows all nodes and endpoints, and where each block is cached;
//! a router can do without it.

mod check;
mod limits;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;
use weft_engines::discovery::{DnsConfig, EndpointConfig, KubernetesConfig, SourcesConfig};
use weft_engines::tls::{EngineTlsConfig, TlsConfig};
use weft_policy::{Policy, Priors};
use weft_service::address::{self, Addresses};
use weft_service::config::{IdentityFiles, duration};
use weft_types::{ByteSize, Name};

pub use self::limits::Limits;
use crate::accounting::ReportConfig;
use crate::admission::AdmissionConfig;
use crate::callers::KeysConfig;
use crate::ext_proc::ExtProcConfig;
use crate::hub::{Hub, Repository};
use crate::operators::AdminKeys;
use crate::traces::TracesConfig;

/// Configuration of a router. Every field has a default. A router that knows no engine answers that it has no model.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Name of this router, shown in its state. With `metadata`, it has to be the name in its certificate. Default
    /// `router-1`.
    pub name: Name,
    /// TCP address that clients connect to. Default `127.0.0.1:8080`.
    #[serde(deserialize_with = "address::own")]
    pub http: SocketAddr,
    /// Endpoint picker for gateways that forward requests by themselves (Envoy's `ext_proc`). Default none.
    pub ext_proc: Option<ExtProcConfig>,
    /// TCP address of the admin port: probes, metrics and the console. Default `127.0.0.1:7421`.
    #[serde(deserialize_with = "address::own")]
    pub admin: SocketAddr,
    /// Hashes of the keys with which operators may pause endpoints, by name, such as `admin_keys.ann`.
    /// `weft admin-key ann` makes a key and shows its hash. Default none: nothing can be changed through the admin
    /// port.
    pub admin_keys: AdminKeys,
    /// UDP address for talking to metadata members, nodes and other routers (the fabric); bound only with `metadata`.
    /// Default `127.0.0.1:7420`. With metadata members on other hosts, it has to be an address from which they can be
    /// reached, such as `0.0.0.0:7420`.
    #[serde(deserialize_with = "address::own")]
    pub fabric: SocketAddr,
    /// Fabric addresses of metadata members, which tell the router what endpoints there are and who holds which block.
    /// Names are looked up at start, and again while no member answers. Default none: requests are routed by load, and
    /// by which prompts each endpoint was sent before.
    pub metadata: Addresses,
    /// Folder in which the router saves which engines and API keys metadata knows. If no metadata member answers when
    /// it starts, it serves with these until one does, if they are at most a day old; a key that was removed since then
    /// is still valid. The file also has the tenants' salts, and only its owner can read it. Default none: such a
    /// router knows neither until a member answers.
    pub state_dir: Option<PathBuf>,
    /// Most memory for the local copy of the index of blocks, in bytes. Half of it is reserved for the next copy, which
    /// is built while a snapshot comes in. When it is full, the least recently matched blocks are evicted;
    /// `weft_follower_evicted_blocks_total` counts them. Default 2 GiB: some 35 million blocks.
    pub index_bytes: ByteSize,
    /// Most memory for the blocks that engines have made of earlier requests, by which prompts are found without a
    /// tokenizer, in bytes. Half of it has the latest conversations, and half says which node to ask for each older one.
    /// Default 256 MiB: 140 million distinct tokens, and 8 million conversations.
    pub conversation_bytes: ByteSize,
    /// Names of the models whose blocks are in the local copy of the index, to save memory where a router serves few of
    /// many models. The copy then has the blocks of engines that serve one of these models, and of the nodes beside
    /// them. Requests for other models are routed by load, and by which prompts each endpoint was sent before. Default
    /// none: the blocks of all models.
    pub follow_models: BTreeSet<String>,
    /// Addresses of the other routers in front of the same engines, `ip:port` or `name:port`: with `metadata`, those of
    /// their `fabric`, otherwise of their `admin`. Routers tell each other what they have in flight, so that they do
    /// not all send the next request to the same engine. Without `metadata`, they also tell what they sent where, so
    /// that each finds what is cached. Every router may have the same list, itself included. A name stands for every
    /// address behind it, and is looked up again every 5 s. Default none.
    pub routers: Vec<String>,
    /// Certificate, key and CA for the fabric; needed with `metadata`.
    pub identity: Option<IdentityFiles>,
    /// Rule by which an endpoint is picked for each request. Default `weft`: the endpoint where the request is expected
    /// to cost the least time, its own and that of other requests, by what is cached there and how busy it is.
    /// `approximate` is the same for engines without metadata and nodes: what is cached where is estimated from the
    /// prompts that each endpoint was sent before. `least-tokens`, `least-requests`, `round-robin` and `longest-prefix`
    /// are for comparison.
    pub policy: Policy,
    /// Speed that an engine is assumed to have until its own is measured.
    pub priors: Priors,
    /// Whether the router tells vLLM which queued prompts to compute first, so that short ones need not wait for long
    /// ones. This has an effect only on engines that run with `--scheduling-policy priority`, and replaces priorities
    /// that clients ask vLLM for. Default false.
    pub engine_priority: bool,
    /// API keys: which callers are served, and as which tenant.
    pub keys: KeysConfig,
    /// Origins whose web pages may call this router from a browser (CORS), such as `https://chat.example.com`, or `*`
    /// for all. Default none. This replaces what engines allow: vLLM allows all origins.
    pub cors_origins: Vec<String>,
    /// Salt of callers without an API key, which is part of every block hash. Default empty. Engines have to get it,
    /// too: otherwise no cached block of theirs is found. At most 73 characters, without `@`, `/` and backslashes,
    /// since vLLM refuses others: `openssl rand -hex 32` makes one.
    pub cache_salt: String,
    /// Models whose tokenizer the router has, so that it hashes their prompts itself. Optional with nodes, whose engines
    /// tell the blocks of a prompt. Without both, requests are routed by load, and by what each endpoint was sent before.
    pub models: Vec<ModelConfig>,
    /// Model names for clients that stand for models of the engines, each with its share of the chats:
    /// `aliases.chat = { llama = 90, llama-ft2 = 10 }`. A chat stays with one model. A model with a share of 0 is used
    /// only while no engine of the others is healthy. Default none.
    pub aliases: BTreeMap<String, BTreeMap<String, u32>>,
    /// Engines that are listed by hand, beside those that metadata knows.
    pub endpoints: Vec<EndpointConfig>,
    /// TOML file with more `[[endpoints]]` and nothing else, for engines that come and go. Changes of the file take
    /// effect within seconds. If the file is broken or missing, the log, `/state` and `weft doctor` say so, and the
    /// endpoints read before stay. A router that starts without it serves with its other endpoints, and `/started` is
    /// 503. Default none.
    pub endpoints_file: Option<PathBuf>,
    /// DNS names of engines: every address behind a name is an endpoint.
    pub dns: Vec<DnsConfig>,
    /// Kubernetes Services of engines: every pod behind one is an endpoint.
    pub kubernetes: Vec<KubernetesConfig>,
    /// TLS for connections of clients. Default none: plain HTTP, for loopback, or behind a proxy that speaks TLS with
    /// clients.
    pub tls: Option<TlsConfig>,
    /// TLS for connections to engines; needed where the URL of one begins with `https://`. With it, engines that nodes
    /// register must have such a URL, too: an `http://` URL could lead to anybody.
    pub engine_tls: Option<EngineTlsConfig>,
    /// File with the API key that engines ask for, such as vLLM's `--api-key`. The router sends it with every request
    /// to an engine, in place of the client's `Authorization`: callers need no key then, unless the router asks for one
    /// of its own (`keys`). A new key in the file takes effect within seconds. If an engine refuses the key with a 401,
    /// the request goes to another engine, and the client gets the 401 only if no other engine is left. Default none.
    pub engine_key_file: Option<PathBuf>,
    /// Limits on requests and connections: sizes, numbers and timeouts.
    pub limits: Limits,
    /// Queue in which requests wait while engines have enough to do, and each tenant's share of the turns.
    pub admission: AdmissionConfig,
    /// Probes of endpoints, which find out whether each is healthy.
    pub health: HealthConfig,
    /// What `weft report` calls an application, and the price of its savings.
    pub report: ReportConfig,
    /// OpenTelemetry traces of requests.
    pub traces: TracesConfig,
    /// The Hugging Face hub, for tests. Default: as the environment says.
    #[serde(skip)]
    pub hub: Option<Hub>,
}

/// Where a model's `tokenizer.json` is.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ModelConfig {
    /// Name of the model in requests.
    pub name: String,
    /// Repository on Hugging Face that the engines have the model from, as `ORG/NAME` or `ORG/NAME@REVISION`. Default:
    /// the model's name. The few files that are needed come from Hugging Face's cache on this host, or are downloaded
    /// into it, as `HF_HOME`, `HF_TOKEN`, `HF_ENDPOINT` and `HF_HUB_OFFLINE` say. Until they are here, the model is
    /// routed as one that is not listed.
    pub repository: Option<String>,
    /// Folder with the engines' `tokenizer.json`, `tokenizer_config.json` and `config.json`, in place of `repository`.
    /// If the engines are started with another chat template (`--chat-template`), copy it there as
    /// `chat_template.jinja`. Default none.
    pub folder: Option<PathBuf>,
}

impl ModelConfig {
    /// The model's repository on the hub; `None`: neither `repository` nor its name is one.
    pub(crate) fn on_hub(&self) -> Option<Repository> {
        Repository::parse(self.repository.as_ref().unwrap_or(&self.name))
    }
}

/// Probes, by which the router finds out at regular intervals whether each endpoint is healthy.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HealthConfig {
    /// Time between two probes of an endpoint. Default 1 s.
    #[serde(with = "duration")]
    pub every: Duration,
    /// Timeout for the answer to a probe. An endpoint that takes long when it is healthy gets more time, up to 20 s:
    /// twice as much as its slowest answer lately took. Default 8 s. An endpoint hangs if nothing comes from it for
    /// `failures` times this long, neither an answer to a probe nor a part of any other.
    #[serde(with = "duration")]
    pub within: Duration,
    /// Failed probes in a row after which an endpoint is out: it gets no requests until it passes a probe. Default 3. A
    /// refused connection puts it out at once. Requests can put an endpoint out, too: at once if one cannot connect. If
    /// one fails (500, 502, 504, no answer, or a refusal of `engine_key_file`'s key), the next probe alone decides,
    /// unless it is not answered. Five failed requests in a row put the
    /// endpoint out for a second, and twice as long each further time, provided that another endpoint serves its model.
    /// If the same request fails at a second endpoint, too, the request is to blame: however many such requests come,
    /// they count as one.
    pub failures: u32,
    /// Path that a probe asks for with `GET`. Default `/health`. An endpoint passes if it answers 2xx. Until it has done
    /// so once, it also passes with 404 or 405: not all engines have this path. For those, set one that they have, such
    /// as `/v1/models`: otherwise, they pass for as long as they answer at all.
    pub path: String,
    /// Time after which an engine counts as lost with its host, if it is out and its node is gone. The router then has it
    /// removed from the roster. Default 5 min.
    #[serde(with = "duration")]
    pub lost_after: Duration,
}

impl Config {
    /// Where engines are found, besides metadata's roster.
    pub(crate) fn sources(&self) -> SourcesConfig {
        SourcesConfig {
            endpoints: self.endpoints.clone(),
            endpoints_file: self.endpoints_file.clone(),
            dns: self.dns.clone(),
            kubernetes: self.kubernetes.clone(),
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        let loopback = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Self {
            name: "router-1".parse().expect("letters, a dash and a digit are a name"),
            http: loopback(8080),
            ext_proc: None,
            admin: loopback(7421),
            admin_keys: AdminKeys::default(),
            fabric: loopback(7420),
            metadata: Addresses::default(),
            state_dir: None,
            index_bytes: ByteSize::from_bytes(2 << 30),
            conversation_bytes: ByteSize::from_bytes(256 << 20),
            follow_models: BTreeSet::new(),
            routers: Vec::new(),
            identity: None,
            policy: Policy::default(),
            priors: Priors::default(),
            engine_priority: false,
            keys: KeysConfig::default(),
            cors_origins: Vec::new(),
            cache_salt: String::new(),
            models: Vec::new(),
            aliases: BTreeMap::new(),
            endpoints: Vec::new(),
            endpoints_file: None,
            dns: Vec::new(),
            kubernetes: Vec::new(),
            tls: None,
            engine_tls: None,
            engine_key_file: None,
            limits: Limits::default(),
            admission: AdmissionConfig::default(),
            health: HealthConfig::default(),
            report: ReportConfig::default(),
            traces: TracesConfig::default(),
            hub: None,
        }
    }
}

impl Default for HealthConfig {
    fn default() -> Self {
        Self {
            every: Duration::from_secs(1),
            within: Duration::from_secs(8),
            failures: 3,
            path: "/health".to_owned(),
            lost_after: Duration::from_secs(300),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_says_what_differs_from_the_defaults() {
        let text = "
            fabric = '10.0.0.7:7420'
            metadata = ['10.0.0.1:7400', '10.0.0.2:7400']
            policy = 'round-robin'
            [limits]
            body = '1MiB'
            endpoint_stall = '30s'
            [priors]
            prefill_tokens_per_second = 20000.0
            [[models]]
            name = 'sim-8b'
            folder = 'assets/sim-8b'
            [[endpoints]]
            id = 'spare'
            url = 'http://10.0.0.9:8000'
            models = ['sim-8b']
        ";
        let config: Config = toml::from_str(text).unwrap();
        assert_eq!((config.metadata.len(), config.policy, config.endpoints.len()), (2, Policy::RoundRobin, 1));
        assert_eq!(
            (config.limits.body, config.limits.endpoint_stall),
            (ByteSize::from_mib(1), Duration::from_secs(30))
        );
        assert_eq!(config.limits.requests, Limits::default().requests);
        assert_eq!(config.priors, Priors { prefill_tokens_per_second: 20_000.0, ..Priors::default() });
        config.check().unwrap();
        let error = toml::from_str::<Config>("[limits]\nbodys = 1").unwrap_err().to_string();
        assert!(error.contains("unknown field `bodys`"), "{error}");
    }
}
