//! The file of logins. It has the format of Mosquitto's password file: `NAME:$7$ITERATIONS$SALT$HASH` with PBKDF2 and
//! SHA-512, or `NAME:$6$SALT$HASH` with SHA-512 alone, as releases before 2.0 wrote it. An invalid line disables only
//! its own login.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU32;
use std::path::Path;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA512, digest};
use aws_lc_rs::pbkdf2::{self, PBKDF2_HMAC_SHA512};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use glocal_core::text::{DecodeError, Decoded, INVALID_TEXT, decode_lossy};

use crate::ProxyError;

/// Maximum size of the file of logins, in bytes. It is enough for 100,000 lines.
const PROXY_LOGINS_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum number of iterations of a password's hash. Any client can make the proxy compute them, which takes 0.1 s.
const PROXY_HASH_ITERATIONS_MAX: u32 = 250_000;

/// Iterations of a new hash, as Mosquitto 2.0 has them. New passwords are random and long, so more would only slow the
/// proxy.
const ITERATIONS: NonZeroU32 = NonZeroU32::MIN.saturating_add(100);
const SALT_BYTES: usize = 12;
const HASH_BYTES: usize = 64;

/// Hash of a password.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Hash {
    /// `None` for SHA-512 alone.
    iterations: Option<NonZeroU32>,
    salt: Vec<u8>,
    value: [u8; HASH_BYTES],
}

impl Hash {
    fn parse(text: &str) -> Result<Self, Flaw> {
        let (iterations, salt, value) = match Vec::from_iter(text.split('$'))[..] {
            ["", "6", salt, value] => (None, salt, value),
            ["", "7", iterations, salt, value] => (Some(iterations.parse().map_err(|_| Flaw::Damaged)?), salt, value),
            ["", "6" | "7", ..] => return Err(Flaw::Damaged),
            ["", _, _, ..] => return Err(Flaw::OtherHash),
            _ => return Err(Flaw::NoHash),
        };
        if iterations.is_some_and(|count: NonZeroU32| count.get() > PROXY_HASH_ITERATIONS_MAX) {
            return Err(Flaw::Costly);
        }
        let decode = |text| BASE64_STANDARD.decode(text).map_err(|_| Flaw::Damaged);
        Ok(Self { iterations, salt: decode(salt)?, value: decode(value)?.try_into().map_err(|_| Flaw::Damaged)? })
    }

    pub(crate) fn is_of(&self, password: &[u8]) -> bool {
        match self.iterations {
            Some(iterations) => {
                pbkdf2::verify(PBKDF2_HMAC_SHA512, iterations, &self.salt, password, &self.value).is_ok()
            }
            None => {
                verify_slices_are_equal(digest(&SHA512, &[password, &self.salt].concat()).as_ref(), &self.value).is_ok()
            }
        }
    }
}

/// Returns the line of a login with this password.
///
/// # Errors
/// An error if the system has no random bytes.
pub fn new_line(name: &str, password: &str) -> Result<String, ProxyError> {
    let (mut salt, mut value) = ([0; SALT_BYTES], [0; HASH_BYTES]);
    aws_lc_rs::rand::fill(&mut salt).map_err(|_| io::Error::other("the system has no random bytes"))?;
    pbkdf2::derive(PBKDF2_HMAC_SHA512, ITERATIONS, &salt, password.as_bytes(), &mut value);
    let [salt, value] = [&salt[..], &value].map(|bytes| BASE64_STANDARD.encode(bytes));
    Ok(format!("{name}:$7${ITERATIONS}${salt}${value}\n"))
}

/// Reason why a line is refused. No error message contains the hash, which may be a plain password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Flaw {
    #[error("the line is not NAME:HASH")]
    NoColon,
    #[error("the line has NUL bytes or other control characters, as after a crash; save it as UTF-8 without them")]
    Control,
    #[error("the line {INVALID_TEXT}")]
    Encoding,
    #[error("the name is empty, or too long for a folder")]
    Name,
    #[error("the password is not hashed; 'mosquitto_passwd -U' hashes a file of plain passwords")]
    NoHash,
    #[error("only hashes that begin with $6$ or $7$ work; set the password again with mosquitto_passwd")]
    OtherHash,
    #[error("the hash is damaged; set the password again with mosquitto_passwd")]
    Damaged,
    #[error(
        "the hash has more than {PROXY_HASH_ITERATIONS_MAX} iterations; set the password again with mosquitto_passwd"
    )]
    Costly,
    #[error("the name is also in line {0}; delete one of the two")]
    Repeated(usize),
}

/// A line that defines no valid login.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Refused {
    pub(crate) line: usize,
    /// The line's login name, if it has a valid one.
    pub(crate) name: Option<String>,
    pub(crate) flaw: Flaw,
}

/// Contents of the file.
#[derive(Default)]
pub(crate) struct Passwords {
    pub(crate) hashes: BTreeMap<String, Hash>,
    pub(crate) refused: Vec<Refused>,
}

impl Passwords {
    /// Parses the file. A name with a refused line has no password, even if another line gives it one.
    pub(crate) fn parse(file: &Decoded) -> Self {
        let mut found = Self::default();
        let mut lines = BTreeMap::new();
        for (number, line) in login_lines(file) {
            let name = name_in(line);
            let earlier = name.and_then(|name| lines.insert(name, number));
            let login = match earlier {
                _ if file.is_invalid(line) => Err(Flaw::Encoding),
                Some(earlier) => Err(Flaw::Repeated(earlier)),
                None => parse_line(line),
            };
            match login {
                Ok((name, hash)) => {
                    found.hashes.insert(name.to_owned(), hash);
                }
                Err(flaw) => {
                    if let Some(name) = name {
                        found.hashes.remove(name);
                    }
                    let name = name.filter(|name| is_login(name)).map(str::to_owned);
                    found.refused.push(Refused { line: number, name, flaw });
                }
            }
        }
        found
    }
}

