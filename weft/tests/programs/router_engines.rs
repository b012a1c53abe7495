//! Engines that `weft router` gets on the command line are added to those of its configuration file.

use std::process::Command;

#[test]
fn engines_of_the_command_line_and_the_file_count_together() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("router.toml");
    // The path for probes is invalid, so that no router starts. This is found after engines that are listed twice.
    let text = "health.path = 'x'\n[[endpoints]]\nid = '10.0.0.7-8000'\nurl = 'http://10.0.0.7:8000'";
    std::fs::write(&file, text).unwrap();
    for (engines, expected) in [
        (["10.0.0.8:8000", "10.0.0.9:8000"], "health.path 'x' is not a path"),
        (["10.0.0.8:8000", "10.0.0.7:8000"], "endpoints.id is 10.0.0.7-8000: expected a different name"),
        (["10.0.0.8:8000", "http://10.0.0.8:8000"], "endpoints.id is 10.0.0.8-8000: expected a different name"),
    ] {
        let mut weft = Command::new(env!("CARGO_BIN_EXE_weft"));
        weft.env_clear().args(["router", "--config"]).arg(&file);
        let ended = weft.args(engines.map(|engine| format!("--engine={engine}"))).output().unwrap();
        let said = String::from_utf8(ended.stderr).unwrap();
        assert_eq!(ended.status.code(), Some(78), "{said}");
        assert!(said.contains(expected), "{said}");
    }
}
