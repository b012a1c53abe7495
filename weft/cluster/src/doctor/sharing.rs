//! Checks what verification has found, and whether models with different names could share their blocks.

use super::finding::{Finding, State};
use crate::identities::IdentitySummary;

pub(super) fn check(identities: &IdentitySummary) -> Vec<Finding> {
    let mut findings = vec![Finding::ok("verification", "no node reports an engine that has found wrong blocks").unless(
        State::Broken,
        &identities.mismatch_lines(),
        "wrong blocks are replaced by themselves. Check the devices of an engine that is at fault, and then restart it: \
         docs/runbooks/WeftVerificationFailed.md",
    )];
    let past = identities.past_fault_lines();
    if !past.is_empty() {
        let remedy = "check the devices that it has run on. This is shown for a week";
        findings.push(Finding::poor("faulty engines", past.join("; "), remedy));
    }
    for models in &identities.equal_models {
        let names: Vec<_> = models.iter().map(String::as_str).collect();
        let seen = format!("{} have equal weights, but share no blocks", names.join(", "));
        let remedy = format!(
            r#"if they may, give all their engines the same `model` in weft's settings: "model": {}"#,
            serde_json::json!(names[0])
        );
        findings.push(Finding::poor("equal models", seen, remedy));
    }
    findings
}
