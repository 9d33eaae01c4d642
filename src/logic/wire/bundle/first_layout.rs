//! The legacy encoding of the bundle: the layout of its head and sections in the earliest releases.
//!
//! The first layout has no addresses for clients, ids of sections, administrators or streams, and its grants never
//! expire. Both layouts begin with form 1, so a reader tries the second layout first.
//!
//! Heads are still written in the first layout when they are renewed. A renewal keeps the bytes of the sections, and
//! cannot learn the ids of the sections that the re-signer does not hold.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::EncodeError;
use glocal_core::access::bundle::{
    EdgeTerms, Grant, GrantAccess, Head, NodeEntry, Section, SectionDigest, SectionEntry,
};
use glocal_core::access::identity::KeyId;
use glocal_core::name::{Label, NodeId, RawFilter, TenantId};
use glocal_core::quota::rate::RateLimits;

use super::form::{Fault, Form, Layout, fields};

/// Form of heads, and of sections without limits.
const PLAIN: u16 = 1;
/// Form of sections that end with rate limits.
const WITH_LIMITS: u16 = 2;
/// Form of sections that end with rate limits, terms on edges and a memory limit.
const WITH_TERMS: u16 = 3;

/// A head in the first layout.
pub(super) struct FirstHead(pub(super) Head);

/// A section in the first layout.
pub(super) struct FirstSection(pub(super) Section);

/// A [`NodeEntry`] in the first layout.
struct FirstNode {
    node: NodeId,
    tenant: TenantId,
    issuers: Vec<KeyId>,
}

/// A [`Grant`] in the first layout. It allows either writing or reading.
struct FirstGrant {
    name: Label,
    tenant: TenantId,
    write: bool,
    filter: RawFilter,
}

fields! {
    FirstNode { node, tenant, issuers }
    FirstGrant { name, tenant, write, filter }
}

impl bincode::Encode for FirstHead {
    fn encode<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        let head = &self.0;
        let nodes: Vec<FirstNode> = head.nodes.iter().map(FirstNode::from).collect();
        let digests: Vec<SectionDigest> = head.sections.iter().map(|entry| entry.digest).collect();
        PLAIN.encode(to)?;
        head.fabric.write(to)?;
        head.epoch.write(to)?;
        head.version.write(to)?;
        head.roots.write(to)?;
        nodes.write(to)?;
        head.superusers.write(to)?;
        head.edges.write(to)?;
        head.max_payload_bytes.write(to)?;
        head.tenant_id_form.write(to)?;
        head.resigner.write(to)?;
        head.revocations.write(to)?;
        digests.write(to)?;
        head.issued.write(to)?;
        head.expires.write(to)
    }
}

impl Layout for FirstHead {
    const NEWEST: u16 = WITH_TERMS;

    fn read_body(form: u16, from: &mut impl Decoder) -> Result<Self, Fault> {
        if form != PLAIN {
            return Err(Fault::Form(form));
        }
        let without_id = |digest| SectionEntry { digest, id: None };
        Ok(Self(Head {
            fabric: Form::read(from)?,
            epoch: Form::read(from)?,
            version: Form::read(from)?,
            roots: Form::read(from)?,
            nodes: Vec::<FirstNode>::read(from)?.into_iter().map(NodeEntry::from).collect(),
            superusers: Form::read(from)?,
            edges: Form::read(from)?,
            max_payload_bytes: Form::read(from)?,
            tenant_id_form: Form::read(from)?,
            resigner: Form::read(from)?,
            revocations: Form::read(from)?,
            sections: Vec::<SectionDigest>::read(from)?.into_iter().map(without_id).collect(),
            issued: Form::read(from)?,
            expires: Form::read(from)?,
        }))
    }
}

impl Layout for FirstSection {
    const NEWEST: u16 = WITH_TERMS;

    fn read_body(form: u16, from: &mut impl Decoder) -> Result<Self, Fault> {
        if !(PLAIN..=WITH_TERMS).contains(&form) {
            return Err(Fault::Form(form));
        }
        let tenant = TenantId::read(from)?;
        let mut section = Section::new(tenant, pad_nonce(Form::read(from)?));
        section.issuers = Form::read(from)?;
        section.edges = Form::read(from)?;
        section.grants = Vec::<FirstGrant>::read(from)?.into_iter().map(Grant::from).collect();
        section.weight = Form::read(from)?;
        section.sessions_max = Form::read(from)?;
        section.revocations = Form::read(from)?;
        section.rules = Form::read(from)?;
        section.owner_only_replies = Form::read(from)?;
        if form >= WITH_LIMITS {
            section.limits = RateLimits::read(from)?;
        }
        if form >= WITH_TERMS {
            section.terms = EdgeTerms::read(from)?;
            section.memory_bytes = Form::read(from)?;
        }
        Ok(Self(section))
    }
}

/// Pads a nonce of the first layout with zeros. The fabric tool derives the same first half for the second layout, so
/// the section keeps its id, and stays in force until its successor arrives.
fn pad_nonce(short: [u8; 16]) -> [u8; 32] {
    let mut nonce = [0; 32];
    nonce[..16].copy_from_slice(&short);
    nonce
}

impl From<&NodeEntry> for FirstNode {
    fn from(entry: &NodeEntry) -> Self {
        Self { node: entry.node.clone(), tenant: entry.tenant.clone(), issuers: entry.issuers.clone() }
    }
}

impl From<FirstNode> for NodeEntry {
    fn from(first: FirstNode) -> Self {
        Self::new(first.node, first.tenant, first.issuers)
    }
}

impl From<FirstGrant> for Grant {
    fn from(FirstGrant { name, tenant, write, filter }: FirstGrant) -> Self {
        Self { name, tenant, access: GrantAccess::from_permissions(!write, write), filter, expires: None }
    }
}
