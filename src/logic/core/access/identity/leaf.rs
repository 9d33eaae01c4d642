//! Parser for the names in a leaf certificate in DER form.
//!
//! The parser walks the subject element by element and refuses certificates with bytes that do not parse, so that
//! nothing hides behind an element that a lenient parser skips. The caller must first check signatures, usages and
//! chains.

use x509_parser::asn1_rs::{Any, FromDer, Oid, Tag};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::oid_registry::{
    OID_X509_COMMON_NAME, OID_X509_EXT_BASIC_CONSTRAINTS, OID_X509_EXT_SUBJECT_ALT_NAME, OID_X509_ORGANIZATION_NAME,
    OID_X509_ORGANIZATIONAL_UNIT,
};

use crate::deny::Deny;
use crate::limits::{CERTIFICATE_BYTES_MAX, LABEL_BYTES_MAX, SERIAL_BYTES_MAX};
use crate::name::{Label, NodeId, TenantId};
use crate::time::UnixTime;

/// Scheme of the fabric's own URI SANs. Schemes are compared without case (RFC 3986 section 3.1), so another spelling
/// is refused and not ignored.
const URI_SCHEME: &str = "glocal:";
/// Text before `<region>/<agent>` in a broker's URI SAN.
const NODE_URI: &str = "glocal://node/";

/// Names and dates of one leaf certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeafName {
    /// Tenant: the one `O=`.
    pub tenant: TenantId,
    /// Region: the one `OU=`, if it is a label.
    pub region: Option<Label>,
    /// Agent: the one `CN=`, if it is a label.
    pub agent: Option<Label>,
    /// Prefix of the literal `CN=`, if the `CN=` is not a valid label.
    pub unusable_name: Option<Box<str>>,
    /// Broker in the URI SAN `glocal://node/<region>/<agent>`, which equals OU and CN.
    pub node: Option<NodeId>,
    /// Serial number of the certificate, big-endian, without leading zeros.
    pub serial: Vec<u8>,
    /// Start of validity.
    pub not_before: UnixTime,
    /// End of validity.
    pub not_after: UnixTime,
}

/// Reads the names of a leaf from its DER form.
///
/// An absent or ill-formed OU or CN is omitted. Such a principal is nameless, but not refused.
///
/// # Errors
/// The catalogued reason for which the leaf names no principal.
pub fn leaf_name(der: &[u8]) -> Result<LeafName, Deny> {
    let certificate = parse(der)?;
    if is_authority(&certificate)? {
        return Err(Deny::CertUsage);
    }
    let subject = Subject::read(certificate.subject().as_raw())?;
    let tenant = subject.tenant()?;
    let (region, agent) = subject.region_and_agent()?;
    let node = node_name(&certificate, region.as_ref(), agent.as_ref())?;
    let raw_serial = certificate.tbs_certificate.raw_serial();
    let leading_zeros = raw_serial.iter().take_while(|byte| **byte == 0).count();
    let serial = raw_serial.get(leading_zeros..).unwrap_or_default();
    if serial.len() > SERIAL_BYTES_MAX {
        return Err(Deny::CertMalformed);
    }
    let validity = certificate.validity();
    Ok(LeafName {
        tenant,
        region,
        unusable_name: if agent.is_none() { subject.common_name_prefix() } else { None },
        agent,
        node,
        serial: serial.to_vec(),
        not_before: UnixTime(validity.not_before.timestamp()),
        not_after: UnixTime(validity.not_after.timestamp()),
    })
}

/// Kind and dates of any certificate, authorities included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CertificateFacts {
    /// True if it may issue other certificates.
    pub authority: bool,
    /// Start of validity.
    pub not_before: UnixTime,
    /// End of validity.
    pub not_after: UnixTime,
}

/// Reads kind and dates of a certificate from its DER form.
///
/// # Errors
/// [`Deny::CertMalformed`] if it cannot be parsed or is too large.
pub fn certificate_facts(der: &[u8]) -> Result<CertificateFacts, Deny> {
    let certificate = parse(der)?;
    let validity = certificate.validity();
    Ok(CertificateFacts {
        authority: is_authority(&certificate)?,
        not_before: UnixTime(validity.not_before.timestamp()),
        not_after: UnixTime(validity.not_after.timestamp()),
    })
}

