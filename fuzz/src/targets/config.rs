//! Configuration files of every role: each is refused with a reason, or accepted.

pub(super) fn check(text: &str) {
    let reasons = [
        toml::from_str::<weft_router::Config>(text).err(),
        toml::from_str::<weft_node::Config>(text).err(),
        toml::from_str::<weft_metadata::Config>(text).err(),
    ];
    for reason in reasons.into_iter().flatten() {
        assert!(!reason.to_string().is_empty());
    }
}
