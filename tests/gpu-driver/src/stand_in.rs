//! How a test gets the stand-in loaded: it runs itself again, with the stand-in on its library path.

use std::env;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

/// Set in processes that load the stand-in.
const LOADED: &str = "WEFT_GPU_STAND_IN";

/// A folder that has the stand-in under the driver's file name.
#[derive(Debug)]
pub struct StandIn {
    folder: TempDir,
}

impl StandIn {
    /// Links to the library that cargo has built.
    ///
    /// # Panics
    /// If the library is not built.
    #[must_use]
    pub fn install() -> Self {
        let library = library();
        let folder = tempfile::tempdir().unwrap();
        for name in ["libcuda.so", "libcuda.so.1"] {
            symlink(&library, folder.path().join(name)).unwrap();
        }
        Self { folder }
    }

    /// What `LD_LIBRARY_PATH` must name.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Has a process load the stand-in instead of a real driver.
    pub fn load_into<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        command.env("LD_LIBRARY_PATH", self.path()).env(LOADED, "1")
    }
}

/// Runs `body` with the stand-in loaded: starts this test program again, for the test of this name alone, whose call of
/// this function then runs `body`.
///
/// # Panics
/// If the test fails in that process.
pub fn with_stand_in(test: &str, body: impl FnOnce()) {
    if env::var_os(LOADED).is_some() {
        return body();
    }
    let stand_in = StandIn::install();
    let mut command = Command::new(env::current_exe().unwrap());
    let ended = stand_in.load_into(command.args([test, "--exact", "--nocapture"])).output().unwrap();
    let said = String::from_utf8_lossy(&ended.stdout);
    let errors = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success() && said.contains("1 passed"), "with the stand-in: {}\n{said}{errors}", ended.status);
}

/// The latest build of the library. Cargo puts it, like the test, into `build/<package>/<hash>/out`.
fn library() -> PathBuf {
    let own = env::current_exe().unwrap();
    let builds = own.ancestors().nth(4).unwrap().join("weft-gpu-driver").read_dir().into_iter().flatten();
    let files = builds.map(|build| build.unwrap().path().join("out/libweft_gpu_driver.so"));
    let dated = files.filter_map(|file| Some((file.metadata().ok()?.modified().ok()?, file)));
    dated.max().expect("libweft_gpu_driver.so is missing: run `make build`").1
}
