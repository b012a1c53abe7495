//! Tests of a router between real HTTP clients and real HTTP engines, all in this process and on loopback. The tests
//! control the engines step by step, so that nothing depends on timing.

#![expect(clippy::unwrap_used, reason = "a panic shows where a test failed")]

mod access_log;
mod admission;
mod aliases;
mod approximate;
mod by_model;
mod cancel;
mod cluster;
mod connections;
mod conversations;
mod discovery;
mod eligibility;
mod engine;
mod explain;
mod ext_proc;
mod failure;
mod faulty_engines;
mod hold;
mod hub;
mod keys;
mod kubernetes;
mod kv_events;
mod limits;
mod loading;
mod metadata;
mod operators;
mod other_routers;
mod overload;
mod pass;
mod prefill_at_once;
mod prefill_between_engines;
mod prefill_through_nodes;
mod prefix;
mod priority;
mod programs;
mod responses;
mod services;
mod sessions;
mod tails;
mod tls;
mod traces;
mod usage;
