//! Stores the report that each broker sent when it last fetched its bundle from the controller, in
//! `brokers/<region>/<name>.json`.
//!
//! Commands read these files to learn which brokers have received a change, and which section extensions they support.
//! `<name>.pem` beside a report is the broker's certificate, for which an apply encrypts the keys of sealed tenants.
//! The empty file `<name>.unknown` marks a broker that had no report when the directory was restored: it may have
//! joined after the backup.

use std::collections::BTreeSet;
use std::path::PathBuf;

use glocal_core::access::bundle::{Bundle, CELL, CONFINED_SITES, FLEETS, Member, OWN_CAS, Revocation, SEALED, SITES};
use glocal_core::access::identity::{certificate_facts, leaf_name};
use glocal_core::name::{NodeId, TenantId};
use glocal_core::time::UnixTime;
use glocal_fabric::apply::shown_certificate;
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::plan::{NodePlan, TenantPlan, tenants_of};
use glocal_fabric::{FileError, Plan, pki};
use glocal_node::context::controller::enrolment::Records;
use glocal_pki::wrap::WrappingKey;
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use super::{ChangeError, Directory};

/// State that a broker reported in its last request to the controller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Version of the last bundle that the broker has fetched and put into force; 0 before the first bundle.
    pub version: u64,
    /// Extension types that the broker supports.
    pub extensions: Vec<u16>,
}

fn path(directory: &Directory, node: &NodeId) -> PathBuf {
    directory.path(format!("brokers/{node}.json"))
}

/// Returns the report of a broker, or `None` if its file is missing or damaged. A damaged report is replaced at the
/// next call.
#[must_use]
pub fn read(directory: &Directory, node: &NodeId) -> Option<Report> {
    serde_json::from_slice(&std::fs::read(path(directory, node)).ok()?).ok()
}

/// Returns the time at which a broker's report has last changed.
pub(crate) fn last_seen(directory: &Directory, node: &NodeId) -> Option<UnixTime> {
    use std::os::unix::fs::MetadataExt as _;
    Some(UnixTime(path(directory, node).metadata().ok()?.mtime()))
}

/// State of a broker other than the controller, as far as the directory knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Membership {
    /// The broker has reported this bundle version.
    Reported(u64),
    /// The broker has not reported, but may be running: it has copied files, has joined, or may have joined after a
    /// backup.
    Silent,
    /// The broker gets no further bundle. If it is still running, it serves its own clients under its last bundle.
    Revoked,
    /// The broker has not joined, so it has no bundle.
    NotJoined,
}

impl Membership {
    /// Returns true if the broker may run with an older bundle than `version`, and can still get this one.
    pub const fn may_lack(self, version: u64) -> bool {
        match self {
            Self::Reported(reported) => reported < version,
            Self::Silent => true,
            Self::Revoked | Self::NotJoined => false,
        }
    }
}

/// Returns the state of a broker other than the controller.
#[must_use]
pub fn membership(directory: &Directory, plan: &Plan, bundle: &Bundle, node: &NodePlan) -> Membership {
    if let Some(report) = read(directory, &node.id) {
        return Membership::Reported(report.version);
    }
    let revoked_before = bundle.revoked_before(&plan.operator, node.id.region(), node.id.agent(), true);
    // A join fetches the first bundle, and so presents the broker's certificate. The first report follows only when the
    // broker runs.
    let has_joined = presented_start(directory, &node.id).is_some_and(|start| Some(start) >= revoked_before);
    if has_joined || is_unknown(directory, node) {
        Membership::Silent
    } else if revoked_before.is_some() {
        Membership::Revoked
    } else if node.join {
        Membership::NotJoined
    } else {
        Membership::Silent
    }
}

/// Returns true if a broker of this name may have run before. A revocation or a removal has deleted its report.
pub(crate) fn may_have_run(directory: &Directory, plan: &Plan, bundle: &Bundle, node: &NodePlan) -> bool {
    let is_revoked = bundle.revoked_before(&plan.operator, node.id.region(), node.id.agent(), true).is_some();
    read(directory, &node.id).is_some() || is_unknown(directory, node) || is_revoked
}

