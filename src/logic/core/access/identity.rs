//! The authenticated identity (*principal*) of a client or broker, taken from its verified certificate.
//!
//! [`leaf_name`] reads the parsed attributes of a subject, never a printed DN. The caller has verified the chain of the
//! leaf. The issuer is taken from the verified path, not from the presented chain. The names in the certificate
//! override any name that a client claims.

use std::fmt;
use std::ops::RangeInclusive;

use crate::hash::fnv1a;
use crate::limits::EXPIRES_SOON_SECONDS_MAX;
use crate::name::{Label, NodeId, TenantId};
use crate::text::hex;
use crate::time::UnixTime;

mod announced;
mod credential;
mod leaf;

pub use announced::plain_uid;
pub use credential::Credential;
#[cfg(test)]
pub(crate) use leaf::tests::some_certificate;
pub use leaf::{CertificateFacts, LeafName, certificate_facts, leaf_name, put_leaf_first};

/// SHA-256 of a DER SubjectPublicKeyInfo. Bundles identify issuers and keys by it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub [u8; 32]);

impl KeyId {
    /// Returns the range of ids that this id can denote. An id that ends in zeros is a truncated id, as brokers
    /// announce it, and matches every id with that prefix.
    #[must_use]
    pub(crate) fn candidates(self) -> RangeInclusive<Self> {
        let mut last = self;
        let (_, rest) = last.0.split_at_mut(announced::ISSUER_BYTES);
        if rest.iter().all(|byte| *byte == 0) {
            rest.fill(u8::MAX);
        }
        self..=last
    }
}

/// SHA-256 of a whole DER certificate.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fingerprint(pub [u8; 32]);

/// Number of leading bytes of a fingerprint that form a `uid`.
const UID_FINGERPRINT_BYTES: usize = 8;

impl Fingerprint {
    /// Returns the first 16 hex digits, the `uid` of log lines.
    pub fn uid(&self) -> String {
        hex(&self.0[..UID_FINGERPRINT_BYTES])
    }
}

macro_rules! hex_impls {
    ($($name:ident),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                data_encoding::HEXLOWER.encode_write(&self.0, f)
            }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{self}")
            }
        }
    )*};
}
hex_impls!(KeyId, Fingerprint);

/// Returns true in the last quarter of a certificate's lifetime, but at most [`EXPIRES_SOON_SECONDS_MAX`] before it
/// expires. A client that renews automatically has a new certificate by then.
#[must_use]
pub fn expires_soon(not_before: UnixTime, not_after: UnixTime, now: UnixTime) -> bool {
    let quarter = not_after.0.saturating_sub(not_before.0) / 4;
    not_after.0.saturating_sub(now.0) < quarter.min(EXPIRES_SOON_SECONDS_MAX)
}

/// Role of a principal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Client of a tenant that bundle and local configuration list as superuser.
    Superuser,
    /// Component of this node, acting for one named tenant per operation.
    Internal,
    /// Client of any other tenant in the bundle.
    Tenant,
    /// Like `Tenant`, but on a broker that does not check subjects within the fabric's only tenant.
    Unchecked,
    /// Broker, on an edge only.
    Node,
}

/// Writes the name used in logs, `whoami` and metrics.
impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Superuser => "SUPERUSER",
            Self::Internal => "INTERNAL",
            Self::Tenant => "TENANT",
            Self::Unchecked => "UNCHECKED",
            Self::Node => "NODE",
        })
    }
}

/// Authenticated identity of one connection.
///
/// Made from a verified certificate by [`Principal::from_leaf`], or for the configured anonymous tenant by
/// [`Principal::anonymous`]. The bundle decides the role, never the peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    tenant: TenantId,
    role: Role,
    region: Option<Label>,
    agent: Option<Label>,
    unusable_name: Option<Box<str>>,
    node: Option<NodeId>,
    issuer: Option<KeyId>,
    fingerprint: Option<Fingerprint>,
    serial: Option<Box<[u8]>>,
    not_before: Option<UnixTime>,
    not_after: Option<UnixTime>,
}

impl Principal {
    /// Returns the principal of a verified leaf, in the role that the bundle gives it.
    #[must_use]
    pub fn from_leaf(leaf: LeafName, role: Role, issuer: KeyId, fingerprint: Fingerprint) -> Self {
        Self {
            tenant: leaf.tenant,
            role,
            region: leaf.region,
            agent: leaf.agent,
            unusable_name: leaf.unusable_name,
            node: leaf.node,
            issuer: Some(issuer),
            fingerprint: Some(fingerprint),
            serial: Some(leaf.serial.into()),
            not_before: Some(leaf.not_before),
            not_after: Some(leaf.not_after),
        }
    }

    const fn without_leaf(tenant: TenantId, role: Role) -> Self {
        Self {
            tenant,
            role,
            region: None,
            agent: None,
            unusable_name: None,
            node: None,
            issuer: None,
            fingerprint: None,
            serial: None,
            not_before: None,
            not_after: None,
        }
    }

