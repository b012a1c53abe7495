//! What keeps a disk tier from growing to its size, although its device works.

use std::io;

use rustix::io::Errno;

/// Something that has run out, and may be there again later.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shortage {
    /// Room in the index.
    Index,
    /// Space in the file system, or in a quota.
    Space,
    /// File descriptors of the process or of the host.
    Files,
    /// Memory of the kernel.
    Memory,
}

impl Shortage {
    /// What an error of a call says has run out; `None` if the device has failed.
    #[must_use]
    pub fn of(error: &io::Error) -> Option<Self> {
        match (error.kind(), Errno::from_io_error(error)) {
            (io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded, _) => Some(Self::Space),
            (_, Some(Errno::MFILE | Errno::NFILE)) => Some(Self::Files),
            (_, Some(Errno::NOMEM | Errno::NOBUFS | Errno::AGAIN)) => Some(Self::Memory),
            _ => None,
        }
    }
}
