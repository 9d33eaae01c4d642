//! Recognises the private key of a fabric's root by its contents, so that no backup has it. No rekey can repair its
//! theft.

use std::path::Path;

use glocal_core::text::decode;
use glocal_fabric::pki;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

const BEGIN: &str = "-----BEGIN ";
const KEY_LABEL: &str = "PRIVATE KEY-----";
/// Size up to which a file can be a key of P-256 in DER, in bytes.
const DER_KEY_BYTES: usize = 512;

/// Returns true if a file has the key of one of these roots, in PEM or DER, also among other contents.
///
/// A key that cannot be compared counts, too, if it is encrypted or has the name of the root's. A broker reads no such
/// key.
pub(crate) fn is_in(path: &Path, bytes: &[u8], roots: &[CertificateDer<'_>]) -> bool {
    if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("root.key")) {
        return true;
    }
    let fits = |der: PrivateKeyDer<'_>| roots.iter().any(|root| pki::der_fits(&der, root));
    if bytes.len() <= DER_KEY_BYTES && PrivateKeyDer::try_from(bytes).is_ok_and(fits) {
        return true;
    }
    let text = decode(bytes).map_or_else(|_| String::from_utf8_lossy(bytes).into_owned(), |decoded| decoded.text);
    let mut keys = text.split(BEGIN).skip(1).filter(|block| block.contains(KEY_LABEL));
    keys.any(|block| {
        let lines: String = block.lines().flat_map(|line| [line.trim(), "\n"]).collect();
        block.contains("ENCRYPTED")
            || PrivateKeyDer::from_pem_slice(format!("{BEGIN}{lines}").as_bytes()).is_ok_and(fits)
    })
}

#[cfg(test)]
mod tests {
    use glocal_core::name::Label;

    use super::*;

    #[test]
    fn the_key_is_found_under_any_name_and_in_any_form() {
        let key = pki::new_key().unwrap();
        let roots = [pki::make_ca(&Label::parse("f").unwrap(), None, &key, glocal_fabric::apply::now()).unwrap()];
        let (pem, other) = (key.serialize_pem(), pki::new_key().unwrap().serialize_pem());
        let wide: Vec<u8> = [0xfeff].into_iter().chain(pem.encode_utf16()).flat_map(u16::to_le_bytes).collect();
        let archived = [b"\xff\0\0".as_slice(), other.as_bytes(), b"\0\0", pem.as_bytes(), b"\0"].concat();
        for bytes in [pem.as_bytes(), pem.replace('\n', "\r\n  ").as_bytes(), &key.serialize_der(), &wide, &archived] {
            assert!(is_in(Path::new("notes"), bytes, &roots), "{}", String::from_utf8_lossy(bytes));
        }
        assert!(!is_in(Path::new("node.key"), other.as_bytes(), &roots));
    }
}
