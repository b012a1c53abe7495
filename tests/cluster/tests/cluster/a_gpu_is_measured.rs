//! `weft bench gpu` is refused without a GPU, and says so clearly if it runs with a stand-in. This test measures
//! nothing.

use std::process::Command;

use weft_cluster_tests::weft;
use weft_gpu_driver::stand_in::StandIn;

#[test]
fn the_bench_needs_a_gpu_and_reports_a_stand_in() {
    let bench = || {
        let mut command = Command::new(weft());
        command.args(["bench", "gpu", "--quick", "--json", "--piece", "64KiB", "--arena", "64MiB", "--verify"]);
        command
    };
    // There is no way to hide the system's driver, so on a machine with a GPU this part proves nothing.
    let without = bench().output().unwrap();
    let stderr = String::from_utf8_lossy(&without.stderr).into_owned();
    assert!(without.status.success() || stderr.contains("weft bench gpu needs a GPU"), "{stderr}");

    let stand_in = StandIn::install();
    let with = stand_in.load_into(&mut bench()).output().unwrap();
    assert!(with.status.success(), "{}", String::from_utf8_lossy(&with.stderr));
    let outcome: serde_json::Value = serde_json::from_slice(&with.stdout).unwrap();
    let params = &outcome["params"];
    assert!(params["NO_GPU"].as_str().is_some_and(|label| label.contains("say nothing about any GPU")), "{params}");
    assert_eq!((&params["pinned"], &params["batched_copies"]), (&true.into(), &true.into()));
    let bars = outcome["bars"].as_array().unwrap();
    let ids: Vec<_> = bars.iter().map(|bar| bar["id"].as_str().unwrap()).collect();
    assert_eq!(ids, ["pin", "pin_gpu_memory", "load_64KiB", "store_64KiB"]);
    assert!(bars[..2].iter().all(|bar| bar["value"].as_f64() > Some(0.0)), "{bars:?}");
    assert!(bars[2..].iter().all(|bar| bar["ratio"].as_f64() > Some(0.0)), "{bars:?}");
    // Each block was compared on the device, with as many bytes around it, and in the arena.
    assert_eq!(params["compared_bytes"], 192 << 20);
}
