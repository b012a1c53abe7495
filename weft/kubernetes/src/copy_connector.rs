//! `weft copy-connector`: copies the Python package into a volume of an engine's pod. The image has no `cp`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fs, io};

/// Where `deploy/packages/image.py` puts the package.
const PACKAGE: &str = "/usr/share/weft/python";

/// Arguments of `weft copy-connector`.
#[derive(Debug, clap::Args)]
pub struct CopyConnectorArgs {
    /// Folder to create.
    to: PathBuf,
}

/// Copies all of the package, or nothing. Never fails, since the engine would not start then.
pub fn run(CopyConnectorArgs { to }: &CopyConnectorArgs) -> ExitCode {
    // Init containers run again if the pod gets a new sandbox.
    if !to.exists() {
        let partial = to.with_extension("partial");
        if let Err(error) = copy(Path::new(PACKAGE), &partial).and_then(|()| fs::rename(&partial, to)) {
            eprintln!("the engine starts without weft: cannot copy {PACKAGE} to {}: {error}", to.display());
        }
    }
    ExitCode::SUCCESS
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        copy(&entry.path(), &to.join(entry.file_name()))?;
    }
    Ok(())
}
