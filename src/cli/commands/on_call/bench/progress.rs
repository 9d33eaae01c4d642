//! Shows the progress of `glocal bench` on standard error: a bar on a terminal, or a line every second with
//! `--progress`.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

use crate::shared::terminal::output::{note, stderr_is_terminal};

/// Interval between two lines of progress.
const LINE_INTERVAL: Duration = Duration::from_secs(1);
/// Resolution of the bar. Progress is scaled to this length, because the total differs between the phases of a run.
const BAR_STEPS: u64 = 1000;

/// Display of progress.
pub(crate) enum Progress {
    /// Shows nothing.
    Silent,
    /// A bar on a terminal.
    Bar(ProgressBar),
    /// Prints lines. Holds the time at which the next line is due.
    Lines(Instant),
}

impl Progress {
    /// Shows a bar if standard error is a terminal. Otherwise prints lines if `asked` is true.
    pub(crate) fn start(asked: bool) -> Self {
        if stderr_is_terminal() {
            let bar = ProgressBar::new(BAR_STEPS);
            let style = ProgressStyle::with_template("{bar:30.cyan} {elapsed:>4}  {msg}");
            Self::Bar(bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar())))
        } else if asked {
            Self::Lines(Instant::now())
        } else {
            Self::Silent
        }
    }

    /// Returns the callback to which the load generator reports its progress.
    pub(crate) fn callback(&mut self) -> impl FnMut(&str, u64, u64) {
        |text, done, all| self.show(text, done, all)
    }

    /// Shows that `done` of `all` items are complete. `text` describes the items.
    fn show(&mut self, text: &str, done: u64, all: u64) {
        match self {
            Self::Silent => {}
            Self::Bar(bar) => {
                bar.set_position(done.saturating_mul(BAR_STEPS) / all.max(1));
                bar.set_message(text.to_owned());
            }
            Self::Lines(next) if *next <= Instant::now() => {
                *next = Instant::now() + LINE_INTERVAL;
                note(&format!("{text}: {done} of {all}"));
            }
            Self::Lines(_) => {}
        }
    }

    /// Removes the bar.
    pub(crate) fn end(&self) {
        if let Self::Bar(bar) = self {
            bar.finish_and_clear();
        }
    }
}
