//! Runs half a minute of what `make chaos` does for longer. If network namespaces cannot be created (no root, no
//! nftables), it says so and proves nothing.

use std::path::Path;
use std::time::Duration;

use weft_chaos::fault::Kind;
use weft_chaos::{Storm, possible};

#[tokio::test(flavor = "multi_thread")]
async fn no_check_fails_during_faults() {
    if let Err(why) = possible() {
        weft_service::testing::skipped(format!("{why:#}"));
        return;
    }
    let state = tempfile::tempdir().unwrap();
    let storm = Storm {
        seed: 1,
        span: Duration::from_secs(30),
        kinds: Kind::DRAWN.to_vec(),
        weft: weft_cluster_tests::weft(),
        model: Path::new(env!("CARGO_MANIFEST_DIR")).join("../../weft/assets/sim-8b").canonicalize().unwrap(),
        state: state.path().to_owned(),
    };
    let report = storm.run(|line| eprintln!("{line}")).await.unwrap();
    assert!(report.faults.len() > 2, "{:?}", report.faults);
    assert_eq!(report.verdict.failures, Vec::<String>::new());
    let spoken = &report.verdict.handshakes;
    assert!(spoken[&2] > 0 && spoken[&3] > 0, "two releases ran together: {spoken:?}");
}
