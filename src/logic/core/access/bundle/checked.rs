//! Validates a bundle, and indexes it for lookups. It is assembled from the *head*, which all brokers hold, and the
//! tenants' *sections* that this broker has.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use super::revocations::RevocationIndex;
use super::{BundleError, EdgeEntry, Grant, Head, NodeEntry, OWN_CAS, Section, SectionDigest, TenantIdForm};
use crate::access::identity::KeyId;
use crate::limits::{
    ADMINISTRATORS_MAX, AGENT_RULES_MAX, BUNDLE_GRACE_SECONDS, EDGES_MAX, GRANTS_MAX, ISSUER_REGIONS_MAX, ISSUERS_MAX,
    MAX_PAYLOAD_BYTES_CEILING, MEMORY_BYTES_MAX, NODES_MAX, REVOCATIONS_MAX, ROOTS_MAX, SUPERUSERS_MAX,
    TENANT_MEMORY_BYTES_MIN, TENANT_WEIGHT_MAX, TENANTS_MAX,
};
use crate::name::{Label, NodeId, TenantId};
use crate::time::UnixTime;

/// Age of a bundle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BundleState {
    /// In the first half of its validity.
    Fresh,
    /// In the second half of its validity: it should be signed again, and a warning is logged.
    Ageing,
    /// Expired for less than a day: existing sessions stay, new ones are refused.
    Grace,
    /// Expired for a day or more: all sessions are closed.
    Dead,
}

/// A checked bundle.
///
/// It may be incomplete: a broker holds only the sections of tenants that it may serve. A tenant without a section is
/// unknown and refused.
#[derive(Clone, Debug)]
pub struct Bundle {
    head: Head,
    pub(super) nodes: BTreeMap<NodeId, NodeEntry>,
    pub(super) node_revocations: RevocationIndex,
    edges: BTreeMap<Label, EdgeEntry>,
    edges_of: BTreeMap<NodeId, Vec<Label>>,
    superusers: BTreeSet<TenantId>,
    tenants: BTreeMap<TenantId, TenantEntry>,
}

/// Keys that may issue a tenant's agents, each with its regions.
type Issuers = Box<[(KeyId, Box<[Label]>)]>;

/// One tenant's section with its indexes.
#[derive(Clone, Debug)]
pub(super) struct TenantEntry {
    pub(super) section: Arc<Section>,
    pub(super) digest: SectionDigest,
    /// Sorted, as are `issuers`. Arrays take less memory than maps: there are many tenants, and most have few entries.
    edges: Box<[Label]>,
    pub(super) issuers: Issuers,
    pub(super) revocations: RevocationIndex,
    /// The revocations that are not routine, or `None` if that holds for all.
    pub(super) thefts: Option<Box<RevocationIndex>>,
}

impl Bundle {
    /// Builds a bundle from a head and sections whose signature and digests the caller has verified.
    ///
    /// # Errors
    /// The first invariant that does not hold, with the entry that breaks it.
    pub fn assemble(head: Head, sections: Vec<(SectionDigest, impl Into<Arc<Section>>)>) -> Result<Self, BundleError> {
        let sections = sections.into_iter().map(|(digest, section)| (digest, section.into())).collect();
        Self::assemble_with_earlier(head, sections, Vec::new())
    }

    /// Like [`Bundle::assemble`], but also keeps `earlier` sections, which belong to a previous head and await their
    /// successors. Edges that the new head does not list are removed from them.
    ///
    /// # Errors
    /// As [`Bundle::assemble`].
    pub(super) fn assemble_with_earlier(
        head: Head,
        sections: Vec<(SectionDigest, Arc<Section>)>,
        earlier: Vec<(SectionDigest, Arc<Section>)>,
    ) -> Result<Self, BundleError> {
        check_head(&head)?;
        let nodes = index_nodes(&head)?;
        if let Some(resigner) = &head.resigner
            && !nodes.contains_key(resigner)
        {
            return Err(BundleError::UnknownResigner(resigner.clone()));
        }
        let edges = index_edges(&head, &nodes)?;
        let edges_of = index_edges_by_broker(&edges);
        let superusers = index_superusers(&head)?;
        let mut tenants = index_sections(&head, &edges, sections)?;

        // A tenant's own CA must not be able to issue the certificates of superusers or of the operator.
        let privileged: BTreeSet<_> = superusers.iter().chain(nodes.values().map(|node| &node.tenant)).collect();
        let has_forbidden_ca =
            |section: &Section| section.extension(OWN_CAS).is_some() && privileged.contains(&section.tenant);
        if let Some(entry) = tenants.values().find(|entry| has_forbidden_ca(&entry.section)) {
            return Err(BundleError::PrivilegedOwnCa(entry.section.tenant.clone()));
        }
        for (digest, mut section) in earlier {
            // Drop the old section of a tenant that has become a superuser. Otherwise the tenant's own CA could issue
            // superuser certificates.
            if has_forbidden_ca(&section) {
                continue;
            }
            if !section.edges.iter().all(|edge| edges.contains_key(edge)) {
                Arc::make_mut(&mut section).edges.retain(|edge| edges.contains_key(edge));
            }
            if !tenants.contains_key(&section.tenant) {
                tenants.insert(section.tenant.clone(), index_section(digest, section, &edges)?);
            }
        }
        let node_revocations = RevocationIndex::build(&head.revocations, || "nodes".to_owned())?;
        Ok(Self { head, nodes, node_revocations, edges, edges_of, superusers, tenants })
    }

