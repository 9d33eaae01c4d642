//! Progress on standard error: a bar on a terminal, or a line every second with `--progress`.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

use crate::shared::terminal::output::{note, stderr_is_terminal};

/// Time between two lines.
const EVERY: Duration = Duration::from_secs(1);

/// Display of progress.
pub(crate) enum Progress {
    /// Shows nothing.
    Silent,
    /// A bar on a terminal.
    Bar(ProgressBar),
    /// Lines, with the time of the next one.
    Lines(Instant),
}

impl Progress {
    /// Shows a bar on a terminal, and lines elsewhere if `asked`.
    pub(crate) fn start(asked: bool) -> Self {
        if stderr_is_terminal() {
            let bar = ProgressBar::new(1000);
            let style = ProgressStyle::with_template("{bar:30.cyan} {elapsed:>4}  {msg}");
            Self::Bar(bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar())))
        } else if asked {
            Self::Lines(Instant::now())
        } else {
            Self::Silent
        }
    }

    /// Returns the callback that the load reports to.
    pub(crate) fn callback(&mut self) -> impl FnMut(&str, u64, u64) {
        |text, done, all| self.show(text, done, all)
    }

    /// Shows that `done` of `all` things are done; `text` names them.
    fn show(&mut self, text: &str, done: u64, all: u64) {
        match self {
            Self::Silent => {}
            Self::Bar(bar) => {
                bar.set_position(done.saturating_mul(1000) / all.max(1));
                bar.set_message(text.to_owned());
            }
            Self::Lines(next) if *next <= Instant::now() => {
                *next = Instant::now() + EVERY;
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
