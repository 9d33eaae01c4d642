//! Packs the certificate fields that revocation checks need into the `uid` with which a broker announces a sender to
//! other brokers.
//!
//! ```text
//!   <16 hex digits of the fingerprint>.<base64url of: issuer [8] · start [5] · serial number>
//! ```
//!
//! The `uid` is the only field that relays of every release forward unchanged, and that a seal covers. It is sent once
//! per lane, not with each message. Its size limit allows only a prefix of the issuer's key id.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::{KeyId, Principal};
use crate::limits::{SERIAL_BYTES_MAX, UID_BYTES_MAX};
use crate::time::UnixTime;

/// Length of the announced prefix of the issuer's key id.
pub(super) const ISSUER_BYTES: usize = 8;
/// Size of the certificate's start of validity, in seconds since 1970 and big-endian.
const START_BYTES: usize = 5;
const SEPARATOR: char = '.';
/// Number of digits in a group of base64.
const GROUP_DIGITS: usize = 4;
/// Number of bits that one digit of base64 encodes.
const DIGIT_BITS: usize = 6;

// The longest announced `uid` must fit its field: 16 hex digits, the separator, and the base64 text.
const _: () = assert!(16 + 1 + (4 * (ISSUER_BYTES + START_BYTES + SERIAL_BYTES_MAX)).div_ceil(3) <= UID_BYTES_MAX);

impl Principal {
    /// Returns [`Self::uid`], followed by the certificate's issuer, start of validity and serial number if there is a
    /// certificate.
    #[must_use]
    pub fn announced_uid(&self) -> String {
        let mut uid = self.uid();
        if let (Some(issuer), Some(start), Some(serial)) = (self.issuer, self.not_before, &self.serial) {
            let start_max = (1 << (8 * START_BYTES)) - 1;
            let seconds = start.0.clamp(0, start_max).to_be_bytes();

            let mut bytes = Vec::with_capacity(ISSUER_BYTES + START_BYTES + SERIAL_BYTES_MAX);
            bytes.extend(issuer.0.into_iter().take(ISSUER_BYTES));
            bytes.extend(seconds.into_iter().skip(size_of::<i64>() - START_BYTES));
            bytes.extend(serial.iter().copied().take(SERIAL_BYTES_MAX));
            uid.push(SEPARATOR);
            URL_SAFE_NO_PAD.encode_string(bytes, &mut uid);
        }
        uid
    }

    /// Adds the certificate fields from an announced `uid`. Returns the principal unchanged if the `uid` has none.
    pub(super) fn with_announced(self, uid: &str) -> Self {
        let Some(CertificateFields { issuer, start, serial }) = decode_fields(uid) else { return self };
        Self { issuer: Some(issuer), not_before: Some(start), serial: Some(serial), ..self }
    }
}

/// Returns the prefix of an announced `uid` that equals [`Principal::uid`].
#[must_use]
pub fn plain_uid(announced: &str) -> &str {
    announced.split_once(SEPARATOR).map_or(announced, |(plain, _)| plain)
}

/// Certificate fields in an announced `uid`.
struct CertificateFields {
    /// Prefix of the issuer's key id, followed by zeros.
    issuer: KeyId,
    /// Start of validity.
    start: UnixTime,
    serial: Box<[u8]>,
}

/// Decodes the certificate fields. Returns `None` if the `uid` has none, or is malformed.
fn decode_fields(uid: &str) -> Option<CertificateFields> {
    let (_, digits) = uid.split_once(SEPARATOR)?;
    // The bits after the last whole byte are ignored. The decoder refuses nonzero trailing bits, so the last group is
    // padded with zeros ("A"), and the extra bytes are truncated.
    let groups = digits.to_owned() + &"A".repeat(digits.len().next_multiple_of(GROUP_DIGITS) - digits.len());
    let mut bytes = URL_SAFE_NO_PAD.decode(groups).ok()?;
    bytes.truncate(digits.len() * DIGIT_BITS / 8);

    let (issuer_prefix, rest) = bytes.split_first_chunk::<ISSUER_BYTES>()?;
    let (start, serial) = rest.split_first_chunk::<START_BYTES>()?;
    let mut issuer = KeyId([0; 32]);
    *issuer.0.first_chunk_mut()? = *issuer_prefix;
    let seconds = start.iter().fold(0, |seconds, byte| seconds << 8 | i64::from(*byte));
    Some(CertificateFields { issuer, start: UnixTime(seconds), serial: serial.into() })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::{Credential, Fingerprint, LeafName, Role};
    use super::*;
    use crate::name::TenantId;

    fn principal(serial: Vec<u8>, start: i64) -> Principal {
        let tenant = TenantId::parse("acme").unwrap();
        let (not_before, not_after) = (UnixTime(start), UnixTime(i64::MAX));
        let leaf = LeafName {
            tenant,
            region: None,
            agent: None,
            unusable_name: None,
            node: None,
            serial,
            not_before,
            not_after,
        };
        Principal::from_leaf(leaf, Role::Tenant, KeyId([0xfb; 32]), Fingerprint([8; 32]))
    }

    fn arrived(uid: &str) -> Credential {
        let names = Principal::anonymous(TenantId::parse("acme").unwrap());
        Credential::decode(&Credential::encode_announced(&names, uid), UnixTime(9)).unwrap()
    }

    #[test]
    fn the_form_is_fixed_and_a_uid_without_facts_gives_none() {
        let uid = principal(vec![0x42], 1_700_000_000).announced_uid();
        assert_eq!((uid.as_str(), plain_uid(&uid)), ("0808080808080808.-_v7-_v7-_sAZVPxAEI", "0808080808080808"));
        for uid in ["-", "0808080808080808", "08.", "08.AAAA", "08.-_v7-_v7-_sAZVPxAE!"] {
            let Credential { leaf, issuer } = arrived(uid);
            assert_eq!((leaf.serial, leaf.not_before, issuer), (vec![], UnixTime(9), KeyId([0; 32])), "{uid}");
        }
    }

    proptest! {
        #[test]
        fn the_facts_of_every_certificate_arrive(
            serial in prop::collection::vec(any::<u8>(), 0..=SERIAL_BYTES_MAX),
            start in 0..253_402_300_800_i64,
        ) {
            let uid = principal(serial.clone(), start).announced_uid();
            let Credential { leaf, issuer } = arrived(&uid);
            prop_assert!(uid.len() <= UID_BYTES_MAX && issuer.candidates().contains(&KeyId([0xfb; 32])));
            prop_assert_eq!((leaf.serial, leaf.not_before), (serial, UnixTime(start)));
        }
    }
}
