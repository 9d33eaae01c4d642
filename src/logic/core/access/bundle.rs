//! Types and checks of the *bundle*, the signed rules that all brokers enforce. It consists of a *head*, which every
//! broker holds, and one *section* for each tenant.
//!
//! The broker verifies the encoding and the signatures elsewhere. This module takes the verified contents, and decides
//! which CAs may issue which leaves, which edges may carry which tenants, and which certificates are revoked. Any
//! broker, tenant or edge that the bundle does not list is refused.

use crate::access::identity::KeyId;
use crate::limits::MAX_PAYLOAD_BYTES_DEFAULT;
use crate::name::{Label, NodeId, TenantId};
use crate::quota::rate::RateLimits;
use crate::time::UnixTime;

mod administration;
mod admission;
mod answer;
mod checked;
mod compression;
mod confinement;
mod elsewhere;
mod error;
mod extensions;
mod fleet;
mod grace;
mod granted;
mod holding;
mod home;
pub(crate) mod lines;
mod metered;
mod mqtt;
mod older;
mod own;
mod pauses;
mod region_cas;
mod replies;
mod resign;
mod revocations;
mod routine;
mod rules;
mod sealing;
mod session_stores;
mod sites;
mod streams;
mod successors;
mod tenant_changes;
mod terms;
mod traffic;
mod versions;

pub use administration::{
    Administrators, TENANT_REQUESTS, TenantAnswer, TenantChange, TenantPart, TenantRefusal, TenantRequest,
};
pub use admission::Connection;
pub use checked::{Bundle, BundleState};
pub use confinement::{Allowance, Confinement, Region};
pub use elsewhere::ClientAddresses;
pub use error::BundleError;
pub use extensions::{
    CELL, CONFINED_SITES, EDGE_TRAFFIC, EXCLUDED_BROKERS, Extension, FLEETS, GRACE_PERIODS, KNOWN_EXTENSIONS,
    LINEAGE_BYTES, LINES, OWN_CAS, PAUSED_SITES, ROUTINE_REVOCATIONS, SEALED, SITES, SUCCESSORS,
};
pub use fleet::{Filled, Fleet, PlaceholderError};
pub use grace::GracePeriods;
pub use holding::{Awaited, EncodedSection, HeadRelation, HeldBundle, SignedHead, SupersededSections};
pub use home::{Cell, Home};
pub use lines::{LineRate, StatedLines};
pub use mqtt::MqttTerms;
pub use older::NotInForce;
pub use resign::{Resign, ResignHold, SignerState, amendment, resign, resign_backoff_ms, successor};
pub use routine::{Occasion, Standing};
pub use rules::Extent;
pub(crate) use rules::subject_for_rules;
pub use sealing::{KeyCopy, Member, Sealing, TenantKeyId};
pub use session_stores::SessionStore;
pub use sites::{Site, Store};
pub use streams::StreamTerms;
pub use tenant_changes::{Restored, TenantChanges};
pub use terms::EdgeTerms;
pub use traffic::{EdgeTraffic, TrafficByEnd};
pub use versions::{is_operator_version, operator_version};

/// SHA-256 of one section's bytes.
pub type SectionDigest = [u8; 32];

/// Id of a tenant's section. It is the same in every version with the same critical extensions, and looks random to
/// brokers that do not hold the section.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SectionId(pub [u8; 16]);

/// Entry of a section in the head. It does not reveal the tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SectionEntry {
    /// SHA-256 of this version's bytes.
    pub digest: SectionDigest,
    /// Id of the section, the same in every version. Heads of the first layout have none.
    pub id: Option<SectionId>,
}

/// Relation of tenant ids to `O=`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TenantIdForm {
    /// The id is the O itself.
    #[default]
    Plain,
    /// The id is `tn-` and a keyed hash of the O.
    Opaque,
}

/// Contents of a head, which every broker of the fabric holds. It names no tenants except superusers and the brokers'
/// own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// The fabric's name.
    pub fabric: Label,
    /// Epoch of the bundle key; orders bundles before the version.
    pub epoch: u64,
    /// Version within the epoch.
    pub version: u64,
    /// Keys of the fabric's roots.
    pub roots: Vec<KeyId>,
    /// Brokers with the keys that may issue their leaves.
    pub nodes: Vec<NodeEntry>,
    /// Tenants whose clients are superusers.
    pub superusers: Vec<TenantId>,
    /// Edges between brokers, without their tenants.
    pub edges: Vec<EdgeEntry>,
    /// Largest payload of one message, in bytes, fabric-wide.
    pub max_payload_bytes: u32,
    /// Relation of tenant ids to `O=`.
    pub tenant_id_form: TenantIdForm,
    /// The only broker that may renew the bundle by signing the same contents again.
    pub resigner: Option<NodeId>,
    /// Revoked broker certificates. Revoked client certificates are in their tenant's section, which only some brokers
    /// hold.
    pub revocations: Vec<Revocation>,
    /// One entry per tenant section, by digest in strictly ascending order.
    pub sections: Vec<SectionEntry>,
    /// Time of the signature.
    pub issued: UnixTime,
    /// Time of expiry.
    pub expires: UnixTime,
}