/// Returns the lines that are neither empty nor comments, with their numbers.
fn login_lines(file: &Decoded) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(file.text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

fn parse_line(line: &str) -> Result<(&str, Hash), Flaw> {
    if line.contains(|letter: char| letter.is_control() && letter != '\t') {
        return Err(Flaw::Control);
    }
    let (name, hash) = line.split_once(':').ok_or(Flaw::NoColon)?;
    let name = name.trim();
    if !is_login(name) {
        return Err(Flaw::Name);
    }
    Ok((name, Hash::parse(hash.trim())?))
}

/// Returns true if a line can have this name.
#[must_use]
pub fn is_login(name: &str) -> bool {
    let is_plain = name.chars().all(|letter| !letter.is_control() && letter != ':');
    is_plain && (1..=255).contains(&folder_of(name).len()) && !name.starts_with('#') && name == name.trim()
}

/// Returns the name of a login's folder. The name is escaped, so that it cannot leave its directory or be hidden.
#[must_use]
pub fn folder_of(name: &str) -> String {
    let folder = name.replace('/', "%2F");
    folder.strip_prefix('.').map(|rest| format!("%2E{rest}")).unwrap_or(folder)
}

/// Returns the name of the login in a line. After a crash, NUL bytes may precede it.
#[must_use]
pub fn name_in(line: &str) -> Option<&str> {
    line.split_once(':').and_then(|(name, _)| name.rsplit('\0').next()).map(str::trim)
}

/// Returns the text of the file, or `None` if it does not exist.
pub(crate) fn read(file: &Path) -> Result<Option<Decoded>, ProxyError> {
    let bytes = glocal_fabric::files::read(file, PROXY_LOGINS_BYTES_MAX).map_err(ProxyError::of_file(file))?;
    Ok(bytes.as_deref().map(decode_lossy))
}

/// Returns the text of the file for a command that writes it again. A missing file is empty.
///
/// # Errors
/// [`ProxyError::File`], also if a login has invalid bytes, because writing the text would change its name.
pub fn read_for_edit(file: &Path) -> Result<String, ProxyError> {
    let decoded = read(file)?.unwrap_or_default();
    if let Some((line, _)) = login_lines(&decoded).find(|(_, line)| decoded.is_invalid(line)) {
        return Err(ProxyError::of_file(file)(DecodeError { line }));
    }
    Ok(decoded.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The password `secret`, as Mosquitto 1.6 hashes it.
    const OLD: &str =
        "$6$dHdlbHZlIGJ5dGVz$oVMYq+bpyGSukllfY8G/BwgLqTIAw9BrXgAOPSc8vg1V/thNI/ExEbZhTQHqP/DIk0w9bWIDUve2ZYQQLGvYUw==";

    fn line(name: &str) -> String {
        new_line(name, "secret").unwrap()
    }

    #[test]
    fn a_hash_fits_only_its_password() {
        let text = format!("# presses\r\n\r\n {} plant/Müller:{OLD}", line("press-7"));
        let found = Passwords::parse(&decode_lossy(text.as_bytes()));
        assert!(found.refused.is_empty());
        for name in ["press-7", "plant/Müller"] {
            assert!(found.hashes[name].is_of(b"secret") && !found.hashes[name].is_of(b"secret "));
        }
        assert_eq!(["a/b", "..", "a.b"].map(folder_of), ["a%2Fb", "%2E.", "a.b"]);
    }

    #[test]
    fn each_refused_line_has_its_number_and_costs_only_its_login() {
        let costly = line("e").replace("$101$", "$250001$");
        let lines =
            ["secret\n", &line(""), "a:secret\n", "b:$2y$x$y\n", "c:$7$101$AA==$AA==\n", &costly, &line("\0\0g")];
        let text = [&lines.concat(), &line("f"), &line("f"), &line("Müller")].map(String::as_bytes).join(&b""[..]);
        let found = Passwords::parse(&decode_lossy(&[&text[..], b"# M\xfcller\n\0\0\0"].concat()));
        let flaws =
            [Flaw::NoColon, Flaw::Name, Flaw::NoHash, Flaw::OtherHash, Flaw::Damaged, Flaw::Costly, Flaw::Control];
        let wanted = Vec::from_iter((1..).zip(flaws).chain([(9, Flaw::Repeated(8)), (12, Flaw::Control)]));
        assert_eq!(Vec::from_iter(found.refused.iter().map(|one| (one.line, one.flaw))), wanted);
        assert_eq!(Vec::from_iter(found.hashes.keys()), ["Müller"]);
    }

    #[test]
    fn a_name_with_invalid_bytes_gives_no_login_and_is_never_rewritten() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, [b"# K\xf6ln\n", line("a").as_bytes(), b"M\xfc", line("ller").as_bytes()].concat())
            .unwrap();
        let found = Passwords::parse(&read(file.path()).unwrap().unwrap());
        assert_eq!(Vec::from_iter(found.hashes.keys()), ["a"]);
        assert_eq!(Vec::from_iter(found.refused.iter().map(|one| (one.line, one.flaw))), [(3, Flaw::Encoding)]);
        assert!(read_for_edit(file.path()).is_err());

        std::fs::write(&file, [b"# K\xf6ln\n\0\0", line("a").as_bytes()].concat()).unwrap();
        assert!(read_for_edit(file.path()).is_ok());
    }
}
