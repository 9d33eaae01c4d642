//! Remembers the tenants and brokers that were removed from a fabric's plan. If one is added again, its certificates
//! from before the removal are revoked.
//!
//! The file `bundle/removed` has one line for each removal: `<tenant or broker> <seconds since 1970>`. Only the names
//! of brokers contain a slash. Brokers are recorded only in a fabric with a controller.

use std::collections::BTreeMap;
use std::path::Path;

use glocal_core::access::bundle::{Occasion, Revocation};
use glocal_core::limits::PLAN_BYTES_MAX;
use glocal_core::time::UnixTime;

use crate::bundle::Revocations;
use crate::files::{self, state_lines};
use crate::{FileError, Plan};

/// Path of the file in the fabric's directory.
pub const FILE: &str = "bundle/removed";

/// Time of the last removal, by name.
#[derive(Clone, Debug, Default)]
pub struct Removed(BTreeMap<String, UnixTime>);

impl Removed {
    /// Reads the file in a fabric's directory, if there is one.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn read(directory: &Path) -> Result<Self, FileError> {
        let path = directory.join(FILE);
        let bytes = files::read(&path, PLAN_BYTES_MAX).map_err(FileError::at(&path))?.unwrap_or_default();
        Self::parse(&bytes).map_err(FileError::at(&path))
    }

    pub(crate) fn parse(file: &[u8]) -> Result<Self, String> {
        let mut removed = BTreeMap::new();
        for (number, line) in state_lines(file)? {
            let entry = line.split_once(' ').and_then(|(name, time)| Some((name.to_owned(), time.parse().ok()?)));
            let Some((name, time)) = entry else {
                return Err(format!("line {number} is not '<name> <time>'; restore the file"));
            };
            removed.insert(name, UnixTime(time));
        }
        Ok(Self(removed))
    }

    /// Returns the text of the file, or `None` if nothing was ever removed.
    #[must_use]
    pub fn render(&self) -> Option<String> {
        if self.0.is_empty() {
            return None;
        }
        Some(self.0.iter().map(|(name, time)| format!("{name} {}\n", time.0)).collect())
    }

    /// Returns the time of each name's last removal.
    #[must_use]
    pub const fn times(&self) -> &BTreeMap<String, UnixTime> {
        &self.0
    }

    /// Returns the time of the last removal of a tenant or a broker.
    pub(crate) fn time_of(&self, name: &str) -> Option<UnixTime> {
        self.0.get(name).copied()
    }

    /// Returns true if a tenant or a broker was removed after this time.
    #[must_use]
    pub fn was_removed_after(&self, name: &str, time: UnixTime) -> bool {
        self.time_of(name).is_some_and(|removal| time < removal)
    }

    /// Records the removal of tenants and brokers. The removal covers their certificates whose validity starts before
    /// `time`.
    pub fn add(&mut self, gone: impl IntoIterator<Item = String>, time: UnixTime) {
        self.0.extend(gone.into_iter().map(|name| (name, time)));
    }

    /// Returns the revocations for the removed tenants and brokers that are in the plan again.
    #[must_use]
    pub fn revocations(&self, plan: &Plan) -> Revocations {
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
                revocations.add_clients(&tenant.id, tenant.regions.iter().map(all_of).collect(), Occasion::Theft);
            }
        }
        revocations
    }
}

/// Returns the tenants and brokers of the old plan that the new one lacks.
#[must_use]
pub fn removed_names(old: &Plan, new: &Plan) -> Vec<String> {
    let staying: std::collections::BTreeSet<_> = names(new).collect();
    names(old).filter(|name| !staying.contains(name)).collect()
}

fn names(plan: &Plan) -> impl Iterator<Item = String> {
    let tenants = plan.tenants.iter().map(|tenant| tenant.id.to_string());
    tenants.chain(plan.nodes.iter().map(|node| node.id.to_string()))
}
