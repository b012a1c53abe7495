//! Model of an inference engine with continuous batching, as vLLM's: what it computes in each step, how long that takes,
//! and which blocks its KV memory holds.
//!
//! ```text
//!  add ──► waiting ──► running: a token a step, or a part of the prompt ──► ended
//!             ▲            │
//!             └────────────┘ preempted, if KV memory is full
//! ```
//!
//! A step reads the weights once, reads the KV cache of every running request, and computes at most
//! [`Limits::step_tokens`] tokens: one for each answer, the others for prompts. So an answer is slower the more of them
//! run, and prompts delay all of them. The rules for who runs are those of vLLM 0.32 (`vllm/v1/core/sched/scheduler.py`).
//!
//! [`Engine`] has no clock: its caller begins a step, waits or calculates until the step is over, and ends it. So the same
//! model serves simulations in virtual time and processes that answer real requests.
//!
//! # Invariants
//! - a request that [`Engine::fits`] ends, whatever else runs;
//! - blocks in use are never evicted, and of what is cached, the prefix is evicted last;
//! - the same calls give the same steps.
//!
//! # Absent on purpose
//! - speculative decoding, several answers to one prompt, and the time of windows and states: [`KvSize`] has their size;
//! - the time between steps: on GPUs, engines [plan](Limits::plans_ahead) the next step during the one before.

mod engine;
mod kv_size;
mod memory;
mod presets;
mod speeds;

pub use engine::{Engine, Limits, Progress, Request, Sources};
pub use kv_size::{KvSize, LayerCache};
pub use memory::Changes;
pub use presets::{Gpu, Model, kv_tokens, speeds};
pub use speeds::Speeds;
