//! Disks of places. Each is a small file system that can fail while a process uses it.

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rustix::process::{Pid, Signal, kill_process};

/// The file that fills a disk.
const BALLAST: &str = "ballast";
/// Prefix of the segment files of a disk tier.
const SEGMENT: &str = "segment-";
/// One byte in this many changes on average: one or a few in most blocks, and none in some.
const ROTTEN: u64 = 16 << 10;
/// System calls with which processes read, write and sync their files.
const CALLS: &str = "pread64,preadv,pwrite64,pwritev,fdatasync,fsync";

/// Mounts an empty file system of `mib` MiB at a folder.
///
/// # Errors
/// It cannot be mounted.
pub(crate) fn mount(folder: &Path, mib: u64) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
    let size = format!("size={mib}m,mode=700");
    let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "weft-chaos"]).arg(folder).output()?;
    if !mounted.status.success() {
        bail!("cannot mount {}: {}", folder.display(), String::from_utf8_lossy(&mounted.stderr));
    }
    Ok(())
}

/// Unmounts the file system; its contents are lost.
pub(crate) fn unmount(folder: &Path) {
    let _ = Command::new("umount").arg(folder).stderr(Stdio::null()).status();
}

/// Writes a file until the disk is full.
///
/// # Errors
/// Writing fails for another reason than a full disk.
pub(crate) fn fill(folder: &Path) -> Result<()> {
    let mut ballast = File::create(folder.join(BALLAST))?;
    for size in [1 << 20, 4 << 10] {
        let zeros = vec![0; size];
        loop {
            match ballast.write_all(&zeros) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => break,
                Err(error) => return Err(error).context("cannot fill a disk"),
            }
        }
    }
    Ok(())
}

/// Removes the file that [`fill`] wrote.
///
/// # Errors
/// The file does not exist.
pub(crate) fn relieve(folder: &Path) -> Result<()> {
    Ok(fs::remove_file(folder.join(BALLAST))?)
}

/// Empties a disk, as if it had been replaced.
///
/// # Errors
/// A file cannot be removed.
pub(crate) fn replace(folder: &Path) -> Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
    }
    Ok(())
}

/// Flips bits throughout the segments of a disk tier, while its node uses them.
///
/// # Errors
/// A segment cannot be read or written.
pub(crate) fn rot(tier: &Path) -> Result<()> {
    let mut dice = ChaCha8Rng::seed_from_u64(0);
    for entry in fs::read_dir(tier)? {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().starts_with(SEGMENT) {
            continue;
        }
        let segment = OpenOptions::new().read(true).write(true).open(entry.path())?;
        let mut at = dice.random_range(0..ROTTEN);
        while at < segment.metadata()?.len() {
            let mut byte = [0];
            segment.read_exact_at(&mut byte, at)?;
            segment.write_all_at(&[byte[0] ^ (1 << dice.random_range(0..8))], at)?;
            at += dice.random_range(1..2 * ROTTEN);
        }
    }
    Ok(())
}

/// Makes every other read, write and sync of a process fail with EIO, by means of strace. Dropping it ends this.
#[derive(Debug)]
pub(crate) struct Errors(Child);

impl Errors {
    /// Attaches strace to the process.
    ///
    /// # Errors
    /// strace cannot be started.
    pub(crate) fn begin(pid: u32) -> Result<Self> {
        let inject = format!("inject={CALLS}:error=EIO:when=1+2");
        let mut strace = Command::new("strace");
        strace.args(["-f", "-qq", "-o", "/dev/null", "-e", &format!("trace={CALLS}"), "-e", &inject]);
        let child = strace.args(["-p", &pid.to_string()]).stdin(Stdio::null()).stderr(Stdio::null()).spawn();
        Ok(Self(child.context("cannot start strace: apt-get install strace")?))
    }
}

impl Drop for Errors {
    fn drop(&mut self) {
        // On SIGTERM, strace detaches from the process. If strace were killed, the process might die, too.
        if let Some(pid) = i32::try_from(self.0.id()).ok().and_then(Pid::from_raw) {
            let _ = kill_process(pid, Signal::TERM);
        }
        let _ = self.0.wait();
    }
}