impl Head {
    /// Epoch of a fabric that has had no rekey.
    pub const FIRST_EPOCH: u64 = 1;

    /// Returns the middle of the head's validity. From then on the head should be signed again.
    pub const fn half_life(&self) -> UnixTime {
        let issued = self.issued.0;
        let expires = self.expires.0;
        UnixTime(issued.saturating_add(expires.saturating_sub(issued) / 2))
    }

    /// Returns the entry of the section with this digest.
    #[must_use]
    pub fn section(&self, digest: &SectionDigest) -> Option<&SectionEntry> {
        // Validation checks that the list is sorted. With an unsorted list, the search could only miss an entry, which
        // fails safe.
        let at = self.sections.binary_search_by(|entry| entry.digest.cmp(digest)).ok()?;
        self.sections.get(at)
    }

    /// Replaces the digest and the id of a changed section. An entry without an id stays without one.
    pub fn replace_section(&mut self, old: &SectionDigest, new: SectionDigest, id: SectionId) {
        for entry in &mut self.sections {
            if entry.digest == *old {
                *entry = SectionEntry { digest: new, id: entry.id.and(Some(id)) };
            }
        }
        self.sections.sort_unstable_by_key(|entry| entry.digest);
    }

    /// Replaces the head's list of sections with entries for `sections`.
    pub fn set_sections<'s>(&mut self, sections: impl IntoIterator<Item = (SectionDigest, &'s Section)>) {
        let entry = |(digest, section): (_, &Section)| SectionEntry { digest, id: Some(section.id()) };
        self.sections = sections.into_iter().map(entry).collect();
        self.sections.sort_unstable_by_key(|entry| entry.digest);
    }

    /// Returns a head with no brokers, tenants or edges: version 1 of epoch 1.
    #[must_use]
    pub const fn empty(fabric: Label, issued: UnixTime, expires: UnixTime) -> Self {
        Self {
            fabric,
            epoch: Self::FIRST_EPOCH,
            version: 1,
            roots: Vec::new(),
            nodes: Vec::new(),
            superusers: Vec::new(),
            edges: Vec::new(),
            max_payload_bytes: MAX_PAYLOAD_BYTES_DEFAULT,
            tenant_id_form: TenantIdForm::Plain,
            resigner: None,
            revocations: Vec::new(),
            sections: Vec::new(),
            issued,
            expires,
        }
    }
}

/// A broker and the keys that may issue its leaf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeEntry {
    /// The broker.
    pub node: NodeId,
    /// Tenant in the broker's leaf: the operator's organisation.
    pub tenant: TenantId,
    /// Keys of the CAs that may issue its leaf.
    pub issuers: Vec<KeyId>,
    /// Addresses for clients.
    pub clients: ClientAddresses,
}

impl NodeEntry {
    /// Returns a broker without addresses for clients.
    #[must_use]
    pub fn new(node: NodeId, tenant: TenantId, issuers: Vec<KeyId>) -> Self {
        Self { node, tenant, issuers, clients: ClientAddresses::default() }
    }
}

/// Connection between two brokers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EdgeEntry {
    /// The edge's name, unique in the fabric.
    pub name: Label,
    /// One end, the lesser node id.
    pub a: NodeId,
    /// The other end.
    pub b: NodeId,
}

/// Contents of one tenant's section.
///
/// The functions that compare a section, show it or convert it back into a plan destructure it without `..`, so that
/// the compiler flags each of them when a field is added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Section {
    /// The tenant.
    pub tenant: TenantId,
    /// Random bytes, the same in every version with the same critical extensions. The first 16 are the section's id in
    /// the head. The rest is secret, so that tenant names cannot be guessed by comparing digests.
    pub nonce: [u8; 32],
    /// CAs that may issue this tenant's agents, with their regions.
    pub issuers: Vec<IssuerEntry>,
    /// Names of the edges that may carry this tenant.
    pub edges: Vec<Label>,
    /// Permissions of other tenants for this tenant's subjects.
    pub grants: Vec<Grant>,
    /// Share of every edge, at least 1.
    pub weight: u32,
    /// Maximum number of sessions on one node; zero for the node's own limit.
    pub sessions_max: u32,
    /// Rate limits for publishing through one node, for the tenant and for each of its sessions.
    pub limits: RateLimits,
    /// Weights of the tenant's classes, and its bandwidth caps on every edge.
    pub terms: EdgeTerms,
    /// Maximum memory of all the tenant's sessions on one node, in bytes; `None` for the node's own limit.
    pub memory_bytes: Option<u64>,
    /// Revoked certificates of agents.
    pub revocations: Vec<Revocation>,
    /// The tenant's own allow and deny rules. Deny wins.
    pub rules: Vec<AgentRule>,
    /// True if only the agent itself may subscribe to its reply subjects `_INBOX.<region>.<agent>.…`.
    pub owner_only_replies: bool,
    /// Agents that may change the section's [`TenantPart`].
    pub administrators: Administrators,
    /// Home and quotas of the tenant's durable streams; `None` if it cannot have any.
    pub streams: Option<StreamTerms>,
    /// The tenant's sites, by name in strictly ascending order. [`Self::set_sites`] keeps this list consistent with the
    /// extension that encodes it.
    pub sites: Vec<Site>,
    /// The tenant's session stores, by broker in strictly ascending order. [`Self::set_session_stores`] keeps this list
    /// consistent with its extension.
    pub session_stores: Vec<SessionStore>,
    /// Extensions, by type in strictly ascending order.
    pub extensions: Vec<Extension>,
}

