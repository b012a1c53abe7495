//! Tests of the engine model.

mod engine;
mod published;
