//! Requests with which a tenant's administrators change its *section* (its part of the signed rules) without the
//! fabric's operator, and the checks of these requests.
//!
//! The operator names the administrators in the plan. They may change only the [`TenantPart`], which belongs to the
//! tenant itself. A request cannot express any other change. The re-signer (the broker that renews the signed rules)
//! verifies each request, signs the changed section, and spreads it like every newer bundle.
//!
//! A change names the digest of the section that it replaces. Each change increases the section's revision, so no
//! digest is ever in force twice. A request therefore takes effect at most once, and never undoes the change of another
//! administrator. `glocal fabric apply` also uses the revision to recognise that it must keep the tenant's rules.

use std::collections::HashSet;

use super::{
    AgentRule, Bundle, BundleError, Filled, Grant, Occasion, PlaceholderError, Revocation, Section, SectionDigest,
};
use crate::access::identity::{Principal, Role};
use crate::limits::{TENANT_FREE_REVOCATIONS_MAX, TENANT_REQUEST_SECONDS_MAX};
use crate::name::{NodeId, REPLY_TOKEN, RawName};
use crate::time::UnixTime;

/// Raw name to which administrators send their requests. It is an inbox without an owner, because no region begins with
/// `$`. Agents of the tenant can therefore write to it, but only the re-signer and superusers can read it.
pub const TENANT_REQUESTS: &str = "inbox.$fabric.tenant";

/// Time that a command may take between dating a revocation and dating its request, in seconds.
const PREPARATION_SECONDS: i64 = 5;

/// Administrators of a tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Administrators {
    /// Agents of the tenant, `<region>/<agent>`.
    pub agents: Vec<NodeId>,
    /// Number that grows with each change by an administrator. No two versions of the section are therefore equal, so a
    /// request cannot be replayed. The lower 32 bits count the changes, and the upper 32 bits hold
    /// [`Self::revocation_bytes`].
    pub revision: u64,
}

impl Administrators {
    /// Returns the total size of the revocations that administrators have added. The list of revocations does not
    /// record who added an entry, so the sum is stored separately. It is packed into the revision, because every
    /// release preserves the revision together with the tenant's part.
    #[must_use]
    pub const fn revocation_bytes(&self) -> u64 {
        self.revision >> u32::BITS
    }

    /// Returns the revision after a change that adds revocations of this size.
    const fn next_revision(&self, added_bytes: usize) -> u64 {
        self.revision.saturating_add(1).saturating_add((added_bytes as u64).saturating_mul(1 << u32::BITS))
    }
}

/// Part of a section that its tenant's administrators may change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TenantPart {
    /// Permissions of other tenants for the tenant's subjects.
    pub grants: Vec<Grant>,
    /// Rules for the tenant's own agents.
    pub rules: Vec<AgentRule>,
    /// True if only the agent itself may subscribe to its reply subjects.
    pub owner_only_replies: bool,
    /// Revoked client certificates of the tenant. A change can only add entries.
    pub revocations: Vec<Revocation>,
}

/// Request of an administrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TenantRequest {
    /// Time of the request.
    pub at: UnixTime,
    /// Requested change, or `None` to only read the section.
    pub change: Option<TenantChange>,
}

/// Change of a tenant's part of its section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TenantChange {
    /// Digest of the section that is changed.
    pub base: SectionDigest,
    /// New values.
    pub part: TenantPart,
}

impl TenantChange {
    /// Base of a change that the re-signer only checks, against the section in force. No section has this digest.
    pub const CHECK_ONLY: SectionDigest = [0; 32];

    /// Returns true if the change is a dry run, whose base is [`Self::CHECK_ONLY`].
    #[must_use]
    pub fn is_dry_run(&self) -> bool {
        self.base == Self::CHECK_ONLY
    }
}

/// Response of the re-signer to a request: the section that is now in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TenantAnswer {
    /// Version of the bundle.
    pub version: u64,
    /// Digest of the section.
    pub digest: SectionDigest,
    /// The tenant's part. It may lack revocations, see [`TenantAnswer::omitted_count`].
    pub part: TenantPart,
}

