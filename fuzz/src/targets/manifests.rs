//! A user's Kubernetes manifests: they are refused, or what `weft inject` makes of them is not changed by a second run.

use weft_kubernetes::Injection;
use weft_kubernetes::inject::manifests;

pub(super) fn check(input: &str) {
    let injection = Injection {
        image: "weft:1".to_owned(),
        pull_secrets: vec!["registry".to_owned()],
        claim: "weft-socket".to_owned(),
        settings: Default::default(),
        drain_seconds: 120,
    };
    let Ok(first) = manifests(&injection, input) else { return };
    let second = manifests(&injection, &first.manifests).expect("its own output is YAML");
    assert_eq!(second.manifests, first.manifests);
}
