//! Checks the key `format` of a settings file, which gives the version of its layout, and refuses the files of later
//! releases.

use std::path::Path;

use glocal_core::format::{self, FIRST};

use crate::{ConfigErrors, Entry, Location, Problem};

const KEY: &str = "format";
/// Highest version of configurations, plans and contexts that this release reads.
const SUPPORTED_VERSION: u64 = FIRST;

/// Removes the `format` key from the entries of a file, and reports a value that is not a version.
///
/// # Errors
/// Fails if the version is newer than this release supports. The result has only that error, because all other errors
/// may be caused by keys that this release does not know.
pub(crate) fn take(entries: &mut Vec<Entry>, file: &Path, problems: &mut Vec<Problem>) -> Result<(), ConfigErrors> {
    let Some(index) = entries.iter().position(|entry| entry.key == KEY) else { return Ok(()) };
    let raw = entries.remove(index).raw;
    let Some(version) = raw.value.integer(&(FIRST..=u64::MAX)) else {
        let message = format!("expected a version such as {SUPPORTED_VERSION}, found {}", raw.value.describe(false));
        problems.push(Problem::new(Location::line(file, raw.line), KEY, message));
        return Ok(());
    };
    format::check(version, SUPPORTED_VERSION).map_err(|newer| ConfigErrors::one(Problem::newer_format(file, newer)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{parse, parse_pairs};

    const NEWER: &str =
        "p has format version 2; this release reads up to version 1; a later release wrote it: upgrade glocal";

    #[test]
    fn the_first_version_is_the_same_as_none() {
        let parsed = parse("format = 1\na = 1\n[b]\nformat = 2\n", Path::new("p")).unwrap();
        let keys: Vec<_> = parsed.entries.iter().map(|entry| entry.key.as_str()).collect();
        assert_eq!(keys, ["a", "b"]);
        assert!(parsed.problems.is_empty());
    }

    #[test]
    fn a_newer_version_is_the_only_error() {
        for text in
            ["format = 2\n", "a = 1\na = 2\nformat = 2\n", "format = 2\nno TOML\n", "a = []\nformat = 2\n[[a]]\n"]
        {
            let errors = parse(text, Path::new("p")).unwrap_err();
            assert_eq!(errors.to_string(), NEWER, "{text}");
            assert!(errors.is_newer_format());
        }
        assert_eq!(parse_pairs("broken\nformat=2\n", Path::new("p"), |_| false).unwrap_err().to_string(), NEWER);
    }

    #[test]
    fn a_version_is_a_positive_integer() {
        for value in ["0", "-1", "'2'", "1.5"] {
            let problems = parse(&format!("format = {value}"), Path::new("p")).unwrap().problems;
            assert!(problems[0].to_string().starts_with("p:1: format: expected a version such as 1"), "{value}");
        }
    }
}