    /// Returns the head.
    pub const fn head(&self) -> &Head {
        &self.head
    }

    /// Returns the section of a tenant if this broker holds it.
    #[must_use]
    pub fn section(&self, tenant: &str) -> Option<&Section> {
        self.tenants.get(tenant).map(|entry| &*entry.section)
    }

    /// Returns the digest of a tenant's section.
    #[must_use]
    pub fn section_digest(&self, tenant: &str) -> Option<SectionDigest> {
        self.tenants.get(tenant).map(|entry| entry.digest)
    }

    /// Returns all sections that this broker holds, by tenant in ascending order.
    pub fn sections(&self) -> impl ExactSizeIterator<Item = &Arc<Section>> {
        self.tenants.values().map(|entry| &entry.section)
    }

    /// Returns all sections as they are in force at a time: without the grants that have expired.
    pub fn sections_at(&self, now: UnixTime) -> impl Iterator<Item = Arc<Section>> {
        let has_expired = move |grant: &Grant| grant.has_expired(now);
        self.sections().cloned().map(move |mut section| {
            if section.grants.iter().any(has_expired) {
                Arc::make_mut(&mut section).grants.retain(|grant| !has_expired(grant));
            }
            section
        })
    }

    /// Returns the number of tenants that are not superusers, as derived from the head.
    pub fn ordinary_tenant_count(&self) -> usize {
        self.head.sections.len().saturating_sub(self.superusers.len())
    }

    /// Returns a broker's entry.
    #[must_use]
    pub fn node(&self, node: &NodeId) -> Option<&NodeEntry> {
        self.nodes.get(node)
    }

    /// Returns the edges of a broker, by name in ascending order.
    pub fn edges_of(&self, node: &NodeId) -> impl Iterator<Item = &EdgeEntry> {
        self.edges_of.get(node).into_iter().flatten().filter_map(|name| self.edges.get(name))
    }

    /// Returns true if the edge may carry the tenant.
    #[must_use]
    pub fn edge_allows(&self, edge: &Label, tenant: &str) -> bool {
        self.tenants.get(tenant).is_some_and(|entry| entry.edges.binary_search(edge).is_ok())
    }

    /// Returns true if the head lists the tenant as a superuser.
    #[must_use]
    pub fn is_superuser(&self, tenant: &str) -> bool {
        self.superusers.contains(tenant)
    }

    /// Returns the age of the bundle.
    #[must_use]
    pub const fn state(&self, now: UnixTime) -> BundleState {
        let half = self.head.half_life().0;
        let expires = self.head.expires.0;
        if now.0 >= expires.saturating_add(BUNDLE_GRACE_SECONDS) {
            BundleState::Dead
        } else if now.0 >= expires {
            BundleState::Grace
        } else if now.0 >= half {
            BundleState::Ageing
        } else {
            BundleState::Fresh
        }
    }

    /// Checks the invariants of another version of a section.
    pub(super) fn check_section(&self, section: &Section) -> Result<(), BundleError> {
        index_section(SectionDigest::default(), Arc::new(section.clone()), &self.edges).map(drop)
    }

    pub(super) fn tenant(&self, tenant: &TenantId) -> Option<&TenantEntry> {
        self.tenants.get(tenant)
    }
}

const fn check_count(entries: &'static str, count: usize, max: usize) -> Result<(), BundleError> {
    if count > max { Err(BundleError::TooMany(entries, count)) } else { Ok(()) }
}

