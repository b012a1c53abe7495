//! `weft doctor` names an engine that has stored wrong KV, also after it has gone.

use std::process::Command;
use std::sync::Arc;

use weft_cluster_tests::{Cluster, await_that, engine, fill, output, prompt, weft};
use weft_node_client::{AttachConfig, Identity, IdentityReport, NodeClient};

#[test]
fn doctor_names_a_faulty_engine_after_it_has_gone() {
    let cluster = Cluster::start(&["--no-engines"]).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let [faulty, a, b] = [(1, "faulty"), (2, "a"), (2, "b")].map(|(node, name)| {
        let report = Arc::<IdentityReport>::default();
        report.identify(Identity { digest: "same".into(), settings: [].into(), may_inherit: true });
        let config = AttachConfig { endpoint: name.parse().unwrap(), ..engine(cluster.socket(node), 4096) };
        (runtime.block_on(NodeClient::attach_as(config, None, Arc::clone(&report))).unwrap(), report)
    });
    let blocks = prompt(0, 2);
    assert_eq!(runtime.block_on(faulty.0.store(&blocks, fill)).stored, 2);
    for (_, report) in [&a, &b] {
        report.report_check(blocks[0], Some("differs"));
    }
    let doctor_says = |start: &str| {
        let mut doctor = Command::new(weft());
        doctor.args(["doctor", "--no-engines", "--state"]).arg(cluster.state());
        let line = || {
            let said = String::from_utf8(output(&mut doctor)?.stdout)?;
            let is_wanted = |line: &&str| line.contains(start) && line.contains("a and b have found KV wrong");
            Ok(said.lines().find(is_wanted).map(str::to_owned))
        };
        await_that(start, line).unwrap()
    };
    assert!(doctor_says("BROKEN   verification").contains("faulty"));
    runtime.block_on(faulty.0.detach());
    let line = doctor_says("faulty engines");
    assert!(line.starts_with("poor") && line.matches("faulty").count() == 2, "{line}");
}
