//! Encodes the *note* with which `glocal forward` reports to the store of its stream why it is blocked.
//!
//! A note is a header of a pull request without a reply subject. So it needs only the permission to pull. It has no
//! free text, because a database's error message can quote a row.

use std::fmt;

/// Header with a [`Note`]. Any other value, such as [`NO_NOTE`], withdraws the previous note.
pub const NOTE_HEADER: &str = "Glocal-Forward-Note";
/// Value of [`NOTE_HEADER`] from a forward that is not blocked.
pub const NO_NOTE: &str = "none";
/// Time after which a store discards a note that was not renewed, in milliseconds.
pub const NOTE_LIFETIME_MS: u64 = 60_000;
/// Key in the metadata of each consumer that a forward has created. Its value identifies the receiver's fabric.
pub const ROOT_KEY: &str = "forward_root";

/// Reason why a forward is blocked. Its text form is the cause and the optional SQLSTATE, such as `login 28P01`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Note {
    /// Kind of failure.
    pub cause: Cause,
    /// Error code, if a database has responded.
    pub sqlstate: Option<Sqlstate>,
}

/// Kind of failure at the receiver of a forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// There is no connection, or no response.
    Unreachable,
    /// The database refuses the login.
    Login,
    /// The receiver is full, locked, read-only or overloaded.
    Unwritable,
    /// The table is missing or unsuitable, or the role lacks a privilege.
    Table,
    /// The receiver refuses messages, and may accept others.
    Refused,
    /// The store refuses the forward's own requests, for example for a message whose subject it may not read.
    Unreadable,
}

/// Error code of SQL: five digits or capital letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sqlstate([u8; 5]);

impl Note {
    /// Parses the value of [`NOTE_HEADER`].
    #[must_use]
    pub fn parse(value: &[u8]) -> Option<Self> {
        let mut words = std::str::from_utf8(value).ok()?.split(' ');
        let code = words.next()?;
        let cause = Cause::ALL.into_iter().find(|cause| cause.code() == code)?;
        Some(Self { cause, sqlstate: words.next().and_then(Sqlstate::parse) })
    }
}

impl From<Cause> for Note {
    fn from(cause: Cause) -> Self {
        Self { cause, sqlstate: None }
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.cause.code())?;
        if let Some(sqlstate) = self.sqlstate {
            write!(f, " {sqlstate}")?;
        }
        Ok(())
    }
}

impl Cause {
    const ALL: [Self; 6] =
        [Self::Unreachable, Self::Login, Self::Unwritable, Self::Table, Self::Refused, Self::Unreadable];

    const fn code(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Login => "login",
            Self::Unwritable => "unwritable",
            Self::Table => "table",
            Self::Refused => "refused",
            Self::Unreadable => "unreadable",
        }
    }
}

impl Sqlstate {
    /// Parses an error code. Returns `None` unless the text has exactly five digits or capital letters.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let bytes: [u8; 5] = text.as_bytes().try_into().ok()?;
        let is_valid = bytes.iter().all(|byte| byte.is_ascii_digit() || byte.is_ascii_uppercase());
        if is_valid { Some(Self(bytes)) } else { None }
    }
}

impl fmt::Display for Sqlstate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.0))
    }
}
