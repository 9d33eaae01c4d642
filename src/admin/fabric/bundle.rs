//! Makes, signs and verifies the *bundle*: the rules that brokers enforce, with a *head* for all brokers and one
//! *section* for each tenant. It also narrows a bundle to the sections that one broker needs.
//!
//! The signature covers the stored bytes of the head, and the digests in the head cover the stored bytes of the
//! sections. Verification never re-encodes anything.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::Path;
use std::sync::Arc;

use aws_lc_rs::hmac;
use glocal_core::access::bundle::{
    Bundle, BundleError, ClientAddresses, EdgeEntry, Grant, Head, IssuerEntry, LINEAGE_BYTES, Member, MqttTerms,
    NodeEntry, Occasion, Revocation, Sealing, Section, SectionDigest, SectionId, SessionStore, TenantKeyId,
    operator_version,
};
use glocal_core::access::identity::KeyId;
use glocal_core::limits::BUNDLE_BYTES_MAX;
use glocal_core::listener::Listener;
use glocal_core::mesh::reachability::Graph;
use glocal_core::name::{Label, NodeId, SiteName, TenantId};
use glocal_core::time::UnixTime;
use glocal_pki::{HeadError, Roots};
use glocal_wire::bundle::{BundleCodecError, Envelope, decode_head, decode_section, encode_head, encode_section};
use rcgen::{KeyPair, SigningKey};
use rustls_pki_types::CertificateDer;

use crate::files::{self, FileError};
use crate::homes::Homes;
use crate::own_ca::OwnCas;
use crate::pki::{DAY_SECONDS, PkiError};
use crate::plan::{Plan, RevocationPlan, Revoked, TenantPlan};
use crate::stores::Stores;

/// Epoch of the first bundle key.
pub const EPOCH: u64 = Head::FIRST_EPOCH;

