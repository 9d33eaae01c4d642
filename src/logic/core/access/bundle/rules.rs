//! Evaluates a tenant's access rules for subjects: allow and deny lists for its own clients, *grants* (permissions for
//! other tenants), and the ownership of inboxes and reply subjects.

use std::fmt;

use super::{AgentRule, Filled, Fleet, Grant, GrantAccess, Section};
use crate::access::identity::{Principal, Role};
use crate::deny::Deny;
use crate::home::explain_miss;
use crate::mqtt::{filter_for_rules, is_session_name, name_for_rules};
use crate::name::{Label, REPLY_TOKEN, RawFilter, RawName, TenantId};
use crate::time::UnixTime;

/// Part of a filter's names that an agent may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// No name.
    Nothing,
    /// Possibly some names. A filter that only several rules cover together counts here, too.
    Part,
    /// All names.
    All,
}

/// Prefix of the filter in the encoded form of a grant for requests. No client can subscribe to such subjects.
const REQUEST_MARK: &str = "$JS.FC.REQUEST.";

/// Value of a `write` argument that selects the rules for publishing.
const WRITE: bool = true;
/// Value of a `write` argument that selects the rules for subscribing and delivery.
const READ: bool = false;

impl GrantAccess {
    /// Returns the access with these two permissions, which are the only ones in the encoding.
    #[must_use]
    pub const fn from_permissions(subscribes: bool, publishes: bool) -> Self {
        match (subscribes, publishes) {
            (false, false) => Self::Nothing,
            (true, false) => Self::Read,
            (false, true) => Self::Write,
            (true, true) => Self::Any,
        }
    }

    /// Returns true if the holder may subscribe.
    #[must_use]
    pub const fn subscribes(self) -> bool {
        matches!(self, Self::Read | Self::Any)
    }

    /// Returns true if the holder may publish.
    #[must_use]
    pub const fn publishes(self) -> bool {
        matches!(self, Self::Write | Self::Any | Self::Request)
    }

    /// Returns the keyword that a plan uses: `read`, `write`, `any` or `request`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Nothing | Self::Read => "read",
            Self::Write => "write",
            Self::Any => "any",
            Self::Request => "request",
        }
    }
}

impl Grant {
    /// Returns the grant as it is encoded: a grant for requests becomes a read grant for unreadable subjects.
    ///
    /// Returns `None` if the filter is too long for the prefix.
    #[must_use]
    pub fn encoded(&self) -> Option<Self> {
        if self.access != GrantAccess::Request {
            return Some(self.clone());
        }
        let filter = RawFilter::parse(format!("{REQUEST_MARK}{}", self.filter).as_bytes()).ok()?;
        Some(Self { access: GrantAccess::Read, filter, ..self.clone() })
    }

    /// Reverses [`Self::encoded`].
    #[must_use]
    pub fn decoded(self) -> Self {
        if self.access != GrantAccess::Read {
            return self;
        }
        let marked = self.filter.as_str().strip_prefix(REQUEST_MARK);
        match marked.and_then(|filter| RawFilter::parse(filter.as_bytes()).ok()) {
            Some(filter) => Self { access: GrantAccess::Request, filter, ..self },
            None => self,
        }
    }

    /// Returns true if the grant has expired.
    #[must_use]
    pub fn has_expired(&self, now: UnixTime) -> bool {
        self.expires.is_some_and(|end| end <= now)
    }
}

impl fmt::Display for Grant {
    /// Writes `read weather.> by tenantB until 2026-05-01T00:00:00Z`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} by {}", self.access.as_str(), self.filter, self.tenant)?;
        if let Some(expires) = self.expires {
            write!(f, " until {expires}")?;
        }
        Ok(())
    }
}

/// Subject that no client can read. An allow rule for it grants nothing, but removes the default permissions of clients
/// that have no other allow rule.
const CLOSING_FILTER: &str = "$JS.FC.NOBODY";

