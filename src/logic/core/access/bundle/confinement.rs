//! Limits a tenant's sites to the permissions of their own clients, so that a stolen site harms only itself.
//!
//! A *confined region* is the region of such a site, unless the tenant's home is also in that region. The region acts
//! as one principal, with the union of the permissions that the tenant's rules give to its clients. A thief can choose
//! any client name, so `{agent}` stands for every name that the rule selects, and a deny rule that covers only some
//! names is ignored.
//!
//! The plan turns confinement on with an extension. A tenant file uses a marker rule that grants no permission, because
//! the part that administrators change has no space for another field.

use std::collections::{BTreeMap, BTreeSet};

use super::{AgentRule, CONFINED_SITES, Extension, Fleet, Section, SessionStore, subject_for_rules};
use crate::access::identity::Principal;
use crate::deny::Deny;
use crate::home::EVENT_PREFIX;
use crate::mqtt::is_session_name;
use crate::name::{ADVISORY_TOKEN, Label, NodeId, REPLY_TOKEN, RawFilter, RawName, SiteName, TenantId};

mod allowance;

pub use allowance::Allowance;

/// Filter of the marker rule that turns confinement on. No client can read this subject.
const MARKER_FILTER: &str = "$JS.FC.CONFINED";
/// Region and client name of the marker rule. An allow rule for all clients would remove the default permissions of the
/// clients that have no other rule.
const MARK_OWNER: &str = "confine-sites";

/// Value of a `write` argument that selects the rules for publishing.
const WRITE: bool = true;
/// Value of a `write` argument that selects the rules for subscribing and delivery.
const READ: bool = false;

/// The confined regions of one tenant, with its rules.
#[derive(Debug, PartialEq, Eq)]
pub struct Confinement {
    tenant: TenantId,
    rules: Vec<AgentRule>,
    regions: BTreeSet<Label>,
    sites: BTreeMap<SiteName, Label>,
}

/// Combined permissions of all clients of one region.
#[derive(Clone, Copy, Debug)]
pub struct Region<'c> {
    tenant: &'c TenantId,
    name: &'c Label,
    rules: &'c [AgentRule],
}

impl AgentRule {
    /// Returns the marker rule that encodes `confine_sites = true` in a tenant file.
    #[must_use]
    pub fn confinement_marker() -> Option<Self> {
        let owner = Label::parse(MARK_OWNER).ok();
        let filter = RawFilter::parse(MARKER_FILTER.as_bytes()).ok()?;
        Some(Self { region: owner.clone(), agent: owner, deny: false, write: false, filter, fleet: Fleet::default() })
    }

    /// Returns true if the rule is only about reply subjects.
    #[must_use]
    pub fn is_for_replies(&self) -> bool {
        self.filter.tokens().next() == Some(REPLY_TOKEN)
    }

    /// Returns true for the rule of [`Self::confinement_marker`].
    #[must_use]
    pub fn is_confinement_marker(&self) -> bool {
        self.filter.as_str() == MARKER_FILTER && Some(self) == Self::confinement_marker().as_ref()
    }
}

impl Section {
    /// Returns true if the plan or the tenant's file confines its sites.
    #[must_use]
    pub fn confines_sites(&self) -> bool {
        self.extension(CONFINED_SITES).is_some() || self.rules.iter().any(AgentRule::is_confinement_marker)
    }

    /// Confines the sites, regardless of the tenant file.
    pub fn confine_sites(&mut self) {
        self.extensions.retain(|extension| extension.kind != CONFINED_SITES);
        self.extensions.push(Extension { kind: CONFINED_SITES, critical: false, bytes: Vec::new() });
        self.extensions.sort_by_key(|extension| extension.kind);
    }

    /// Returns the sites outside the home's regions, each with its region. These are the sites that `confine_sites`
    /// affects.
    pub fn distant_sites(&self) -> impl Iterator<Item = (&SiteName, &Label)> {
        let homes = self.streams.as_ref().map_or(&[][..], |terms| terms.home.brokers());
        let sites = self.sites.iter().filter_map(|site| Some((&site.name, site.broker()?.region())));
        sites.filter(|(_, region)| homes.iter().all(|home| home.region() != *region))
    }