/// Reason to refuse a request. Its text is for the administrator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TenantRefusal {
    /// The sender is not listed in the section.
    #[error("this client is no administrator of its tenant; the fabric's operator names them in the plan")]
    NotAdministrator,
    /// The request is too old, or a clock is wrong.
    #[error("the request was made at {0}, more than {TENANT_REQUEST_SECONDS_MAX} s from the controller's time")]
    Time(UnixTime),
    /// The change was made for another version of the section.
    #[error("the rules have changed since they were read; read them again, and repeat the change")]
    Outdated,
    /// The rules would keep the administrator from sending further requests.
    #[error(
        "with these rules you could send no further request: you must be able to write {TENANT_REQUESTS} and read {0}"
    )]
    LockOut(String),
    /// The date is in the future. New certificates would be revoked, too.
    #[error("certificates can be revoked until now, not until {0}")]
    Future(UnixTime),
    /// A rule names its own tenant as the grantor, and so would have no effect.
    #[error("the rule '{0}' has its own tenant in 'from'; leave that setting out")]
    OwnGrantor(String),
    /// A new rule or grant has a placeholder without effect.
    #[error(transparent)]
    Placeholder(#[from] PlaceholderError),
    /// The new section breaks an invariant.
    #[error(transparent)]
    Contents(#[from] BundleError),
}

impl Section {
    /// Returns true if a principal is an administrator of this tenant.
    #[must_use]
    pub fn is_administrator(&self, principal: &Principal) -> bool {
        if self.tenant != *principal.tenant() {
            return false;
        }
        let Some((region, agent)) = principal.named() else { return false };
        self.administrators.agents.iter().any(|listed| listed.region() == region && listed.agent() == agent)
    }
}

impl TenantRequest {
    /// Checks that `sender` may make this request. The caller has verified its signature and admitted its certificate.
    ///
    /// # Errors
    /// [`TenantRefusal::NotAdministrator`] or [`TenantRefusal::Time`].
    pub fn check(&self, section: &Section, sender: &Principal, now: UnixTime) -> Result<(), TenantRefusal> {
        if !section.is_administrator(sender) {
            return Err(TenantRefusal::NotAdministrator);
        }
        let is_timely = self.at.0.abs_diff(now.0) <= TENANT_REQUEST_SECONDS_MAX.unsigned_abs();
        if is_timely { Ok(()) } else { Err(TenantRefusal::Time(self.at)) }
    }

    /// Returns the new revocations that are meant to cover all certificates issued so far, one for each client
    /// identity. These are the revocations whose date is about the time of the request or later. Regions that the
    /// tenant lacks are omitted, so that the caller does not search them for certificates.
    #[must_use]
    pub fn revocations_until_now(&self, section: &Section) -> Vec<Revocation> {
        let Some(change) = &self.change else { return Vec::new() };
        let regions: HashSet<_> = section.issuers.iter().flat_map(|issuer| &issuer.regions).collect();
        let mut names = HashSet::new();
        let mut found = Vec::new();
        for revocation in section.missing_revocations(&change.part.revocations) {
            if let Revocation::IssuedBefore { region, agent, before } = revocation
                && before.0 >= self.at.0.saturating_sub(PREPARATION_SECONDS)
                && regions.contains(region)
                && names.insert((region, agent))
            {
                found.push(revocation.clone());
            }
        }
        found
    }

    /// Returns true if the change is so expensive to check that it counts against its tenant's rate limit even if it is
    /// refused.
    #[must_use]
    pub fn is_costly(&self, section: &Section) -> bool {
        let Some(change) = &self.change else { return false };
        let revokes_region =
            |revocation: &Revocation| matches!(revocation, Revocation::IssuedBefore { agent: None, .. });
        let has_many_revocations =
            section.missing_revocations(&change.part.revocations).nth(TENANT_FREE_REVOCATIONS_MAX).is_some();
        has_many_revocations || self.revocations_until_now(section).iter().any(revokes_region)
    }
}

impl Section {
    /// Returns the part that administrators may change.
    pub fn part(&self) -> TenantPart {
        TenantPart {
            grants: self.grants.clone(),
            rules: self.rules.clone(),
            owner_only_replies: self.owner_only_replies,
            revocations: self.revocations.clone(),
        }
    }

    /// Returns the section with its `TenantPart` replaced, and with grants and rules sorted. Its earlier revocations
    /// stay in force.
    #[must_use]
    pub fn with_part(&self, part: TenantPart, revision: u64) -> Self {
        let TenantPart { mut grants, mut rules, owner_only_replies, revocations: new } = part;
        grants.sort_by(|x, y| x.name.cmp(&y.name));
        rules.sort_unstable();
        rules.dedup();
        let mut revocations = self.revocations.clone();
        revocations.extend(self.missing_revocations(&new).cloned());
        let administrators = Administrators { revision, ..self.administrators.clone() };
        let mut section = Self { grants, rules, owner_only_replies, revocations, administrators, ..self.clone() };
        section.mark_fleets();
        section
    }

    /// Returns the entries of `revocations` that the section does not have yet, without duplicates.
    pub fn missing_revocations<'s>(&'s self, revocations: &'s [Revocation]) -> impl Iterator<Item = &'s Revocation> {
        // Use a set, because a list from a CRL can have thousands of entries.
        let mut known: HashSet<&Revocation> = self.revocations.iter().collect();
        revocations.iter().filter(move |revocation| known.insert(revocation))
    }
}

impl Bundle {
    /// Returns the section of the administrator's tenant after a change. The `further` revocations come from the
    /// re-signer itself, so their dates may be in the future.
    ///
    /// # Errors
    /// The reason to refuse the change.
    pub fn section_after_change(
        &self,
        administrator: &Principal,
        change: &TenantChange,
        further: &[Revocation],
        now: UnixTime,
    ) -> Result<Section, TenantRefusal> {
        let entry = self.tenant(administrator.tenant()).ok_or(TenantRefusal::Outdated)?;
        // The broker may still hold an old section that the head no longer lists, while it awaits the successor.
        if entry.digest != change.base || self.head().section(&entry.digest).is_none() {
            return Err(TenantRefusal::Outdated);
        }
        change.part.check_placeholders(&entry.section)?;
        let is_from_itself = |rule: &&AgentRule| rule.grantor() == Some(entry.section.tenant.as_str());
        if let Some(rule) =
            change.part.rules.iter().filter(is_from_itself).find(|rule| !entry.section.rules.contains(rule))
        {
            return Err(TenantRefusal::OwnGrantor(rule.to_string()));
        }
        let is_routine = change.part.revocations.contains(&Revocation::routine_mark());
        let occasion = if is_routine { Occasion::Routine } else { Occasion::Theft };
        // The administrator sends back the marker of a shortened response, which is not a real revocation.
        let mut part = change.part.clone();
        part.revocations.retain(|revocation| revocation.omitted_count().is_none());
        for revocation in entry.section.missing_revocations(&part.revocations) {
            if let Revocation::IssuedBefore { before, .. } = revocation
                && before.0 > now.0.saturating_add(TENANT_REQUEST_SECONDS_MAX)
            {
                return Err(TenantRefusal::Future(*before));
            }
        }
        part.revocations.extend_from_slice(further);
        let added_bytes = entry.section.missing_revocations(&part.revocations).map(Revocation::encoded_bytes).sum();
        // The part repeats the revocations in force, which keep their occasions.
        let added = entry.section.missing_revocations(&part.revocations).chain(further);
        let mut section = Section::clone(&entry.section);
        section.add_revocations(added.map(|revocation| (revocation, occasion)));
        let section = section.with_part(part, entry.section.administrators.next_revision(added_bytes));
        self.check_section(&section)?;
        section.check_no_lockout(administrator)?;
        Ok(section)
    }
}

impl Section {
    /// Checks that an administrator can still send requests and read the responses.
    ///
    /// # Errors
    /// [`TenantRefusal::LockOut`].
    pub fn check_no_lockout(&self, administrator: &Principal) -> Result<(), TenantRefusal> {
        let replies = match administrator.named() {
            Some((region, agent)) if self.owner_only_replies => format!("{REPLY_TOKEN}.{region}.{agent}."),
            _ => format!("{REPLY_TOKEN}."),
        };
        // Rules do not apply to superusers.
        let is_exempt = administrator.role() != Role::Tenant;
        let (write, read) = (true, false);
        // The token `x` stands for any reply subject under the prefix.
        if is_exempt
            || (self.rules_allow(administrator, write, TENANT_REQUESTS)
                && self.rules_allow(administrator, read, &format!("{replies}x")))
        {
            Ok(())
        } else {
            Err(TenantRefusal::LockOut(replies + ">"))
        }
    }

    /// Returns true if the rules let `client` publish to `subject` (if `write` is true) or subscribe to it.
    fn rules_allow(&self, client: &Principal, write: bool, subject: &str) -> bool {
        let name = RawName::parse(subject.as_bytes());
        let matches = |filter: Filled<'_>| name.is_ok_and(|name| filter.matches(name));
        self.check_rules(client, write, matches).is_ok()
    }
}

#[cfg(test)]
mod tests;
