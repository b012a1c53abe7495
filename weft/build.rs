//! Tells the programs which commit they are built from.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // Sources without a history of their own may lie in another repository.
    let is_checkout = Path::new("../.git").exists();
    let commit = git(&["rev-parse", "HEAD"]).filter(|_| is_checkout);
    println!("cargo::rustc-env=BUILT_COMMIT={}", commit.as_ref().and_then(|name| name.get(..8)).unwrap_or("unknown"));
    for name in ["HEAD", "refs/heads"] {
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|_| is_checkout) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