    /// Returns the names of the confined regions.
    #[must_use]
    pub fn confined_regions(&self) -> BTreeSet<&Label> {
        if self.sites.is_empty() || !self.confines_sites() {
            return BTreeSet::new();
        }
        self.distant_sites().map(|(_, region)| region).collect()
    }

    /// Returns the permissions of a region if it is confined.
    #[must_use]
    pub fn confined_region(&self, name: &Label) -> Option<Region<'_>> {
        let (_, name) = self.distant_sites().find(|(_, region)| *region == name)?;
        if self.confines_sites() { Some(Region::new(&self.tenant, name, &self.rules)) } else { None }
    }

    /// Returns the tenant's confined regions with its rules, or `None` if no region is confined.
    #[must_use]
    pub fn confinement(&self) -> Option<Confinement> {
        if self.sites.is_empty() || !self.confines_sites() {
            return None;
        }
        let mut sites: BTreeMap<_, _> =
            self.distant_sites().map(|(site, region)| (site.clone(), region.clone())).collect();
        let regions: BTreeSet<_> = sites.values().cloned().collect();
        if regions.is_empty() {
            return None;
        }
        // A session store is confined with its region, but confines none itself.
        for SessionStore { site, .. } in &self.session_stores {
            if let Some(region) = site.broker().and_then(|broker| regions.get(broker.region())) {
                sites.insert(site.name.clone(), region.clone());
            }
        }
        Some(Confinement { tenant: self.tenant.clone(), rules: self.rules.clone(), regions, sites })
    }

    /// Checks that a broker may serve a client of this tenant. A broker in a confined region refuses clients of other
    /// regions, because their messages could not leave the region.
    ///
    /// # Errors
    /// [`Deny::ConfinedRegion`].
    pub fn check_served_at(&self, broker: &NodeId, client: &Principal) -> Result<(), Deny> {
        let is_from_other_region = client.region() != Some(broker.region());
        if is_from_other_region && self.confined_region(broker.region()).is_some() {
            return Err(Deny::ConfinedRegion);
        }
        Ok(())
    }
}

impl Confinement {
    /// Returns a region if it is confined.
    #[must_use]
    pub fn region(&self, name: &Label) -> Option<Region<'_>> {
        Some(Region::new(&self.tenant, self.regions.get(name)?, &self.rules))
    }

    /// Returns the region of a site if it is confined.
    #[must_use]
    pub fn of_site(&self, site: &str) -> Option<Region<'_>> {
        self.region(self.sites.get(&SiteName::parse(site).ok()?)?)
    }
}

impl<'c> Region<'c> {
    /// Returns the permissions that a region would have under these rules if it were confined.
    #[must_use]
    pub const fn new(tenant: &'c TenantId, name: &'c Label, rules: &'c [AgentRule]) -> Self {
        Self { tenant, name, rules }
    }

