//! An engine's answer, streamed or not, split into pieces of any size: the router finds the prompt's token counts at
//! its end, and masks the salt in errors.

use weft_router::testing::{counted, error_in, masked, without_usage};

/// For answers up to this length, splitting makes no difference to their counts.
const KEPT: usize = 2048;
/// A salt whose occurrences can overlap.
const SALT: &str = "saltsalts";

pub(super) fn check(answer: &[u8]) {
    let whole = counted(std::iter::once(answer));
    let [bytes, some] = [1, 77].map(|length| counted(answer.chunks(length)));
    if answer.len() <= KEPT {
        assert_eq!((bytes, some), (whole, whole));
    }
    assert_eq!(without_usage(answer.chunks(1)), without_usage(std::iter::once(answer)));
    assert!(error_in(answer).is_none_or(|status| (100..1000).contains(&status)));
    let whole = masked(SALT, std::iter::once(answer));
    assert!(whole.len() == answer.len() && !whole.windows(SALT.len()).any(|bytes| bytes == SALT.as_bytes()));
    assert_eq!((masked(SALT, answer.chunks(1)), masked(SALT, answer.chunks(77))), (whole.clone(), whole));
}
