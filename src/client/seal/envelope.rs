//! Encodes and decodes the *envelope*, the signed and encrypted payload of an end-to-end encrypted message.
//! `docs/reference/protocol.md` has the layout.
//!
//! The signature is inside the encryption, and covers the head, which lists the recipients. A recipient therefore
//! cannot forward a message as if it had been sealed for another client. Each envelope has a fresh key, so a constant
//! nonce is safe.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use bytes::{BufMut as _, Bytes};
use glocal_core::format;
use glocal_core::limits::{CERTIFICATE_BYTES_MAX, CHAIN_CERTIFICATES_MAX};
use glocal_core::time::UnixTime;
use glocal_pki::wrap::{self, Secret, UnwrappingKey, WRAPPED_BYTES, WrappingKey};
use rustls::sign::Signer;
use rustls_pki_types::CertificateDer;

use super::error::{OpenError, SealError};
use crate::limits::SEALED_RECIPIENTS_MAX;

/// First bytes of an envelope. The last one is the version.
const MAGIC: &[u8] = b"GLOCALE1";
const MAGIC_OF_ALL_VERSIONS: &[u8] = b"GLOCALE";
/// Prefix of the signed bytes, for domain separation. The same key also signs TLS handshakes and administrators'
/// requests.
const SIGNATURE_LABEL: &[u8] = b"glocal sealed message\0";
/// HPKE's `info`.
const KEY_LABEL: &[u8] = b"glocal key of a sealed message";
/// Size of a recipient in the head: the id of its key, and the wrapped key of the envelope.
const ENTRY_BYTES: usize = 32 + WRAPPED_BYTES;
/// The last second of the year 9999, the latest time that a certificate can express. Later times could overflow the
/// clock types.
const LAST_SECOND: i64 = 253_402_300_799;

/// Random id of a message.
pub(super) type Id = [u8; 16];

/// The signed contents of an envelope.
#[derive(Debug)]
pub(super) struct Contents<'a> {
    pub(super) time: UnixTime,
    pub(super) id: Id,
    /// Id of the request, in a reply.
    pub(super) request_id: Option<Id>,
    /// Tenant of the subject.
    pub(super) tenant: &'a str,
    pub(super) subject: &'a str,
    /// Certificates of the sender, leaf first.
    pub(super) chain: Vec<CertificateDer<'a>>,
    pub(super) payload: &'a [u8],
}

pub(super) fn new_id() -> Result<Id, SealError> {
    let mut id = Id::default();
    aws_lc_rs::rand::fill(&mut id).map_err(|_| SealError::Cryptography)?;
    Ok(id)
}

/// Returns the envelope. The caller has checked the number of recipients, and the sizes of names and chain.
pub(super) fn seal(
    contents: &Contents<'_>,
    recipients: &[WrappingKey],
    signer: &dyn Signer,
) -> Result<Vec<u8>, SealError> {
    let sealed = || {
        let secret = wrap::new_secret().ok()?;
        let head = encode_head(recipients, &secret)?;
        let body = contents.encode()?;
        let signature = signer.sign(&signed_bytes(&head, &body)).ok()?;
        let mut plain = Vec::new();
        put_sized(&mut plain, &signature)?;
        plain.extend(body);
        encrypt(head, &secret, plain)
    };
    sealed().ok_or(SealError::Cryptography)
}

/// Encodes the head: the magic, the number of recipients, and the envelope's key wrapped for each of them.
pub(super) fn encode_head(recipients: &[WrappingKey], secret: &Secret) -> Option<Vec<u8>> {
    let mut head = MAGIC.to_vec();
    head.put_u8(u8::try_from(recipients.len()).ok()?);
    for recipient in recipients {
        head.extend(recipient.id().0);
        head.extend(recipient.wrap(KEY_LABEL, secret).ok()?);
    }
    Some(head)
}

/// Appends the encrypted plaintext to the head, which is authenticated as associated data.
pub(super) fn encrypt(mut head: Vec<u8>, secret: &Secret, mut plain: Vec<u8>) -> Option<Vec<u8>> {
    cipher(secret)?.seal_in_place_append_tag(nonce(), Aad::from(&head), &mut plain).ok()?;
    head.extend(plain);
    Some(head)
}

/// A decrypted envelope whose signature is not verified yet, so its contents are untrusted.
pub(super) struct Decrypted<'e> {
    pub(super) head: &'e [u8],
    pub(super) plain: Bytes,
}

pub(super) fn decrypt<'e>(envelope: &'e [u8], key: &UnwrappingKey) -> Result<Decrypted<'e>, OpenError> {
    let (head, secret) = unwrap_key(envelope, key)?;
    let mut plain = envelope.get(head.len()..).unwrap_or_default().to_vec();
    let cipher = cipher(&secret).ok_or(OpenError::Damaged)?;
    let length = cipher.open_in_place(nonce(), Aad::from(head), &mut plain).map_err(|_| OpenError::Damaged)?.len();
    plain.truncate(length);
    Ok(Decrypted { head, plain: plain.into() })
}

