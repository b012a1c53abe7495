//! Client of the metadata group.
//!
//! [`MetadataClient`] makes typed calls: writes find the leader and are retried until they are answered or their
//! deadline has passed; reads go to the member that answered last and fail over. [`Follower`] keeps a local copy of the
//! directory up to date, so that a router's lookups need no messages.
//!
//! # Retries
//! A write whose answer was lost may have been applied, and is sent again. That is safe: reports are numbered, removals
//! name an incarnation, a second join or put only grants new holder numbers that replace the first ones, and operator
//! requests have a request number.

mod accounts;
mod attempts;
mod client;
mod error;
mod fabric_check;
mod follower;
mod group;
mod metrics;
mod name_lookup;
mod revocations;
mod snapshot;
mod view;

pub use accounts::Accounts;
pub use client::MetadataClient;
pub use error::MetadataError;
pub use follower::Follower;
pub use metrics::FollowerMetrics;
pub use weft_index::{Level, ReportAck};
pub use weft_metadata_proto::v1::{
    Allowance, AllowanceRequest, Census, GroupDigests, HolderDigests, Joined, Lead, Levels, LocateRequest,
    StatusResponse,
};
