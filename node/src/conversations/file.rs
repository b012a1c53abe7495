//! The journal of conversations in the state directory (docs/store-format.md).
//!
//! Conversations are only hints: nothing is synced, and the file counts up to its first damaged frame.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use weft_conversations::{Change, Table};
use weft_service::files::open_own;
use weft_store::AtRestKeys;
use weft_types::{Checksum, codec};

use super::log::Unsaved;

const MAGIC: &[u8; 8] = b"WEFTCNV1";

/// A frame takes no further change once it has so many bytes.
const FRAME_BYTES: usize = 1 << 20;

/// The file, which one task writes.
#[derive(Debug)]
pub(super) struct Journal {
    pub(super) path: PathBuf,
    keys: Option<Arc<AtRestKeys>>,
    /// Its length; `None`: it differs from the table, or nothing can be appended to it.
    bytes: Option<u64>,
}

impl Journal {
    /// Reads the file, if there is one, into a table of at most this size.
    pub(super) fn open(state_dir: &Path, keys: Option<Arc<AtRestKeys>>, bytes_max: usize) -> (Self, Table) {
        let path = state_dir.join("conversations");
        let mut table = Table::default();
        let mut is_whole = true;
        let mut apply = |change| {
            table.apply(change);
            // The journal has a conversation before those that made room for it.
            while table.bytes() > bytes_max + codec::CONTROL_BYTES_MAX
                && let Some((oldest, _)) = table.oldest()
            {
                table.remove(oldest);
                is_whole = false;
            }
        };
        let read = open_own(&path).and_then(|file| read(BufReader::new(file), keys.as_deref(), &mut apply));
        if let Some(error) = read.as_ref().err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
            tracing::warn!(file = %path.display(), %error,
                "cannot read all saved conversations: routers find the others again after their next turns");
        }
        (Self { path, keys, bytes: read.ok().filter(|_| is_whole) }, table)
    }

    /// Whether it has to be written anew, for a table of this size.
    pub(super) fn is_spent(&self, table_bytes: usize) -> bool {
        self.bytes.is_none_or(|bytes| bytes > (table_bytes + table_bytes / 2 + FRAME_BYTES) as u64)
    }

    pub(super) fn save(&mut self, unsaved: Unsaved) -> io::Result<()> {
        self.bytes = None;
        self.bytes = Some(match unsaved {
            Unsaved::Changes(changes) => self.write(File::options().append(true).open(&self.path)?, changes)?,
            Unsaved::All(snapshot) => {
                let next = self.path.with_extension("next");
                _ = fs::remove_file(&next);
                let mut file = File::options().write(true).create_new(true).mode(0o600).open(&next)?;
                let written = file.write_all(MAGIC).and_then(|()| self.write(file, snapshot.changes()));
                let bytes = written.inspect_err(|_| _ = fs::remove_file(&next))?;
                fs::rename(&next, &self.path)?;
                bytes
            }
        });
        Ok(())
    }

    /// Appends frames, and returns the file's length.
    fn write(&self, mut file: File, changes: impl IntoIterator<Item = Change>) -> io::Result<u64> {
        let mut changes = changes.into_iter().peekable();
        while changes.peek().is_some() {
            let mut batch = Vec::new();
            let mut bytes = 0;
            while let Some(change) = changes.next_if(|_| bytes < FRAME_BYTES) {
                bytes += change.bytes();
                batch.push(change);
            }
            let mut data = codec::encode(&batch);
            if let Some(keys) = &self.keys {
                data = keys.seal(data);
            }
            let head = [data.len() as u64, Checksum::of(&data).get()].map(u64::to_le_bytes);
            file.write_all(&[head.as_flattened(), &data].concat())?;
        }
        Ok(file.metadata()?.len())
    }
}

