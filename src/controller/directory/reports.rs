//! The last report of each broker that fetches its bundle, in `brokers/<region>/<name>.json`.
//!
//! Commands read these files to learn which brokers have a change, and which extensions of sections they know.

use std::collections::BTreeSet;
use std::path::PathBuf;

use glocal_core::access::bundle::OWN_CAS;
use glocal_core::name::{NodeId, TenantId};
use glocal_fabric::bundle::tenants_of;
use glocal_fabric::{FileError, Plan};
use serde::{Deserialize, Serialize};

use super::{ChangeError, Directory};

/// What a broker has said in its last call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Version of the last bundle that it has fetched and put into force; 0 before the first one.
    pub version: u64,
    /// Types of extensions that it knows.
    pub extensions: Vec<u16>,
}

fn path(directory: &Directory, node: &NodeId) -> PathBuf {
    directory.path(format!("brokers/{node}.json"))
}

/// Returns the report of a broker, or `None` if it has never called. A damaged report is replaced at the next call.
#[must_use]
pub fn read(directory: &Directory, node: &NodeId) -> Option<Report> {
    serde_json::from_slice(&std::fs::read(path(directory, node)).ok()?).ok()
}

/// Stores a report if it is news.
pub(crate) fn note(directory: &Directory, node: &NodeId, report: &Report) -> Result<(), FileError> {
    if read(directory, node).as_ref() == Some(report) {
        return Ok(());
    }
    super::write(&path(directory, node), &serde_json::to_vec(report).unwrap_or_default())
}

/// Refuses a plan that gives a broker a section with an extension that it may not know. It would refuse its whole bundle file.
pub(super) fn check_extensions(directory: &Directory, old: &Plan, new: &Plan) -> Result<(), ChangeError> {
    for node in new.nodes.iter().filter(|node| node.enroll_port.is_none()) {
        // Every release that can join knows this extension.
        let knows = read(directory, &node.id).map_or(node.join, |report| report.extensions.contains(&OWN_CAS));
        if !knows && !with_own_ca(new, &node.id).is_subset(&with_own_ca(old, &node.id)) {
            return Err(ChangeError::OldBroker(node.id.clone()));
        }
    }
    Ok(())
}

/// Returns a broker's tenants that have their own CA.
fn with_own_ca(plan: &Plan, node: &NodeId) -> BTreeSet<TenantId> {
    let held: BTreeSet<_> = tenants_of(plan, node).into_iter().collect();
    let all = plan.tenants.iter().filter(|tenant| tenant.has_own_ca()).map(|tenant| tenant.id.clone());
    all.filter(|tenant| held.contains(tenant)).collect()
}

/// Deletes the report of a broker that will not call again, so that commands do not wait for it.
pub fn forget(directory: &Directory, node: &NodeId) {
    // A report that stays only makes commands wait.
    let _ = std::fs::remove_file(path(directory, node));
}
