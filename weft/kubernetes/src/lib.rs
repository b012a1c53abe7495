//! What weft does to the pods of engines, so that their stock images use the cache (docs/adr/0064), and its client of the
//! Kubernetes API.
//!
//! ```text
//!   weft inject: manifests ──┐
//!                            ├─► Injection ──► a pod whose init container runs `weft copy-connector`
//!   weft injector: reviews ──┘
//! ```
//! Objects stay JSON values, so that fields of later versions of Kubernetes pass through.
#![expect(clippy::print_stdout, reason = "a command line answers on standard output")]

mod api;
pub mod copy_connector;
pub mod inject;
mod injection;
pub mod injector;
mod labelled;
pub mod probe;

pub use api::ApiServer;
pub use injection::{Injection, Obstacle};
pub use labelled::LabelledPod;
