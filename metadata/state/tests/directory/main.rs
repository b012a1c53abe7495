//! Tests of the directory as a state machine: they apply commands, and check outcomes, changes and state.

#![expect(clippy::unwrap_used, reason = "a test that cannot set its stage must fail")]

mod actors;
mod golden;
mod leases;
mod new_group;
mod operators;
mod replicas;
mod resync;
mod rules;
mod tenants;
