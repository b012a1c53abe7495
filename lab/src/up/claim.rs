//! Claims a state folder. `weft up` deletes most of that folder at every start, so it accepts only a folder that is
//! empty or that it has marked before.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};

/// Marker file: the first file that is written to the folder, and never deleted.
const MARK: &str = "made-by-weft-up";
/// The only file that an unmarked folder may contain: a shell creates it if the output is redirected there.
const OUTPUT: &str = "up.log";

/// Marks an empty folder. Fails if the folder is neither empty nor marked, since its files are not ours to delete.
pub(super) fn claim(state: &Path) -> anyhow::Result<()> {
    let mark = state.join(MARK);
    if mark.exists() {
        return Ok(());
    }
    for entry in fs::read_dir(state).with_context(|| format!("cannot read {}", state.display()))? {
        let name = entry?.file_name();
        ensure!(
            name == OUTPUT,
            "{} was not created by `weft up`, which would delete its files: choose another folder with --state",
            state.display()
        );
    }
    fs::write(&mark, "").with_context(|| format!("cannot write in {}", state.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_of_somebody_else_is_refused_and_left_alone() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("data")).unwrap();
        let refused = claim(folder.path()).unwrap_err().to_string();
        assert!(refused.contains(&folder.path().display().to_string()) && refused.contains("--state"), "{refused}");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_folder_that_a_killed_run_left_is_taken_again() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(OUTPUT), "").unwrap();
        claim(folder.path()).unwrap();
        fs::create_dir(folder.path().join("data")).unwrap();
        claim(folder.path()).unwrap();
    }
}
