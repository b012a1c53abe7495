//! The folders of `disk.path`, in the forms in which people write them: one, a list, or a text with commas.

use std::fmt;
use std::ops::Deref;
use std::path::{Path, PathBuf};

use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Most drives: 64. Each has 17 threads, and 256 open files.
const DRIVES_MAX: usize = 64;

/// One or more different folders, each on a drive of its own.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Folders(Vec<PathBuf>);

/// Why a list is no [`Folders`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FoldersFault {
    /// There are none, or too many.
    #[error("{0} folders: expected 1 to {DRIVES_MAX}, one on each drive")]
    Number(usize),
    /// One is there twice.
    #[error("{} is listed twice: expected one folder on each drive", .0.display())]
    Twice(PathBuf),
}

impl Folders {
    /// The folders of a list.
    ///
    /// # Errors
    /// The list is empty, too long, or has a folder twice.
    pub fn new(folders: Vec<PathBuf>) -> Result<Self, FoldersFault> {
        if !(1..=DRIVES_MAX).contains(&folders.len()) {
            return Err(FoldersFault::Number(folders.len()));
        }
        match folders.iter().enumerate().find(|(at, folder)| folders[..*at].contains(folder)) {
            Some((_, folder)) => Err(FoldersFault::Twice(folder.clone())),
            None => Ok(Self(folders)),
        }
    }

    /// Splits a text at its commas, unless they are part of a name, as in `/mnt/fast,new/weft`.
    fn of_text(text: &str) -> Result<Self, FoldersFault> {
        let parts: Vec<_> = text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(Path::new).collect();
        let is_name =
            parts.first().is_some_and(|first| first.is_absolute()) && parts.iter().any(|part| part.is_relative());
        match is_name || !text.contains(',') {
            true => Ok(PathBuf::from(text).into()),
            false => Self::new(parts.into_iter().map(PathBuf::from).collect()),
        }
    }
}

impl From<PathBuf> for Folders {
    fn from(folder: PathBuf) -> Self {
        Self(vec![folder])
    }
}

impl Deref for Folders {
    type Target = [PathBuf];

    fn deref(&self) -> &[PathBuf] {
        &self.0
    }
}

impl Serialize for Folders {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match &self.0[..] {
            [one] if Self::of_text(&one.to_string_lossy()).is_ok_and(|again| again == *self) => one.serialize(to),
            all => all.serialize(to),
        }
    }
}

impl<'de> Deserialize<'de> for Folders {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Forms)
    }
}

struct Forms;

impl<'de> Visitor<'de> for Forms {
    type Value = Folders;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a folder, or a list of folders")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Folders, E> {
        // `--set` and the environment pass on as text what is not valid TOML.
        if text.starts_with('[') && text.ends_with(']') {
            return Err(E::custom(format!("{text} is no list: put each folder in quotes, or leave the brackets out")));
        }
        Folders::of_text(text).map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Folders, A::Error> {
        let mut folders = Vec::new();
        while let Some(folder) = list.next_element()? {
            folders.push(folder);
        }
        Folders::new(folders).map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json, to_value};

    use super::*;

    #[test]
    fn every_form_gives_its_folders_and_is_written_so_that_it_is_read_again() {
        for (form, expected) in [
            (json!("/a"), json!("/a")),
            (json!(["/a"]), json!("/a")),
            (json!(["/a", "/b"]), json!(["/a", "/b"])),
            (json!("/a,/b"), json!(["/a", "/b"])),
            (json!(" /a , /b,"), json!(["/a", "/b"])),
            (json!("a,b"), json!(["a", "b"])),
            (json!("/mnt/fast,new/weft"), json!("/mnt/fast,new/weft")),
            (json!(["/a,/b"]), json!(["/a,/b"])),
        ] {
            assert_eq!(to_value(from_value::<Folders>(form.clone()).unwrap()).unwrap(), expected, "{form}");
        }
    }

    #[test]
    fn a_wrong_list_is_refused_with_its_cause() {
        let error = |form: Value| from_value::<Folders>(form).unwrap_err().to_string();
        assert!(error(json!([])).contains("0 folders"));
        assert!(error(json!("/a,/a/")).contains("listed twice"));
        assert!(error(json!("[/a,/b]")).contains("in quotes"));
        assert!(error(json!(7)).contains("a list of folders"));
    }
}
