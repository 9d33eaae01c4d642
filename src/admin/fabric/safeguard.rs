//! Prevents a change from accidentally opening a *closed* tenant, in which a client may do only what a rule allows.
//! Also guards against removing such a tenant's last administrator, and against disconnecting a tenant's brokers,
//! ending its confinement, or giving it the stored messages of a removed tenant.
//!
//! These effects can be indirect. For example, removing a region removes its administrators, and the rules that they
//! have made are dropped with the last administrator. This module therefore does not inspect the change itself. It
//! compares the bundle in force with the bundle that is about to be signed.

use std::fmt;

use glocal_core::access::bundle::{AgentRule, Bundle, Section};
use glocal_core::access::identity::{LeafName, Principal};
use glocal_core::name::{NodeId, TenantId};

/// An effect of a change that needs the user's [`Consent`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Hazard {
    /// A closed tenant would be open.
    #[error("this would open the closed tenant '{0}': each client without rules could read and write everything")]
    Opens(TenantId),
    /// The tenant's sites would no longer be confined.
    #[error("this would end confine_sites of '{0}': a stolen site could act for the whole tenant")]
    EndsConfinement(TenantId),
    /// The tenant's replies would no longer be private.
    #[error("this would end owner_only_replies of '{0}': its clients could read each other's replies")]
    SharesReplies(TenantId),
    /// A new tenant has the name of a removed one that had a store.
    #[error("a removed tenant had the name '{0}', and its stores may still have its streams, keys and retained values")]
    ReusesName(TenantId),
    /// No administrator of a closed tenant could act any more.
    #[error("this would leave the closed tenant '{0}' without an administrator")]
    LastAdministrator(TenantId),
    /// The tenant's rules would be dropped, because its administrators have made them and the plan lacks them.
    #[error("this would leave '{0}' without an administrator, and end the rules that its administrators have made")]
    EndsRules(TenantId),
    /// A newly confined region would remove paths. The text describes a
    /// [`LostPaths`](glocal_core::mesh::reachability::LostPaths).
    #[error("this would cut off {1}")]
    CutsOff(TenantId, String),
    /// A new site would have no path to its home, or a new home would have no path to a site.
    #[error("no path would lead from the site {site} of '{tenant}' to its home {home}{}", if *.is_confined { ", because a confined region relays nothing" } else { "" })]
    LoneSite {
        /// The tenant.
        tenant: TenantId,
        /// Broker of the site.
        site: NodeId,
        /// Broker of the home.
        home: NodeId,
        /// True if a path would exist without confinement.
        is_confined: bool,
    },
}

/// The hazards of a refused change. The list is never empty.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Hazards(pub Vec<Hazard>);

impl fmt::Display for Hazards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<_> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}

/// The hazards that the user accepts.
#[derive(Clone, Debug, Default)]
pub struct Consent {
    /// Tenants that may lose `unlisted = "deny"`, `confine_sites` or `owner_only_replies`.
    pub open: Vec<TenantId>,
    /// New tenants that get the stored messages of the removed tenant with their name.
    pub restore: Vec<TenantId>,
    /// New tenants that get nothing of the removed tenant with their name.
    pub fresh: Vec<TenantId>,
    /// Tenants that may lose their last administrator.
    pub no_administrator: Vec<TenantId>,
    /// Tenants whose brokers may lose paths.
    pub cut_off: Vec<TenantId>,
    /// True for a revocation, a renewal or a repair, which must not be blocked by lost paths.
    pub is_urgent: bool,
    /// True for a step that only completes a change which was checked at its start.
    pub is_already_checked: bool,
}

impl Consent {
    /// Checks that the user accepts all of these hazards.
    ///
    /// # Errors
    /// The hazards that the user has not accepted.
    pub fn check(&self, mut hazards: Vec<Hazard>) -> Result<(), Hazards> {
        hazards.retain(|hazard| !self.accepts(hazard));
        if hazards.is_empty() { Ok(()) } else { Err(Hazards(hazards)) }
    }