impl AgentRule {
    /// Returns the two rules that *close* a tenant: a client without allow rules may then do nothing.
    #[must_use]
    pub fn closing_rules() -> Vec<Self> {
        let rule = |write| {
            let filter = RawFilter::parse(CLOSING_FILTER.as_bytes()).ok()?;
            Some(Self { region: None, agent: None, deny: false, write, filter, fleet: Fleet::default() })
        };
        [READ, WRITE].into_iter().filter_map(rule).collect()
    }

    /// Returns true if these rules close their tenant.
    #[must_use]
    pub fn are_closed(rules: &[Self]) -> bool {
        Self::closing_rules().iter().all(|rule| rules.contains(rule))
    }

    /// Returns true for one of the rules of [`Self::closing_rules`].
    #[must_use]
    pub fn is_closing(&self) -> bool {
        !self.deny && self.region.is_none() && self.agent.is_none() && self.filter.as_str() == CLOSING_FILTER
    }

    /// Returns the word for its effect: `allow` or `deny`.
    pub const fn effect(&self) -> &'static str {
        if self.deny { "deny" } else { "allow" }
    }

    /// Returns the word for its access: `read` or `write`.
    pub const fn access(&self) -> &'static str {
        if self.write { "write" } else { "read" }
    }
}

impl fmt::Display for AgentRule {
    /// Writes `deny write orders.> by alice in region-a`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.effect(), self.access(), self.subjects())?;
        if let Some(grantor) = self.grantor() {
            write!(f, " from {grantor}")?;
        }
        if let Some(agent) = self.agent_text() {
            write!(f, " by {agent}")?;
        }
        if let Some(region) = &self.region {
            write!(f, " in {region}")?;
        }
        Ok(())
    }
}