/// Reason to refuse a bundle file, or error of signing one.
#[derive(Debug, thiserror::Error)]
pub enum BundleFileError {
    /// The bundle key, the signature or the head is invalid.
    #[error(transparent)]
    Head(#[from] HeadError),
    /// A part of the file cannot be decoded.
    #[error(transparent)]
    Codec(#[from] BundleCodecError),
    /// The contents violate an invariant.
    #[error(transparent)]
    Contents(#[from] BundleError),
    /// The signature failed.
    #[error(transparent)]
    Key(#[from] PkiError),
}

/// Roots and CAs that a bundle lists.
pub(crate) struct Issuers {
    pub(crate) epoch: u64,
    pub(crate) roots: Vec<KeyId>,
    /// Key and certificate of each region's CA. During a rekey, the old CA precedes the new one.
    pub(crate) regions: BTreeMap<Label, Vec<(KeyId, CertificateDer<'static>)>>,
    pub(crate) own: OwnCas,
}

impl Issuers {
    pub(crate) fn keys_of(&self, region: &Label) -> impl Iterator<Item = KeyId> {
        self.regions.get(region).into_iter().flatten().map(|(key, _)| *key)
    }
}

/// A head and the encoded sections.
pub(crate) struct Contents {
    pub(crate) head: Head,
    pub(crate) sections: Vec<Vec<u8>>,
}

impl Contents {
    /// Builds the bundle contents for a plan. The result does not depend on the order of the plan's tables. The nonce
    /// of a section depends only on the salt, the tenant and its critical types, so the same plan always gives the same
    /// bytes.
    pub(crate) fn of(
        plan: &Plan,
        keys: &Issuers,
        salt: &[u8],
        (homes, stores): (&Homes, &Stores),
    ) -> Result<Self, BundleFileError> {
        let head = planned_head(plan, keys);
        let carried = carried(plan);
        let grace_periods = plan.grace_periods_by_tenant();
        let session_brokers = plan.session_brokers();
        let mqtt_tenants = plan.mqtt_tenants();
        let section = |tenant: &TenantPlan| {
            let mut section = section(plan, tenant, carried.get(&tenant.id), keys, salt);
            if let Some(terms) = &mut section.streams {
                terms.generation = homes.generation(&tenant.id);
            }
            let mut sites = tenant.sites.clone();
            for site in &mut sites {
                site.terms.generation = stores.generation(&tenant.id, &site.name);
            }
            section.set_sites(sites);
            if section.streams.is_some() && (mqtt_tenants.contains(&tenant.id) || tenant.mqtt != MqttTerms::default()) {
                section.set_mqtt(tenant.mqtt);
            }
            if let Some(brokers) = session_brokers.get(&tenant.id) {
                section.set_session_stores(session_stores(&head, &section, brokers, stores));
            }
            if let Some(periods) = grace_periods.get(&tenant.id) {
                section.set_grace_periods(periods);
            }
            bind_id_to_critical_types(&mut section);
            // The fleet mark comes last, because the re-signer can also add it to a finished section.
            section.mark_fleets();
            section
        };
        let sections = plan.tenants.iter().map(section).collect();
        let mut contents = Self { head, sections: Vec::new() };
        contents.set_sections(sections)?;
        Ok(contents)
    }

    /// Replaces the sections, and lists their digests in the head.
    fn set_sections(&mut self, sections: Vec<Section>) -> Result<(), BundleFileError> {
        self.sections = sections.iter().map(encode_section).collect::<Result<_, _>>()?;
        self.head.set_sections(self.sections.iter().map(|bytes| glocal_pki::sha256(bytes)).zip(&sections));
        Ok(())
    }

    fn decoded_sections(&self) -> Result<Vec<Section>, BundleCodecError> {
        self.sections.iter().map(|bytes| decode_section(bytes)).collect()
    }

    /// Records in each section the tenants that reuse the name of a removed tenant, each with the time of that removal.
    pub(crate) fn list_successors(&mut self, successors: &BTreeMap<TenantId, UnixTime>) -> Result<(), BundleFileError> {
        if successors.is_empty() {
            return Ok(());
        }
        let mut sections = self.decoded_sections()?;
        for section in &mut sections {
            section.set_successors(successors);
        }
        self.set_sections(sections)
    }

    /// Preserves the parts of sections that the tenants' administrators have changed. Drops their grants to tenants
    /// that were replaced, or for which `is_gone` returns true.
    pub(crate) fn keep_parts(
        &mut self,
        changed: &Changed,
        is_gone: impl Fn(&TenantId) -> bool,
    ) -> Result<KeptParts, BundleFileError> {
        let mut result = KeptParts::default();
        let mut sections = self.decoded_sections()?;
        for planned in sections.iter_mut().filter(|section| !section.administrators.agents.is_empty()) {
            let Some(held) = changed.newest(planned, false) else {
                if let Some(former) = changed.newest(planned, true) {
                    // The revision continues, so that the removed tenant's part never ranks above this one.
                    planned.administrators.revision = former.administrators.revision.saturating_add(1);
                }
                continue;
            };
            let mut part = planned.part_from(held);
            part.grants.retain(|grant| !is_gone(&grant.tenant));
            let kept = planned.with_part_of(held, part);
            let has_effect = planned.grants.iter().all(|grant| kept.grants.contains(grant))
                && planned.rules.iter().all(|rule| kept.rules.contains(rule))
                && planned.owner_only_replies <= kept.owner_only_replies;
            if !has_effect {
                result.overruled.push(planned.tenant.clone());
            }
            for grant in &held.grants {
                let list = if kept.grants.contains(grant) { &mut result.grants } else { &mut result.ended };
                list.push((planned.tenant.clone(), grant.clone()));
            }
            *planned = kept;
        }
        self.set_sections(sections)?;
        Ok(result)
    }

    /// Adds revocations. Revocations for tenants without a section are ignored.
    pub(crate) fn revoke(&mut self, added: &Revocations) -> Result<(), BundleFileError> {
        merge(&mut self.head.revocations, &added.of_brokers);
        let mut sections = self.decoded_sections()?;
        for section in &mut sections {
            section.add_revocations(added.of_tenant(&section.tenant));
        }
        self.set_sections(sections)
    }

    /// Pauses sites, each given with its tenant.
    pub(crate) fn pause(&mut self, sites: &[(TenantId, SiteName)], end: UnixTime) -> Result<(), BundleFileError> {
        let mut sections = self.decoded_sections()?;
        for section in &mut sections {
            let of_tenant = sites.iter().filter(|(tenant, _)| *tenant == section.tenant);
            let paused: Vec<_> = of_tenant.map(|(_, site)| site).collect();
            section.set_pause(&paused, end);
        }
        self.set_sections(sections)
    }

    /// Returns all revocations that can cover a broker: those in the head, and those in the operator's section.
    pub(crate) fn revocations_of_brokers(&self, operator: &TenantId) -> Result<Vec<Revocation>, BundleFileError> {
        let mut revocations = self.head.revocations.clone();
        for bytes in &self.sections {
            let section = decode_section(bytes)?;
            if section.tenant == *operator {
                revocations.extend(section.revocations);
            }
        }
        Ok(revocations)
    }

    /// Gives the sealed tenants their keys.
    pub(crate) fn seal(&mut self, sealings: &BTreeMap<TenantId, Sealing>) -> Result<(), BundleFileError> {
        let mut sections = self.decoded_sections()?;
        for section in &mut sections {
            if let Some(sealing) = sealings.get(&section.tenant) {
                section.set_sealing(sealing);
            }
        }
        self.set_sections(sections)
    }

    /// Returns true if the heads are equal except for dates and version.
    pub(crate) fn has_same_head(&self, other: &Head) -> bool {
        let mut head = self.head.clone();
        head.version = other.version;
        head.issued = other.issued;
        head.expires = other.expires;
        head == *other
    }

    /// Signs the contents as a new version.
    pub(crate) fn sign(
        mut self,
        version: u64,
        days: u32,
        certificate: &CertificateDer<'_>,
        key: &KeyPair,
        now: UnixTime,
    ) -> Result<Envelope, BundleFileError> {
        self.head.version = version;
        self.head.issued = now;
        self.head.expires = UnixTime(now.0.saturating_add(i64::from(days).saturating_mul(DAY_SECONDS)));
        let head = encode_head(&self.head)?;
        let signature = key.sign(&head).map_err(PkiError::Certificate)?;
        let envelope = Envelope::new(certificate.as_ref().to_vec(), head, signature, self.sections);
        Bundle::assemble(self.head, decode_sections(&envelope)?)?;
        Ok(envelope)
    }
}

/// Builds the head for a plan, still without sections. Its version and dates are set when it is signed.
fn planned_head(plan: &Plan, keys: &Issuers) -> Head {
    let mut head = Head::empty(plan.fabric.clone(), UnixTime(0), UnixTime(1));
    head.epoch = keys.epoch;
    head.roots.clone_from(&keys.roots);
    head.max_payload_bytes = plan.max_payload_bytes;
    head.resigner.clone_from(&plan.resigner);
    head.superusers = plan.superusers.clone();
    head.superusers.sort_unstable();

    head.nodes = plan
        .nodes
        .iter()
        .map(|node| NodeEntry {
            node: node.id.clone(),
            tenant: plan.operator.clone(),
            issuers: keys.keys_of(node.id.region()).collect(),
            clients: ClientAddresses {
                nats: node.client_address(Listener::Nats),
                nats_ws: node.client_address(Listener::NatsWs),
            },
        })
        .collect();
    head.nodes.sort_by(|x, y| x.node.cmp(&y.node));

    head.edges = plan
        .edges
        .iter()
        .map(|edge| {
            let a = edge.dial.clone().min(edge.accept.clone());
            let b = edge.dial.clone().max(edge.accept.clone());
            EdgeEntry { name: edge.name.clone(), a, b }
        })
        .collect();
    head.edges.sort_by(|x, y| x.name.cmp(&y.name));

    head.revocations = revocations(plan, &plan.operator, keys);
    head
}

/// Revocations from sources other than the plan.
#[derive(Clone, Debug, Default)]
pub struct Revocations {
    /// Revoked brokers.
    pub of_brokers: Vec<Revocation>,
    /// Revoked agents, by tenant.
    pub of_agents: BTreeMap<TenantId, Vec<(Revocation, Occasion)>>,
}

impl Revocations {
    /// Returns revocations of one tenant's clients.
    #[must_use]
    pub fn of_clients(tenant: &TenantId, revocations: Vec<Revocation>, occasion: Occasion) -> Self {
        let mut all = Self::default();
        all.add_clients(tenant, revocations, occasion);
        all
    }

    /// Appends revocations of one tenant's clients.
    pub fn add_clients(&mut self, tenant: &TenantId, revocations: Vec<Revocation>, occasion: Occasion) {
        let listed = self.of_agents.entry(tenant.clone()).or_default();
        listed.extend(revocations.into_iter().map(|revocation| (revocation, occasion)));
    }

    /// Returns the revocations of one tenant's clients.
    pub fn of_tenant<'r>(&'r self, tenant: &TenantId) -> impl Iterator<Item = (&'r Revocation, Occasion)> + use<'r> {
        self.of_agents.get(tenant).into_iter().flatten().map(|(revocation, occasion)| (revocation, *occasion))
    }

    /// Adds all revocations of a bundle.
    pub fn add_bundle(&mut self, bundle: &Bundle) {
        self.of_brokers.extend_from_slice(&bundle.head().revocations);
        for section in bundle.sections() {
            let all = section.revocations_with_occasions().map(|(revocation, occasion)| (revocation.clone(), occasion));
            self.of_agents.entry(section.tenant.clone()).or_default().extend(all);
        }
    }

    /// Appends the revocations of `other`.
    pub fn add(&mut self, other: &Self) {
        self.of_brokers.extend_from_slice(&other.of_brokers);
        for (tenant, revocations) in &other.of_agents {
            self.of_agents.entry(tenant.clone()).or_default().extend_from_slice(revocations);
        }
    }
}

/// Appends the revocations that a list lacks.
pub(crate) fn merge(list: &mut Vec<Revocation>, added: &[Revocation]) {
    if added.is_empty() {
        return;
    }
    // A list from a CRL can have thousands of entries.
    let mut known: HashSet<Revocation> = list.iter().cloned().collect();
    for revocation in added {
        if known.insert(revocation.clone()) {
            list.push(revocation.clone());
        }
    }
}

/// Changes of administrators in the known bundles.
#[derive(Default)]
pub(crate) struct Changed {
    /// Sections with such changes, by tenant.
    sections: BTreeMap<TenantId, Vec<Arc<Section>>>,
    /// Tenants in `sections` that have since been removed. A new tenant of the same name does not inherit the changes.
    removed: BTreeSet<TenantId>,
}

/// Result of [`Contents::keep_parts`].
#[derive(Default)]
pub(crate) struct KeptParts {
    /// Tenants for which the plan has other rules or grants, which have no effect.
    pub(crate) overruled: Vec<TenantId>,
    /// Grants of administrators that stay, each with the tenant that gives it.
    pub(crate) grants: Vec<(TenantId, Grant)>,
    /// Grants of administrators that were dropped because the receiving tenant was removed.
    pub(crate) ended: Vec<(TenantId, Grant)>,
}

impl Changed {
    pub(crate) fn add(&mut self, bundle: &Bundle) {
        for section in bundle.sections().filter(|section| section.administrators.revision > 0) {
            self.sections.entry(section.tenant.clone()).or_default().push(Arc::clone(section));
        }
    }

    /// Returns the first section with the highest revision. If `of_predecessor` is true, searches the sections of a
    /// removed tenant with the same name, and otherwise those of the planned tenant.
    fn newest(&self, planned: &Section, of_predecessor: bool) -> Option<&Arc<Section>> {
        let tenant = &planned.tenant;
        let is_former = |known: &Section| self.removed.contains(tenant) || planned.has_replaced(tenant, known);
        let known = self.sections.get(tenant)?.iter().filter(|known| is_former(known) == of_predecessor);
        known.rev().max_by_key(|known| known.administrators.revision)
    }

    /// Records the tenants that the `newest` bundle lacks as removed. That bundle must have all of its sections.
    pub(crate) fn note_removals(&mut self, newest: &Bundle) {
        let is_removed = |tenant: &&TenantId| newest.section(tenant.as_str()).is_none();
        self.removed = self.sections.keys().filter(is_removed).cloned().collect();
    }
}

/// Returns the tenants with administrators, who may have changed their sections since this bundle was signed.
pub(crate) fn administered(bundle: &Bundle) -> impl Iterator<Item = &TenantId> {
    bundle.sections().filter(|section| !section.administrators.agents.is_empty()).map(|section| &section.tenant)
}

/// Returns the warning for a bundle that was signed without the re-signer's file, if there are tenants with
/// administrators.
pub(crate) fn missing_changes_warning<'t>(tenants: impl Iterator<Item = &'t TenantId>) -> Option<String> {
    let tenants = crate::words::join_first_few(tenants);
    if tenants.is_empty() {
        return None;
    }
    Some(format!(
        "this bundle lacks the rules, grants and revocations that administrators of {tenants} may have changed \
             since. Give it to the re-signer first, which adds them again. To include them now, \
             run 'glocal fabric apply --above FILE', where FILE is 'state/bundle.glocal' of the re-signer"
    ))
}

/// Returns the version of the operator's next bundle. The error is for the file of the `last` bundle.
pub(crate) fn next_version(last: Option<&Bundle>, above: u64, now: UnixTime) -> Result<u64, &'static str> {
    operator_version(last, above, now).ok_or("there is no higher version than that of this bundle or of --above")
}

/// Returns the names of the edges that carry each tenant.
fn carried(plan: &Plan) -> BTreeMap<&TenantId, Vec<&Label>> {
    let mut carried: BTreeMap<&TenantId, Vec<&Label>> = BTreeMap::new();
    for edge in &plan.edges {
        for tenant in &edge.tenants {
            carried.entry(tenant).or_default().push(&edge.name);
        }
    }
    carried
}

/// Builds a tenant's section, without its sites, grace periods and generations. `edges` carry the tenant.
fn section(plan: &Plan, tenant: &TenantPlan, edges: Option<&Vec<&Label>>, keys: &Issuers, salt: &[u8]) -> Section {
    let id = &tenant.id;
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, salt), id.as_str().as_bytes());
    let nonce = tag.as_ref().first_chunk().copied().unwrap_or_default();
    let mut section = Section::new(id.clone(), nonce);
    section.weight = tenant.weight;
    section.sessions_max = tenant.sessions_max;
    section.limits = tenant.limits;
    section.terms = tenant.terms;
    section.memory_bytes = tenant.memory_bytes;
    section.owner_only_replies = tenant.owner_only_replies;
    section.administrators.agents.clone_from(&tenant.administrators);
    if tenant.has_region_cas() {
        let regions: BTreeSet<_> = tenant.regions.iter().collect();
        let cas = || {
            let of_regions = keys.regions.iter().filter(|(region, _)| regions.contains(region));
            of_regions.flat_map(|(region, cas)| cas.iter().map(move |(key, der)| (region, *key, der)))
        };
        section.issuers = cas().map(|(region, key, _)| IssuerEntry { key, regions: vec![region.clone()] }).collect();
        if plan.offers_mqtt_to(tenant) {
            section.set_region_cas(cas().map(|(region, _, der)| (region, der.as_ref())));
        }
    }
    keys.own.add_to(&mut section, tenant);
    if tenant.is_sealed() {
        // `Contents::seal` adds the key later, once all revocations are known.
        let members = tenant.sealed_at.iter().map(|node| Member { node: node.clone(), copy: None }).collect();
        section.set_sealing(&Sealing { key_id: TenantKeyId::default(), members });
    }
    section.set_streams(tenant.streams.clone());
    section.set_compression(tenant.compress);
    if tenant.confines_sites {
        section.confine_sites();
    }
    // This list is part of the section, so a newly excluded broker sees that its copy is outdated, and drops it.
    section.set_excluded_brokers(&plan.excluded_brokers(tenant));
    section.edges = edges.into_iter().flatten().map(|name| (*name).clone()).collect();
    section.edges.sort_unstable();
    let metered = plan.edges.iter().filter(|edge| edge.is_metered && section.edges.binary_search(&edge.name).is_ok());
    let metered = metered.map(|edge| &edge.name).collect();
    section.set_metered_edges(&metered);
    section.set_edge_traffic(&plan.edge_traffic());
    let lines = plan.lines_of(|edge| section.edges.binary_search(&edge.name).is_ok());
    section.set_lines(&lines);
    section.grants = of_tenant(id, &plan.grants);
    section.grants.sort_by(|x, y| x.name.cmp(&y.name));
    section.rules = of_tenant(id, &plan.rules);
    section.rules.sort_unstable();
    section.revocations = revocations(plan, id, keys);
    section
}

/// Returns the session stores of these brokers, for a section that has its home, its sites and its edges.
fn session_stores(head: &Head, section: &Section, brokers: &[&NodeId], stores: &Stores) -> Vec<SessionStore> {
    let graph = Graph::of_tenant(head, section);
    let homes = section.streams.iter().flat_map(|terms| terms.home.brokers());
    let reached: BTreeSet<_> = homes.flat_map(|home| graph.reachable_from(home)).collect();
    // A store must not acknowledge more than its home could ever keep.
    let home_bytes = section.streams.as_ref().map_or(u64::MAX, |terms| terms.stream_bytes);
    let store = |broker: &&NodeId| {
        let mut site = stores.session_store(&section.tenant, broker);
        site.terms.stream_bytes = site.terms.stream_bytes.min(home_bytes);
        SessionStore { site, is_isolated: !reached.contains(broker) }
    };
    brokers.iter().map(store).collect()
}

/// Changes the id of a section with critical extensions, so that a broker that cannot read the new section drops the
/// tenant's old one.
fn bind_id_to_critical_types(section: &mut Section) {
    let types: Vec<u8> = section.critical_types().into_iter().flat_map(u16::to_be_bytes).collect();
    if types.is_empty() {
        return;
    }
    // The secret nonce is part of the digest, so that the two ids in heads do not reveal the types.
    let digest = glocal_pki::sha256(&[&section.nonce[..], &types].concat());
    let changing = section.nonce.iter_mut().take(size_of::<SectionId>()).skip(LINEAGE_BYTES);
    for (byte, new) in changing.zip(digest) {
        *byte = new;
    }
}

fn of_tenant<T: Clone>(id: &TenantId, items: &[(TenantId, T)]) -> Vec<T> {
    items.iter().filter(|(tenant, _)| tenant == id).map(|(_, item)| item.clone()).collect()
}

fn revocations(plan: &Plan, tenant: &TenantId, keys: &Issuers) -> Vec<Revocation> {
    let of_tenant = plan.revocations.iter().filter(|planned| planned.tenant == *tenant);
    of_tenant.flat_map(|planned| revocations_for(planned, keys)).collect()
}

/// Converts a revocation of the plan to its entries in the bundle. A serial number is revoked for the region's CA, and
/// for each own CA of the tenant.
pub(crate) fn revocations_for(planned: &RevocationPlan, keys: &Issuers) -> Vec<Revocation> {
    let region = &planned.region;
    match &planned.what {
        Revoked::Serial(serial) => {
            let issuers = keys.keys_of(region).chain(keys.own.keys(&planned.tenant));
            issuers.map(|issuer| Revocation::Serial { issuer, serial: serial.clone() }).collect()
        }
        Revoked::IssuedBefore { agent, before } => {
            vec![Revocation::IssuedBefore { region: region.clone(), agent: agent.clone(), before: *before }]
        }
    }
}

/// Returns the same signed bundle with only the sections of these tenants. `node` is the broker for which the file is
/// made.
///
/// # Errors
/// [`BundleFileError`] if a section cannot be decoded.
pub fn narrow(envelope: &Envelope, tenants: &[TenantId], node: Option<String>) -> Result<Envelope, BundleFileError> {
    let tenants: BTreeSet<&TenantId> = tenants.iter().collect();
    let mut sections = Vec::new();
    for bytes in &envelope.sections {
        if tenants.contains(&decode_section(bytes)?.tenant) {
            sections.push(bytes.clone());
        }
    }
    Ok(Envelope { sections, node, ..envelope.clone() })
}

pub(crate) fn decode_sections(envelope: &Envelope) -> Result<Vec<(SectionDigest, Section)>, BundleCodecError> {
    envelope.sections.iter().map(|bytes| Ok((glocal_pki::sha256(bytes), decode_section(bytes)?))).collect()
}

/// Verifies a bundle as a broker does: the certificate and name of the bundle key, the signature of the head, the
/// digests of the sections, and the invariants of the contents.
///
/// # Errors
/// [`BundleFileError`] for the first failed check.
pub fn verify(envelope: &Envelope, roots: &Roots, now: UnixTime) -> Result<Bundle, BundleFileError> {
    let Envelope { bundle_key_cert, head, signature, .. } = envelope;
    let head = glocal_pki::verify_head(bundle_key_cert, head, signature, roots, now)?;
    Ok(Bundle::assemble(head, decode_sections(envelope)?)?)
}

/// Decodes a bundle without verifying its signature, for display or for files that the caller trusts. The digests of
/// the sections are still checked.
///
/// # Errors
/// [`BundleFileError`] for malformed contents.
pub fn unverified(envelope: &Envelope) -> Result<Bundle, BundleFileError> {
    Ok(Bundle::assemble(decode_head(&envelope.head)?, decode_sections(envelope)?)?)
}

/// Reads a bundle file without verifying it.
///
/// # Errors
/// [`FileError`] if the file cannot be read or is not a bundle file.
pub fn read(path: &Path) -> Result<Envelope, FileError> {
    let bytes = files::read_existing(path, BUNDLE_BYTES_MAX).map_err(FileError::at(path))?;
    Envelope::decode(&bytes).map_err(FileError::at(path))
}
