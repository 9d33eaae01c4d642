//! The file of logins. It has the format of Mosquitto's password file: `NAME:$7$ITERATIONS$SALT$HASH`, with PBKDF2 and SHA-512.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::path::Path;

use anyhow::Context as _;
use aws_lc_rs::pbkdf2::{self, PBKDF2_HMAC_SHA512};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use glocal_core::limits::{PROXY_HASH_ITERATIONS_MAX, PROXY_LOGINS_BYTES_MAX};

/// Iterations of a new hash, as Mosquitto 2.0 has them. New passwords are random and long, so more would only slow the proxy.
const ITERATIONS: NonZeroU32 = NonZeroU32::MIN.saturating_add(100);
const SALT_BYTES: usize = 12;
const HASH_BYTES: usize = 64;

/// Hash of a password.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Hash {
    iterations: NonZeroU32,
    salt: Vec<u8>,
    value: [u8; HASH_BYTES],
}

impl Hash {
    pub(super) fn new(password: &str) -> anyhow::Result<Self> {
        let mut salt = vec![0; SALT_BYTES];
        aws_lc_rs::rand::fill(&mut salt).ok().context("the system has no random bytes")?;
        let mut value = [0; HASH_BYTES];
        pbkdf2::derive(PBKDF2_HMAC_SHA512, ITERATIONS, &salt, password.as_bytes(), &mut value);
        Ok(Self { iterations: ITERATIONS, salt, value })
    }

    fn parse(text: &str) -> Result<Self, Flaw> {
        let fields = text.strip_prefix("$7$").ok_or(Flaw::OtherHash)?;
        let [iterations, salt, value] = Vec::from_iter(fields.split('$'))[..] else { return Err(Flaw::Damaged) };
        let iterations: NonZeroU32 = iterations.parse().map_err(|_| Flaw::Damaged)?;
        if iterations.get() > PROXY_HASH_ITERATIONS_MAX {
            return Err(Flaw::Costly);
        }
        let decode = |text| BASE64_STANDARD.decode(text).map_err(|_| Flaw::Damaged);
        Ok(Self { iterations, salt: decode(salt)?, value: decode(value)?.try_into().map_err(|_| Flaw::Damaged)? })
    }

    pub(super) fn is_of(&self, password: &[u8]) -> bool {
        pbkdf2::verify(PBKDF2_HMAC_SHA512, self.iterations, &self.salt, password, &self.value).is_ok()
    }

    /// Returns the line of a login with this hash.
    pub(super) fn line(&self, name: &str) -> String {
        let [salt, value] = [&self.salt[..], &self.value].map(|bytes| BASE64_STANDARD.encode(bytes));
        format!("{name}:$7${}${salt}${value}\n", self.iterations)
    }
}

/// Reason why a line is refused. No text repeats a part of the line, which may be a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    NoColon,
    Name,
    OtherHash,
    Damaged,
    Costly,
    Repeated(usize),
}

impl std::fmt::Display for Flaw {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::NoColon => f.write_str("the line is not NAME:HASH"),
            Self::Name => f.write_str("the name cannot be that of a folder"),
            Self::OtherHash => f.write_str("only hashes that begin with $7$ work; set the password again"),
            Self::Damaged => f.write_str("the hash is damaged; set the password again"),
            Self::Costly => write!(f, "the hash has more than {PROXY_HASH_ITERATIONS_MAX} iterations"),
            Self::Repeated(line) => write!(f, "the name is also in line {line}"),
        }
    }
}

/// Contents of the file.
#[derive(Default)]
pub(super) struct Passwords {
    pub(super) hashes: BTreeMap<String, Hash>,
    /// Refused lines with their numbers.
    pub(super) flaws: Vec<(usize, Flaw)>,
}

impl Passwords {
    /// A name with a refused line has no password, even if another line gives it one.
    pub(super) fn parse(text: &str) -> Self {
        let mut found = Self::default();
        let mut lines = BTreeMap::new();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let parts = line.split_once(':').map(|(name, hash)| (name.trim(), hash.trim()));
            let login = parts.ok_or(Flaw::NoColon).and_then(|(name, hash)| {
                if let Some(earlier) = lines.insert(name, number) {
                    found.hashes.remove(name);
                    return Err(Flaw::Repeated(earlier));
                }
                if is_name(name) { Ok((name.to_owned(), Hash::parse(hash)?)) } else { Err(Flaw::Name) }
            });
            match login {
                Ok(login) => found.hashes.extend([login]),
                Err(flaw) => found.flaws.push((number, flaw)),
            }
        }
        found
    }
}

/// Returns true if this can be the name of a login, which is also that of its folder.
pub(super) fn is_name(name: &str) -> bool {
    let is_plain = |letter: char| !letter.is_control() && !"/:".contains(letter);
    (1..=255).contains(&name.len())
        && !name.starts_with(['.', '#'])
        && name == name.trim()
        && name.chars().all(is_plain)
}

/// Returns the name of the login in a line.
pub(super) fn name_in(line: &str) -> Option<&str> {
    line.split_once(':').map(|(name, _)| name.trim())
}

/// Returns the text of the file, or `None` if it does not exist.
pub(super) fn read(file: &Path) -> anyhow::Result<Option<String>> {
    let name = || file.display().to_string();
    let Some(bytes) = glocal_fabric::files::read(file, PROXY_LOGINS_BYTES_MAX).with_context(name)? else {
        return Ok(None);
    };
    Ok(Some(glocal_core::text::decode(&bytes).with_context(name)?.text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_fits_only_its_password() {
        let text = format!("# presses\r\n\r\n {} ", Hash::new("secret").unwrap().line("press-7"));
        let found = Passwords::parse(&text);
        assert!(found.flaws.is_empty());
        assert!(found.hashes["press-7"].is_of(b"secret"));
        assert!(!found.hashes["press-7"].is_of(b"secret "));
    }

    #[test]
    fn each_refused_line_has_its_number_and_gives_no_login() {
        let line = |name| Hash::new("secret").unwrap().line(name);
        let costly = line("e").replace("$101$", "$250001$");
        let text = ["secret\n", &line("../a"), "b:$6$x$y\n", "c:$7$101$AA==$AA==\n", &costly, &line("f"), &line("f")];
        let found = Passwords::parse(&text.concat());
        let flaws = [Flaw::NoColon, Flaw::Name, Flaw::OtherHash, Flaw::Damaged, Flaw::Costly];
        assert_eq!(found.flaws, Vec::from_iter((1..).zip(flaws).chain([(7, Flaw::Repeated(6))])));
        assert!(found.hashes.is_empty());
    }
}
