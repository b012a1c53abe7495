//! `weft up`, `weft plan`, `weft bench` and `weft engine-sim` are commands of `weft-lab`, wherever it is installed.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

const WEFT: &str = env!("CARGO_BIN_EXE_weft");
const LAB: &str = env!("CARGO_BIN_EXE_weft-lab");

/// Runs a program with these programs in `PATH`. Returns the exit code, standard output and standard error.
fn run(program: &Path, words: &str, path: &Path) -> (Option<i32>, String, String) {
    let ended = Command::new(program).env_clear().env("PATH", path).args(words.split_whitespace()).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (ended.status.code(), text(ended.stdout), text(ended.stderr))
}

/// A folder on the file system of the programs, so that they can be linked into it.
fn folder() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

#[test]
fn the_laboratory_answers_as_weft() {
    for words in ["up --help", "help up", "bench route --help", "help bench route", "engine-sim --help", "plan --help"]
    {
        let (code, help, stderr) = run(WEFT.as_ref(), words, Path::new("/nowhere"));
        assert_eq!((code, stderr.as_str()), (Some(0), ""), "{words}");
        let command = words.replace("help", "").replace("--", "");
        assert!(help.contains(&format!("Usage: weft {}", command.trim())), "{words}: {help}");
    }
    let (code, _, stderr) = run(WEFT.as_ref(), "up --port 0", Path::new("/nowhere"));
    assert!(code == Some(2) && stderr.contains("'0' is not a valid port"), "{code:?}: {stderr}");
}

#[test]
fn weft_lists_the_commands_of_the_laboratory() {
    let [weft, lab] = [WEFT, LAB].map(|program| run(program.as_ref(), "--help", Path::new("/nowhere")).1);
    let listed = |help: &str| -> Vec<String> {
        let commands = help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
        commands.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
    };
    let weft = listed(&weft);
    let lab = listed(&lab);
    assert!(lab.len() > 3, "{lab:?}");
    for command in lab {
        assert!(weft.contains(&command), "`{command}` is not in {weft:?}");
    }
}

#[test]
fn the_laboratory_is_found_through_links_and_in_path() {
    let links = folder();
    let alone = folder();
    let path = folder();
    std::os::unix::fs::symlink(WEFT, links.path().join("weft")).unwrap();
    fs::hard_link(WEFT, alone.path().join("weft")).unwrap();
    std::os::unix::fs::symlink(LAB, path.path().join("weft-lab")).unwrap();
    for (weft, path) in [(links.path(), links.path()), (alone.path(), path.path())] {
        let (code, _, stderr) = run(&weft.join("weft"), "up --help", path);
        assert_eq!((code, stderr.as_str()), (Some(0), ""));
    }
    let (code, _, stderr) = run(&alone.path().join("weft"), "up", alone.path());
    assert_eq!(code, Some(69), "{stderr}");
    assert!(stderr.contains("weft-lab") && stderr.contains("`cargo build -p weft` builds both"), "{stderr}");
}

#[test]
fn the_commands_in_the_readme_are_valid() {
    let readme = include_str!("../../../README.md").replace("\\\n", " ");
    let commands: Vec<_> = readme
        .lines()
        .filter_map(|line| line.trim_start_matches("sudo ").split_once(' '))
        .filter(|(program, arguments)| program.ends_with("/weft") || (*program == "weft" && arguments.contains(" --")))
        .map(|(_, arguments)| arguments)
        .collect();
    for expected in ["router --engine ", "node --set "] {
        assert!(commands.iter().any(|command| command.starts_with(expected)), "{commands:?}");
    }
    for command in commands {
        // With `--help`, a command does nothing, but refuses unknown flags and invalid values.
        let words = command.split('#').next().unwrap().replace("$(id -u)", "1000").replace('"', "");
        let (code, _, stderr) = run(WEFT.as_ref(), &format!("{words} --help"), Path::new("/nowhere"));
        assert_eq!(code, Some(0), "{command}: {stderr}");
    }
}