    /// Returns the region's name.
    #[must_use]
    pub const fn name(self) -> &'c Label {
        self.name
    }

    /// Returns true if any client of the region may publish to this subject.
    #[must_use]
    pub fn may_write(self, name: RawName<'_>) -> bool {
        self.permits(WRITE, name)
    }

    /// Returns true if the region's stores may present a stored message with this subject as their own.
    #[must_use]
    pub fn may_store(self, name: RawName<'_>) -> bool {
        self.may_write(name) || is_advisory_subject(name.as_str())
    }

    /// Returns true if a message with this subject may enter the region without a preceding request. Replies never may,
    /// regardless of the rules.
    #[must_use]
    pub fn may_read(self, name: RawName<'_>) -> bool {
        match name.inbox_owner() {
            // The inbox belongs to a client of another region.
            Some((region, _)) if region != self.name.as_str() => false,
            // The MQTT sessions of the region's own clients must find each other.
            Some(_) if is_session_name(name.as_str()) => true,
            _ => name.tokens().next() != Some(REPLY_TOKEN) && self.permits(READ, name),
        }
    }

    /// Returns true for the subject by which the MQTT sessions of one of the region's clients find each other.
    #[must_use]
    pub fn is_own_session_subject(self, name: &str) -> bool {
        is_session_name(name) && name.split('.').nth(1) == Some(self.name.as_str())
    }

    /// Returns true if a message from the region can match a filter. Replies need no filter, because they follow the
    /// route of their requests.
    #[must_use]
    pub fn may_serve(self, filter: &RawFilter) -> bool {
        let text = filter.as_str();
        if is_session_name(text) {
            return self.is_own_session_subject(text);
        }
        let is_for_events = is_advisory_subject(text) || text == ">" || text == "$JS.>";
        is_for_events || (filter.tokens().next() != Some(REPLY_TOKEN) && self.may_write_some(filter))
    }

    /// Returns true if the region's clients may publish to at least one subject that matches `filter`.
    #[must_use]
    pub fn may_write_some(self, filter: &RawFilter) -> bool {
        self.allows_by_default(WRITE) || self.allowed(WRITE).any(|allowed| allowed.overlaps(filter))
    }

    /// Returns true if a client of the region may subscribe to `filter`.
    #[must_use]
    pub fn may_subscribe(self, filter: &RawFilter) -> bool {
        self.allows_by_default(READ) || self.allowed(READ).any(|allowed| allowed.covers(filter))
    }

    /// Returns true if the region's clients may publish to a subject that the clients of `other` may read.
    #[must_use]
    pub fn may_reach(self, other: Self) -> bool {
        other.allows_by_default(READ)
            || other.allowed(READ).filter_map(Allowance::widened).any(|read| self.may_serve(&read))
    }

    /// Returns true if `name` is `<region>/<agent>` of a client of this region.
    #[must_use]
    pub fn has_client(self, name: &str) -> bool {
        NodeId::parse(name).is_ok_and(|client| client.region() == self.name)
    }

    /// Returns true if `name` is `<tenant>/<region>/<agent>` of a client of this region.
    #[must_use]
    pub fn has_sender(self, name: &str) -> bool {
        name.split_once('/').is_some_and(|(tenant, client)| tenant == self.tenant.as_str() && self.has_client(client))
    }

    /// Returns true if a client of the region could have no allow rule for this access. Such a client may use every
    /// subject that is not denied.
    #[must_use]
    pub fn allows_by_default(self, write: bool) -> bool {
        !self.applicable_rules(write).any(|rule| !rule.deny && rule.agent.is_none())
    }

    fn permits(self, write: bool, name: RawName<'_>) -> bool {
        let Ok(name) = subject_for_rules(name) else { return false };
        let is_denied =
            self.applicable_rules(write).any(|rule| rule.deny && rule.agent.is_none() && rule.filter.matches(name));
        !is_denied && (self.allows_by_default(write) || self.allowed(write).any(|allowed| allowed.matches(name)))
    }

    /// Returns the subjects that the region's allow rules permit.
    ///
    /// Rules for reply subjects are ignored, because a reply crosses the region's border only in response to a request.
    pub fn allowed(self, write: bool) -> impl Iterator<Item = Allowance<'c>> {
        let allow_rules = self.applicable_rules(write).filter(|rule| !rule.deny && !rule.is_for_replies());
        allow_rules.filter_map(move |rule| Allowance::of(rule, self.name))
    }

    fn applicable_rules(self, write: bool) -> impl Iterator<Item = &'c AgentRule> {
        let is_for_region = move |rule: &AgentRule| rule.region.as_ref().is_none_or(|region| region == self.name);
        self.rules.iter().filter(move |rule| rule.write == write && is_for_region(rule))
    }
}

/// Returns true for the advisories of brokers and of stores.
fn is_advisory_subject(text: &str) -> bool {
    text.starts_with(EVENT_PREFIX) || text.split('.').next() == Some(ADVISORY_TOKEN)
}

#[cfg(test)]
mod tests;
