//! Messages of a gateway about a request and its response: the request is either refused, before any other reply, or
//! routed.

use std::sync::LazyLock;

use weft_router::testing::Picker;

static PICKER: LazyLock<Picker> = LazyLock::new(Picker::start);

pub(super) fn check(said: &[u8]) {
    let (verdicts, refusals) = PICKER.verdicts(said);
    assert!(refusals == 0 || verdicts == 1, "{refusals} of {verdicts}");
}
