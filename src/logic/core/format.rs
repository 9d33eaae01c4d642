//! Versions of stored formats. `docs/internals/formats.md` lists the formats.
//!
//! A file without a version has version 1, and version 1 is written without one. A reader checks the version before
//! anything else, because a later release may give every other byte a new meaning.

/// Version of a file without an explicit version.
pub const FIRST: u64 = 1;

/// Advice for a user who gets a [`NewerFormat`] error.
pub const UPGRADE_HINT: &str = "a later release wrote it: upgrade glocal";

/// Error for data that a later release wrote. The message is meant to follow the name of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("has format version {found}; this release reads up to version {known}")]
pub struct NewerFormat {
    /// Version of the data.
    pub found: u64,
    /// Highest version that this release reads.
    pub known: u64,
}

/// Checks that this release can read a version.
///
/// # Errors
/// [`NewerFormat`] if `found` is above `known`.
pub const fn check(found: u64, known: u64) -> Result<(), NewerFormat> {
    if found > known { Err(NewerFormat { found, known }) } else { Ok(()) }
}

/// Checks a text file whose first line may be `format <version>`. Returns the text after that line.
///
/// # Errors
/// [`NewerFormat`] if the version is above `known`.
pub fn after_version_line(text: &str, known: u64) -> Result<&str, NewerFormat> {
    let (first_line, rest) = text.split_once('\n').unwrap_or((text, ""));
    let version = first_line.strip_prefix("format ").and_then(|digits| digits.trim().parse().ok());
    let Some(version) = version else { return Ok(text) };
    check(version, known)?;
    Ok(rest)
}

/// Checks a binary file that begins with `prefix` and one digit, its version. Other files pass, so that their parser
/// can report a more specific error.
///
/// # Errors
/// [`NewerFormat`] if the version is above `known`.
pub fn check_magic(file: &[u8], prefix: &[u8], known: u64) -> Result<(), NewerFormat> {
    match file.strip_prefix(prefix) {
        Some([digit @ b'0'..=b'9', ..]) => check(u64::from(digit - b'0'), known),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_without_a_version_stays_whole() {
        for text in ["", "17\n", "format\n17", "format x\n17", "17\nformat 2\n"] {
            assert_eq!(after_version_line(text, 1), Ok(text));
        }
    }

    #[test]
    fn a_known_version_line_is_removed_and_a_newer_one_refused() {
        assert_eq!(after_version_line("format 1\r\n17\n", 1), Ok("17\n"));
        let error = after_version_line("format 12", 1).unwrap_err();
        assert_eq!(error.to_string(), "has format version 12; this release reads up to version 1");
    }

    #[test]
    fn only_a_higher_digit_after_the_prefix_is_newer() {
        assert_eq!(check_magic(b"name2...", b"name", 1), Err(NewerFormat { found: 2, known: 1 }));
        for file in [&b"name1..."[..], b"name", b"namex", b"other2"] {
            assert_eq!(check_magic(file, b"name", 1), Ok(()));
        }
    }
}
