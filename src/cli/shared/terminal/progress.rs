//! The progress bar of a long transfer.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

/// Interval at which the bar is redrawn.
const REDRAW_INTERVAL: Duration = Duration::from_millis(250);

/// Returns a display of transferred bytes. It is drawn only if standard error is a terminal, and erased when it is
/// dropped.
pub(crate) fn progress(total_bytes: Option<u64>) -> ProgressBar {
    let (bar, template) = match total_bytes {
        Some(total) => {
            (ProgressBar::new(total), "{bar:30.cyan} {bytes} of {total_bytes}  {bytes_per_sec}  {eta} left  {msg}")
        }
        None => (ProgressBar::no_length(), "{spinner:.cyan} {bytes}  {bytes_per_sec}  {msg}"),
    };
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar = bar.with_style(style).with_finish(ProgressFinish::AndClear);
    // Redraw on a timer, so that the displayed rate falls while the transfer is stalled.
    bar.enable_steady_tick(REDRAW_INTERVAL);
    bar
}
