//! Names of certificate *holders* (brokers and clients), including those that an enrolment token assigns. It also
//! generates opaque tenant ids, and names for links between brokers.

use std::fmt;

use glocal_core::limits::NAME_STEM_BYTES_MAX;
use glocal_core::name::{Label, NodeId, TenantId};
use glocal_enroll::api::Purpose;
use glocal_fabric::pki::{self, PkiError};
use glocal_fabric::plan::{label_name, node_name, tenant_name};

/// Number of random letters that replace a `*`. The chance of a collision among 10,000 names is one in twenty million.
const SUFFIX_LETTERS: usize = 10;
/// Number of random letters in an opaque id: 130 bits.
const OPAQUE_LETTERS: usize = 26;

/// The holder of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// An agent of a tenant, with its region and name.
    Agent(TenantId, NodeId),
    /// A broker.
    Broker(NodeId),
}

/// Reason why a text names no holder.
#[derive(Debug, thiserror::Error)]
pub enum HolderError {
    /// The name of an agent does not have three parts.
    #[error("'{}' is not <tenant>/<region>/<name>", .0.escape_debug())]
    Form(String),
    /// One part of the name is malformed.
    #[error("{0}")]
    Part(String),
    /// The system's random number generator has failed.
    #[error(transparent)]
    Random(#[from] PkiError),
}

impl Holder {
    /// Parses `<tenant>/<region>/<name>`.
    ///
    /// # Errors
    /// [`HolderError`].
    pub fn agent(text: &str) -> Result<Self, HolderError> {
        let [tenant, region, name] = text.split('/').collect::<Vec<_>>()[..] else {
            return Err(HolderError::Form(text.to_owned()));
        };
        let label = |text| label_name(text).map_err(|error| HolderError::Part(error.to_string()));
        let tenant = tenant_name(tenant).map_err(|error| HolderError::Part(error.to_string()))?;
        Ok(Self::Agent(tenant, NodeId::new(label(region)?, label(name)?)))
    }

    /// Returns the region and the name.
    pub const fn place(&self) -> &NodeId {
        match self {
            Self::Agent(_, place) | Self::Broker(place) => place,
        }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Agent(tenant, place) => write!(f, "{tenant}/{place}"),
            Self::Broker(node) => node.fmt(f),
        }
    }
}

/// Returns a holder for one use of a token. Each call replaces a final `*` by other random letters.
///
/// # Errors
/// [`HolderError`].
pub fn holder_of(purpose: &Purpose) -> Result<Holder, HolderError> {
    if purpose.broker {
        return node_name(&purpose.name).map(Holder::Broker).map_err(|error| HolderError::Part(error.to_string()));
    }
    let Some(prefix) = purpose.name.strip_suffix('*') else { return Holder::agent(&purpose.name) };
    let suffix = letters::<SUFFIX_LETTERS>()?;
    Holder::agent(&format!("{prefix}{suffix}")).map_err(|mistake| match mistake {
        HolderError::Form(_) => HolderError::Form(purpose.name.clone()),
        HolderError::Part(text) => HolderError::Part(text.replace(&suffix, "*")),
        random @ HolderError::Random(_) => random,
    })
}

/// Returns a random id for a tenant.
///
/// # Errors
/// [`PkiError::Random`].
pub fn opaque_id() -> Result<TenantId, PkiError> {
    TenantId::parse(&format!("t{}", letters::<OPAQUE_LETTERS>()?)).map_err(|_| PkiError::Random)
}

/// Returns random letters of base32.
fn letters<const N: usize>() -> Result<String, PkiError> {
    // The alphabet of RFC 4648 has 26 letters, followed by the digits 2 to 7.
    let letter = |byte: u8| match byte % 32 {
        low @ 0..26 => char::from(b'a' + low),
        high => char::from(b'2' + (high - 26)),
    };
    Ok(pki::random::<N>()?.into_iter().map(letter).collect())
}

/// Returns a unique name for a new edge.
pub(crate) fn edge_name(dial: &NodeId, accept: &NodeId, is_taken: impl Fn(&str) -> bool) -> String {
    let part = |node: &NodeId| [node.region(), node.agent()].map(Label::as_str).join("-");
    let mut stem = format!("{}--{}", part(dial), part(accept));
    stem.truncate(NAME_STEM_BYTES_MAX);
    let mut name = stem.clone();
    let mut number = 1;
    while is_taken(&name) {
        number += 1;
        name = format!("{stem}-{number}");
    }
    name
}