/// Returns true if the bundle revokes the last certificate that a broker has presented.
pub(crate) fn has_revoked_certificate(directory: &Directory, bundle: &Bundle, node: &NodeId) -> bool {
    let chain = read_certificates(&directory.path(shown_certificate(node))).unwrap_or_default();
    let shown = chain.first().and_then(|leaf| leaf_name(leaf).ok()).zip(bundle.node(node));
    shown.is_some_and(|(name, entry)| entry.issuers.iter().any(|issuer| bundle.revokes(&name, *issuer)))
}

/// Returns the start of validity of the last certificate that a broker has presented.
pub(crate) fn presented_start(directory: &Directory, node: &NodeId) -> Option<UnixTime> {
    let chain = read_certificates(&directory.path(shown_certificate(node))).ok()?;
    Some(certificate_facts(chain.first()?).ok()?.not_before)
}

/// Returns true if a broker may have written its configuration in a join. A revocation leaves that file as it is.
pub(super) fn may_have_joined(directory: &Directory, node: &NodePlan) -> bool {
    node.join && (presented_start(directory, &node.id).is_some() || is_unknown(directory, node))
}

/// Returns true if a broker without a report may have joined after the backup from which the directory was restored.
pub(crate) fn is_unknown(directory: &Directory, node: &NodePlan) -> bool {
    node.join && (unknown_path(directory, &node.id).exists() || !directory.is_stamped())
}

/// Marks the brokers that may have joined after a backup.
pub(super) fn mark_unknown(directory: &Directory, plan: &Plan) -> Result<(), FileError> {
    let mut silent = plan.nodes.iter().filter(|node| node.join && read(directory, &node.id).is_none());
    silent.try_for_each(|node| super::write(&unknown_path(directory, &node.id), &[]))
}

fn unknown_path(directory: &Directory, node: &NodeId) -> PathBuf {
    directory.path(format!("brokers/{node}.unknown"))
}

/// Stores a report.
pub(crate) fn store(directory: &Directory, node: &NodeId, report: &Report) -> Result<(), FileError> {
    super::write(&path(directory, node), &serde_json::to_vec(report).unwrap_or_default())
}

/// Stores the leaf that a broker has presented, unless a newer one is stored. Returns true if the leaf's key is new.
pub(crate) fn store_certificate(
    directory: &Directory,
    node: &NodeId,
    leaf: &CertificateDer<'_>,
    now: UnixTime,
) -> Result<bool, FileError> {
    let path = directory.path(shown_certificate(node));
    let stored = read_certificates(&path).ok().and_then(|chain| chain.into_iter().next());
    let start = |der: &[u8]| certificate_facts(der).map_or(UnixTime(0), |facts| facts.not_before);
    // A machine that was replaced may still connect with its old key.
    let is_newer = |stored: &[u8]| start(stored) > start(leaf) && start(stored) <= now;
    if stored.as_ref().is_some_and(|stored| stored == leaf || is_newer(stored)) {
        return Ok(false);
    }
    super::write(&path, pki::to_pem(leaf).as_bytes())?;
    Ok(stored.and_then(|stored| glocal_pki::key_of(&stored)) != glocal_pki::key_of(leaf))
}

/// Returns true if a member of a sealed tenant has joined with a valid leaf key, for which the bundle has no copy of
/// the tenant key.
pub(crate) fn lacks_tenant_key(directory: &Directory, plan: &Plan, bundle: &Bundle) -> bool {
    let shown_key = |node: &NodeId| {
        let leaf = read_certificates(&directory.path(shown_certificate(node))).ok()?.into_iter().next()?;
        let name = leaf_name(&leaf).ok()?;
        let is_revoked = bundle.node(node)?.issuers.iter().any(|issuer| bundle.revokes(&name, *issuer));
        if is_revoked { None } else { WrappingKey::of(&leaf) }
    };
    let lacks = |Member { node, copy }: Member| {
        let is_joining = plan.node(&node).is_some_and(|node| node.join);
        let shown = if is_joining { shown_key(&node) } else { None };
        shown.is_some_and(|shown| copy.is_none_or(|copy| copy.public != *shown.point()))
    };
    bundle.sections().filter_map(|section| section.sealing()).flat_map(|sealing| sealing.members).any(lacks)
}

