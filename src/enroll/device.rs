//! Keys for devices that cannot run Glocal, as used by `glocal enrol`. The command either generates a key of a chosen
//! type, or reads a *certificate request* (CSR) for a key that never leaves the device.

use glocal_client::ConnectOptions;
use glocal_core::access::identity::KeyId;
use glocal_core::text::decode_lossy;
use rcgen::{KeyPair, RsaKeySize};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::PublicKey;

use crate::est::{self, RequestError};
use crate::{Authorities, Chain, Controller, EnrollError};

/// Kind of a new key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyKind {
    /// ECDSA with P-256.
    #[default]
    Ec,
    /// RSA of 2,048 bits.
    Rsa2048,
    /// RSA of 3,072 bits.
    Rsa3072,
    /// RSA of 4,096 bits.
    Rsa4096,
}

impl KeyKind {
    /// Returns the kind that is nearest to a certificate's key.
    #[must_use]
    pub fn of(chain: &Chain) -> Self {
        let Ok((_, leaf)) = X509Certificate::from_der(chain.leaf()) else { return Self::Ec };
        let Ok(PublicKey::RSA(key)) = leaf.public_key().parsed() else { return Self::Ec };
        match key.key_size() {
            ..=2048 => Self::Rsa2048,
            2049..=3072 => Self::Rsa3072,
            _ => Self::Rsa4096,
        }
    }

    /// Makes a private key, and returns it as the text of a PEM file.
    ///
    /// # Errors
    /// [`EnrollError::Key`] if the system has no random bytes.
    pub fn generate(self) -> Result<String, EnrollError> {
        let rsa = |size| KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, size);
        let key = match self {
            Self::Ec => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256),
            Self::Rsa2048 => rsa(RsaKeySize::_2048),
            Self::Rsa3072 => rsa(RsaKeySize::_3072),
            Self::Rsa4096 => rsa(RsaKeySize::_4096),
        };
        Ok(key.map_err(|error| EnrollError::Key(error.to_string()))?.serialize_pem())
    }
}

/// A certificate request whose signature has been verified.
#[derive(Clone, Debug)]
pub struct Request {
    /// Lines of base64.
    pub(crate) body: String,
    pub(crate) key: KeyId,
}

impl Request {
    /// Reads a file in DER, or in PEM in any encoding that editors use.
    ///
    /// # Errors
    /// [`RequestError`].
    pub fn parse(file: &[u8]) -> Result<Self, RequestError> {
        let body = if let Some(der) = est::request_in(file) {
            est::encode_base64(der)
        } else {
            // A C program may have written the terminating NUL of its string, followed by the rest of its buffer.
            let decoded = decode_lossy(file);
            let text = decoded.text.split('\0').next().unwrap_or_default();
            // OpenSSL can print a description before the block, and a key beside it.
            let block = text.split("CERTIFICATE REQUEST-----").nth(1).and_then(|rest| rest.split('-').next());
            est::encode_base64(&est::decode_base64(block.unwrap_or(text).as_bytes()).ok_or(RequestError::Malformed)?)
        };
        let key = glocal_pki::key_id(&est::requested_key(body.as_bytes())?);
        Ok(Self { body, key })
    }

    /// Returns the request for a private key in PEM form.
    ///
    /// # Errors
    /// [`EnrollError::Key`].
    pub fn for_key(key_pem: &[u8]) -> Result<Self, EnrollError> {
        use rcgen::PublicKeyData as _;
        let unusable = |error: &dyn std::fmt::Display| EnrollError::Key(error.to_string());
        let key = glocal_core::access::pem::private_key(key_pem).map_err(|error| unusable(&error))?;
        let key = KeyPair::from_pem(&key).map_err(|error| unusable(&error))?;
        let body = est::request(&key).map_err(|error| unusable(&error))?;
        Ok(Self { body, key: glocal_pki::key_id(&key.subject_public_key_info()) })
    }

    /// Returns the id of the requested key.
    #[must_use]
    pub const fn key(&self) -> KeyId {
        self.key
    }

    /// Returns the request as the text of a PEM file.
    #[must_use]
    pub fn to_pem(&self) -> String {
        format!("-----BEGIN CERTIFICATE REQUEST-----\n{}-----END CERTIFICATE REQUEST-----\n", self.body)
    }
}

/// Returns true if a rekey has outdated a certificate, or the roots in `options`. The check needs no private key.
/// Returns false if the controller is unreachable.
pub async fn is_outdated(chain: &Chain, options: &ConnectOptions) -> bool {
    let (Some(address), Some(region)) = (chain.controller(), &chain.name().region) else { return false };
    let Ok(controller) = Controller::at(address, options) else { return false };
    match Authorities::get(&controller, &est::path(region, est::CA_CERTIFICATES)).await {
        Ok(present) => {
            !present.has_issued(chain) || options.root_certificates().is_ok_and(|own| own != present.roots())
        }
        Err(error) => matches!(error, EnrollError::Untrusted { .. }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_attributes_may_have_any_form() {
        use glocal_pki::controller::{OBJECT_IDENTIFIER, SEQUENCE, der};
        use rcgen::{PublicKeyData as _, SigningKey as _};

        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let challenge = |tag, text: &[u8]| {
            let kind = der(OBJECT_IDENTIFIER, &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 7]);
            der(0xa0, &der(SEQUENCE, &[kind, der(0x31, &der(tag, text))].concat()))
        };
        for attributes in [Vec::new(), challenge(0x16, b"ia5"), challenge(0x1e, b"\0b"), challenge(0x13, b"c\0")] {
            let info = der(SEQUENCE, &[vec![2, 1, 0, SEQUENCE, 0], key.subject_public_key_info(), attributes].concat());
            let signature = der(3, &[vec![0], key.sign(&info).unwrap()].concat());
            let file =
                der(SEQUENCE, &[info, der(SEQUENCE, &der(OBJECT_IDENTIFIER, &[0x2b, 0x65, 0x70])), signature].concat());
            let pem = Request::parse(&file).unwrap().to_pem();
            for file in [[&file[..], b"\0"].concat(), [pem.as_bytes(), b"\0\0"].concat()] {
                assert_eq!(Request::parse(&file).unwrap().key(), glocal_pki::key_id(&key.subject_public_key_info()));
            }
        }
    }

    #[test]
    fn each_way_to_save_a_request_gives_its_key() {
        let key = KeyKind::Ec.generate().unwrap();
        let request = Request::for_key(key.as_bytes()).unwrap();
        let pem = request.to_pem();
        let files = [
            est::decode_base64(request.body.as_bytes()).unwrap(),
            request.body.clone().into_bytes(),
            [request.body.as_bytes(), b"\0\xffrest"].concat(),
            format!("{key}Certificate Request:\n    Data:\n{pem}\n").into_bytes(),
            format!("\u{feff}{}", pem.replace('\n', "\r\n").replace("CERT", "NEW CERT")).into_bytes(),
            format!("\u{feff}{pem}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        ];
        for file in files {
            assert_eq!(Request::parse(&file).unwrap().to_pem(), pem);
        }
        assert_eq!(Request::parse(key.as_bytes()).unwrap_err(), RequestError::Malformed);
    }
}