impl Section {
    /// Returns the id of this section in heads.
    pub fn id(&self) -> SectionId {
        SectionId(self.nonce.first_chunk().copied().unwrap_or_default())
    }

    /// Returns true if a CA may issue the tenant's clients in this region.
    fn has_region(&self, name: &str) -> bool {
        self.issuers.iter().flat_map(|issuer| &issuer.regions).any(|region| region.as_str() == name)
    }

    /// Returns a section that allows nothing yet.
    #[must_use]
    pub const fn new(tenant: TenantId, nonce: [u8; 32]) -> Self {
        Self {
            tenant,
            nonce,
            issuers: Vec::new(),
            edges: Vec::new(),
            grants: Vec::new(),
            weight: 1,
            sessions_max: 0,
            limits: RateLimits::NONE,
            terms: EdgeTerms::DEFAULT,
            memory_bytes: None,
            revocations: Vec::new(),
            rules: Vec::new(),
            owner_only_replies: false,
            administrators: Administrators { agents: Vec::new(), revision: 0 },
            streams: None,
            sites: Vec::new(),
            session_stores: Vec::new(),
            extensions: Vec::new(),
        }
    }
}

/// A CA that may issue agents of the section's tenant in the named regions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuerEntry {
    /// The CA's key.
    pub key: KeyId,
    /// Regions (`OU=`) it may write into leaves of this tenant.
    pub regions: Vec<Label>,
}

/// Grant: clients of `tenant` may subscribe to `filter` in the section's tenant, publish to it, do both, or send
/// requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The grant's name, for logs.
    pub name: Label,
    /// The tenant that receives the permission.
    pub tenant: TenantId,
    /// The permitted access.
    pub access: GrantAccess,
    /// Raw filter of the grant, in any class.
    pub filter: crate::name::RawFilter,
    /// Expiry of the grant; `None` if it never expires.
    pub expires: Option<UnixTime>,
}

/// Permission that a [`Grant`] gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrantAccess {
    /// No permission. A plan cannot express this value, but the encoding can.
    Nothing,
    /// Subscribing.
    Read,
    /// Publishing.
    Write,
    /// Subscribing and publishing.
    Any,
    /// Publishing, with one response to each request.
    Request,
}

/// Entry that revokes one certificate, or all older certificates of a client identity or region.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Revocation {
    /// One certificate.
    Serial {
        /// Key of the certificate's issuer.
        issuer: KeyId,
        /// Serial number of the certificate, big-endian, without leading zeros.
        serial: Vec<u8>,
    },
    /// All certificates of one agent or of a whole region that were issued before a date. It also covers certificates
    /// that a thief has renewed.
    IssuedBefore {
        /// The region.
        region: Label,
        /// The agent; `None` for all.
        agent: Option<Label>,
        /// Certificates whose validity starts before this time are revoked. Issuers backdate leaves by a few minutes,
        /// but must not backdate a replacement to before this time.
        before: UnixTime,
    },
}

/// One line of a tenant's own rules.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AgentRule {
    /// The region it applies to; `None` for all.
    pub region: Option<Label>,
    /// The client name that the rule applies to, or a prefix of client names; `None` for all clients.
    pub agent: Option<Label>,
    /// True if the rule denies. A client with allow rules may use only the subjects that one of them covers.
    pub deny: bool,
    /// True if the rule is for publishing, false for subscribing and delivery.
    pub write: bool,
    /// Raw filter of the rule. It has a prefix if the rule is about the subjects of a [grantor](Self::grantor).
    pub filter: crate::name::RawFilter,
    /// Meaning of `agent` and of placeholders in `filter`. [`Self::for_fleet`] sets it.
    pub fleet: Fleet,
}

#[cfg(test)]
mod succession_tests;
#[cfg(test)]
mod tests;
