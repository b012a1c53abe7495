//! The router: an OpenAI API in front of the engines. It sends each request to the engine where the prefix of its
//! prompt is cheapest to have.
//!
//! ```text
//!  client ──► Server ──► Gateway ──► key → tenant ──► body (bounded) ──► model ──► prompt: tokens → block keys → who holds how much
//!                           │                                            │
//!                           │                          weft_policy::Fleet::decide ──► endpoint
//!                           └──► Upstream ──► engine ──► Relay ──► client, byte for byte
//!
//!  Roster (metadata's), Discovery ──► Engines ──► Models: name → endpoints           Prober ──► health
//! ```
//!
//! # Invariants
//! - an answer is passed on byte for byte. So is a request's body, except for these members: the router's own
//!   `cache_salt`, the engine's name for its model in place of an alias, a name for the response, where another
//!   engine has the blocks of the prompt, and a request for the usage of a stream, which the client then does not get;
//! - a caller's API key decides what it may see and which cached blocks it may hit. Neither the key nor a `cache_salt`
//!   that the caller sends is passed on; such a salt can only keep requests of one tenant apart;
//! - when a client disconnects, its engine stops working on the request;
//! - a request is tried at another engine only while nothing was sent to the client. At most two engines may have begun
//!   it, not counting one that was to compute its prompt;
//! - every body, queue and wait has a limit in [`Limits`], and an error in OpenAI's format for when it is reached.
//!
//! # Absent on purpose
//! - persistent state: a router that dies loses what it had in flight, and nothing else.

mod accounting;
mod admission;
mod answer;
mod cache_creation;
mod called_tool;
mod callers;
mod client_stall;
mod config;
mod console;
mod cors;
mod exchange;
mod explain;
mod ext_proc;
mod faulty_engines;
mod gateway;
mod health;
mod hub;
mod listener;
mod lost_engines;
mod metrics;
mod operators;
mod other_routers;
mod prompt_summary;
mod refusal;
mod relay;
mod request_id;
mod response_lengths;
mod router;
mod sent_request;
mod server;
mod spent;
#[cfg(feature = "testing")]
pub mod testing;
mod traces;
mod until;
mod usage;

pub use accounting::ReportConfig;
pub use admission::{AdmissionConfig, TenantShare};
pub use callers::{KeyFileError, Keyless, KeysConfig};
pub use config::{Config, HealthConfig, Limits, ModelConfig};
pub use ext_proc::ExtProcConfig;
pub use hub::{Hub, HubError, Repository};
pub use operators::AdminKeys;
pub use router::{BindError, Router};
pub use traces::TracesConfig;
pub use weft_engines::discovery::{DnsConfig, EndpointConfig, KubernetesConfig};
pub use weft_engines::invalid_config::InvalidConfig;
pub use weft_engines::kv_events::{KvEventsConfig, KvPortsConfig};
pub use weft_engines::residency::Residency;
pub use weft_engines::tls::{EngineTlsConfig, TlsConfig, TlsError};
pub use weft_policy::{Policy, Priority, Priors};
