//! The messages of the metadata service, shared by its members and their clients. Pure.
//!
//! One module per version. Within a version all changes are additive, so neighbouring releases understand each other:
//! method numbers and tags are appended, never renumbered or reused. `tests/messages/golden.rs` pins the bytes of every message.

pub mod v1;
