//! Stores the report that each broker sent when it last fetched its bundle from the controller, in
//! `brokers/<region>/<name>.json`.
//!
//! Commands read these files to learn which brokers have received a change, and which ones are too old.
//! `<name>.pem` beside a report is the broker's certificate, for which an apply encrypts the keys of sealed tenants.
//! The empty file `<name>.unknown` marks a broker that had no report when the directory was restored: it may have
//! joined after the backup.

use std::path::PathBuf;

use glocal_core::access::bundle::{Bundle, LINES, Member, Revocation};
use glocal_core::access::identity::{certificate_facts, leaf_name};
use glocal_core::name::{NodeId, TenantId};
use glocal_core::time::UnixTime;
use glocal_fabric::apply::shown_certificate;
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::plan::NodePlan;
use glocal_fabric::{FileError, Plan, pki};
use glocal_node::context::controller::enrolment::Records;
use glocal_pki::wrap::WrappingKey;
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use super::Directory;

/// State that a broker reported in its last request to the controller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Version of the last bundle that the broker has fetched and put into force; 0 before the first bundle.
    pub version: u64,
    /// Extension types that the broker supports.
    pub extensions: Vec<u16>,
}

impl Report {
    /// Returns true if the broker's release is too old for a bridge to this one. The oldest supported release has added
    /// the extension [`LINES`].
    pub(crate) fn is_too_old(&self) -> bool {
        !self.extensions.contains(&LINES)
    }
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

impl Records for Directory {
    fn missed_by(&self, tenant: &TenantId, revocations: &[Revocation], now: UnixTime) -> Vec<Revocation> {
        Self::missed_by(self, tenant, revocations, now)
    }

    fn removals(&self) -> std::collections::BTreeMap<String, UnixTime> {
        self.removed().map(|removed| removed.times().clone()).unwrap_or_default()
    }
}

/// Deletes the report of a broker that will not connect again, so that commands do not wait for that broker.
pub fn forget(directory: &Directory, node: &NodeId) {
    // Errors are ignored, because a leftover report only makes commands wait.
    let _ = std::fs::remove_file(path(directory, node));
    let _ = std::fs::remove_file(unknown_path(directory, node));
    directory.clear_unheard(node);
}
