//! Checks the lock file of `bench/index`. It is not part of the workspace, so its builds would not notice an outdated one.

use std::collections::BTreeSet;

use toml::{Table, Value};

use crate::manifests::{members, table};

/// Dependencies of a crate according to its manifest: those that it always needs, and those with all features enabled.
fn wanted(manifest: &Table, workspace: &Value) -> (BTreeSet<String>, BTreeSet<String>) {
    let dependencies = manifest.get("dependencies").and_then(Value::as_table).into_iter().flatten();
    let mut needed = BTreeSet::new();
    let mut all = BTreeSet::new();
    for (name, wants) in dependencies {
        let package = wants.get("package").or_else(|| workspace.get(name)?.get("package")).and_then(Value::as_str);
        let package = package.unwrap_or(name).to_owned();
        if wants.get("optional").and_then(Value::as_bool) != Some(true) {
            needed.insert(package.clone());
        }
        all.insert(package);
    }
    (needed, all)
}

#[test]
fn lock_files_beside_the_workspace_fit_our_crates() {
    let folder = "bench/index";
    let mut manifests = members();
    manifests.insert("weft-bench-index".to_owned(), table("bench/index/Cargo.toml"));
    let workspace = &table("Cargo.toml")["workspace"]["dependencies"];
    let lock = table(&format!("{folder}/Cargo.lock"));
    let ours = lock["package"].as_array().unwrap().iter().filter(|package| package.get("source").is_none());
    let mut looked_at = 0;
    for package in ours {
        let name = package["name"].as_str().unwrap();
        // The version follows the name if there are several versions of a crate.
        let locked = package.get("dependencies").and_then(Value::as_array).into_iter().flatten();
        let locked: BTreeSet<_> =
            locked.map(|one| one.as_str().unwrap().split(' ').next().unwrap().to_owned()).collect();
        let (needed, all) = wanted(&manifests[name], workspace);
        assert!(
            needed.is_subset(&locked) && locked.is_subset(&all),
            "{folder}/Cargo.lock is of another {name}: run `cargo check --manifest-path {folder}/Cargo.toml`"
        );
        looked_at += 1;
    }
    assert!(looked_at > 1, "{folder} uses crates of ours");
}
