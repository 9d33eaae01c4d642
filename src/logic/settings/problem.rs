//! Errors in a settings file, each with its location and key.

use std::fmt;
use std::path::{Path, PathBuf};

use glocal_core::format::{NewerFormat, UPGRADE_HINT};

/// Source of a value. Errors are sorted in this order: lines of the file, environment variables, overrides.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Location {
    /// A line of the file. Line 0 means the whole file.
    File {
        /// Path of the file, as the user gave it.
        file: PathBuf,
        /// Line number from 1, or 0.
        line: usize,
    },
    /// An environment variable with this name.
    Variable(String),
    /// A `-D` override of this key.
    Override(String),
}

impl Location {
    /// Returns the location of the whole file.
    #[must_use]
    pub fn file(file: &Path) -> Self {
        Self::line(file, 0)
    }

    /// Returns the location of a line of the file.
    #[must_use]
    pub fn line(file: &Path, line: usize) -> Self {
        Self::File { file: file.to_owned(), line }
    }

    /// Returns the line number, if there is one.
    pub const fn line_number(&self) -> Option<usize> {
        match self {
            Self::File { line, .. } if *line > 0 => Some(*line),
            _ => None,
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { file, line: 0 } => write!(f, "{}", file.display()),
            Self::File { file, line } => write!(f, "{}:{line}", file.display()),
            Self::Variable(name) => write!(f, "environment {}", name.escape_debug()),
            Self::Override(name) => write!(f, "-D {}", name.escape_debug()),
        }
    }
}

/// Message about one key, shown as `file:line: key: message`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// Source of the value.
    pub location: Location,
    /// Path of the key, such as `edges[0].peer`; empty for the whole file.
    pub path: String,
    /// Text of the message, without secrets.
    pub message: String,
    /// True if the file has a newer format. The message then continues a sentence that begins with the file name.
    is_newer_format: bool,
    /// True if the value is valid, but this release does not implement it.
    is_unsupported: bool,
}

impl Problem {
    /// Creates a message.
    #[must_use]
    pub fn new(location: Location, path: impl Into<String>, message: impl Into<String>) -> Self {
        Self { location, path: path.into(), message: message.into(), is_newer_format: false, is_unsupported: false }
    }

    /// Marks the problem as a value that is valid, but that this release does not implement.
    #[must_use]
    pub fn unsupported(self) -> Self {
        Self { is_unsupported: true, ..self }
    }

    /// Returns true if the problem is marked by [`Self::unsupported`].
    pub const fn is_unsupported(&self) -> bool {
        self.is_unsupported
    }

    /// Creates the refusal of a file that a later release wrote.
    pub(crate) fn newer_format(file: &Path, newer: NewerFormat) -> Self {
        Self { is_newer_format: true, ..Self::new(Location::file(file), "", format!("{newer}; {UPGRADE_HINT}")) }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The location of an override already shows its key.
        let location_shows_key = matches!(&self.location, Location::Override(name) if *name == self.path);
        if self.is_newer_format {
            write!(f, "{} {}", self.location, self.message)
        } else if self.path.is_empty() || location_shows_key {
            write!(f, "{}: {}", self.location, self.message)
        } else {
            write!(f, "{}: {}: {}", self.location, self.path, self.message)
        }
    }
}

/// All errors of one configuration, in the order of the file; never empty. Displays one error per line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigErrors {
    problems: Vec<Problem>,
}

impl ConfigErrors {
    /// Creates a list with one error.
    #[must_use]
    pub fn one(problem: Problem) -> Self {
        Self { problems: vec![problem] }
    }

    /// Sorts the errors and removes duplicates.
    #[must_use]
    pub fn sorted(mut problems: Vec<Problem>) -> Self {
        problems.sort();
        problems.dedup();
        Self { problems }
    }

    /// Returns true if a later release wrote the file.
    pub fn is_newer_format(&self) -> bool {
        self.problems.iter().any(|problem| problem.is_newer_format)
    }

    /// Returns the errors.
    pub fn problems(&self) -> &[Problem] {
        &self.problems
    }
}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.problems.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            write!(f, "{problem}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigErrors {}
