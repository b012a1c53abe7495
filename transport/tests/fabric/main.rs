//! Tests of calls, subscriptions and block fetches between two fabrics, over real QUIC and TCP on loopback.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail their test")]

mod world;

mod blocks;
mod calls;
mod compression;
mod crashes;
mod credentials;
mod datagrams;
mod lanes;
mod rails;
mod subscriptions;
mod tcp;
