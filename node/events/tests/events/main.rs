//! Tests of engines' KV events.

mod forms;
mod residency;
