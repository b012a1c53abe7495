//! Reads the manifests of our crates.

use std::collections::BTreeMap;
use std::fs;

use toml::{Table, Value};

pub(crate) fn table(path: &str) -> Table {
    fs::read_to_string(weft_tidy::root().join(path)).unwrap().parse().unwrap()
}

/// Manifests of the workspace's members, by name.
pub(crate) fn members() -> BTreeMap<String, Table> {
    let root = table("Cargo.toml");
    let folders = root["workspace"]["members"].as_array().unwrap();
    let manifests = folders.iter().map(|folder| table(&format!("{}/Cargo.toml", folder.as_str().unwrap())));
    manifests.map(|manifest| (manifest["package"]["name"].as_str().unwrap().to_owned(), manifest)).collect()
}

/// Entries of a section such as `dev-dependencies`.
pub(crate) fn section<'a>(manifest: &'a Table, name: &str) -> impl Iterator<Item = (&'a str, &'a Value)> + use<'a> {
    manifest.get(name).and_then(Value::as_table).into_iter().flatten().map(|(name, wants)| (name.as_str(), wants))
}

pub(crate) fn is_optional(dependency: &Value) -> bool {
    dependency.get("optional").and_then(Value::as_bool) == Some(true)
}
