//! Connects the backup library to the terminal and to external commands, and converts errors between the library and
//! the CLI.

use std::process::Command;

use glocal_backup::{BackupError, Host, Progress};
use indicatif::ProgressBar;

use crate::shared::machine::installation::run_checked;
use crate::shared::terminal::failure::{hint_of, usage, with_hint};
use crate::shared::terminal::output::complain;
use crate::shared::terminal::progress::progress;

pub(super) struct Terminal;

impl Host for Terminal {
    fn warn(&self, text: &str) {
        complain("warning", text);
    }

    fn note(&self, text: &str) {
        complain("note", text);
    }

    fn progress(&self, total_bytes: Option<u64>) -> Box<dyn Progress> {
        Box::new(Bar(progress(total_bytes)))
    }

    fn run(&self, program: &str, arguments: &[&str]) -> Result<(), BackupError> {
        run_checked(Command::new(program).args(arguments)).map_err(|error| to_backup_error(&error))
    }
}

struct Bar(ProgressBar);

impl Progress for Bar {
    fn describe(&self, work: String) {
        self.0.set_message(work);
    }

    fn advance(&self, bytes: u64) {
        self.0.inc(bytes);
    }

    fn hide_during(&self, print: &dyn Fn()) {
        self.0.suspend(print);
    }

    fn clear(&self) {
        self.0.finish_and_clear();
    }
}

/// Converts an error of the library into an error of the CLI, with its hint and its exit code.
pub(super) fn to_cli_error(error: BackupError) -> anyhow::Error {
    match error.hint() {
        Some(hint) if error.is_usage() => usage(error.to_string(), hint),
        Some(hint) => with_hint(error.into(), hint),
        None => error.into(),
    }
}

/// Converts an error of the CLI into an error that the library can return to its caller.
pub(super) fn to_backup_error(error: &anyhow::Error) -> BackupError {
    BackupError::Host { cause: format!("{error:#}"), hint: hint_of(error).map(str::to_owned) }
}
