//! How weft's processes talk to each other: calls, subscriptions and block streams over QUIC, under mutual TLS. Blocks
//! are also fetched over TCP.
//!
//! ```text
//!             caller                                                       server
//!  call ─┐                                                                              ┌─► route ─► handler
//!  subscribe ─┤► pool ─► dial ─► TLS 1.3, both certificates ─► Hello ─► stream ─► accept ─┤
//!  fetch ─┘   (one connection a target, one dial at a time)   versions                  └─► block source
//! ```
//! A [`Fabric`] is one UDP socket: it calls ([`Fabric::call`], [`Fabric::subscribe`], [`Fabric::fetch`]) and serves
//! ([`Fabric::serve`] with [`Routes`]). A [`Profile`] says what it is tuned for. Blocks have sockets of their own, one
//! for each core ([`Lanes`]), and are fetched over TCP if the peer supports it, and over several network cards
//! ([`Rails`]). `weft-transport-proto` defines the frames.
//!
//! # Invariants
//! - a peer is accepted only if its certificate is issued by the cluster's CA, or by one that this CA restricted to the
//!   peer's role, and names this cluster in its SAN URI. Callers also check the peer's role and name, and routes check
//!   the caller's role;
//! - a connection is closed when the first certificate of either side expires, and as soon as one is on the deny list
//!   ([`Credentials`]): that of the peer, or of a restricted CA that issued it;
//! - when a peer is refused, both sides log a warning: what was presented, what was expected, and what to do;
//! - a call ends by its deadline, whatever the peer does. Dropping it resets its stream, which drops the handler on the
//!   server;
//! - a block is reported to a sink as complete only if its bytes match the checksum that its writer computed.
//!
//! # Bounds
//! The number of connections, of streams on each, and of calls, subscriptions and fetches served at a time is bounded,
//! and so is every length. Each bound is a named constant beside its use; a request that exceeds one gets a typed
//! refusal.

mod blocks;
mod congestion;
mod credentials;
mod dial;
mod error;
mod exchange;
mod fabric;
mod fetch;
mod hello;
mod identity;
mod lanes;
#[cfg(feature = "testing")]
pub mod memory;
mod metrics;
mod peer;
mod pool;
mod profile;
mod rails;
mod refusals;
mod release;
mod routes;
mod server;
mod socket;
mod subscription;
mod tcp;
mod threads;
mod tls;
mod trust;
mod validity;
mod wire;

pub use blocks::{BlockBytes, BlockSink, BlockSource, Carrier, FetchRequest, FetchSummary, Fetching, Loading};
pub use credentials::{Credentials, RenewError};
pub use error::{BindError, CallError, FetchError};
pub use fabric::Fabric;
pub use identity::{Identity, IdentityError};
pub use lanes::Lanes;
pub use metrics::Metrics;
pub use peer::{NotAWeftCertificate, Peer, Target, serial_of};
pub use profile::{Compression, Profile, Tuning};
pub use rails::{
    Connecting, NotARail, Path, PathCheck, Rail, RailAddresses, RailMetrics, RailSpec, Rails, counterpart,
};
pub use release::{AskRelease, Release};
pub use routes::Routes;
pub use subscription::{PublishError, Publisher, Subscription};
pub use weft_transport_proto::{BlockRefusal, ProtocolError, Refusal, RefusalCode};
