//! Tenants and brokers that have left the plan. If one is added again, its certificates from before the removal are revoked.
//!
//! The file `bundle/removed` has a line for each: `<tenant or broker> <seconds since 1970>`. Only names of brokers have a slash.

use std::collections::BTreeMap;

use glocal_core::access::bundle::Revocation;
use glocal_core::limits::PLAN_BYTES_MAX;
use glocal_core::time::UnixTime;
use glocal_fabric::bundle::Revocations;
use glocal_fabric::files::{self, state_lines};
use glocal_fabric::{FileError, Plan};

use super::Directory;

const FILE: &str = "bundle/removed";

/// Time of the last removal, by name.
pub(crate) struct Removed(BTreeMap<String, UnixTime>);

impl Removed {
    pub(crate) fn read(directory: &Directory) -> Result<Self, FileError> {
        let path = directory.path(FILE);
        let bytes = files::read(&path, PLAN_BYTES_MAX).map_err(FileError::at(&path))?.unwrap_or_default();
        let mut removed = BTreeMap::new();
        for (number, line) in state_lines(&bytes).map_err(FileError::at(&path))? {
            let entry = line.split_once(' ').and_then(|(name, time)| Some((name.to_owned(), time.parse().ok()?)));
            let Some((name, time)) = entry else {
                return Err(FileError::at(&path)(format!("line {number} is not '<name> <time>'; restore the file")));
            };
            removed.insert(name, UnixTime(time));
        }
        Ok(Self(removed))
    }

    /// Returns true if a tenant or a broker was removed after this time.
    pub(crate) fn is_since(&self, name: &str, time: UnixTime) -> bool {
        self.0.get(name).is_some_and(|removal| time < *removal)
    }

    pub(super) fn write(&self, directory: &Directory) -> Result<(), FileError> {
        if self.0.is_empty() {
            return Ok(());
        }
        directory.write(FILE, &self.0.iter().map(|(name, time)| format!("{name} {}\n", time.0)).collect::<String>())
    }

    /// Notes the removal of tenants and brokers. Returns true if there are any.
    pub(super) fn add(&mut self, gone: Vec<String>, now: UnixTime) -> bool {
        for name in &gone {
            // A certificate of this second must be covered, too.
            self.0.insert(name.clone(), UnixTime(now.0 + 1));
        }
        !gone.is_empty()
    }

    /// Returns the revocations for those that are in the plan again.
    pub(super) fn revocations(&self, plan: &Plan) -> Revocations {
        let mut revocations = Revocations::default();
        for node in &plan.nodes {
            if let Some(&before) = self.0.get(&node.id.to_string()) {
                let agent = Some(node.id.agent().clone());
                revocations.of_brokers.push(Revocation::IssuedBefore {
                    region: node.id.region().clone(),
                    agent,
                    before,
                });
            }
        }
        for tenant in &plan.tenants {
            if let Some(&before) = self.0.get(tenant.id.as_str()) {
                let all_of =
                    |region: &_| Revocation::IssuedBefore { region: Clone::clone(region), agent: None, before };
                revocations.of_agents.insert(tenant.id.clone(), tenant.regions.iter().map(all_of).collect());
            }
        }
        revocations
    }
}

/// Returns the tenants and brokers of the old plan that the new one lacks.
pub(super) fn lacking(old: &Plan, new: &Plan) -> Vec<String> {
    let staying: std::collections::BTreeSet<_> = names(new).collect();
    names(old).filter(|name| !staying.contains(name)).collect()
}

fn names(plan: &Plan) -> impl Iterator<Item = String> {
    let tenants = plan.tenants.iter().map(|tenant| tenant.id.to_string());
    tenants.chain(plan.nodes.iter().map(|node| node.id.to_string()))
}