fn check_head(head: &Head) -> Result<(), BundleError> {
    if head.epoch == 0 || head.version == 0 {
        return Err(BundleError::ZeroVersion);
    }
    if head.issued >= head.expires {
        return Err(BundleError::Dates);
    }
    if head.max_payload_bytes == 0 || head.max_payload_bytes > MAX_PAYLOAD_BYTES_CEILING {
        return Err(BundleError::MaxPayload(head.max_payload_bytes));
    }
    if head.tenant_id_form != TenantIdForm::Plain {
        return Err(BundleError::OpaqueTenantIds);
    }
    check_count("roots", head.roots.len(), ROOTS_MAX)?;
    check_count("nodes", head.nodes.len(), NODES_MAX)?;
    check_count("edges", head.edges.len(), EDGES_MAX)?;
    check_count("superusers", head.superusers.len(), SUPERUSERS_MAX)?;
    check_count("sections", head.sections.len(), TENANTS_MAX)?;
    check_count("revocations", head.revocations.len(), REVOCATIONS_MAX)?;
    if head.roots.is_empty() {
        return Err(BundleError::NoRoot);
    }
    if let Some(root) = first_duplicate(&head.roots) {
        return Err(BundleError::RepeatedRoot(root));
    }
    if !head.sections.is_sorted_by(|a, b| a.digest < b.digest) {
        return Err(BundleError::DigestOrder);
    }
    let mut ids = HashSet::with_capacity(head.sections.len());
    if !head.sections.iter().filter_map(|entry| entry.id).all(|id| ids.insert(id)) {
        return Err(BundleError::RepeatedSectionId);
    }
    Ok(())
}

/// Returns the first key that repeats an earlier one.
fn first_duplicate(keys: &[KeyId]) -> Option<KeyId> {
    let mut seen = BTreeSet::new();
    keys.iter().copied().find(|key| !seen.insert(*key))
}

fn index_nodes(head: &Head) -> Result<BTreeMap<NodeId, NodeEntry>, BundleError> {
    let mut nodes = BTreeMap::new();
    for entry in &head.nodes {
        check_count("issuers", entry.issuers.len(), ISSUERS_MAX)?;
        if entry.issuers.is_empty() {
            return Err(BundleError::NodeWithoutIssuer(entry.node.clone()));
        }
        if let Some(issuer) = first_duplicate(&entry.issuers) {
            return Err(BundleError::RepeatedNodeIssuer(entry.node.clone(), issuer));
        }
        if nodes.insert(entry.node.clone(), entry.clone()).is_some() {
            return Err(BundleError::RepeatedNode(entry.node.clone()));
        }
    }
    Ok(nodes)
}

fn index_edges(head: &Head, nodes: &BTreeMap<NodeId, NodeEntry>) -> Result<BTreeMap<Label, EdgeEntry>, BundleError> {
    let mut edges = BTreeMap::new();
    for edge in &head.edges {
        if edge.a >= edge.b {
            return Err(BundleError::EdgeOrder(edge.name.clone()));
        }
        if let Some(node) = [&edge.a, &edge.b].into_iter().find(|node| !nodes.contains_key(*node)) {
            return Err(BundleError::UnknownEdgeEnd(edge.name.clone(), node.clone()));
        }
        if edges.insert(edge.name.clone(), edge.clone()).is_some() {
            return Err(BundleError::RepeatedEdge(edge.name.clone()));
        }
    }
    Ok(edges)
}

/// Returns the names of each broker's edges, in ascending order.
fn index_edges_by_broker(edges: &BTreeMap<Label, EdgeEntry>) -> BTreeMap<NodeId, Vec<Label>> {
    let mut edges_of: BTreeMap<NodeId, Vec<Label>> = BTreeMap::new();
    for edge in edges.values() {
        edges_of.entry(edge.a.clone()).or_default().push(edge.name.clone());
        edges_of.entry(edge.b.clone()).or_default().push(edge.name.clone());
    }
    edges_of
}

fn index_superusers(head: &Head) -> Result<BTreeSet<TenantId>, BundleError> {
    let mut superusers = BTreeSet::new();
    for tenant in &head.superusers {
        if !superusers.insert(tenant.clone()) {
            return Err(BundleError::RepeatedSuperuser(tenant.clone()));
        }
    }
    Ok(superusers)
}

fn index_sections(
    head: &Head,
    edges: &BTreeMap<Label, EdgeEntry>,
    sections: Vec<(SectionDigest, Arc<Section>)>,
) -> Result<BTreeMap<TenantId, TenantEntry>, BundleError> {
    check_count("sections", sections.len(), TENANTS_MAX)?;
    let mut tenants = BTreeMap::new();
    let mut digests = BTreeSet::new();
    for (digest, section) in sections {
        let tenant = section.tenant.clone();
        let entry = head.section(&digest).ok_or_else(|| BundleError::UnlistedSection(tenant.clone()))?;
        if entry.id.is_some_and(|id| id != section.id()) {
            return Err(BundleError::OtherSectionId(tenant));
        }
        if !digests.insert(digest) {
            return Err(BundleError::RepeatedDigest(tenant));
        }
        if tenants.insert(tenant.clone(), index_section(digest, section, edges)?).is_some() {
            return Err(BundleError::RepeatedSection(tenant));
        }
    }
    Ok(tenants)
}

