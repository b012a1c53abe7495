//! `weft prepare`: creates directories on the host for a daemon that does not run as root. Kubernetes creates host
//! paths as root, whatever user the pod runs as, and our image has no shell to change that with.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

use anyhow::Context;

/// Only the owner may list entries. Others may pass through to a socket, whose own mode and access list decide.
const MODE: u32 = 0o711;

/// Arguments of `weft prepare`.
#[derive(Debug, clap::Args)]
pub(crate) struct PrepareArgs {
    /// Numeric id of the user, and of its group.
    #[arg(long)]
    uid: u32,
    /// Directories to prepare. Missing ones are created; the contents of existing ones are left alone.
    #[arg(required = true)]
    directories: Vec<PathBuf>,
    /// A further directory, on a drive that may have failed: if it cannot be prepared, that is only reported.
    #[arg(long = "drive", value_name = "DIRECTORY")]
    drives: Vec<PathBuf>,
}

/// Creates the directories and changes their owner.
pub(crate) fn run(args: &PrepareArgs) -> anyhow::Result<()> {
    for directory in &args.directories {
        prepare(directory, args.uid)?;
    }
    for drive in &args.drives {
        if let Err(error) = prepare(drive, args.uid) {
            eprintln!("{error:#}");
        }
    }
    Ok(())
}

fn prepare(directory: &Path, uid: u32) -> anyhow::Result<()> {
    let prepare = || {
        fs::create_dir_all(directory)?;
        fs::set_permissions(directory, fs::Permissions::from_mode(MODE))?;
        chown(directory, Some(uid), Some(uid))
    };
    prepare().with_context(|| format!("cannot give {} to user {uid}: this has to run as root", directory.display()))?;
    println!("{} is user {uid}'s", directory.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn a_directory_is_made_and_can_be_passed_through() {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("run/weft");
        let uid = rustix::process::geteuid().as_raw();
        for _ in 0..2 {
            run(&PrepareArgs { uid, directories: vec![directory.clone()], drives: vec!["/dev/null/weft".into()] })
                .unwrap();
        }
        let found = fs::metadata(&directory).unwrap();
        assert_eq!((found.uid(), found.mode() & 0o777), (uid, MODE));
    }
}
