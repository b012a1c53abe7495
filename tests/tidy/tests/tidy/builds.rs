//! Checks what keeps builds short: libraries are built once, and each crate links one program of integration tests.

use std::collections::BTreeSet;

use toml::Value;

use crate::manifests::{is_optional, members, section};

fn features(dependency: &Value) -> BTreeSet<&str> {
    dependency.get("features").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str).collect()
}

#[test]
fn the_tests_of_each_crate_get_the_features_of_the_workspace() {
    let mut members = members();
    let unified = members.remove("weft-features").unwrap();
    for (name, manifest) in &members {
        let is_unified = section(manifest, "dev-dependencies").any(|(on, _)| on == "weft-features");
        assert!(is_unified, "{name}: add weft-features to [dev-dependencies]");
        for (on, wants) in section(manifest, "dependencies").chain(section(manifest, "dev-dependencies")) {
            if wants.get("workspace").is_some() && !on.starts_with("weft") && !is_optional(wants) {
                let is_listed =
                    unified["dependencies"].get(on).is_some_and(|has| features(wants).is_subset(&features(has)));
                assert!(is_listed, "{name} needs {on} = {wants}: add that to tests/features/Cargo.toml");
            }
        }
    }
}

#[test]
fn a_crate_has_one_program_of_integration_tests() {
    let mut crates = BTreeSet::new();
    for file in weft_tidy::files().iter().filter(|file| file.extension().is_some_and(|kind| kind == "rs")) {
        let folder = file.ancestors().nth(if file.ends_with("main.rs") { 2 } else { 1 }).unwrap();
        if folder.ends_with("tests") && weft_tidy::root().join(folder).with_file_name("Cargo.toml").exists() {
            assert!(crates.insert(folder.to_owned()), "{}: make its tests modules of one main.rs", folder.display());
        }
    }
    assert!(crates.len() > 20, "{crates:?}");
}