/// Refuses a plan that gives a broker a section with an extension that the broker may not support. That broker would
/// refuse its whole bundle file.
pub(super) fn check_extensions(directory: &Directory, old: &Plan, new: &Plan) -> Result<(), ChangeError> {
    // Administrators add rules for fleets without the plan. A first apply that was interrupted has left no bundle.
    let bundle = directory.bundle().ok();
    let section = |tenant: &TenantPlan| bundle.as_ref()?.section(tenant.id.as_str());
    let had_fleets = |tenant: &TenantPlan| section(tenant).is_some_and(|section| section.has_fleets_extension());
    let has_fleets = |tenant: &TenantPlan| {
        let keeps_part = section(tenant).is_some_and(|section| section.administrators.revision > 0);
        new.has_fleet_rules(&tenant.id) || (had_fleets(tenant) && keeps_part && !tenant.administrators.is_empty())
    };
    // Each entry has an extension type, its test for the old plan and for the new plan, and its description.
    let kinds: [(u16, HasExtension<'_>, HasExtension<'_>, _); 5] = [
        (OWN_CAS, &TenantPlan::has_own_ca, &TenantPlan::has_own_ca, "a tenant with its own CA"),
        (SEALED, &TenantPlan::is_sealed, &TenantPlan::is_sealed, "a sealed tenant"),
        (CELL, &TenantPlan::has_cell, &TenantPlan::has_cell, "a tenant with streams in a cell"),
        (SITES, &TenantPlan::has_sites, &TenantPlan::has_sites, "a tenant with sites"),
        (FLEETS, &had_fleets, &has_fleets, "a tenant with rules for fleets"),
    ];
    for node in new.nodes.iter().filter(|node| !node.is_controller()) {
        let report = read(directory, &node.id);
        for (kind, had_extension, has_extension, description) in kinds {
            let is_new = || {
                !tenants_with_extension(new, &node.id, has_extension).is_subset(&tenants_with_extension(
                    old,
                    &node.id,
                    had_extension,
                ))
            };
            if !supports(node, report.as_ref(), kind) && is_new() {
                return Err(ChangeError::OldBroker(node.id.clone(), description));
            }
        }
    }
    check_confinement(directory, old, new, bundle.as_ref())
}

/// Refuses a plan in which a further broker must check confined sites, but may not support them.
fn check_confinement(
    directory: &Directory,
    old: &Plan,
    new: &Plan,
    bundle: Option<&Bundle>,
) -> Result<(), ChangeError> {
    let is_confined = |tenant: &TenantPlan| {
        let section = bundle.and_then(|bundle| bundle.section(tenant.id.as_str()));
        tenant.confines_sites
            || section.is_some_and(|section| {
                section.rules.iter().any(glocal_core::access::bundle::AgentRule::is_confinement_marker)
            })
    };
    for tenant in new.tenants.iter().filter(|tenant| is_confined(tenant)) {
        let before = old.tenant(tenant.id.as_str()).filter(|tenant| is_confined(tenant));
        let known = before.map(|tenant| guards(old, tenant)).unwrap_or_default();
        if let Some(node) = unsupporting_guard(directory, new, guards(new, tenant).difference(&known).copied()) {
            return Err(ChangeError::OldBroker(node, "a tenant with confined sites"));
        }
    }
    Ok(())
}

