//! Generates `docs/config.md` from the doc comments of the configuration structs, so that it is never out of date.
//!
//! After a change: `WRITE_CONFIG_DOCS=1 cargo test -p weft-tidy config_docs`.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;

/// Subcommands, and the files with their configuration structs.
const ROLES: &[(&str, &[&str])] = &[
    ("metadata", &["service/src/config.rs", "metadata/src/config.rs"]),
    (
        "node",
        &[
            "service/src/config.rs",
            "node/src/config.rs",
            "node/src/object/config.rs",
            "node/src/resp/config.rs",
            "transport/rdma/src/config.rs",
        ],
    ),
    (
        "router",
        &[
            "service/src/config.rs",
            "router/src/config.rs",
            "router/src/config/limits.rs",
            "router/src/callers/config.rs",
            "router/src/admission/config.rs",
            "router/src/ext_proc/config.rs",
            "router/engines/src/discovery/config.rs",
            "router/engines/src/kv_events/config.rs",
            "router/engines/src/tls.rs",
            "router/src/accounting/config.rs",
            "router/src/traces/config.rs",
            "router/policy/src/estimate/rate.rs",
        ],
    ),
    ("engine-sim", &["lab/engine-sim/src/config.rs", "lab/engine-sim/src/speeds.rs"]),
];

const HEAD: &str = "# Configuration\n\n\
    A TOML file (`--config`), then `WEFT_*` environment, then `--set key=value`; the later wins. `raft.heartbeat` in the file's\n\
    words is `WEFT_RAFT__HEARTBEAT` in the environment and `--set raft.heartbeat=…` on the command line. Unknown keys are refused,\n\
    except the variables that Kubernetes adds for a Service, such as `WEFT_ROUTER_PORT=tcp://10.96.3.7:8080`: they are no settings.\n\
    Sizes and durations have units: `64GiB`, `250ms`. A size may also be written as in Kubernetes (`64Gi`, `500M`) or\n\
    Docker (`64g`), with a fraction, or as a plain number of bytes. Every role also has `[log]` with `level` (a filter such as\n\
    `info,weft_node=debug`; default `info,openraft=off,object_store=warn`) and `format` (`text` or `json`).\n\n\
    Complete files of metadata, node and router are in [deploy/systemd](../deploy/systemd/README.md); `make up` writes its\n\
    own to `run/config`.\n\n\
    `weft config check node`, with the `--config` and `--set` of `weft node`, says what is wrong with them, or shows all that is\n\
    set; what it does not show has its default. It starts nothing. Exit code 78: the role would not start with them.\n\n\
    This page is made from the code; `tests/tidy/tests/tidy/config_docs.rs` says how.\n";

#[derive(Debug)]
struct Field {
    name: String,
    kind: String,
    doc: String,
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a switch for the developer, not configuration")]
fn config_docs_match_the_code() {
    let mut text = HEAD.to_owned();
    for (role, files) in ROLES {
        let source: String =
            files.iter().map(|file| fs::read_to_string(weft_tidy::root().join(file)).unwrap()).collect();
        let structs = structs(&source);
        assert!(structs.contains_key("Config"), "{files:?} define no struct Config");
        write!(text, "\n## weft {role}\n").unwrap();
        section(&mut text, &structs, "Config", "");
    }
    let path = weft_tidy::root().join("docs/config.md");
    if std::env::var("WRITE_CONFIG_DOCS").is_ok() {
        fs::write(&path, &text).unwrap();
    }
    let written = fs::read_to_string(&path).unwrap_or_default();
    assert!(written == text, "docs/config.md is behind the code: see the top of this test");
}

/// Writes the table of a struct, then those of its nested structs.
fn section(text: &mut String, structs: &BTreeMap<String, Vec<Field>>, name: &str, prefix: &str) {
    let heading = if prefix.is_empty() { String::new() } else { format!("\n### `{prefix}`\n") };
    write!(text, "{heading}\n| key | meaning |\n|---|---|\n").unwrap();
    let inner = |field: &Field| {
        let bare = field.kind.trim_start_matches("Vec<").trim_start_matches("Option<").trim_end_matches('>');
        structs.contains_key(bare).then(|| bare.to_owned())
    };
    for Field { name, doc, .. } in &structs[name] {
        writeln!(text, "| `{name}` | {doc} |").unwrap();
    }
    for field in &structs[name] {
        if let Some(inner) = inner(field) {
            let list = if field.kind.starts_with("Vec") { "[]" } else { "" };
            let dot = if prefix.is_empty() { "" } else { "." };
            section(text, structs, &inner, &format!("{prefix}{dot}{}{list}", field.name));
        }
    }
}

/// Parses public structs with their public fields and doc comments. Fields that serde skips are left out, since they
/// are no settings.
fn structs(source: &str) -> BTreeMap<String, Vec<Field>> {
    let mut structs = BTreeMap::new();
    let mut current: Option<(String, Vec<Field>)> = None;
    let mut doc = String::new();
    let mut is_skipped = false;
    for line in source.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix("pub struct ").and_then(|rest| rest.strip_suffix(" {")) {
            current = Some((name.to_owned(), Vec::new()));
            doc.clear();
        } else if let Some(text) = line.strip_prefix("///") {
            doc.push_str(text);
        } else if line == "#[serde(skip)]" || line.starts_with("#[serde(skip,") {
            is_skipped = true;
        } else if line == "}" {
            structs.extend(current.take());
        } else if let Some((name, kind)) = line.strip_prefix("pub ").and_then(|rest| rest.split_once(": "))
            && let Some((_, fields)) = &mut current
        {
            let doc = std::mem::take(&mut doc).trim().replace('|', "\\|");
            assert!(!doc.is_empty(), "{name} has no doc");
            if !std::mem::take(&mut is_skipped) {
                fields.push(Field { name: name.to_owned(), kind: kind.trim_end_matches(',').to_owned(), doc });
            }
        }
    }
    structs
}
