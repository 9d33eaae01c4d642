//! Checks that all simulated brokers end with the newest bundle once changes have stopped, and that each connection
//! carries exactly the allowed tenants.

use super::{World, tenant_key};
use crate::oracle::{Violation, ensure};

impl World {
    /// Checks that all brokers have the newest head, that both ends of an edge have the same sections, and that they
    /// carry exactly the tenants they allow. With `all_have_own_file`, no broker may lack a section.
    pub(super) fn check(&self, all_have_own_file: bool) -> Result<(), Violation> {
        for (node, holding) in self.holdings.iter().enumerate() {
            let version = holding.signed().head.version;
            ensure!(holding.signed().digest == self.newest.digest, "broker {node} stays at version {version}");
            let awaited: Vec<_> = holding.awaited().collect();
            ensure!(!all_have_own_file || awaited.is_empty(), "broker {node} awaits {awaited:?}");
        }
        let newest = self.newest_sections();
        for edge in &self.edges {
            for (number, tenant) in self.tenants.iter().enumerate() {
                let bundle_at = |side: usize| self.holdings.get(edge.node(side));
                let newest = newest.iter().find(|piece| piece.section.tenant == *tenant);
                let configured = edge.configured.iter().all(|set| set.contains(&number));
                if configured
                    && let Some(piece) = newest
                    && piece.section.edges.contains(&edge.name)
                {
                    let [a, b] =
                        [0, 1].map(|side| bundle_at(side).is_some_and(|held| held.section(&piece.digest).is_some()));
                    ensure!(a == b, "{}: one end lacks the section of {tenant}", edge.name);
                    ensure!(a || !all_have_own_file, "{}: both ends lack the section of {tenant}", edge.name);
                }
                let allows =
                    |side| bundle_at(side).is_some_and(|held| held.bundle().edge_allows(&edge.name, tenant.as_str()));
                let truth = configured && allows(0) && allows(1);
                for end in &edge.bridge {
                    let sends = end.sends.contains(tenant_key(number));
                    let accepts = end.accepts.contains(tenant_key(number));
                    ensure!(sends == truth, "{}: sends {tenant}: {sends}, should be {truth}", edge.name);
                    ensure!(accepts == truth, "{}: accepts {tenant}: {accepts}, should be {truth}", edge.name);
                }
            }
        }
        Ok(())
    }
}
