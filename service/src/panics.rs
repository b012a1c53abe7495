//! What a panic does. It ends the process, so that a supervisor starts a clean one: otherwise, the remaining tasks of a
//! daemon would go on serving from an inconsistent state.
//!
//! [`contained`] work is the exception: libraries that read what clients or third parties wrote, and leave no state
//! half changed. If a bug there ended the process, a single client could end the requests of all others, again and
//! again.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind, set_hook, take_hook};
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use parking_lot::Mutex;

/// Beginning of the names of the threads on which `fastokens` encodes parts of long texts. It raises their panics again
/// on the thread that called it. For a few models, it also uses the threads of `rayon`, which have no names: a panic
/// there still ends the process.
const HELPERS: &str = "fastokens-";

/// Where contained work panicked last. A panic hook belongs to the whole process, and so does what it finds.
static PLACE: Mutex<String> = Mutex::new(String::new());

/// Number of threads that are running contained work. While there are none, nobody contains the panic of a helper.
static CONTAINED: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// Whether this thread is running contained work.
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// Contained work panicked. The message of the panic is left out, since it may quote a client's text.
#[derive(Debug, thiserror::Error)]
#[error("panicked at {place}")]
pub struct Panicked {
    place: String,
}

/// Runs work whose panic does not end the process. Whatever the work changes that outlives it must be whole at each
/// point where it can panic.
///
/// # Errors
/// If it panicked.
pub fn contained<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    static IS_QUIET: Once = Once::new();
    IS_QUIET.call_once(|| {
        let report = take_hook();
        set_hook(Box::new(move |panic| {
            if !note_if_contained(panic) {
                report(panic);
            }
        }));
    });
    let outside = IS_CONTAINED.replace(true);
    CONTAINED.fetch_add(1, Ordering::Relaxed);
    let done = catch_unwind(AssertUnwindSafe(work));
    CONTAINED.fetch_sub(1, Ordering::Relaxed);
    IS_CONTAINED.set(outside);
    done.map_err(|_| Panicked { place: PLACE.lock().clone() })
}

/// Whether a panic is one of contained work, whose caller reports it.
fn note_if_contained(panic: &PanicHookInfo<'_>) -> bool {
    let is_helper = || thread::current().name().is_some_and(|name| name.starts_with(HELPERS));
    let is_contained = IS_CONTAINED.get() || CONTAINED.load(Ordering::Relaxed) > 0 && is_helper();
    if is_contained {
        *PLACE.lock() = panic.location().map(ToString::to_string).unwrap_or_default();
    }
    is_contained
}

/// Makes any panic abort the process, except in contained work.
pub(crate) fn abort_on_panic(role: &'static str) {
    let report = take_hook();
    set_hook(Box::new(move |panic| {
        if note_if_contained(panic) {
            return;
        }
        report(panic);
        eprintln!(
            "weft {role} {version} met a bug and stops, so that it does not serve from a broken state.\n\
             Nothing acknowledged is lost: restart it. Please report the lines above with the version.",
            version = weft_version::described(),
        );
        std::process::abort();
    }));
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::panic::resume_unwind;
    use std::process::Command;

    use rustix::process::Signal;

    use super::*;

    #[test]
    fn a_panic_ends_the_process_unless_it_is_contained() {
        for test in ["panics::tests::a_process_that_panics", "panics::tests::a_process_whose_helper_panics"] {
            let mut process = Command::new(std::env::current_exe().unwrap());
            let ended = process.args(["--exact", test, "--ignored", "--nocapture"]).output().unwrap();
            let said = String::from_utf8(ended.stderr).unwrap();
            assert_eq!(ended.status.signal(), Some(Signal::ABORT.as_raw()), "{said}");
            assert!(said.contains("not contained") && !said.contains("a client's text"), "{said}");
        }
    }

    fn on_a_helper(work: fn()) {
        let helper = thread::Builder::new().name(format!("{HELPERS}0")).spawn(work).unwrap();
        helper.join().unwrap_or_else(|panic| resume_unwind(panic));
    }

    #[test]
    #[ignore = "run as a process of its own by a_panic_ends_the_process_unless_it_is_contained"]
    fn a_process_that_panics() {
        fn bug() {
            panic!("cannot read a client's text");
        }
        let in_a_command = contained(bug);
        abort_on_panic("test");
        for panicked in [in_a_command, contained(bug), contained(|| on_a_helper(bug))] {
            let panicked = panicked.unwrap_err().to_string();
            assert!(panicked.contains("panics.rs:"), "{panicked}");
        }
        panic!("not contained");
    }

    #[test]
    #[ignore = "run as a process of its own by a_panic_ends_the_process_unless_it_is_contained"]
    fn a_process_whose_helper_panics() {
        abort_on_panic("test");
        on_a_helper(|| panic!("not contained"));
    }
}
