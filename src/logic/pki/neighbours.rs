//! Marks and reads the *neighbours' hosts* in a broker's certificate: hosts of the brokers from which NATS clients fail
//! over to it.
//!
//! If a NATS client discovers a broker as an IP address, it verifies that broker against the host that it dialled
//! first. So the certificate must name that host. A URI marks each such name, and Glocal's own clients do not accept a
//! marked one. Otherwise a stolen broker could pose as the controller.

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer as _;

/// The scheme differs from that of a broker's name, of which a certificate may have only one.
const SCHEME: &str = "glocal-neighbour:";

/// Returns the URI that marks a host as a neighbour's.
#[must_use]
pub fn uri(host: &str) -> String {
    format!("{SCHEME}{host}")
}

/// Returns the neighbours' hosts, in the order of the certificate.
#[must_use]
pub fn from_certificate(certificate: &[u8]) -> Vec<String> {
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else { return Vec::new() };
    let Ok(Some(names)) = certificate.subject_alternative_name() else { return Vec::new() };
    let host = |name: &GeneralName<'_>| match name {
        GeneralName::URI(uri) => uri.strip_prefix(SCHEME).map(str::to_owned),
        _ => None,
    };
    names.value.general_names.iter().filter_map(host).collect()
}
