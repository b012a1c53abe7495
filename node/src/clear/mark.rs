//! Which clears a drive, or host memory, has had. A drive's mark is a file on the drive, so it holds wherever that is
//! mounted.

use std::collections::BTreeSet;
use std::path::Path;

use serde::{Deserialize, Serialize};
use weft_service::files::replace;

use crate::json_file::read_or_default;

const FILE: &str = "cleared.json";

/// The numbers of these clears. Those that were meant for other nodes count, too.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Mark {
    /// All up to this one.
    through: u64,
    later: BTreeSet<u64>,
}

impl Mark {
    /// That in a folder. Without it, all clears are repeated, which only costs hits.
    pub(super) fn read(folder: &Path) -> Self {
        read_or_default(&folder.join(FILE))
    }

    pub(super) fn write(&self, folder: &Path) -> Result<(), String> {
        let file = folder.join(FILE);
        let text = serde_json::to_vec(self).expect("numbers are JSON");
        replace(&file, &text, 0o644).map_err(|error| format!("cannot write {}: {error}", file.display()))
    }

    pub(super) fn has(&self, number: u64) -> bool {
        number <= self.through || self.later.contains(&number)
    }

    pub(super) fn add(&mut self, numbers: impl IntoIterator<Item = u64>) {
        let through = self.through;
        self.later.extend(numbers.into_iter().filter(|number| *number > through));
    }

    /// If it has this clear, which stands for all earlier ones, it has those too.
    pub(super) fn fold(&mut self, number: u64) {
        if self.later.contains(&number) {
            self.through = number;
            self.later.retain(|later| *later > number);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_mark_keeps_its_text_and_is_only_folded_at_a_clear_that_it_has() {
        let folder = tempfile::tempdir().unwrap();
        let mut mark = Mark::read(folder.path());
        mark.add([2, 4, 7]);
        mark.fold(4);
        mark.fold(6);
        mark.write(folder.path()).unwrap();
        assert_eq!(fs::read_to_string(folder.path().join(FILE)).unwrap(), r#"{"through":4,"later":[7]}"#);
        assert_eq!([3, 5, 7].map(|number| Mark::read(folder.path()).has(number)), [true, false, true]);
    }
}
