//! Checks that no simulated broker drops a tenant while its bundle is being replaced. A bundle has a *head* for all
//! brokers, and a *section* for each tenant.
//!
//! A tenant that is in both the older and the newer head stays in force at every broker that had it, in whichever order
//! heads and sections arrive. There are two exceptions: the broker was given its own file, which no longer has the
//! tenant's section, or the newer section has not arrived for a day.

use std::collections::BTreeMap;

use glocal_core::access::bundle::{Head, HeldBundle};
use glocal_core::limits::BUNDLE_AWAIT_SECONDS_MAX;
use glocal_core::time::UnixTime;

use super::{World, tenant_key};
use crate::oracle::{Violation, ensure};

/// Tracks the brokers that still use an outdated section.
#[derive(Debug, Default)]
pub(super) struct Outdated {
    /// Unix time in seconds at which the section became outdated, by broker and tenant.
    since: BTreeMap<(usize, usize), i64>,
    /// First violation that `check_next_bundle` found. `check_steady` reports it.
    violation: Option<Violation>,
}

impl World {
    /// Returns the current time of the brokers' wall clocks.
    pub(super) fn date(&self) -> UnixTime {
        UnixTime(i64::try_from(self.now.as_millis() / 1000).unwrap_or(i64::MAX) + self.clock_jump_s.unwrap_or(0))
    }

    /// Advances the wall clocks by up to about 11 hours, if this simulation has clock jumps.
    pub(super) fn jump_clocks(&mut self) {
        let seconds = self.random.between(1, 40_000) as i64;
        self.clock_jump_s = self.clock_jump_s.map(|jumped| jumped + seconds);
    }

    /// Checks the bundle that a broker is about to use. `complete` is true if it comes from the broker's own file.
    pub(super) fn check_next_bundle(&mut self, node: usize, next: &HeldBundle, complete: bool) {
        let (now, held) = (self.date().0, &self.holdings[node]);
        for (number, tenant) in self.tenants.iter().enumerate() {
            let had_section = held.bundle().section(tenant.as_str()).is_some();
            let digest = next.bundle().section_digest(tenant.as_str());
            let listed = self.listed_digest(&next.signed().head, number);
            let since = self.outdated.since.get(&(node, number)).copied();
            let has_timed_out = since.is_some_and(|since| now - since >= BUNDLE_AWAIT_SECONDS_MAX);
            if had_section && digest.is_none() && listed.is_some() && !complete && !has_timed_out {
                let text =
                    format!("{tenant} leaves the mesh at broker {node}, which awaits its section since {since:?}");
                self.outdated.violation.get_or_insert(Violation(text));
            }
            if digest.is_none() || digest == listed {
                self.outdated.since.remove(&(node, number));
            } else {
                self.outdated.since.entry((node, number)).or_insert(now);
            }
        }
    }

    /// Returns the digest of the section that a head lists for a tenant.
    fn listed_digest(&self, head: &Head, tenant: usize) -> Option<[u8; 32]> {
        let name = self.tenants.get(tenant)?;
        let digests = head.sections.iter().map(|entry| entry.digest);
        digests.into_iter().find(|d| self.sections.get(d).is_some_and(|piece| piece.section.tenant == *name))
    }

    /// Checks the invariants that hold at every moment.
    pub(super) fn check_steady(&mut self) -> Result<(), Violation> {
        if let Some(violation) = self.outdated.violation.take() {
            return Err(violation);
        }
        let now = self.date().0;
        for ((node, tenant), since) in &self.outdated.since {
            ensure!(
                now - since < BUNDLE_AWAIT_SECONDS_MAX,
                "broker {node} goes by an old section of {tenant} for a day"
            );
        }
        // After a clock jump, a broker may legitimately drop a tenant whose section is overdue.
        if self.clock_jump_s.is_some() {
            return Ok(());
        }
        // The first tenant is on every edge in every version, so every edge always carries it.
        for edge in &self.edges {
            let carried =
                edge.bridge.iter().all(|end| end.sends.contains(tenant_key(0)) && end.accepts.contains(tenant_key(0)));
            ensure!(carried, "{} does not carry the steady tenant", edge.name);
        }
        Ok(())
    }
}
