//! Runs `tests/upgrade/check.py`: this build opens what released versions have stored, accepts their configuration, and
//! lacks nothing that users could write against them.

use std::path::Path;
use std::process::Command;

use weft_cluster_tests::{ended, subnet, weft};

#[test]
fn users_of_released_versions_can_upgrade() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../upgrade/check.py");
    let python = Command::new("python3").arg(script).arg("--weft").arg(weft()).args(["--subnet", &subnet()]).spawn();
    let status = ended(python.expect("python3 is on the path")).unwrap().status;
    assert!(status.success(), "see what check.py printed");
}
