//! Warns about client names and enrolment tokens that a tenant's *fleet rules* do not confine, or cannot distinguish. A
//! fleet rule is an access rule that gives each device its own subjects, derived from the device's name.

use std::collections::BTreeMap;

use glocal_core::access::bundle::{AgentRule, Section};
use glocal_core::mesh::exposure::Exposure;
use glocal_core::name::{Label, NodeId, TenantId};
use glocal_enroll::api::ClientInfo;
use glocal_fabric::words::join_first_few;

use super::{Issuer, Refusal};
use crate::directory::agents;

impl Issuer<'_> {
    /// Returns the warnings about a token's name, which may end with `*`. `place` is one of the names that the token
    /// can issue.
    pub(super) fn fleet_warnings(&self, tenant: &TenantId, place: &NodeId, name: &str) -> Result<Vec<String>, Refusal> {
        let section = self.bundle.section(tenant.as_str());
        let Some(section) = section.filter(|section| section.rules.iter().any(AgentRule::is_for_fleet)) else {
            return Ok(Vec::new());
        };
        // Use `name`, because the random letters in `place` could match a rule's prefix by chance.
        let agent = name.rsplit('/').next().unwrap_or(name);
        let selects = |rule: &&AgentRule| rule.selects(Some(place.region().as_str()), Some(agent));
        let client_rules: Vec<_> = section.rules.iter().filter(selects).collect();
        let mut warnings = Vec::new();
        if let Some(accesses) = unrestricted_accesses(section, &client_rules)
            && !self.is_administrator(tenant, place)
        {
            warnings.push(format!(
                "no rule for a fleet confines {name}, so it may {accesses} all names that no deny rule covers; if it is a \
                 device, give it a name that these rules select"
            ));
        }
        if client_rules.iter().any(|rule| rule.ignores_region()) && !agent.ends_with('*') {
            let regions = join_first_few(self.other_regions(tenant, place)?.into_iter());
            if !regions.is_empty() {
                warnings.push(format!(
                    "the name '{agent}' is also used in {regions}, and {{agent}} gives both clients the same names; choose \
                     another name, or add {{region}} to the rules"
                ));
            }
        }
        Ok(warnings)
    }

    /// Returns a warning if the tenant has `confine_sites`, but the brokers in a client's region are not confined for
    /// it.
    pub(super) fn exposure_warning(&self, tenant: &TenantId, place: &NodeId) -> Option<String> {
        let section = self.bundle.section(tenant.as_str())?;
        Exposure::of(self.bundle.head(), section, |broker| broker.region() == place.region()).warning()
    }

    /// Marks the clients that the tenant's fleet rules do not confine, or cannot distinguish. `clients` must be all
    /// clients of the tenant. Administrators are unconfined on purpose, and are not marked as such.
    pub(super) fn mark_unconfined(&self, tenant: &TenantId, clients: &mut [ClientInfo]) {
        let section = self.bundle.section(tenant.as_str());
        let Some(section) = section.filter(|section| section.rules.iter().any(AgentRule::is_for_fleet)) else { return };
        let administrators = Vec::from_iter(section.administrators.agents.iter().map(|id| format!("{tenant}/{id}")));
        let mut namesakes: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (position, client) in clients.iter_mut().enumerate().filter(|(_, client)| client.state != "revoked") {
            let mut parts = client.name.rsplit('/');
            let (agent, region) = (parts.next(), parts.next());
            let client_rules: Vec<_> = section.rules.iter().filter(|rule| rule.selects(region, agent)).collect();
            if client_rules.iter().any(|rule| rule.ignores_region()) {
                namesakes.entry(agent.unwrap_or_default().to_owned()).or_default().push(position);
            }
            if !administrators.contains(&client.name) {
                client.unconfined = unrestricted_accesses(section, &client_rules).map(str::to_owned);
            }
        }
        // Each client that shares its name with others points to the next one of its group.
        for positions in namesakes.values().filter(|positions| positions.len() > 1) {
            for (position, other) in positions.iter().zip(positions.iter().cycle().skip(1)) {
                let twin = clients.get(*other).map(|other| other.name.clone());
                if let Some(client) = clients.get_mut(*position) {
                    client.twin = twin;
                }
            }
        }
    }

    /// Returns the other regions in which an agent of this name has an open token, or a certificate that is not
    /// revoked.
    fn other_regions(&self, tenant: &TenantId, place: &NodeId) -> Result<Vec<&Label>, Refusal> {
        let tokens = self.names_of_usable_tokens(tenant)?;
        let regions = self.plan.tenant(tenant.as_str()).into_iter().flat_map(|tenant| &tenant.regions);
        let mut found = Vec::new();
        for region in regions.filter(|region| *region != place.region()) {
            let other = NodeId::new(region.clone(), place.agent().clone());
            let revoked_before = self.bundle.revoked_before(tenant, region, other.agent(), false);
            // A damaged file must not prevent the token.
            let leaves = agents::leaves(self.directory, tenant, &other).unwrap_or_default();
            let is_certified = leaves.iter().any(|leaf| Some(leaf.name().not_before) >= revoked_before);
            if is_certified || tokens.contains(&format!("{tenant}/{other}")) {
                found.push(region);
            }
        }
        Ok(found)
    }
}

/// Returns the kinds of access that are unrestricted for a client with the rules `own`, although the tenant confines
/// its fleets.
fn unrestricted_accesses(section: &Section, own: &[&AgentRule]) -> Option<&'static str> {
    let is_member = own.iter().any(|rule| rule.is_for_fleet());
    let is_unrestricted = |write: bool| {
        let confines = |rule: &AgentRule| !rule.deny && rule.write == write;
        // A member of a fleet is expected to be confined only for the kinds of access that fleet rules cover.
        let is_expected = !is_member || section.rules.iter().any(|rule| rule.is_for_fleet() && confines(rule));
        is_expected && !own.iter().copied().any(confines)
    };

    // The first element is for reading, and the second for writing.
    match [false, true].map(is_unrestricted) {
        [true, true] => Some("read and write"),
        [true, false] => Some("read"),
        [false, true] => Some("write"),
        [false, false] => None,
    }
}
