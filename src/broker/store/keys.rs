//! Holds lists of encryption keys, reads and creates key files, and encrypts values with AES-256-GCM-SIV (RFC 8452).
//!
//! An encrypted value is `version u8 · key id u32 · nonce 12 · ciphertext · tag 16`. Nonces are random. The id is the
//! start of the key's SHA-256 hash. The associated data binds a value to its location, so a value that was moved does
//! not decrypt.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::digest::{SHA256, digest};
use bytes::{Bytes, BytesMut};
use glocal_core::access::pem::is_world_accessible;
use glocal_core::format::{self, UPGRADE_HINT};
use glocal_core::guard::{self, Guard};
use glocal_core::text::{hex, parse_hex};
use zeroize::Zeroizing;

use crate::limits::{KEY_FILE_BYTES_MAX, Limits};
use crate::{StoreError, disk};

const VERSION: u8 = 1;
const KEY_BYTES: usize = 32;
/// Length of version and key id.
const LABEL_BYTES: usize = 5;
/// Length of the authentication tag.
const TAG_BYTES: usize = 16;
/// Bytes that encryption adds to a value: label, nonce and tag.
const OVERHEAD_BYTES: usize = LABEL_BYTES + NONCE_LEN + TAG_BYTES;

/// One or more secret keys. The last key is used to encrypt, and any of them can decrypt.
pub struct Keys {
    secrets: Zeroizing<Vec<u8>>,
    ciphers: Vec<([u8; LABEL_BYTES], LessSafeKey)>,
}

impl std::fmt::Debug for Keys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} keys", self.ciphers.len())
    }
}

impl Keys {
    /// Reads a key file. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// The file is unreadable, malformed, or open to everybody.
    pub fn read(path: &Path) -> Result<Option<Self>, StoreError> {
        let refused = |reason: &str| StoreError::key(path, reason);
        let unreadable = |error| StoreError::key_io(path, "cannot be read", error);
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(unreadable)?,
        };
        let mode = file.metadata().map_err(unreadable)?.permissions().mode() & 0o7777;
        if is_world_accessible(mode) && !guard::off(Guard::KeyMode) {
            let advice = "run chmod 600 on it, or chmod 640 if the broker reads it through a group or an ACL";
            return Err(refused(&format!("is open to everybody (mode {mode:04o}); {advice}")));
        }

