//! Tests of whole nodes: real daemons and clients, with shared memory and sockets, in one process (or more, if one has
//! to be killed).

#![expect(clippy::unwrap_used, reason = "a world that cannot be built fails the test")]

mod backed;
mod clears;
mod copies;
mod disk;
mod drives;
mod endpoints;
mod engines;
mod events;
mod fleet;
mod handover;
mod healing;
mod heirs;
mod identities;
mod kills;
mod layouts;
mod lending;
mod metadata;
mod owners;
mod ranks;
mod resp;
mod resync;
mod sampled;
mod tails;
mod tier_feed;
mod world;
