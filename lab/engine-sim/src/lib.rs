//! A simulated inference engine with real KV bytes.
//!
//! It has the OpenAI API and vLLM's metrics. What a real engine would compute in each step, how long that takes, and what
//! its KV memory holds follows from [`weft_engine_model`]. The KV bytes are real: each block's bytes are a stream with the
//! block's hash as the key. They are stored through the node's shared memory, and verified completely whenever a block is
//! loaded. A single wrong byte fails the request.
//!
//! ```text
//!   http ──► engine ──► accelerator ──► weft-engine-model: steps and KV memory
//!              └──► weft-node-client: load ──► kv::verify;  writer: store ◄── kv::fill
//! ```
//!
//! Absent on purpose: sampling parameters (the answer depends only on the prompt), and several sequences per request.

mod accelerator;
mod answer;
mod config;
mod engine;
mod http;
pub mod kv;
mod metrics;
mod server;
mod speeds;
mod usage;
mod writer;

pub use config::{Config, InvalidConfig, Like};
pub use server::{BindError, EngineSim};
pub use speeds::{Pace, Preset, Speeds};
