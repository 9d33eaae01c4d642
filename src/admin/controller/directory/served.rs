//! Records which tenants each broker has served. The controller accepts a broker's usage records only for these
//! tenants, so that a stolen broker cannot bill other tenants.
//!
//! A partitioned broker keeps serving a removed tenant until the new bundle reaches it. The tenant therefore counts as
//! served until the broker confirms a bundle without that tenant.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use glocal_core::access::bundle::Bundle;
use glocal_core::limits::CONFIG_BYTES_MAX;
use glocal_core::name::NodeId;
use glocal_core::time::UnixTime;
use glocal_core::usage::Day;
use glocal_fabric::Plan;
use glocal_fabric::files::{self, FileError};
use glocal_fabric::plan::tenants_of;

use super::Directory;

/// The tenants of one broker, each with its last day if it has left.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Served(BTreeMap<String, Option<Day>>);

/// Returns the tenants whose sections a broker currently gets. After a restore, the bundle can list more tenants than
/// the plan.
pub(crate) fn current_tenants(plan: &Plan, bundle: &Bundle, node: &NodeId) -> BTreeSet<String> {
    let edges: Vec<_> = bundle.edges_of(node).map(|edge| &edge.name).collect();
    let carried = bundle.sections().filter(|section| section.edges.iter().any(|edge| edges.contains(&edge)));
    tenants_of(plan, node).iter().chain(carried.map(|section| &section.tenant)).map(ToString::to_string).collect()
}

impl Served {
    /// Returns true if the broker may have served a tenant on a day.
    pub(crate) fn includes(&self, tenant: &str, day: Day) -> bool {
        self.0.get(tenant).is_some_and(|last| last.is_none_or(|last| day <= last))
    }

    /// Adds the tenants that the broker currently gets. `confirmed` is the time at which the broker confirmed the
    /// current bundle. If it is set, all other tenants get a last day.
    fn renew(&mut self, given: BTreeSet<String>, confirmed: Option<UnixTime>) {
        /// One day, because the broker's clock may already be in the next day.
        const CLOCK_MARGIN_SECONDS: i64 = 86_400;
        let last_day = confirmed.map(|now| Day::of(UnixTime(now.0.saturating_add(CLOCK_MARGIN_SECONDS))));
        for last in self.0.values_mut() {
            *last = last.or(last_day);
        }
        self.0.extend(given.into_iter().map(|tenant| (tenant, None)));
    }

    /// Parses lines of the form `<tenant>` or `<tenant> <last day>`.
    fn parse(text: &str) -> Self {
        let entry = |line: &str| {
            let (tenant, last) = line.split_once(' ').unwrap_or((line, ""));
            (tenant.to_owned(), Day::parse(last))
        };
        Self(text.lines().map(entry).collect())
    }

    fn text(&self) -> String {
        let line = |(tenant, last): (&String, &Option<Day>)| match last {
            Some(last) => format!("{tenant} {last}\n"),
            None => format!("{tenant}\n"),
        };
        self.0.iter().map(line).collect()
    }
}

impl Directory {
    /// Returns the tenants of a broker, and stores them if they have changed. See [`Served::renew`].
    pub(crate) fn served(
        &self,
        node: &NodeId,
        given: BTreeSet<String>,
        confirmed: Option<UnixTime>,
    ) -> Result<Served, FileError> {
        let path = self.served_path(node);
        let stored = files::read(&path, CONFIG_BYTES_MAX).map_err(FileError::at(&path))?;
        let before = Served::parse(&String::from_utf8_lossy(&stored.unwrap_or_default()));
        let mut served = before.clone();
        served.renew(given, confirmed);
        if served != before {
            super::write(&path, served.text().as_bytes())?;
        }
        Ok(served)
    }

    fn served_path(&self, node: &NodeId) -> PathBuf {
        self.path(format!("served/{}@{}", node.agent(), node.region()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_counts_until_the_broker_has_confirmed_its_removal() {
        let day = |number: i64| UnixTime(number * 86_400);
        let only = |tenant: &str| BTreeSet::from([tenant.to_owned()]);
        let mut served = Served::default();
        served.renew(only("acme"), Some(day(1)));
        served.renew(only("beta"), None);
        assert!(served.includes("acme", Day::of(day(50))) && !served.includes("other", Day::of(day(1))));

        served.renew(only("beta"), Some(day(20)));
        served.renew(only("beta"), Some(day(30)));
        let served = Served::parse(&served.text());
        assert_eq!([21, 22].map(|number| served.includes("acme", Day::of(day(number)))), [true, false]);
        assert!(served.includes("beta", Day::of(day(99))));
    }
}