/// Moves the leaf of a chain to the front, as TLS requires. Some tools write the authorities first.
pub fn put_leaf_first(chain: &mut [impl AsRef<[u8]>]) {
    let is_leaf = |der: &_| certificate_facts(AsRef::as_ref(der)).is_ok_and(|facts| !facts.authority);
    if let Some(before) = chain.iter().position(is_leaf).and_then(|at| chain.get_mut(..=at)) {
        before.rotate_right(1);
    }
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Deny> {
    if der.len() > CERTIFICATE_BYTES_MAX {
        return Err(Deny::CertMalformed);
    }
    let (rest, certificate) = X509Certificate::from_der(der).map_err(|_| Deny::CertMalformed)?;
    if rest.is_empty() { Ok(certificate) } else { Err(Deny::CertMalformed) }
}

/// Returns true if the basic constraints mark the certificate as a CA.
fn is_authority(certificate: &X509Certificate<'_>) -> Result<bool, Deny> {
    let extension =
        certificate.get_extension_unique(&OID_X509_EXT_BASIC_CONSTRAINTS).map_err(|_| Deny::CertMalformed)?;
    match extension.map(|extension| extension.parsed_extension()) {
        None => Ok(false),
        Some(ParsedExtension::BasicConstraints(constraints)) => Ok(constraints.ca),
        Some(_) => Err(Deny::CertMalformed),
    }
}

/// Name attributes of a subject, in any grouping into RDNs.
#[derive(Default)]
struct Subject<'a> {
    organizations: Vec<Any<'a>>,
    units: Vec<Any<'a>>,
    common_names: Vec<Any<'a>>,
}

impl<'a> Subject<'a> {
    fn read(der: &'a [u8]) -> Result<Self, Deny> {
        let mut subject = Self::default();
        let name = single_element(der, Tag::Sequence)?;
        for rdn in elements(name.data)? {
            check_constructed(&rdn, Tag::Set)?;
            for attribute in elements(rdn.data)? {
                check_constructed(&attribute, Tag::Sequence)?;
                let (value, kind) = Oid::from_der(attribute.data).map_err(|_| Deny::CertMalformed)?;
                let (rest, value) = Any::from_der(value).map_err(|_| Deny::CertMalformed)?;
                if !rest.is_empty() {
                    return Err(Deny::CertMalformed);
                }
                if kind == OID_X509_ORGANIZATION_NAME {
                    subject.organizations.push(value);
                } else if kind == OID_X509_ORGANIZATIONAL_UNIT {
                    subject.units.push(value);
                } else if kind == OID_X509_COMMON_NAME {
                    subject.common_names.push(value);
                }
            }
        }
        Ok(subject)
    }

    fn tenant(&self) -> Result<TenantId, Deny> {
        match self.organizations.as_slice() {
            [] => Err(Deny::CertNoTenant),
            [value] => {
                let text = string(value).map_err(|error| match error {
                    StringError::OtherType => Deny::CertStringType,
                    StringError::ForbiddenBytes => Deny::CertBadTenant,
                })?;
                TenantId::parse(text).map_err(|_| Deny::CertBadTenant)
            }
            _ => Err(Deny::CertAmbiguousTenant),
        }
    }

    /// Returns a prefix of the literal `CN=` that is longer than any prefix in a rule. A truncated name ends in an
    /// ellipsis, so that it cannot become a valid label.
    fn common_name_prefix(&self) -> Option<Box<str>> {
        let name = string(self.common_names.first()?).ok()?;
        let start = (0..=LABEL_BYTES_MAX).rev().find_map(|end| name.get(..end))?;
        Some(if start == name { name.into() } else { format!("{start}…").into() })
    }

