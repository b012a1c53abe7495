//! The file systems of the drives' folders, before these are opened: how large each is, and whether it is the one of the
//! last start.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::owner::HostPlace;

/// `f_type` of tmpfs (statfs(2)).
const TMPFS: rustix::fs::FsWord = 0x0102_1994;

/// Where a file system is. Numbers of devices would change with a reboot, and a replaced drive is welcome.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Mount {
    point: PathBuf,
    /// It is that of `state_dir`. In a container, only this tells: each volume is a mount point there.
    has_state: bool,
    /// Its size, divided by the number of folders on it.
    pub(super) bytes: u64,
}

/// The file system that has a folder, or on which it would be created.
#[derive(Clone, Debug)]
pub(super) struct FileSystem {
    pub(super) mount: Mount,
    pub(super) wears: bool,
    device: u64,
    has_store: bool,
}

impl FileSystem {
    fn of(folder: &Path, state_dir: &Path) -> Option<Self> {
        let device_of = |path: &Path| path.metadata().ok().map(|found| found.dev());
        let nearest = std::path::absolute(folder).ok()?.ancestors().find_map(|path| path.canonicalize().ok())?;
        let device = device_of(&nearest)?;
        let point = nearest.ancestors().take_while(|path| device_of(path) == Some(device)).last()?.to_owned();
        let space = rustix::fs::statvfs(&nearest).ok()?;
        let bytes = Some(space.f_blocks.saturating_mul(space.f_frsize)).filter(|bytes| *bytes > 0)?;
        let mut names = folder.read_dir().into_iter().flatten().flatten().map(|entry| entry.file_name());
        Some(Self {
            mount: Mount { point, has_state: device_of(state_dir) == Some(device), bytes },
            wears: rustix::fs::statfs(&nearest).ok()?.f_type != TMPFS,
            device,
            has_store: names.any(|name| name.to_string_lossy().starts_with("segment-")),
        })
    }

    /// Whether this is what lies below a drive that was mounted `before`.
    pub(super) fn is_below(&self, before: &Mount) -> bool {
        let is_further_up = before.point != self.mount.point && before.point.starts_with(&self.mount.point);
        !self.has_store && (is_further_up || self.mount.has_state && !before.has_state)
    }
}

/// The file system of each folder; `None` for one that does not answer.
pub(super) async fn survey(folders: &[PathBuf], state_dir: &Path) -> Vec<Option<FileSystem>> {
    let ask = |folder: &PathBuf| {
        let (answer, answered) = oneshot::channel();
        let paths = [folder.clone(), state_dir.to_owned()];
        // The runtime would wait for a blocking task of its own when it ends.
        drop(std::thread::Builder::new().spawn(move || answer.send(FileSystem::of(&paths[0], &paths[1]))));
        async { timeout(HostPlace::ANSWERS_WITHIN, answered).await.ok()?.ok()? }
    };
    let mut all = join_all(folders.iter().map(ask)).await;
    let devices: Vec<_> = all.iter().flatten().map(|one| one.device).collect();
    for one in all.iter_mut().flatten() {
        one.mount.bytes /= devices.iter().filter(|device| **device == one.device).count() as u64;
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drive_is_missed_on_a_host_and_in_a_container() {
        let mount = |point: &str, has_state| Mount { point: point.into(), has_state, bytes: 1 };
        let found = |mount, has_store| FileSystem { mount, wears: true, device: 1, has_store };
        let drive = mount("/mnt/nvme", false);
        assert!(found(mount("/", false), false).is_below(&drive));
        assert!(found(mount("/mnt/nvme", true), false).is_below(&drive));
        assert!(!found(drive.clone(), false).is_below(&drive), "a new drive");
        assert!(!found(mount("/", true), true).is_below(&drive), "the store was moved");
        assert!(!found(drive, false).is_below(&mount("/", true)), "a drive at last");
    }
}
