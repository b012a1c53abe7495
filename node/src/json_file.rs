//! Small records in JSON, without which a node is only less precise.

use std::fs;
use std::path::Path;

use serde::de::DeserializeOwned;

/// The record in a file; the default if that is missing or damaged.
pub(crate) fn read_or_default<T: DeserializeOwned + Default>(file: &Path) -> T {
    fs::read(file).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
}
