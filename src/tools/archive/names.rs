//! Maps the names of streams, keys and objects to file names. Different names get different files, even on a
//! case-insensitive file system.

use std::fmt::Write as _;

use glocal_core::text::hex;

/// Length above which a file name is truncated, in bytes. File systems allow 255, and suffixes need some of them.
const NAME_BYTES_MAX: usize = 160;
/// Length of the hash in a truncated name, in bytes before hexadecimal encoding.
const HASH_BYTES: usize = 16;
/// Length of the prefix that a truncated name keeps, in bytes. It leaves space for `~` and the hash.
const TRUNCATED_BYTES: usize = 120;

/// Kind of a stream, by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An ordinary stream.
    Stream,
    /// A bucket of keys.
    Keys,
    /// A bucket of objects.
    Objects,
}

impl Kind {
    /// Returns the kind of a stream, and its name without the bucket prefix.
    #[must_use]
    pub fn of(stream: &str) -> (Self, &str) {
        for (prefix, kind) in [("KV_", Self::Keys), ("OBJ_", Self::Objects)] {
            if let Some(name) = stream.strip_prefix(prefix)
                && !name.is_empty()
            {
                return (kind, name);
            }
        }
        (Self::Stream, stream)
    }

    pub(crate) const fn folder(self) -> &'static str {
        match self {
            Self::Stream => "streams",
            Self::Keys => "keys",
            Self::Objects => "objects",
        }
    }
}

/// Rule for the names of files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Names {
    /// True for a case-insensitive file system. These file systems may also drop a final dot.
    pub(crate) ignores_case: bool,
}

impl Names {
    /// Returns a file name that cannot leave its directory, and is not hidden. Bytes other than letters, digits and
    /// `-_=.` become `%XX`.
    pub(crate) fn file_name(self, name: &str) -> String {
        let mut text = String::new();
        for (index, byte) in name.bytes().enumerate() {
            let is_plain = match byte {
                b'.' => index > 0 && !(self.ignores_case && index + 1 == name.len()),
                b'A'..=b'Z' => !self.ignores_case,
                _ => byte.is_ascii_alphanumeric() || b"-_=".contains(&byte),
            };
            if is_plain {
                text.push(byte.into());
            } else {
                let _ = write!(text, "%{byte:02X}");
            }
        }
        if text.len() > NAME_BYTES_MAX {
            // A hash of the full name keeps truncated names distinct.
            text.truncate(TRUNCATED_BYTES);
            text = format!("{text}~{}", hex(glocal_pki::sha256(name.as_bytes()).get(..HASH_BYTES).unwrap_or_default()));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_leaves_its_directory_or_takes_the_file_of_another() {
        let file = |name: &str| Names { ignores_case: false }.file_name(name);
        assert_eq!(["A.b", "../x", "..", "a%2Fb", "ü"].map(file), ["A.b", "%2E.%2Fx", "%2E.", "a%252Fb", "%C3%BC"]);
        let [one, other] = ["1", "2"].map(|end| file(&("x".repeat(300) + end)));
        assert!(one != other && one.len() <= NAME_BYTES_MAX);
        assert_eq!(["KV_", "KV_a"].map(Kind::of), [(Kind::Stream, "KV_"), (Kind::Keys, "a")]);
    }

    #[test]
    fn names_stay_apart_on_a_disk_that_ignores_case() {
        let files = ["Pump", "pump", "pump."].map(|name| Names { ignores_case: true }.file_name(name));
        assert_eq!(files, ["%50ump", "pump", "pump%2E"]);
    }
}
