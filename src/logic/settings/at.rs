//! Pairs each value of a settings file with its line and key, so that a failed conversion is reported at the right
//! place.

use std::fmt;

use crate::units::UnitError;
use crate::{Findings, Location, Problem, Raw, RawValue, join};

/// A value with its position in a settings file. Errors in the value are reported at this position.
#[derive(Clone, Debug)]
pub struct At<'a, T = ()> {
    /// The value.
    pub value: T,
    pub(crate) line: usize,
    /// Path of the key, such as `edges[0].peer`.
    pub(crate) path: String,
    /// Environment variable or override that supplied the value, or `None` for the file.
    pub(crate) source: Option<&'a Location>,
    pub(crate) findings: &'a Findings<'a>,
}

/// Reason why a value is refused.
#[derive(Debug)]
pub enum ValueError {
    /// The value has another type, or is out of range.
    Type,
    /// The value has the right type. The reason continues a sentence that begins with the value.
    Value(String),
}

impl From<UnitError> for ValueError {
    fn from(error: UnitError) -> Self {
        match error {
            UnitError::Malformed => Self::Type,
            UnitError::Ambiguous(reason) => Self::Value(reason),
        }
    }
}

impl<'a, T> At<'a, T> {
    /// Returns another value with the same position.
    pub fn with<U>(&self, value: U) -> At<'a, U> {
        At { value, line: self.line, path: self.path.clone(), source: self.source, findings: self.findings }
    }

    /// Returns the findings about the whole file.
    pub const fn findings(&self) -> &'a Findings<'a> {
        self.findings
    }

    /// Returns the line of the file, the variable or the override.
    pub fn location(&self) -> Location {
        self.source.cloned().unwrap_or_else(|| Location::line(self.findings.file(), self.line))
    }

    /// Returns the path of the key, such as `edges[0].peer`. It is empty for the file itself.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns a message with this position.
    pub fn problem(&self, text: impl Into<String>) -> Problem {
        Problem::new(self.location(), self.path.clone(), text)
    }

    /// Reports an error at this position.
    pub fn report(&self, text: impl Into<String>) {
        self.findings.report(self.problem(text));
    }

    /// Reports an error about a key of the table at this position.
    pub fn report_key(&self, key: &str, text: impl Into<String>) {
        At { path: join(&self.path, key), ..self.with(()) }.report(text);
    }

    /// Reports a value that does not fit the declarations of other tables.
    pub fn report_reference(&self, text: impl Into<String>) {
        self.findings.references.borrow_mut().push(self.problem(text));
    }

    /// Adds a warning. The file stays valid.
    pub fn warn(&self, text: impl Into<String>) {
        self.findings.warnings.borrow_mut().push(self.problem(text));
    }

    /// Parses the value. Reports a failure with the text of its error.
    pub fn parse<U, E: fmt::Display>(self, parse: impl FnOnce(&T) -> Result<U, E>) -> Option<At<'a, U>> {
        match parse(&self.value) {
            Ok(value) => Some(self.with(value)),
            Err(error) => {
                self.report(error.to_string());
                None
            }
        }
    }
}

impl<'a> At<'a, &'a RawValue> {
    /// Converts the value. On failure, reports an error in which `wanted` describes the valid values.
    pub fn convert<U>(
        self,
        wanted: &str,
        convert: impl FnOnce(&'a RawValue) -> Result<U, ValueError>,
    ) -> Option<At<'a, U>> {
        self.convert_as(None, wanted, convert)
    }

    /// Like [`Self::convert`], but error messages never show the value. They refer to it as `noun`, such as "the URL".
    pub fn convert_secret<U>(
        self,
        noun: &str,
        wanted: &str,
        convert: impl FnOnce(&'a RawValue) -> Result<U, ValueError>,
    ) -> Option<At<'a, U>> {
        self.convert_as(Some(noun), wanted, convert)
    }

    /// Warns about a quantity whose decimal point could be a thousands separator. This is not an error, because a
    /// broker must still start with its stored files.
    pub fn warn_if_ambiguous_separator(&self) {
        let Some(text) = self.value.text() else { return };
        if let Err(UnitError::Ambiguous(reason)) = crate::units::check_grouping(text) {
            self.warn(format!("\"{}\" counts as a fraction, but {reason}", crate::shown(text)));
        }
    }

    /// Returns the value as a string. Reports an error for any other type.
    pub fn string(self) -> Option<At<'a, String>> {
        self.convert("a string", |value| value.text().map(str::to_owned).ok_or(ValueError::Type))
    }

    /// Returns the entries of a list, each with its own position. Reports an error for any other type.
    pub fn list(self, wanted: &str) -> Option<Vec<Self>> {
        let list = self.convert(wanted, |value| match value {
            RawValue::List(items) => Ok(items),
            _ => Err(ValueError::Type),
        })?;
        let mut items = Vec::with_capacity(list.value.len());
        for (index, Raw { line, value }) in list.value.iter().enumerate() {
            items.push(At { line: *line, path: format!("{}[{index}]", list.path), ..list.with(value) });
        }
        Some(items)
    }

    fn convert_as<U>(
        self,
        secret: Option<&str>,
        wanted: &str,
        convert: impl FnOnce(&'a RawValue) -> Result<U, ValueError>,
    ) -> Option<At<'a, U>> {
        self.parse(|value| {
            convert(value).map_err(|wrong| {
                let found = value.describe(secret.is_some());
                match wrong {
                    ValueError::Type => format!("expected {wanted}, found {found}"),
                    ValueError::Value(reason) => format!("{} {reason}", secret.unwrap_or(&found)),
                }
            })
        })
    }
}