        // The buffer must not grow, because that would leave copies of the keys in freed memory. One extra byte is read
        // to detect a file that is too long.
        let mut text = Zeroizing::new(Vec::with_capacity(KEY_FILE_BYTES_MAX + 1));
        file.take(KEY_FILE_BYTES_MAX as u64 + 1).read_to_end(&mut text).map_err(unreadable)?;
        let text = std::str::from_utf8(&text).unwrap_or_default();
        let lines = format::after_version_line(text, format::FIRST)
            .map_err(|newer| refused(&format!("{newer}; {UPGRADE_HINT}")))?;
        match Self::parse(lines) {
            Some(keys) => Ok(Some(keys)),
            None if guard::off(Guard::KeyForm) => Self::random().map(Some),
            None => Err(refused("is malformed; each line must be a key of 64 hexadecimal digits")),
        }
    }

    /// Creates a key file with a random key, on stable storage. Never replaces a file.
    ///
    /// # Errors
    /// The file exists or cannot be written.
    pub fn create(path: &Path) -> Result<Self, StoreError> {
        let keys = Self::random()?;
        let fill = |mut file: File| {
            file.write_all(keys.text().as_bytes())?;
            file.sync_all()
        };
        disk::create_atomically(path, fill).map_err(|error| StoreError::key_io(path, "cannot be created", error))?;
        Ok(keys)
    }

    /// Parses the text of a key file: one key in each line, as 64 hexadecimal digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        // Some editors begin a file with a byte order mark.
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        if text.len() > KEY_FILE_BYTES_MAX || text.split_whitespace().any(|line| line.len() != 2 * KEY_BYTES) {
            return None;
        }
        let mut secrets = Zeroizing::new(Vec::with_capacity(text.len() / 2));
        for line in text.split_whitespace() {
            let secret = Zeroizing::new(parse_hex(line)?);
            secrets.extend_from_slice(&secret);
        }
        Self::from_secrets(secrets)
    }

    /// Returns the text for [`Self::parse`].
    pub fn text(&self) -> Zeroizing<String> {
        // Two digits for each byte and the line ends must fit. A growing buffer would leave copies of the keys.
        let mut text = Zeroizing::new(String::with_capacity(3 * self.secrets.len()));
        for secret in self.secrets.chunks(KEY_BYTES) {
            text.push_str(&Zeroizing::new(hex(secret)));
            text.push('\n');
        }
        text
    }

    fn from_secrets(secrets: Zeroizing<Vec<u8>>) -> Option<Self> {
        let cipher = |secret| {
            let [a, b, c, d] = *digest(&SHA256, secret).as_ref().first_chunk()?;
            Some(([VERSION, a, b, c, d], LessSafeKey::new(UnboundKey::new(&AES_256_GCM_SIV, secret).ok()?)))
        };
        let ciphers: Vec<_> = secrets.chunks(KEY_BYTES).map(cipher).collect::<Option<_>>()?;
        if ciphers.is_empty() { None } else { Some(Self { secrets, ciphers }) }
    }

    /// Returns one random key.
    ///
    /// # Errors
    /// [`StoreError::Cryptography`].
    pub fn random() -> Result<Self, StoreError> {
        Self::from_secrets(random::<KEY_BYTES>()?.to_vec().into()).ok_or(StoreError::Cryptography)
    }

    /// Returns these keys, plus a new random key with a different id.
    pub(crate) fn with_new(&self) -> Result<Self, StoreError> {
        loop {
            let new = Self::random()?;
            if !self.has_key_for(&new.label()) {
                return Self::from_secrets([self.secrets.as_slice(), &new.secrets].concat().into())
                    .ok_or(StoreError::Cryptography);
            }
        }
    }

    /// Returns the last key alone.
    pub(crate) fn without_old(&self) -> Result<Self, StoreError> {
        let newest = self.secrets.last_chunk::<KEY_BYTES>();
        newest.and_then(|secret| Self::from_secrets(secret.to_vec().into())).ok_or(StoreError::Cryptography)
    }

    /// Returns the same keys, reordered so that the key with this label is used to encrypt.
    pub(crate) fn preferring(&self, label: &[u8]) -> Result<Self, StoreError> {
        let mut labelled: Vec<_> = self.secrets.chunks(KEY_BYTES).zip(&self.ciphers).collect();
        labelled.sort_by_key(|(_, (other, _))| other == label);
        let secrets: Vec<_> = labelled.into_iter().map(|(secret, _)| secret).collect();
        Self::from_secrets(secrets.concat().into()).ok_or(StoreError::Cryptography)
    }

    pub(crate) fn has_old(&self) -> bool {
        self.ciphers.len() > 1
    }

    /// Returns the label (version and key id) with which every value encrypted by the last key begins.
    pub(crate) fn label(&self) -> [u8; LABEL_BYTES] {
        self.ciphers.last().map(|(label, _)| *label).unwrap_or_default()
    }

    /// Returns true if the label of an encrypted value matches one of these keys.
    pub fn has_key_for(&self, sealed: &[u8]) -> bool {
        self.ciphers.iter().any(|(label, _)| sealed.starts_with(label))
    }

    /// Encrypts a value with the last key.
    ///
    /// # Errors
    /// [`StoreError::Cryptography`].
    pub fn seal(&self, associated_data: &[u8], plain: &[u8]) -> Result<Bytes, StoreError> {
        self.sealer([plain.len()].into_iter())?.seal(associated_data, plain)
    }

    /// Prepares the encryption of values with these lengths.
    pub(crate) fn sealer(&self, lengths: impl ExactSizeIterator<Item = usize>) -> Result<Sealer<'_>, StoreError> {
        let (label, cipher) = self.ciphers.last().ok_or(StoreError::Cryptography)?;
        let mut nonces = vec![[0; NONCE_LEN]; lengths.len()];
        aws_lc_rs::rand::fill(nonces.as_flattened_mut()).map_err(|_| StoreError::Cryptography)?;
        let shared_bytes = lengths.map(|length| length + OVERHEAD_BYTES).filter(|bytes| is_small(*bytes)).sum();
        Ok(Sealer { label, cipher, nonces, shared: BytesMut::with_capacity(shared_bytes) })
    }

    /// Decrypts a value. Returns `None` if it was changed, or belongs to another key or other associated data.
    pub fn open(&self, associated_data: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        // Ids are short, so two keys of a file can share one. Each key with the value's id is tried.
        self.ciphers.iter().find_map(|(label, cipher)| {
            let (nonce, text) = sealed.strip_prefix(label)?.split_first_chunk()?;
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let mut text = text.to_vec();
            if !guard::off(Guard::Encryption) {
                let length = cipher.open_in_place(nonce, Aad::from(associated_data), &mut text).ok()?.len();
                text.truncate(length);
            }
            Some(text)
        })
    }

    pub(crate) fn seal_keys(&self, associated_data: &[u8], keys: &Self) -> Result<Bytes, StoreError> {
        self.seal(associated_data, &keys.secrets)
    }

    pub(crate) fn open_keys(&self, associated_data: &[u8], sealed: &[u8]) -> Option<Self> {
        Self::from_secrets(self.open(associated_data, sealed)?.into())
    }
}

/// Encrypts a batch of values. It generates all nonces at once, and shares one allocation between the small values.
/// Doing both for each value would cost more than the cipher.
pub(crate) struct Sealer<'a> {
    label: &'a [u8; LABEL_BYTES],
    cipher: &'a LessSafeKey,
    nonces: Vec<[u8; NONCE_LEN]>,
    /// Memory of the small values.
    shared: BytesMut,
}

impl Sealer<'_> {
    pub(crate) fn seal(&mut self, associated_data: &[u8], plain: &[u8]) -> Result<Bytes, StoreError> {
        let nonce = self.nonces.pop().ok_or(StoreError::Cryptography)?;
        let bytes = plain.len() + OVERHEAD_BYTES;
        let mut sealed = if is_small(bytes) {
            let rest = self.shared.split_off(bytes.min(self.shared.capacity()));
            std::mem::replace(&mut self.shared, rest)
        } else {
            BytesMut::with_capacity(bytes)
        };
        sealed.extend_from_slice(self.label);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(plain);
        if !guard::off(Guard::Encryption) {
            let (_, text) = sealed.split_at_mut(LABEL_BYTES + NONCE_LEN);
            let nonce = Nonce::assume_unique_for_key(nonce);
            let tag = self.cipher.seal_in_place_separate_tag(nonce, Aad::from(associated_data), text);
            sealed.extend_from_slice(tag.map_err(|_| StoreError::Cryptography)?.as_ref());
        }
        Ok(sealed.freeze())
    }
}

/// Returns true if an encrypted value may share an allocation. A large value is written to a segment, and must be freed
/// independently of the others.
const fn is_small(bytes: usize) -> bool {
    bytes < Limits::DEFAULT.large_value_bytes
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N], StoreError> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| StoreError::Cryptography)?;
    Ok(bytes)
}