/// Returns the brokers that check a tenant's sites if these are confined: its home, and the neighbours of their
/// regions.
fn guards<'p>(plan: &'p Plan, tenant: &'p TenantPlan) -> BTreeSet<&'p NodeId> {
    let homes = tenant.home_brokers();
    let sites = plan.nodes.iter().map(|node| &node.id).filter(|node| tenant.site_at(node).is_some());
    let confined: BTreeSet<_> =
        sites.map(NodeId::region).filter(|region| homes.iter().all(|home| home.region() != *region)).collect();
    let edges = plan.edges.iter().filter(|edge| edge.tenants.contains(&tenant.id));
    let ends = edges.flat_map(|edge| [(&edge.dial, &edge.accept), (&edge.accept, &edge.dial)]);
    let leaving = ends.filter(|(inner, outer)| confined.contains(inner.region()) && inner.region() != outer.region());
    let mut guards: BTreeSet<_> = leaving.map(|(_, outer)| outer).collect();
    if !confined.is_empty() {
        guards.extend(homes.iter());
    }
    guards
}

/// Returns the first of the `guards` that may not support confined sites.
fn unsupporting_guard<'p>(
    directory: &Directory,
    plan: &Plan,
    guards: impl IntoIterator<Item = &'p NodeId>,
) -> Option<NodeId> {
    let mut others = guards.into_iter().filter_map(|id| plan.node(id)).filter(|node| !node.is_controller());
    others.find(|node| !supports(node, read(directory, &node.id).as_ref(), CONFINED_SITES)).map(|node| node.id.clone())
}

/// Returns true if a broker supports an extension type. A broker that has not joined yet counts as supporting it: it
/// holds no section, and could not start with an old release.
pub(super) fn supports(node: &NodePlan, report: Option<&Report>, kind: u16) -> bool {
    report.map_or(node.join, |report| report.extensions.contains(&kind))
}

/// Function that returns true if a tenant's section has a certain extension.
type HasExtension<'f> = &'f dyn Fn(&TenantPlan) -> bool;

/// Returns a broker's tenants that have an extension.
fn tenants_with_extension(plan: &Plan, node: &NodeId, has_it: HasExtension<'_>) -> BTreeSet<TenantId> {
    let held: BTreeSet<_> = tenants_of(plan, node).into_iter().collect();
    let all = plan.tenants.iter().filter(|tenant| has_it(tenant)).map(|tenant| tenant.id.clone());
    all.filter(|tenant| held.contains(tenant)).collect()
}

impl Records for Directory {
    fn missed_by(&self, tenant: &TenantId, revocations: &[Revocation], now: UnixTime) -> Vec<Revocation> {
        Self::missed_by(self, tenant, revocations, now)
    }

    fn removals(&self) -> std::collections::BTreeMap<String, UnixTime> {
        self.removed().map(|removed| removed.times().clone()).unwrap_or_default()
    }

    fn without_confinement(&self, tenant: &TenantId) -> Result<Option<NodeId>, String> {
        let plan = self.applied().map_err(|_| "the controller cannot read its plan; ask the operator")?;
        Ok(plan.tenant(tenant.as_str()).and_then(|tenant| unsupporting_guard(self, &plan, guards(&plan, tenant))))
    }

    fn without_fleets(&self, tenant: &TenantId) -> Result<Option<NodeId>, String> {
        // The original error is dropped, because it could name other tenants.
        let plan = self.applied().map_err(|_| "the controller cannot read its plan; ask the operator")?;
        let others = plan.nodes.iter().filter(|node| !node.is_controller());
        let mut old = others.filter(|node| !supports(node, read(self, &node.id).as_ref(), FLEETS));
        Ok(old.find(|node| tenants_of(&plan, &node.id).contains(tenant)).map(|node| node.id.clone()))
    }
}

/// Deletes the report of a broker that will not connect again, so that commands do not wait for that broker.
pub fn forget(directory: &Directory, node: &NodeId) {
    // Errors are ignored, because a leftover report only makes commands wait.
    let _ = std::fs::remove_file(path(directory, node));
    let _ = std::fs::remove_file(unknown_path(directory, node));
    directory.clear_unheard(node);
}