impl Section {
    /// Checks the tenant's own allow and deny rules. Deny wins. An agent with allow rules of this kind needs one that
    /// matches. `matches` tests a rule's filter against the subject or filter in question.
    pub(crate) fn check_rules(
        &self,
        principal: &Principal,
        write: bool,
        matches: impl Fn(Filled<'_>) -> bool,
    ) -> Result<(), Deny> {
        let rules = self.rules.iter().filter(|rule| rule.write == write && applies(rule, principal));
        Self::judge(rules, |rule| rule.filled(principal).is_some_and(&matches))
    }

    /// Decides by all rules that apply to one client and access.
    #[inline]
    pub(super) fn judge<'r>(
        rules: impl Iterator<Item = &'r AgentRule>,
        matches: impl Fn(&'r AgentRule) -> bool,
    ) -> Result<(), Deny> {
        let mut has_allow_rule = false;
        let mut is_allowed = false;
        for rule in rules {
            let is_match = matches(rule);
            if !rule.deny {
                has_allow_rule = true;
                is_allowed |= is_match;
            } else if is_match {
                return Err(Deny::DenyList);
            }
        }
        if has_allow_rule && !is_allowed { Err(Deny::NotInAllowList) } else { Ok(()) }
    }

    /// Returns the first deny rule that refuses a name to a principal.
    #[must_use]
    pub fn denying_rule(&self, principal: &Principal, write: bool, name: RawName<'_>) -> Option<&AgentRule> {
        self.deny_rules(principal, write).find(|rule| rule.filter.matches(name))
    }

    /// Returns the allow rules that apply to a principal.
    pub fn allow_rules<'s>(&'s self, principal: &'s Principal, write: bool) -> impl Iterator<Item = &'s AgentRule> {
        self.rules.iter().filter(move |rule| !rule.deny && rule.write == write && applies(rule, principal))
    }

    /// Returns the deny rules for the tenant's own subjects that apply to a principal.
    fn deny_rules<'s>(&'s self, principal: &Principal, write: bool) -> impl Iterator<Item = &'s AgentRule> {
        let denying = self.rules.iter().filter(|rule| rule.deny && rule.grantor().is_none());
        denying.filter(move |rule| rule.write == write && applies(rule, principal))
    }

    /// Returns the first allow rule that permits a subject to a principal.
    #[must_use]
    pub fn allowing_rule<'s>(
        &'s self,
        principal: &'s Principal,
        write: bool,
        name: RawName<'_>,
    ) -> Option<&'s AgentRule> {
        let matches = |rule: &&AgentRule| rule.filled(principal).is_some_and(|filled| filled.matches(name));
        self.allow_rules(principal, write).find(matches)
    }

    /// Explains why the allow rules refuse a subject or filter, if they seem to permit it.
    #[must_use]
    pub fn explain_refusal(&self, principal: &Principal, write: bool, name: &[u8]) -> Option<String> {
        if !write
            && let Ok(filter) = RawFilter::parse(name)
            && self.check_span(principal, &filter).is_err()
            && self.check_rules(principal, READ, |rule| rule.covers(&filter)).is_ok()
        {
            return Some(
                "this filter spans the inboxes of other clients, which needs an allow rule for '>'".to_owned(),
            );
        }
        let below = RawFilter::parse(&[name, b".>"].concat()).ok()?;
        let covers = |rule: &AgentRule| rule.filled(principal).is_some_and(|filled| filled.covers(&below));
        let explanation = explain_miss(below.as_str(), str::from_utf8(name).ok()?)?;
        if !self.allow_rules(principal, write).any(covers) {
            return None;
        }
        Some(format!("the allowed filter {explanation}"))
    }

    /// Returns the part of a filter that each allow rule lets a principal read. The parts can overlap, and deny rules
    /// still apply.
    pub fn readable_parts<'s>(
        &'s self,
        principal: &'s Principal,
        filter: &'s RawFilter,
    ) -> impl Iterator<Item = RawFilter> {
        self.allow_rules(principal, READ).filter_map(move |rule| rule.filled(principal)?.intersection(filter))
    }

    /// Checks that an agent of this tenant may read all stored messages that a filter matches. A consumer cannot skip
    /// messages for one of its clients, so unlike for a subscription, a deny rule that only overlaps the filter refuses
    /// it.
    ///
    /// # Errors
    /// The reason for refusing.
    pub fn check_stored(&self, principal: &Principal, filter: &RawFilter) -> Result<(), Deny> {
        let filter = &*filter_for_rules(filter);
        if self.deny_rules(principal, READ).any(|rule| rule.filter.overlaps(filter)) {
            return Err(Deny::DenyList);
        }
        self.check_rules(principal, READ, |rule| rule.covers(filter))
    }

    /// Returns the part of a filter's names that the tenant's rules let one of its agents write or read.
    #[must_use]
    pub fn extent(&self, principal: &Principal, write: bool, filter: &RawFilter) -> Extent {
        let filter = &*filter_for_rules(filter);
        let covers = |rule: &AgentRule| rule.filled(principal).is_some_and(|filled| filled.covers(filter));
        let overlaps = |rule: &AgentRule| rule.filled(principal).is_some_and(|filled| filled.overlaps(filter));

        // Without allow rules, everything that is not denied is permitted.
        let has_allow_rule = self.allow_rules(principal, write).next().is_some();
        if self.deny_rules(principal, write).any(covers)
            || (has_allow_rule && !self.allow_rules(principal, write).any(overlaps))
        {
            Extent::Nothing
        } else if self.deny_rules(principal, write).any(overlaps)
            || (has_allow_rule && !self.allow_rules(principal, write).any(covers))
        {
            Extent::Part
        } else {
            Extent::All
        }
    }

    /// Returns the first grant that gives `caller` this access.
    pub(crate) fn grant(&self, caller: &TenantId, write: bool, fits: impl Fn(&RawFilter) -> bool) -> Option<&Grant> {
        let has_access = |grant: &&Grant| if write { grant.access.publishes() } else { grant.access.subscribes() };
        self.grants.iter().filter(has_access).find(|grant| grant.tenant == *caller && fits(&grant.filter))
    }

    /// Returns the first grant that lets `caller` send a request to this subject and receive the response.
    #[must_use]
    pub fn request_grant(&self, caller: &TenantId, name: RawName<'_>) -> Option<&Grant> {
        let mut for_requests = self.grants.iter().filter(|grant| grant.access == GrantAccess::Request);
        for_requests.find(|grant| grant.tenant == *caller && grant.filter.matches(name))
    }

    /// Checks that a filter covers only the principal's own inboxes and, if the tenant requires it, only its own reply
    /// subjects.
    pub(crate) fn check_owners(&self, principal: &Principal, filter: &RawFilter) -> Result<(), Deny> {
        if filter.inbox_owner().is_some_and(|owner| !self.is_owner(principal, owner)) {
            return Err(Deny::InboxOwner);
        }
        self.check_reply_owner(principal, filter.tokens())
    }

    /// Checks that a reply subject belongs to the principal, if the tenant requires it.
    pub(crate) fn check_reply_owner<'n>(
        &self,
        principal: &Principal,
        mut tokens: impl Iterator<Item = &'n str>,
    ) -> Result<(), Deny> {
        if !self.owner_only_replies || tokens.next() != Some(REPLY_TOKEN) {
            return Ok(());
        }
        let owner = tokens.next().zip(tokens.next());
        if owner.is_some_and(|owner| self.is_owner(principal, owner)) { Ok(()) } else { Err(Deny::ReplyOwner) }
    }

    pub(super) fn is_owner(&self, principal: &Principal, (region, agent): (&str, &str)) -> bool {
        self.tenant == *principal.tenant()
            && principal
                .named()
                .is_some_and(|(own_region, own_agent)| own_region.as_str() == region && own_agent.as_str() == agent)
    }

    /// Checks that a session of `principal` may receive `raw`. A wide filter can match names that the principal may not
    /// read, so this is checked at delivery as well as at subscription.
    ///
    /// # Errors
    /// The reason for withholding the message.
    pub fn check_delivery(&self, principal: &Principal, raw: RawName<'_>) -> Result<(), Deny> {
        let is_own = self.tenant == *principal.tenant();
        let is_checked = match principal.role() {
            Role::Tenant => true,
            Role::Unchecked => !is_own,
            Role::Superuser | Role::Internal | Role::Node => false,
        };
        if !is_checked {
            return Ok(());
        }
        let raw = subject_for_rules(raw)?;
        match raw.inbox_owner() {
            Some(owner) if !self.is_owner(principal, owner) => return Err(Deny::InboxOwner),
            // A client's MQTT sessions find each other by this subject, whatever the rules say.
            Some(_) if is_session_name(raw.as_str()) => return Ok(()),
            _ => {}
        }
        self.check_reply_owner(principal, raw.tokens())?;
        if is_own { self.check_rules(principal, READ, |filter| filter.matches(raw)) } else { Ok(()) }
    }
}

/// Returns the subject against which rules are matched. The subject of a retained MQTT message loses its prefix.
///
/// No topic maps to a subject that begins with `$`. Such a subject keeps the prefix, so that a permission on the
/// broker's reserved subjects does not extend to retained messages.
#[inline]
pub(crate) fn subject_for_rules(name: RawName<'_>) -> Result<RawName<'_>, Deny> {
    let ruled = name_for_rules(name.as_str());
    if ruled.len() == name.as_str().len() || ruled.starts_with('$') {
        Ok(name)
    } else {
        Ok(RawName::parse(ruled.as_bytes())?)
    }
}

pub(super) fn applies(rule: &AgentRule, principal: &Principal) -> bool {
    // A client must not escape the allow rules for its fleet by a name that is not a valid label, for example with a
    // dot. A deny rule needs no such name, because it applies to every client without a valid one.
    let unusable_name = if rule.deny { None } else { principal.unusable_name() };
    let agent = principal.agent().map(Label::as_str).or(unusable_name);
    rule.selects(principal.region().map(Label::as_str), agent)
}
