//! Parses and matches *sinks*: permissions of tenants on the subjects of other tenants. They have the syntax of
//! `broker_cross_tenant_sinks` in Cresco, Glocal's predecessor.
//!
//! A sink is `src->dst[:write|read|any]`. `src` is a pattern for tenant ids, `dst` one for destination names. In both,
//! `*` stands for any characters, also dots, and `?` for exactly one. Example: `*->T.billing.*:write` lets every tenant
//! write to the tenant `billing`.

use std::fmt;
use std::str::Chars;

use crate::limits::SINK_BYTES_MAX;

/// One sink: a permission for some tenants to read or write certain subjects of other tenants.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Sink {
    source: Box<str>,
    destination: Box<str>,
    access: Access,
}

/// Access that a sink gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Access {
    Write,
    Read,
    Any,
}

impl Access {
    const ALL: [Self; 3] = [Self::Write, Self::Read, Self::Any];

    const fn as_str(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::Read => "read",
            Self::Any => "any",
        }
    }
}

/// Reason for which a text is not a sink. The messages never quote the input; the caller escapes and adds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum SinkError {
    /// The text is longer than [`SINK_BYTES_MAX`].
    #[error("is longer than {SINK_BYTES_MAX} bytes")]
    TooLong,
    /// There is no `->`.
    #[error("has no '->': a sink is <tenant>-><destination>[:write|read|any]")]
    NoArrow,
    /// There is no tenant before the arrow.
    #[error("has no tenant before '->'; '*' stands for every tenant")]
    NoSource,
    /// There is no destination after the arrow.
    #[error("has no destination after '->'")]
    NoDestination,
    /// The text before the arrow matches no tenant id.
    #[error(
        "has a character before '->' that no tenant id has; patterns consist of letters, digits, '_', '-', '*' and '?'"
    )]
    BadSource,
    /// The destination contains a space or a control character.
    #[error("has a space or control character in its destination, which no name has")]
    BadDestination,
    /// The destination contains `>`.
    #[error("has '>' in its destination; write '*', which stands for any characters, also dots")]
    Tail,
    /// The word after the last colon is not a valid access.
    #[error("does not end in ':write', ':read' or ':any' after its last colon")]
    UnknownAccess,
}

impl Sink {
    /// Parses one entry. White space around its parts is ignored.
    ///
    /// # Errors
    /// The first error in the entry.
    pub fn parse(text: &str) -> Result<Self, SinkError> {
        if text.len() > SINK_BYTES_MAX {
            return Err(SinkError::TooLong);
        }
        let (source, rest) = text.split_once("->").ok_or(SinkError::NoArrow)?;
        let (destination, access) = match rest.rsplit_once(':') {
            None => (rest, Access::Write),
            Some((destination, word)) => {
                let access = Access::ALL.into_iter().find(|access| word.trim().eq_ignore_ascii_case(access.as_str()));
                (destination, access.ok_or(SinkError::UnknownAccess)?)
            }
        };
        let source = source.trim();
        let destination = destination.trim();
        let is_pattern_character = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '*' | '?');
        if source.is_empty() {
            Err(SinkError::NoSource)
        } else if destination.is_empty() {
            Err(SinkError::NoDestination)
        } else if !source.chars().all(is_pattern_character) {
            Err(SinkError::BadSource)
        } else if destination.contains('>') {
            Err(SinkError::Tail)
        } else if destination.contains(|c: char| c.is_whitespace() || c.is_control()) {
            Err(SinkError::BadDestination)
        } else {
            Ok(Self { source: source.into(), destination: destination.into(), access })
        }
    }

    /// Returns the pattern for the tenants that have the permission.
    pub const fn source(&self) -> &str {
        &self.source
    }

    /// Returns true if clients of `tenant` have this permission: to write if `write` is true, otherwise to read.
    #[must_use]
    pub fn allows(&self, tenant: &str, write: bool) -> bool {
        let is_allowed = match self.access {
            Access::Write => write,
            Access::Read => !write,
            Access::Any => true,
        };
        is_allowed && glob_matches(&self.source, tenant, |_| true)
    }

    /// Returns true if the permission includes the published subject `text`.
    #[must_use]
    pub fn matches(&self, text: &str) -> bool {
        glob_matches(&self.destination, text, |_| true)
    }

    /// Returns true if the permission includes every subject that `filter` matches. The check is conservative: it has
    /// false negatives, but no false positives.
    ///
    /// A wildcard of a filter stands for any characters, so only a `*` of the destination may cover it.
    #[must_use]
    pub fn covers(&self, filter: &str) -> bool {
        glob_matches(&self.destination, filter, |c| c != '*' && c != '>')
    }
}

impl fmt::Display for Sink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}->{}:{}", self.source, self.destination, self.access.as_str())
    }
}

/// Returns true if `pattern` matches the whole text. `?` matches only characters for which `is_literal` returns true.
///
/// After a mismatch, the search backtracks only to the last `*`, which consumes one more character. Earlier wildcards
/// need not change, because the last one can consume all characters that they would. So the work is at most the product
/// of both lengths.
fn glob_matches(pattern: &str, text: &str, is_literal: impl Fn(char) -> bool) -> bool {
    let mut pattern = pattern.chars();
    let mut text = text.chars();
    // Pattern after its last `*`, and the text that follows the characters of this `*`.
    let mut backtrack: Option<(Chars<'_>, Chars<'_>)> = None;
    loop {
        let unconsumed = text.clone();
        match (pattern.next(), text.next()) {
            (None, None) => return true,
            // At first, a `*` consumes nothing.
            (Some('*'), _) => {
                backtrack = Some((pattern.clone(), unconsumed.clone()));
                text = unconsumed;
            }
            // The text is too short, and extending a `*` would only leave less of it.
            (Some(_), None) => return false,
            (Some(expected), Some(found)) if expected == found || (expected == '?' && is_literal(found)) => {}
            (_, Some(_)) => {
                let Some((pattern_after_star, text_after_star)) = &mut backtrack else { return false };
                text_after_star.next();
                pattern = pattern_after_star.clone();
                text = text_after_star.clone();
            }
        }
    }
}

#[cfg(test)]
mod tests;