    /// Returns the principal of a client without a certificate, where the node's configuration names an anonymous
    /// tenant. It is always a nameless TENANT.
    #[must_use]
    pub const fn anonymous(tenant: TenantId) -> Self {
        Self::without_leaf(tenant, Role::Tenant)
    }

    /// Returns the principal of a remote sender, as announced by the sender's broker. The role is TENANT, which has the
    /// fewest permissions.
    #[must_use]
    pub fn announced(tenant: TenantId, region: Option<Label>, agent: Option<Label>) -> Self {
        Self { region, agent, ..Self::anonymous(tenant) }
    }

    /// Changes the role, as the local configuration demands.
    #[must_use]
    pub fn with_role(self, role: Role) -> Self {
        Self { role, ..self }
    }

    /// Returns the principal of the operator. It may use the node's own socket and can see the whole state of this
    /// node.
    #[must_use]
    pub const fn operator(tenant: TenantId) -> Self {
        Self::without_leaf(tenant, Role::Superuser)
    }

    /// Returns the principal of this node's own components, acting for `tenant`.
    #[must_use]
    pub const fn internal(tenant: TenantId) -> Self {
        Self::without_leaf(tenant, Role::Internal)
    }

    /// Returns the tenant.
    pub const fn tenant(&self) -> &TenantId {
        &self.tenant
    }

    /// Returns the role.
    pub const fn role(&self) -> Role {
        self.role
    }

    /// Returns the region (`OU=`), or `None` for a nameless principal.
    pub const fn region(&self) -> Option<&Label> {
        self.region.as_ref()
    }

    /// Returns the agent (`CN=`), or `None` for a nameless principal.
    pub const fn agent(&self) -> Option<&Label> {
        self.agent.as_ref()
    }

    /// Returns a prefix of the `CN=` if the `CN=` is not a valid label.
    pub fn unusable_name(&self) -> Option<&str> {
        self.unusable_name.as_deref()
    }

    /// Returns region and agent if both are known: only such a principal owns an inbox.
    pub fn named(&self) -> Option<(&Label, &Label)> {
        self.region.as_ref().zip(self.agent.as_ref())
    }

    /// Returns a hash of region and agent, if the client has both.
    pub fn name_hash(&self) -> Option<u64> {
        let (region, agent) = self.named()?;
        Some(fnv1a(region.as_str().bytes().chain([b'/']).chain(agent.as_str().bytes())))
    }

    /// Returns [`Self::name_hash`], or a hash of the certificate for a client without a name.
    pub fn owner_hash(&self) -> u64 {
        self.name_hash().unwrap_or_else(|| fnv1a(self.uid().bytes()))
    }

    /// Returns the broker that the URI SAN of the leaf names.
    pub const fn node(&self) -> Option<&NodeId> {
        self.node.as_ref()
    }

    /// Returns the key that issued the leaf, from the verified path.
    pub const fn issuer(&self) -> Option<KeyId> {
        self.issuer
    }

    /// Returns the leaf's fingerprint.
    pub const fn fingerprint(&self) -> Option<Fingerprint> {
        self.fingerprint
    }

    /// Returns the leaf's serial number in hex digits, as a plan's revocation names it.
    pub fn serial(&self) -> Option<String> {
        Some(hex(self.serial.as_ref()?))
    }

    /// Returns the time at which the leaf expires.
    pub const fn not_after(&self) -> Option<UnixTime> {
        self.not_after
    }

    /// Returns the expiry, if the certificate [expires soon](ends_soon).
    pub fn imminent_expiry(&self, now: UnixTime) -> Option<UnixTime> {
        let not_after = self.not_after?;
        if expires_soon(self.not_before?, not_after, now) { Some(not_after) } else { None }
    }

    /// Returns true if both principals are equal except for their expiry, which changes when a CA's certificate is
    /// renewed.
    pub fn is_same_but_for_expiry(&self, other: &Self) -> bool {
        Self { not_after: other.not_after, ..self.clone() } == *other
    }

    /// Returns `<region>/<agent>`, or the `uid` of a certificate that lacks one of them.
    #[must_use]
    pub fn short_name(&self) -> String {
        match self.named() {
            Some((region, agent)) => format!("{region}/{agent}"),
            None => self.uid(),
        }
    }

    /// Returns the `uid` of log lines: the first 16 hex digits of the leaf's fingerprint, or `-` without one.
    pub fn uid(&self) -> String {
        match self.fingerprint {
            Some(fingerprint) => fingerprint.uid(),
            None => "-".to_owned(),
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let label = |label: &Option<Label>| match label {
            Some(label) => label.to_string(),
            None => "-".to_owned(),
        };
        write!(
            f,
            "CrescoIdentity{{tenant={}, region={}, agent={}, uid={}}}",
            self.tenant,
            label(&self.region),
            label(&self.agent),
            self.uid()
        )
    }
}