/// Returns the head and the key of an envelope. Only the first matching entry is tried, so an envelope costs at most
/// one key agreement.
pub(super) fn unwrap_key<'e>(envelope: &'e [u8], key: &UnwrappingKey) -> Result<(&'e [u8], Secret), OpenError> {
    format::check_magic(envelope, MAGIC_OF_ALL_VERSIONS, format::FIRST)
        .map_err(|newer| OpenError::Version(newer.found))?;
    let mut reader = Reader(envelope.strip_prefix(MAGIC).ok_or(OpenError::NotSealed)?);
    let count = reader.count(SEALED_RECIPIENTS_MAX).ok_or(OpenError::Damaged)?;
    let entries = reader.bytes(count * ENTRY_BYTES).ok_or(OpenError::Damaged)?;
    let head = envelope.get(..envelope.len() - reader.0.len()).unwrap_or_default();

    let own = key.public().id().0;
    let wrapped = entries.chunks_exact(ENTRY_BYTES).find_map(|entry| entry.strip_prefix(&own));
    let secret = key.open(KEY_LABEL, wrapped.ok_or(OpenError::NotARecipient)?).ok_or(OpenError::Damaged)?;
    Ok((head, secret))
}

impl Decrypted<'_> {
    /// Returns the contents if the key of their leaf has signed them. The chain is not verified.
    pub(super) fn verify(&self) -> Result<Contents<'_>, OpenError> {
        let mut reader = Reader(&self.plain);
        let signature = reader.sized().ok_or(OpenError::Damaged)?;
        let body = reader.0;
        let contents = Contents::decode(body).ok_or(OpenError::Damaged)?;
        let leaf = contents.chain.first().ok_or(OpenError::Damaged)?;
        if !glocal_pki::has_signed(leaf, &signed_bytes(self.head, body), signature) {
            return Err(OpenError::Signature);
        }
        Ok(contents)
    }

    /// Returns `part`, a slice of the plaintext, as a shared buffer without copying it.
    pub(super) fn share(&self, part: &[u8]) -> Bytes {
        self.plain.slice_ref(part)
    }
}

impl<'a> Contents<'a> {
    fn encode(&self) -> Option<Vec<u8>> {
        let mut body = Vec::new();
        body.put_i64_le(self.time.0);
        body.extend(self.id);
        put_sized(&mut body, self.request_id.as_slice().as_flattened())?;
        put_sized(&mut body, self.tenant.as_bytes())?;
        put_sized(&mut body, self.subject.as_bytes())?;
        body.put_u8(u8::try_from(self.chain.len()).ok()?);
        for certificate in &self.chain {
            put_sized(&mut body, certificate)?;
        }
        body.extend_from_slice(self.payload);
        Some(body)
    }

    fn decode(body: &'a [u8]) -> Option<Self> {
        let mut reader = Reader(body);
        let time = i64::from_le_bytes(reader.array()?);
        if !(0..=LAST_SECOND).contains(&time) {
            return None;
        }
        let id = reader.array()?;
        let request_id = match reader.sized()? {
            [] => None,
            request => Some(request.try_into().ok()?),
        };
        let tenant = str::from_utf8(reader.sized()?).ok()?;
        let subject = str::from_utf8(reader.sized()?).ok()?;
        let mut chain = Vec::new();
        for _ in 0..reader.count(CHAIN_CERTIFICATES_MAX)? {
            let der = reader.sized()?;
            if der.len() > CERTIFICATE_BYTES_MAX {
                return None;
            }
            chain.push(der.into());
        }
        Some(Self { time: UnixTime(time), id, request_id, tenant, subject, chain, payload: reader.0 })
    }
}

fn signed_bytes(head: &[u8], body: &[u8]) -> Vec<u8> {
    [SIGNATURE_LABEL, head, body].concat()
}

fn cipher(secret: &Secret) -> Option<LessSafeKey> {
    UnboundKey::new(&AES_256_GCM, secret.as_slice()).ok().map(LessSafeKey::new)
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

/// Appends bytes after their length as a 16-bit number. Returns `None` if they are too long.
fn put_sized(out: &mut Vec<u8>, bytes: &[u8]) -> Option<()> {
    out.put_u16_le(u16::try_from(bytes.len()).ok()?);
    out.extend_from_slice(bytes);
    Some(())
}

/// Cursor over the unread bytes of an envelope.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.bytes(N)?.try_into().ok()
    }

    fn sized(&mut self) -> Option<&'a [u8]> {
        let length = u16::from_le_bytes(self.array()?);
        self.bytes(length.into())
    }

    /// Reads a one-byte count. Returns `None` unless it is from 1 to `max`.
    fn count(&mut self, max: usize) -> Option<usize> {
        let [count] = self.array()?;
        let count = usize::from(count);
        if (1..=max).contains(&count) { Some(count) } else { None }
    }
}