/// Passes the changes in a journal to `apply`, and returns its length.
///
/// # Errors
/// The rest of it cannot be read.
pub fn read(mut file: impl io::BufRead, keys: Option<&AtRestKeys>, apply: &mut dyn FnMut(Change)) -> io::Result<u64> {
    let mut magic = [0; MAGIC.len()];
    file.read_exact(&mut magic)?;
    if magic != *MAGIC {
        return Err(io::Error::other("it is no journal of this release"));
    }
    let mut offset = MAGIC.len() as u64;
    while !file.fill_buf()?.is_empty() {
        let damaged = || io::Error::other(format!("it is damaged at byte {offset}, or was written with another key"));
        let mut head = [[0; 8]; 2];
        file.read_exact(head.as_flattened_mut())?;
        let [length, checksum] = head.map(u64::from_le_bytes);
        let mut data = Vec::new();
        file.by_ref().take(length.min(codec::PART_BYTES_MAX as u64)).read_to_end(&mut data)?;
        if data.len() as u64 != length || Checksum::of(&data).get() != checksum {
            return Err(damaged());
        }
        let plain = match keys {
            Some(keys) => keys.unseal(&mut data).ok_or_else(damaged)?,
            None => &data,
        };
        for change in codec::decode_part::<Vec<Change>>(plain).map_err(|_| damaged())? {
            apply(change);
        }
        offset += size_of_val(&head) as u64 + length;
    }
    Ok(offset)
}

#[cfg(test)]
mod tests {
    use weft_types::Conversation;

    use super::super::log::Log;
    use super::super::log::tests::conversation;
    use super::*;

    /// Starts a node, which adds and saves these conversations one by one. Returns the ends of those that it has found.
    fn run(folder: &Path, key: Option<u8>, added: impl IntoIterator<Item = Conversation>) -> Vec<u64> {
        let keys = key.map(|key| Arc::new(AtRestKeys::with_master_only([key; 32])));
        let (mut journal, table) = Journal::open(folder, keys, 30_000);
        let found = table.snapshot().0.iter().map(|record| record.conversation().end).collect();
        let mut log = Log::new(table, 30_000);
        for conversation in added {
            log.add(conversation, |_| false);
            journal.save(log.take_unsaved(journal.is_spent(log.table.bytes())).unwrap()).unwrap();
        }
        found
    }

    #[test]
    fn a_torn_frame_hides_neither_earlier_nor_later_conversations() {
        let folder = tempfile::tempdir().unwrap();
        run(folder.path(), None, [1, 2].map(conversation));
        assert_eq!(run(folder.path(), None, [conversation(3)]), [1, 2]);
        let file = File::options().write(true).open(folder.path().join("conversations")).unwrap();
        file.set_len(file.metadata().unwrap().len() - 1).unwrap();
        assert_eq!(run(folder.path(), None, [conversation(4)]), [1, 2]);
        assert_eq!(run(folder.path(), None, []), [1, 2, 4]);
    }

    #[test]
    fn the_file_stays_near_the_size_of_the_table() {
        let folder = tempfile::tempdir().unwrap();
        run(folder.path(), None, (0..200).cycle().take(4_000).map(conversation));
        assert!(fs::metadata(folder.path().join("conversations")).unwrap().len() < 50_000 + FRAME_BYTES as u64);
        assert_eq!(run(folder.path(), None, []).last(), Some(&199));
    }

    #[test]
    fn with_encryption_at_rest_only_the_key_opens_it() {
        let folder = tempfile::tempdir().unwrap();
        run(folder.path(), Some(1), [conversation(7)]);
        assert!(!fs::read(folder.path().join("conversations")).unwrap().windows(8).any(|bytes| bytes == [7; 8]));
        assert_eq!([Some(1), Some(2), None].map(|key| run(folder.path(), key, []).len()), [1, 0, 0]);
    }

    #[test]
    fn golden_bytes() {
        let folder = tempfile::tempdir().unwrap();
        run(
            folder.path(),
            None,
            [Conversation { key: 5, end: 6, chunks: vec![7], tokens: 8, ..Conversation::default() }],
        );
        let data = [1, 0, 0, 0, 5, 6, 1, 7, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0];
        let head = [*MAGIC, 18_u64.to_le_bytes(), Checksum::of(&data).get().to_le_bytes()];
        assert_eq!(fs::read(folder.path().join("conversations")).unwrap(), [head.as_flattened(), &data].concat());
        assert_eq!(codec::encode(&[Change::Removed(9), Change::Renewed(9)]), [1, 9, 2, 9]);
    }
}
