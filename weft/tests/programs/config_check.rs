//! `weft config check` reports the same errors as the start of a role, and starts nothing.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::process::Command;

use weft_service::certs::Ca;

/// For each role: a valid configuration, an invalid setting, and the expected error for it.
const ROLES: [(&str, &str, &str, &str); 4] = [
    (
        "metadata",
        "member = 1\nmembers = { 1 = '127.0.0.1:7400' }\ndata = '/nowhere'\n\
         identity = { cert = 'a.pem', key = 'a.key', ca = 'ca.pem' }",
        "raft.heartbeat=1s",
        "expected 2 × heartbeat < min < max",
    ),
    ("node", "name = 'n1'", "contract_memory=2GiB", "expected at most 1GiB"),
    ("router", "[limits]\nbody = '1MiB'", "http=0.0.0.0:8080", "expected a loopback address"),
    ("engine-sim", "endpoint = 'e1'\nmodel_folder = '/nowhere'", "pace.speed=0.0", "expected a number over 0"),
];

/// Runs `weft config check`. Returns the exit code, standard output and standard error.
fn check(role: &str, file: &str, sets: &[&str]) -> (Option<i32>, String, String) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("weft.toml");
    std::fs::write(&path, file).unwrap();
    let mut weft = Command::new(env!("CARGO_BIN_EXE_weft"));
    weft.env_clear().env("WEFT_LOG__LEVEL", "debug").args(["config", "check", role, "--config"]).arg(&path);
    let ended = weft.args(sets.iter().map(|set| format!("--set={set}"))).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (ended.status.code(), text(ended.stdout), text(ended.stderr))
}

#[test]
fn a_valid_configuration_is_printed() {
    for (role, file, ..) in ROLES {
        let (code, shown, stderr) = check(role, file, &["log.format=json"]);
        assert_eq!((code, stderr.as_str()), (Some(0), ""), "{role}");
        let mut shown: toml::Table = shown.parse().unwrap();
        assert_eq!(
            shown.remove("log").unwrap(),
            "level = 'debug'\nformat = 'json'".parse::<toml::Table>().unwrap().into()
        );
        assert_eq!(shown, file.parse().unwrap(), "{role}");
    }
}

#[test]
fn an_invalid_configuration_is_refused_with_the_remedy() {
    for (role, file, wrong, remedy) in ROLES {
        let unknown = (&["nothing=1"][..], "unknown field `nothing`");
        for (sets, remedy) in [(&[wrong][..], remedy), unknown, (&["log.level=loud"][..], "expected a level")] {
            let (code, shown, stderr) = check(role, file, sets);
            assert_eq!((code, shown.as_str()), (Some(78), ""), "{role} {sets:?}: {stderr}");
            assert!(stderr.contains(remedy), "{role} {sets:?}: {stderr}");
        }
    }
}

#[test]
fn files_and_addresses_in_the_configuration_are_checked() {
    let folder = tempfile::tempdir().unwrap();
    let ca = Ca::init(folder.path(), "test").unwrap();
    for (role, name) in [("node", "n1"), ("node", "n2"), ("router", "r1"), ("router", "r2")] {
        ca.issue_to(folder.path(), role, name, 1).unwrap();
    }
    let at = folder.path().display();
    let identity = |cert: &str, key: &str| {
        format!("identity={{ cert = '{at}/{cert}.pem', key = '{at}/{key}.key', ca = '{at}/ca.pem' }}")
    };
    let node = format!(
        "name = 'n1'\n{}\ndisk = {{ path = '{at}/disk', size = '16MiB' }}\n\
         object = {{ url = 'file://{at}/bucket', size = '1GiB' }}",
        identity("node-n1", "node-n1")
    );
    let router = format!("name = 'r1'\nmetadata = ['127.0.0.1:7400']\n{}", identity("router-r1", "router-r1"));
    for (role, file) in [("node", &node), ("router", &router)] {
        let (code, _, stderr) = check(role, file, &[]);
        assert_eq!((code, stderr.as_str()), (Some(0), ""), "{role}");
    }

    let of_node = [
        (identity("nobody", "node-n1"), "nobody.pem: check that it exists"),
        (identity("node-n1", "node-n2"), "do not fit together"),
        (identity("router-r1", "router-r1"), "is for router 'r1', but this is node 'n1'"),
        ("name=n2".to_owned(), "is for node 'n1', but this is node 'n2'"),
        ("host_memory=1000TiB".to_owned(), " GiB: leave some for the engines"),
        ("host_memory=0B".to_owned(), "host_memory is 0B: expected at least 2MiB"),
        ("contract_memory=1MiB".to_owned(), "contract_memory is 1MiB: expected at least 2MiB"),
        ("disk.size=1MiB".to_owned(), "expected 4 to 65536 segments"),
        ("object.url=ftp://x".to_owned(), "expected s3://"),
        ("object.size=127MiB".to_owned(), "at least 128MiB"),
        ("resp={ listen = '127.0.0.1:6379', memory = '1MiB' }".to_owned(), "at least 4MiB"),
        ("resp={ listen = '127.0.0.1:6379', memory = '64MiB', part = '64MiB' }".to_owned(), "at least 256MiB"),
        ("resp.listen=0.0.0.0:6379".to_owned(), "set resp.tls and resp.users"),
        ("at_rest.key_file=/nowhere/master.key".to_owned(), "cannot read the master key"),
    ];
    let of_router = [
        (identity("node-n1", "node-n1"), "is for node 'n1', but this is router 'r1'"),
        ("name=r2".to_owned(), "is for router 'r1', but this is router 'r2'"),
        ("endpoints=[{ id = 'a', url = 'foo' }]".to_owned(), "expected http://host:port"),
        ("endpoints=[{ id = 'a', url = 'https://e:1' }]".to_owned(), "expected engine_tls.ca"),
        ("models=[{ name = 'm', folder = '/nowhere' }]".to_owned(), "the files of model 'm' cannot be used"),
        ("keys.file=/nowhere/keys.toml".to_owned(), "cannot read the file of API keys"),
        ("health.path=x".to_owned(), "health.path 'x' is not a path"),
    ];
    let of_node = of_node.map(|(set, remedy)| ("node", &node, set, remedy));
    let of_router = of_router.map(|(set, remedy)| ("router", &router, set, remedy));
    for (role, file, set, remedy) in of_node.into_iter().chain(of_router) {
        let (code, shown, stderr) = check(role, file, &[set.as_str()]);
        assert_eq!((code, shown.as_str()), (Some(78), ""), "{role} {set}: {stderr}");
        assert!(stderr.contains(remedy), "{role} {set}: {stderr}");
    }
    assert!(!folder.path().join("disk").exists() && !folder.path().join("bucket").exists(), "nothing is created");
}