/// Checks a section against the edges of the head, and builds its indexes.
fn index_section(
    digest: SectionDigest,
    section: Arc<Section>,
    known_edges: &BTreeMap<Label, EdgeEntry>,
) -> Result<TenantEntry, BundleError> {
    check_section_limits(&section)?;
    let edges = index_section_edges(&section, known_edges)?;
    check_grant_entries(&section)?;
    section.check_extensions()?;
    section.check_sealing()?;
    let issuers = index_issuers(&section)?;
    let tenant = &section.tenant;
    let revocations = RevocationIndex::build(&section.revocations, || format!("'{tenant}'"))?;
    let thefts = section.thefts().map(|thefts| RevocationIndex::build(&thefts, || format!("'{tenant}'")));
    let thefts = thefts.transpose()?.map(Box::new);
    Ok(TenantEntry { digest, edges, issuers, revocations, thefts, section })
}

/// Checks that the section's numbers and the lengths of its lists are in range.
fn check_section_limits(section: &Section) -> Result<(), BundleError> {
    let tenant = &section.tenant;
    if !section.limits.is_valid() {
        return Err(BundleError::Limits(tenant.clone()));
    }
    if section.streams.as_ref().is_some_and(|streams| !streams.is_valid()) {
        return Err(BundleError::Streams(section.tenant.clone()));
    }
    if !section.terms.is_valid() {
        return Err(BundleError::Terms(tenant.clone()));
    }
    if let Some(bytes) = section.memory_bytes
        && !is_valid_memory_limit(bytes)
    {
        return Err(BundleError::Memory(tenant.clone(), bytes));
    }
    if section.weight == 0 || section.weight > TENANT_WEIGHT_MAX {
        return Err(BundleError::Weight(tenant.clone(), section.weight));
    }
    check_count("grants", section.grants.len(), GRANTS_MAX)?;
    check_count("rules", section.rules.len(), AGENT_RULES_MAX)?;
    check_count("revocations", section.revocations.len(), REVOCATIONS_MAX)?;
    check_count("administrators", section.administrators.agents.len(), ADMINISTRATORS_MAX)
}

/// Returns the section's edges in ascending order. Each must be in the head, and be listed only once.
fn index_section_edges(
    section: &Section,
    known_edges: &BTreeMap<Label, EdgeEntry>,
) -> Result<Box<[Label]>, BundleError> {
    let tenant = &section.tenant;
    let mut edges = BTreeSet::new();
    for edge in &section.edges {
        if !known_edges.contains_key(edge) {
            return Err(BundleError::UnknownEdge(tenant.clone(), edge.clone()));
        }
        if !edges.insert(edge.clone()) {
            return Err(BundleError::RepeatedSectionEdge(tenant.clone(), edge.clone()));
        }
    }
    Ok(edges.into_iter().collect())
}

/// Checks that each grant has a unique name, and goes to another tenant.
fn check_grant_entries(section: &Section) -> Result<(), BundleError> {
    let tenant = &section.tenant;
    let mut names = BTreeSet::new();
    for grant in &section.grants {
        if grant.tenant == *tenant {
            return Err(BundleError::GrantToSelf(tenant.clone(), grant.name.clone()));
        }
        if !names.insert(&grant.name) {
            return Err(BundleError::RepeatedGrant(tenant.clone(), grant.name.clone()));
        }
    }
    Ok(())
}

fn is_valid_memory_limit(bytes: u64) -> bool {
    usize::try_from(bytes).is_ok_and(|bytes| (TENANT_MEMORY_BYTES_MIN..=MEMORY_BYTES_MAX).contains(&bytes))
}

fn index_issuers(section: &Section) -> Result<Issuers, BundleError> {
    check_count("issuers", section.issuers.len(), ISSUERS_MAX)?;
    let mut issuers = BTreeMap::new();
    for entry in &section.issuers {
        let tenant = section.tenant.clone();
        let issuer = entry.key;
        check_count("regions of an issuer", entry.regions.len(), ISSUER_REGIONS_MAX)?;
        if entry.regions.is_empty() {
            return Err(BundleError::IssuerWithoutRegion(tenant, issuer));
        }
        let regions: BTreeSet<Label> = entry.regions.iter().cloned().collect();
        if issuers.insert(issuer, regions.into_iter().collect()).is_some() {
            return Err(BundleError::RepeatedIssuer(tenant, issuer));
        }
    }
    Ok(issuers.into_iter().collect())
}
