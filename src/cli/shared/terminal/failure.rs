//! Errors of commands: one line, a hint and an exit code.

use std::error::Error;
use std::fmt;
use std::path::PathBuf;
use std::process::ExitCode;

use glocal_client::RequestError;

/// Exit code of a command that was refused or has failed.
const EXIT_FAILURE: u8 = 1;

/// Exit code for wrong usage.
const EXIT_USAGE: u8 = 2;

/// An error with a hint for the user and an exit code.
#[derive(Debug)]
pub(crate) struct Failure {
    message: String,
    hint: Option<String>,
    code: u8,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Error for Failure {}

/// Returns an error for wrong usage that was found after parsing; exit code 2.
pub(crate) fn usage(message: impl Into<String>, hint: impl Into<String>) -> anyhow::Error {
    Failure { message: message.into(), hint: Some(hint.into()), code: EXIT_USAGE }.into()
}

/// Parses the path of a new file or directory. Shells replace `~` only at the start of a word, so not in
/// `--out=~/mesh`.
///
/// # Errors
/// An error if the path begins with `~`.
pub(crate) fn new_path(text: &str) -> Result<PathBuf, String> {
    if text.starts_with('~') {
        return Err("begins with '~', which your shell has not expanded: write the full path".to_owned());
    }
    Ok(text.into())
}

/// Adds a hint to an error.
pub(crate) trait WithHint<T> {
    /// Turns an error into a [`Failure`] with `hint`.
    fn hint(self, hint: impl Into<String>) -> anyhow::Result<T>;
}

impl<T, E: Into<anyhow::Error>> WithHint<T> for Result<T, E> {
    fn hint(self, hint: impl Into<String>) -> anyhow::Result<T> {
        self.map_err(|error| with_hint(error.into(), hint))
    }
}

/// Adds a hint to an error that has none.
pub(crate) fn with_hint(error: anyhow::Error, hint: impl Into<String>) -> anyhow::Error {
    if error.is::<Failure>() || error.is::<super::output::PipeClosed>() {
        return error;
    }
    Failure { message: format!("{error:#}"), hint: Some(hint.into()), code: EXIT_FAILURE }.into()
}

/// Returns the hint of an error, if it has one.
pub(crate) fn hint_of(error: &anyhow::Error) -> Option<&str> {
    error.downcast_ref::<Failure>()?.hint.as_deref()
}

/// Returns true for an error of [`usage`].
pub(crate) fn is_usage(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Failure>().is_some_and(|failure| failure.code == EXIT_USAGE)
}

/// Replaces the hint of an error. `change` receives the current hint, if there is one.
pub(crate) fn rehint(error: anyhow::Error, change: impl FnOnce(Option<String>) -> Option<String>) -> anyhow::Error {
    match error.downcast::<Failure>() {
        Ok(failure) => Failure { hint: change(failure.hint), ..failure }.into(),
        Err(error) => match change(None) {
            Some(hint) => with_hint(error, hint),
            None => error,
        },
    }
}

/// Returns the error for a timeout or a lost connection after a request was sent. The request may still take effect.
pub(crate) fn outcome_unknown(about: &str, cause: impl fmt::Display, hint: &str) -> anyhow::Error {
    with_hint(anyhow::anyhow!("{about}: {cause}; the outcome is unknown"), hint)
}

/// Returns true if a request that failed with this error may have reached its service.
pub(crate) const fn may_have_arrived(error: &RequestError) -> bool {
    matches!(error, RequestError::Timeout | RequestError::Disconnected)
}

/// Prints an error and returns its exit code. A closed standard output is the ordinary end of a pipe, not a failure.
pub(crate) fn report(error: &anyhow::Error) -> ExitCode {
    if error.chain().any(|cause| cause.is::<super::output::PipeClosed>()) {
        return ExitCode::SUCCESS;
    }
    // Each line of the text is a separate error, for example one per problem in a configuration file.
    for line in format!("{error:#}").lines() {
        super::output::complain("error", line);
    }
    if let Some(hint) = hint_of(error) {
        super::output::complain("hint", hint);
    }
    ExitCode::from(error.downcast_ref::<Failure>().map_or(EXIT_FAILURE, |failure| failure.code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_keeps_the_whole_chain_in_one_message() {
        let inner: anyhow::Result<()> = Err(anyhow::anyhow!("no such file").context("cannot read 'x'"));
        let error = inner.hint("create it").unwrap_err();
        let failure = error.downcast_ref::<Failure>().unwrap();
        assert_eq!(failure.message, "cannot read 'x': no such file");
        assert_eq!((failure.hint.as_deref(), failure.code), (Some("create it"), 1));
    }

    #[test]
    fn the_first_hint_and_code_win() {
        let error = Err::<(), _>(usage("wrong", "right")).hint("other").unwrap_err();
        let failure = error.downcast_ref::<Failure>().unwrap();
        assert_eq!((failure.hint.as_deref(), failure.code), (Some("right"), 2));
    }

    #[test]
    fn no_command_makes_a_directory_of_the_name_tilde() {
        assert!(new_path("~/mesh").unwrap_err().contains("write the full path"));
        assert_eq!(new_path("mesh/~"), Ok("mesh/~".into()));
    }
}
