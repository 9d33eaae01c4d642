//! Recognises the private key of a fabric's root by its contents, so that no backup includes a stray copy of it. No
//! rekey can repair the theft of that key.

use std::path::Path;

use glocal_core::text::{ascii_only, decode_lossy};
use glocal_fabric::pki;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

const BEGIN: &str = "-----BEGIN ";
const KEY_LABEL: &str = "PRIVATE KEY-----";
/// Maximum size of a file that is tested as a DER-encoded P-256 key, in bytes.
const DER_KEY_BYTES_MAX: usize = 512;

/// Returns true if a file contains the private key of one of `roots`, in PEM or DER, even among other contents.
///
/// Also returns true for an encrypted key, and for a file named like the root's key, without comparing them. A broker
/// never reads these files.
pub(crate) fn is_in_file(path: &Path, bytes: &[u8], roots: &[CertificateDer<'_>]) -> bool {
    if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("root.key")) {
        return true;
    }
    let fits = |der: PrivateKeyDer<'_>| roots.iter().any(|root| pki::der_key_matches(&der, root));
    if bytes.len() <= DER_KEY_BYTES_MAX && PrivateKeyDer::try_from(bytes).is_ok_and(fits) {
        return true;
    }
    // The second search finds a key in UTF-16 without a byte order mark, or in a file of mixed encodings.
    is_in_text(&decode_lossy(bytes).text, fits) || is_in_text(&ascii_only(bytes), fits)
}

/// Returns true if a text has a PEM block with an encrypted key, or with a key that `fits`.
fn is_in_text(text: &str, fits: impl Fn(PrivateKeyDer<'_>) -> bool + Copy) -> bool {
    let mut keys = text.split(BEGIN).skip(1).filter(|block| block.contains(KEY_LABEL));
    keys.any(|block| {
        // The key may be indented, as in a YAML file.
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
            assert!(is_in_file(Path::new("notes"), bytes, &roots), "{}", String::from_utf8_lossy(bytes));
        }
        let unmarked_big: Vec<u8> = pem.encode_utf16().flat_map(u16::to_be_bytes).collect();
        let latin1_indented = pem.lines().flat_map(|line| [b"\xa0", line.as_bytes(), b"\r"].concat()).collect();
        let after_mark = [b"\xff\xfe", pem.as_bytes()].concat();
        for bytes in [wide[2..].to_vec(), unmarked_big, latin1_indented, after_mark] {
            assert!(is_in_file(Path::new("notes"), &bytes, &roots), "{bytes:?}");
        }
        assert!(!is_in_file(Path::new("node.key"), other.as_bytes(), &roots));
    }
}
