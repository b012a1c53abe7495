//! Progress of a replay, as a bar in a terminal.

use std::sync::Arc;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::OnProgress;

/// A progress bar on standard error, if that is a terminal.
pub(crate) fn progress_bar(total: u64, message: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg:<24} {wide_bar} {pos}/{len} {elapsed}{prefix}");
    let bar = ProgressBar::with_draw_target(Some(total), ProgressDrawTarget::stderr());
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar.set_message(message);
    bar
}

/// Returns a callback that updates `bar` during a replay. Failures are shown as they happen.
pub(crate) fn on_bar(bar: &ProgressBar) -> OnProgress {
    let bar = bar.clone();
    Arc::new(move |progress| {
        bar.set_position(progress.done as u64);
        if progress.failed > 0 {
            bar.set_prefix(format!("  {} failed", progress.failed));
        }
    })
}