    fn region_and_agent(&self) -> Result<(Option<Label>, Option<Label>), Deny> {
        if self.units.len() > 1 || self.common_names.len() > 1 {
            return Err(Deny::CertAmbiguousName);
        }
        let label = |values: &[Any<'a>]| Label::parse(string(values.first()?).ok()?).ok();
        Ok((label(&self.units), label(&self.common_names)))
    }
}

/// Returns the elements of a constructed value. Trailing bytes are an error.
fn elements(mut der: &[u8]) -> Result<Vec<Any<'_>>, Deny> {
    let mut elements = Vec::new();
    while !der.is_empty() {
        let (rest, element) = Any::from_der(der).map_err(|_| Deny::CertMalformed)?;
        elements.push(element);
        der = rest;
    }
    Ok(elements)
}

/// Returns the one element that fills `der`. It must be constructed and have the given tag.
fn single_element(der: &[u8], tag: Tag) -> Result<Any<'_>, Deny> {
    let (rest, element) = Any::from_der(der).map_err(|_| Deny::CertMalformed)?;
    check_constructed(&element, tag)?;
    if rest.is_empty() { Ok(element) } else { Err(Deny::CertMalformed) }
}

fn check_constructed(element: &Any<'_>, tag: Tag) -> Result<(), Deny> {
    let header = &element.header;
    if header.is_universal() && header.is_constructed() && header.tag() == tag {
        Ok(())
    } else {
        Err(Deny::CertMalformed)
    }
}

/// Reason why a value has no text.
enum StringError {
    /// The value is neither a UTF8String nor a PrintableString.
    OtherType,
    /// The value has bytes that its type forbids.
    ForbiddenBytes,
}

/// Returns the text of a UTF8String or PrintableString.
fn string<'a>(value: &Any<'a>) -> Result<&'a str, StringError> {
    let header = &value.header;
    if !header.is_universal() || header.is_constructed() {
        return Err(StringError::OtherType);
    }
    match header.tag() {
        Tag::PrintableString if !value.data.iter().all(is_printable) => Err(StringError::ForbiddenBytes),
        Tag::Utf8String | Tag::PrintableString => {
            std::str::from_utf8(value.data).map_err(|_| StringError::ForbiddenBytes)
        }
        _ => Err(StringError::OtherType),
    }
}

/// Returns true for the alphabet of PrintableString (X.680 section 41.4).
fn is_printable(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b" '()+,-./:=?".contains(byte)
}

/// Returns the broker that a leaf names: at most one URI SAN of our scheme, which must equal region and agent.
fn node_name(
    certificate: &X509Certificate<'_>,
    region: Option<&Label>,
    agent: Option<&Label>,
) -> Result<Option<NodeId>, Deny> {
    let mut uris = Vec::new();
    for name in alternative_names(certificate)? {
        let bytes = match name {
            GeneralName::URI(uri) => uri.as_bytes(),
            // The URI is not text. It may still begin with our scheme.
            GeneralName::Invalid(_, bytes) => bytes,
            _ => continue,
        };
        if bytes.get(..URI_SCHEME.len()).is_some_and(|scheme| scheme.eq_ignore_ascii_case(URI_SCHEME.as_bytes())) {
            uris.push(bytes);
        }
    }
    match (uris.as_slice(), region, agent) {
        ([], _, _) => Ok(None),
        ([uri], Some(region), Some(agent)) if *uri == format!("{NODE_URI}{region}/{agent}").as_bytes() => {
            Ok(Some(NodeId::new(region.clone(), agent.clone())))
        }
        _ => Err(Deny::CertNodeName),
    }
}

fn alternative_names<'c>(certificate: &'c X509Certificate<'_>) -> Result<&'c [GeneralName<'c>], Deny> {
    let extension =
        certificate.get_extension_unique(&OID_X509_EXT_SUBJECT_ALT_NAME).map_err(|_| Deny::CertMalformed)?;
    let Some(extension) = extension else { return Ok(&[]) };
    single_element(extension.value, Tag::Sequence)?;
    match extension.parsed_extension() {
        ParsedExtension::SubjectAlternativeName(names) => Ok(&names.general_names),
        _ => Err(Deny::CertMalformed),
    }
}

#[cfg(test)]
pub(super) mod tests;
