//! Encodes and reads the URL of the *controller*, the broker that renews a certificate, in that certificate. Also
//! provides the minimal DER encoder that this needs.
//!
//! The URL is in the extension Authority Information Access (RFC 5280 section 4.2.2.1), with the access method
//! `id-ad-cmc` (RFC 6402). So a certificate and its key are all that a renewal needs.

use glocal_core::name::{HostPort, Label};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer as _;

/// Object identifier of the extension.
pub const EXTENSION: [u64; 9] = [1, 3, 6, 1, 5, 5, 7, 1, 1];
/// Encoded object identifier of the access method.
const METHOD: [u8; 8] = [0x2b, 6, 1, 5, 5, 7, 48, 12];

/// Returns the URL under which a controller serves EST for a region.
#[must_use]
pub fn url(controller: &HostPort, region: &Label) -> String {
    format!("https://{controller}/.well-known/est/{region}")
}

/// Returns the contents of the extension.
#[must_use]
pub fn extension(controller: &HostPort, region: &Label) -> Vec<u8> {
    /// Tag of the `uniformResourceIdentifier` choice of a `GeneralName`.
    const URI: u8 = 0x86;
    let location = der(URI, url(controller, region).as_bytes());
    let description = der(SEQUENCE, &[der(OBJECT_IDENTIFIER, &METHOD), location].concat());
    der(SEQUENCE, &description)
}

/// Returns the controller that a certificate names, or `None` if it names no controller.
#[must_use]
pub fn from_certificate(certificate: &[u8]) -> Option<HostPort> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let access = certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityInfoAccess(access) => Some(access),
        _ => None,
    })?;
    let description = access.iter().find(|description| description.access_method.as_bytes() == METHOD)?;
    let GeneralName::URI(url) = description.access_location else { return None };
    let (address, _) = url.strip_prefix("https://")?.split_once("/.well-known/est/")?;
    HostPort::parse(address).ok()
}

/// Tag of a sequence in DER.
pub const SEQUENCE: u8 = 0x30;
/// Tag of an object identifier in DER.
pub const OBJECT_IDENTIFIER: u8 = 0x06;

/// Encodes one value in DER.
#[must_use]
pub fn der(tag: u8, contents: &[u8]) -> Vec<u8> {
    let mut encoded = vec![tag];
    // A length below 128 is a single byte. A longer one is 0x80 plus the number of length bytes, followed by those
    // bytes.
    match u8::try_from(contents.len()) {
        Ok(length) if length < 0x80 => encoded.push(length),
        _ => {
            let digits: Vec<u8> = contents.len().to_be_bytes().into_iter().skip_while(|digit| *digit == 0).collect();
            encoded.push(0x80 | u8::try_from(digits.len()).unwrap_or(0));
            encoded.extend(digits);
        }
    }
    encoded.extend_from_slice(contents);
    encoded
}
