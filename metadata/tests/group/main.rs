//! Tests of a group of three members in one process, with real QUIC on loopback and real files. Each member has its own
//! runtime, so that it can be killed.
#![expect(clippy::unwrap_used, reason = "this is a test, harness and all")]

mod access;
mod audit;
mod catch_up;
mod cluster;
mod expiry;
mod failover;
mod follow_members;
mod leases;
mod log_bytes;
mod members;
mod new_group;
mod reports;
mod slow_link;
mod watch;
