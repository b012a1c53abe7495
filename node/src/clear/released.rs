//! The file `clears.json`, in which release 03f06e94 notes which of its notices' clears memory and each drive have had. It
//! is taken over into the marks, and kept current for a rollback.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use weft_service::files::replace;

use super::mark::Mark;
use crate::json_file::read_or_default;
use crate::notices::NoticeSet;

const FILE: &str = "clears.json";

/// Its content. In the methods, `None` for a drive stands for host memory.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct ReleasedRecord {
    memory: BTreeSet<u64>,
    drives: BTreeMap<PathBuf, BTreeSet<u64>>,
    /// Entries that are only copies of marks: another drive may be at that path now. 03f06e94 drops this field.
    #[serde(default)]
    copies: BTreeSet<Option<PathBuf>>,
}

impl ReleasedRecord {
    pub(super) fn read(state_dir: &Path) -> Self {
        read_or_default(&state_dir.join(FILE))
    }

    pub(super) fn write(&self, state_dir: &Path) -> Result<(), String> {
        let file = state_dir.join(FILE);
        let written = serde_json::to_vec(self).map_err(Into::into).and_then(|text| replace(&file, &text, 0o644));
        written.map_err(|error| format!("cannot write {}: {error}", file.display()))
    }

    /// Adds what that release has noted to a mark. `widened`: that of the notices which it has left.
    pub(super) fn add_to(&self, mark: &mut Mark, drive: Option<&Path>, widened: Option<u64>) {
        if self.copies.contains(&drive.map(Path::to_owned)) {
            return;
        }
        let had = drive.map_or(Some(&self.memory), |drive| self.drives.get(drive));
        mark.add(had.into_iter().flatten().copied());
        if let Some(widened) = widened {
            mark.fold(widened);
        }
    }

    /// Replaces an entry by a copy of its mark.
    pub(super) fn copy(&mut self, mark: &Mark, drive: Option<&Path>, notices: &NoticeSet) {
        let had: BTreeSet<_> = notices.clears.keys().copied().filter(|number| mark.has(*number)).collect();
        self.copies.insert(drive.map(Path::to_owned));
        match drive {
            Some(drive) => _ = self.drives.insert(drive.to_owned(), had),
            None => self.memory = had,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notices::ClearScope;

    #[test]
    fn only_what_that_release_has_written_is_taken_over() {
        let drive = Some(Path::new("/nvme"));
        let mut record: ReleasedRecord = serde_json::from_str(r#"{"memory":[7],"drives":{"/nvme":[5,7]}}"#).unwrap();
        let taken_over = |record: &ReleasedRecord, drive| {
            let mut mark = Mark::default();
            record.add_to(&mut mark, drive, Some(5));
            mark
        };
        let mark = taken_over(&record, drive);
        assert_eq!([4, 5, 6, 7].map(|number| mark.has(number)), [true, true, false, true]);
        assert!(!taken_over(&record, None).has(4));

        let clears = [6, 7].map(|number| (number, ClearScope::default())).into();
        record.copy(&mark, drive, &NoticeSet { clears, ..NoticeSet::default() });
        let text = r#"{"memory":[7],"drives":{"/nvme":[7]},"copies":["/nvme"]}"#;
        assert_eq!(serde_json::to_string(&record).unwrap(), text);
        assert_eq!(taken_over(&record, drive), Mark::default());
    }
}