    fn accepts(&self, hazard: &Hazard) -> bool {
        let (accepted, tenant) = match hazard {
            Hazard::Opens(tenant) | Hazard::EndsConfinement(tenant) | Hazard::SharesReplies(tenant) => {
                (&self.open, tenant)
            }
            Hazard::ReusesName(tenant) => {
                return self.is_already_checked || self.restore.contains(tenant) != self.fresh.contains(tenant);
            }
            Hazard::LastAdministrator(tenant) | Hazard::EndsRules(tenant) => (&self.no_administrator, tenant),
            Hazard::CutsOff(..) | Hazard::LoneSite { .. } if self.is_urgent => return true,
            Hazard::CutsOff(tenant, _) | Hazard::LoneSite { tenant, .. } => (&self.cut_off, tenant),
        };
        self.is_already_checked || accepted.contains(tenant)
    }
}

/// The part of a tenant's state that determines hazards.
#[derive(Clone, Debug)]
pub struct Protection<'s> {
    /// The tenant's section of the bundle.
    pub section: &'s Section,
    /// The tenant's [`acting`] administrators.
    pub acting: Vec<NodeId>,
}

impl<'s> Protection<'s> {
    /// Returns the state of a tenant in a bundle. `leaves` are the known certificates of administrators.
    #[must_use]
    pub fn of(bundle: &Bundle, section: &'s Section, leaves: &[LeafName]) -> Self {
        Self { section, acting: acting_administrators(bundle, section, leaves) }
    }

    /// Returns the hazards of a change from this state to the `next` one.
    #[must_use]
    pub fn hazards(&self, next: &Protection<'_>) -> Vec<Hazard> {
        let (before, after) = (self.section, next.section);
        let tenant = || after.tenant.clone();
        let was_closed = AgentRule::are_closed(&before.rules);
        let removes_administrators = !before.administrators.agents.is_empty() && after.administrators.agents.is_empty();
        let disables_administrators = !self.acting.is_empty() && next.acting.is_empty();
        let has_own_rules = before.administrators.revision > 0;

        let mut hazards = Vec::new();
        if removes_administrators && has_own_rules && before.rules.iter().any(|rule| !after.rules.contains(rule)) {
            hazards.push(Hazard::EndsRules(tenant()));
        } else if was_closed && (removes_administrators || disables_administrators) {
            hazards.push(Hazard::LastAdministrator(tenant()));
        }
        if was_closed && !AgentRule::are_closed(&after.rules) {
            hazards.push(Hazard::Opens(tenant()));
        }
        if before.confines_sites() && !after.confines_sites() {
            hazards.push(Hazard::EndsConfinement(tenant()));
        }
        if before.owner_only_replies && !after.owner_only_replies {
            hazards.push(Hazard::SharesReplies(tenant()));
        }
        hazards
    }
}

/// Returns the administrators that have a usable certificate, or can still join to get one. A revoked administrator
/// counts again once it has a later certificate.
#[must_use]
pub fn acting_administrators(bundle: &Bundle, section: &Section, leaves: &[LeafName]) -> Vec<NodeId> {
    section
        .administrators
        .agents
        .iter()
        .filter(|administrator| can_act(bundle, section, leaves, administrator))
        .cloned()
        .collect()
}

fn can_act(bundle: &Bundle, section: &Section, leaves: &[LeafName], administrator: &NodeId) -> bool {
    let (region, agent) = (administrator.region(), administrator.agent());
    let issuers: Vec<_> = section.issuers.iter().filter(|issuer| issuer.regions.contains(region)).collect();
    if issuers.is_empty() {
        return false;
    }

    let is_of_administrator = |leaf: &&LeafName| {
        leaf.tenant == section.tenant && leaf.region.as_ref() == Some(region) && leaf.agent.as_ref() == Some(agent)
    };
    let certificates: Vec<_> = leaves.iter().filter(is_of_administrator).collect();
    if certificates.is_empty() {
        // The administrator can still join, unless its name has been revoked.
        return bundle.revoked_before(&section.tenant, region, agent, false).is_none();
    }
    certificates.iter().any(|leaf| !issuers.iter().any(|issuer| bundle.revokes(leaf, issuer.key)))
}

/// Returns true if the tenant's rules keep an administrator from sending requests through a broker.
#[must_use]
pub fn is_blocked_by_rules(section: &Section, administrator: &NodeId) -> bool {
    let (region, agent) = (administrator.region().clone(), administrator.agent().clone());
    section.check_no_lockout(&Principal::announced(section.tenant.clone(), Some(region), Some(agent))).is_err()
}
