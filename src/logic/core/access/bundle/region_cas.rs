//! Carries the certificates of the regions' intermediate CAs in the signed rules, for devices that present only their
//! leaf certificate.
//!
//! These certificates confer no trust. A broker uses one as if the client had sent it, and still requires a
//! certification path to a root, and the issuer's entry in the bundle.

use bytes::{Buf as _, BufMut as _};

use super::extensions::REGION_CAS;
use super::{Extension, Section};
use crate::name::Label;

impl Section {
    /// Returns the name of each region with the certificate of its CA, in DER. A damaged entry ends the list.
    pub fn region_cas(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let mut bytes = self.extension(REGION_CAS).unwrap_or_default();
        std::iter::from_fn(move || {
            let region = take_field(&mut bytes)?;
            let certificate = take_field(&mut bytes)?;
            Some((std::str::from_utf8(region).ok()?, certificate))
        })
    }

    /// Sets [`Self::region_cas`]. Omits the extension if there are none.
    pub fn set_region_cas<'c>(&mut self, cas: impl IntoIterator<Item = (&'c Label, &'c [u8])>) {
        self.extensions.retain(|extension| extension.kind != REGION_CAS);
        let mut bytes = Vec::new();
        for (region, certificate) in cas {
            put_field(&mut bytes, region.as_str().as_bytes());
            put_field(&mut bytes, certificate);
        }
        if !bytes.is_empty() {
            self.extensions.push(Extension { kind: REGION_CAS, critical: false, bytes });
            self.extensions.sort_by_key(|extension| extension.kind);
        }
    }
}

/// Reads one field with a 16-bit length prefix.
fn take_field<'b>(bytes: &mut &'b [u8]) -> Option<&'b [u8]> {
    let length = bytes.try_get_u16_le().ok()?;
    bytes.split_off(..usize::from(length))
}

/// Writes one field with a 16-bit length prefix. An oversized field is written as empty, because no broker would accept
/// a certificate of that size anyway.
fn put_field(bytes: &mut Vec<u8>, part: &[u8]) {
    let length = u16::try_from(part.len()).unwrap_or(0);
    bytes.put_u16_le(length);
    bytes.extend(part.iter().take(length.into()));
}
