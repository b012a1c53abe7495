//! Tests of the repository itself.

mod builds;
mod circles;
mod config_docs;
mod dependencies;
mod links;
mod locks;
mod manifests;
mod shape;
mod statements;
