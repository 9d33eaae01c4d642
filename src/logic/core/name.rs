//! Validated types for names: subjects and their filters, message classes, and the ids of tenants, regions and brokers.
//!
//! Each type has one fallible constructor that parses its text at the boundary. Nothing is validated again after that.
//! Only [`Destination::qualify`] converts a client's text to a destination. A text whose first token is `T` always
//! yields the tenant that it names: only the policy decides whether the caller may use that tenant.

mod destination;
mod filter;
mod host;
mod label;
pub(crate) mod prefix;
mod site;
pub(crate) mod tokens;
mod words;

pub(crate) use destination::flat_inbox;
pub use destination::{
    ADVISORY_TOKEN, Class, ClassSet, Destination, INBOX_TOKEN, NameForm, OwnedName, REPLY_TOKEN, RawName, is_special,
};
pub use filter::{Filter, RawFilter, TenantPattern};
pub use host::{HostPort, check_host};
pub use label::{Label, NodeId, QueueGroup, TenantId};
pub use site::SiteName;
pub use tokens::Tokens;
pub(crate) use tokens::split_token;
pub use words::count_dots;

use crate::limits::{NAME_TOKENS_MAX, RAW_BYTES_MAX};

/// Reason for which a text is not a valid name. The messages never quote the input; the caller escapes and adds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum NameError {
    /// The text is empty.
    #[error("null/empty destination")]
    Empty,
    /// The text is longer than its limit in [`crate::limits`].
    #[error("name is too long")]
    TooLong,
    /// The name has more tokens than [`NAME_TOKENS_MAX`].
    #[error("name has too many tokens")]
    TooManyTokens,
    /// There are two dots in a row, or a dot at an end.
    #[error("empty token in name")]
    EmptyToken,
    /// There is a control character, white space, or a byte that is not UTF-8.
    #[error("control character, space or bad UTF-8 in name")]
    BadCharacter,
    /// The tenant id is outside `[A-Za-z0-9][A-Za-z0-9_-]{0,62}`.
    #[error("a tenant id has 1 to 63 ASCII letters, digits, '_' and '-', and begins with a letter or digit")]
    BadTenant,
    /// A literal tenant id begins with the prefix of opaque ids.
    #[error("tenant id begins with the reserved prefix 'tn-'")]
    ReservedTenant,
    /// A region or agent label is outside `[A-Za-z0-9][A-Za-z0-9_-]{0,62}`.
    #[error("a name has 1 to 63 ASCII letters, digits, '_' and '-', and begins with a letter or digit")]
    BadLabel,
    /// The name of a site is a word that has another meaning in names of JetStream.
    #[error("no site can be named 'home', 'API', 'ACK', 'FC' or 'EVENT', in any case")]
    ReservedSite,
    /// The text begins with the token `T` but has no tenant, class and raw part.
    #[error("qualified name is not of the form T.<tenant>.<class>.<name>")]
    Incomplete,
    /// The class token is none of `live`, `ctrl`, `tele`, `bulk`.
    #[error("unknown class in qualified name")]
    UnknownClass,
    /// There is a comma in a qualified name: composite destinations do not exist.
    #[error("composite destination")]
    Composite,
    /// The raw part of a qualified name begins with the token `T` again.
    #[error("qualified name inside a qualified name")]
    Nested,
    /// The text is neither a host name nor an IP address.
    #[error("is not a host name or address (an IPv6 address goes in brackets)")]
    BadHost,
    /// The address has no port, or an impossible one.
    #[error("is not of the form host:port, with a port from 1 to 65535")]
    BadPort,
    /// There is a `>` before the last token of a filter.
    #[error("'>' is only allowed as the last token of a filter")]
    MisplacedTail,
}

/// Checks the grammar shared by raw names and raw filters and returns it as text.
pub(crate) fn check_raw(bytes: &[u8]) -> Result<&str, NameError> {
    if passes_fast_check(bytes) {
        std::str::from_utf8(bytes).map_err(|_| NameError::BadCharacter)
    } else {
        check_bytes(bytes)
    }
}

/// Like [`check_raw`], but for text that is known to be UTF-8.
pub(crate) fn check_raw_text(text: &str) -> Result<&str, NameError> {
    if passes_fast_check(text.as_bytes()) { Ok(text) } else { check_bytes(text.as_bytes()) }
}

/// Fast path of the grammar check. Returns true for most valid names, and never for an invalid one.
#[inline]
fn passes_fast_check(bytes: &[u8]) -> bool {
    // A name below this length cannot have too many tokens.
    const { assert!(2 * NAME_TOKENS_MAX <= RAW_BYTES_MAX) };
    bytes.len() < 2 * NAME_TOKENS_MAX && words::is_plain(bytes)
}

/// Slow path of the grammar check. Goes through the name byte by byte, and returns the first error.
fn check_bytes(bytes: &[u8]) -> Result<&str, NameError> {
    if bytes.is_empty() {
        return Err(NameError::Empty);
    }
    if bytes.len() > RAW_BYTES_MAX {
        return Err(NameError::TooLong);
    }
    // Starting after an imagined dot makes a leading dot an empty token.
    let mut previous = b'.';
    let mut tokens = 1usize;
    let mut is_ascii = true;
    for &byte in bytes {
        if byte == b'.' {
            if previous == b'.' {
                return Err(NameError::EmptyToken);
            }
            tokens += 1;
        }
        if byte == b' ' || byte.is_ascii_control() {
            return Err(NameError::BadCharacter);
        }
        is_ascii &= byte.is_ascii();
        previous = byte;
    }
    if previous == b'.' {
        return Err(NameError::EmptyToken);
    }
    if tokens > NAME_TOKENS_MAX {
        return Err(NameError::TooManyTokens);
    }
    let text = std::str::from_utf8(bytes).map_err(|_| NameError::BadCharacter)?;
    // The loop has checked all ASCII characters, so only other names need to be decoded.
    if !is_ascii && text.chars().any(|c| c.is_control() || c.is_whitespace()) {
        return Err(NameError::BadCharacter);
    }
    Ok(text)
}

/// Returns the text after the first token `T`, or `None` if the first token is another one.
pub(crate) fn qualified_rest(bytes: &[u8]) -> Option<&[u8]> {
    match bytes {
        // A lone `T` counts as qualified and incomplete, so that no raw name has this first token.
        [b'T'] => Some(&[]),
        [b'T', b'.', rest @ ..] => Some(rest),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
