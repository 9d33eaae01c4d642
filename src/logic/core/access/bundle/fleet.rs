//! Access rules for fleets of devices: one rule confines many clients, each to its own subjects.
//!
//! Such a rule selects its clients by a prefix, or has the *placeholders* `{agent}` and `{region}` as tokens of its
//! filter. So `allow write readings.{agent} by press-*` lets `press-7` write `readings.press-7`. Names in certificates
//! are labels, and a label is one token and never a wildcard.
//!
//! A client's name never gives it access to the broker's reserved subjects. `{agent}.>` matches nothing for a client
//! that is called `inbox`, and `*.{agent}.>` does not give `$JS.API.>` to a client that is called `API`.
//!
//! A broker that ignored the prefix would leave these clients unconfined. A section with such rules therefore has
//! the critical extension [`FLEETS`].

use std::fmt;

use super::{AgentRule, Extension, FLEETS, LINEAGE_BYTES, Section, SectionId, TenantPart};
use crate::access::identity::Principal;
use crate::hash::fnv1a;
use crate::name::{Label, RawFilter, RawName, Tokens, is_special, split_token, tokens};

pub(super) const AGENT: &str = "{agent}";
const REGION: &str = "{region}";

/// Prefix of the encoded filter of a rule that selects clients by prefix. No client can use subjects that begin with
/// it.
const PREFIX_MARK: &str = "$JS.FC.FLEET.prefix.";
/// Prefix of the encoded filter of any other rule for a fleet.
const NAME_MARK: &str = "$JS.FC.FLEET.name.";

/// Features for fleets that a rule uses. Without them, a placeholder is an ordinary token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fleet {
    is_prefix: bool,
    has_agent: bool,
    has_region: bool,
}

/// Reason why a filter cannot have its placeholders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlaceholderError {
    /// A deny rule has a placeholder. A client whose certificate lacks that name would escape the rule.
    #[error("a deny rule cannot have {{agent}} or {{region}}; allow each client its own names instead")]
    InDenyRule,
    /// A grant has a placeholder. The other tenant chooses its clients' names, so they cannot restrict its access.
    #[error("a grant cannot have {{agent}} or {{region}}; they work only in allow rules")]
    InGrant,
    /// The placeholder is only a part of a token.
    #[error("{{agent}} and {{region}} must be whole tokens, as in the filter 'a.{{agent}}' or the topic 'a/{{agent}}'")]
    Partial,
}

impl PlaceholderError {
    /// Checks the filter of a grant.
    ///
    /// # Errors
    /// [`Self::InGrant`].
    pub fn check_grant(filter: &RawFilter) -> Result<(), Self> {
        if mentions_placeholder(filter.as_str()) { Err(Self::InGrant) } else { Ok(()) }
    }

    /// Checks the filter of a rule.
    ///
    /// # Errors
    /// [`Self::InDenyRule`] or [`Self::Partial`].
    pub fn check_rule(filter: &RawFilter, deny: bool) -> Result<(), Self> {
        if deny && mentions_placeholder(filter.as_str()) {
            return Err(Self::InDenyRule);
        }
        let is_partial = |token: &str| token != AGENT && token != REGION && mentions_placeholder(token);
        if filter.tokens().any(is_partial) { Err(Self::Partial) } else { Ok(()) }
    }
}

fn mentions_placeholder(text: &str) -> bool {
    text.contains(AGENT) || text.contains(REGION)
}

impl AgentRule {
    /// Returns the rule with its placeholders in effect. If `is_prefix` is true, its `agent` is a prefix of client
    /// names.
    #[must_use]
    pub fn for_fleet(self, is_prefix: bool) -> Self {
        let has = |placeholder| !self.deny && self.filter.tokens().any(|token| token == placeholder);
        let is_prefix = is_prefix && self.agent.is_some();
        let fleet = Fleet { is_prefix, has_agent: has(AGENT), has_region: has(REGION) };
        Self { fleet, ..self }
    }

    /// Returns true if the rule has a prefix or a placeholder.
    #[must_use]
    pub fn is_for_fleet(&self) -> bool {
        self.fleet != Fleet::default()
    }

    /// Returns true if this rule gives the same subjects to clients of the same name in different regions.
    #[must_use]
    pub const fn ignores_region(&self) -> bool {
        self.fleet.has_agent && !self.fleet.has_region && self.region.is_none()
    }

    /// Returns the prefix of the client names that `{agent}` stands for, which is empty if the rule selects all
    /// clients. Returns `None` if the rule has no such placeholder, or selects a single client.
    #[must_use]
    pub fn agent_prefix(&self) -> Option<&str> {
        let selects_many = self.fleet.is_prefix || self.agent.is_none();
        if !self.fleet.has_agent || !selects_many {
            return None;
        }
        Some(self.agent.as_ref().map_or("", Label::as_str))
    }

    /// Returns the agent as a plan writes it: a name, or a prefix and `*`.
    #[must_use]
    pub fn agent_text(&self) -> Option<String> {
        let star = if self.fleet.is_prefix { "*" } else { "" };
        self.agent.as_ref().map(|agent| format!("{agent}{star}"))
    }

    /// Returns true if the rule applies to a client with this region and name. If the rule selects by a part that the
    /// client's identity lacks, a deny rule applies, and an allow rule does not.
    #[inline]
    #[must_use]
    pub fn selects(&self, region: Option<&str>, agent: Option<&str>) -> bool {
        self.selects_part(self.region.as_ref(), region, |wanted, actual| wanted == actual)
            && self.selects_part(self.agent.as_ref(), agent, |wanted, actual| {
                if self.fleet.is_prefix { actual.starts_with(wanted) } else { wanted == actual }
            })
    }

    /// Compares one part of a client identity, the region or the name, with the value that the rule wants.
    #[inline]
    fn selects_part(&self, wanted: Option<&Label>, actual: Option<&str>, matches: impl Fn(&str, &str) -> bool) -> bool {
        match (wanted, actual) {
            (None, _) => true,
            (Some(wanted), Some(actual)) => matches(wanted.as_str(), actual),
            (Some(_), None) => self.deny,
        }
    }

    /// Returns the filter with its placeholders replaced by a client's region and name. Returns `None` if it matches
    /// nothing for this client.
    #[inline]
    #[must_use]
    pub fn filled<'r>(&'r self, principal: &'r Principal) -> Option<Filled<'r>> {
        self.filled_with(principal.region().map(Label::as_str), principal.agent().map(Label::as_str))
    }

    /// Works as [`Self::filled`], but also for a rule about another tenant's subjects.
    pub(super) fn filled_subjects<'r>(&'r self, principal: &'r Principal) -> Option<Filled<'r>> {
        self.fill(self.subjects(), principal.region().map(Label::as_str), principal.agent().map(Label::as_str))
    }

    /// Returns the filter that covers every subject that the rule gives to any client of a region.
    pub(super) fn filled_for_all<'r>(&'r self, region: &'r Label) -> Option<Filled<'r>> {
        let single_agent = if self.fleet.is_prefix { None } else { self.agent.as_ref() };
        let agent = single_agent.map_or("*", Label::as_str);
        let filled = self.filled_with(Some(region.as_str()), Some(agent))?;
        let begins_with_any_name =
            single_agent.is_none() && self.fleet.has_agent && self.filter.as_str().starts_with(AGENT);
        Some(Filled { skips_special: filled.skips_special || begins_with_any_name, ..filled })
    }

    #[inline]
    fn filled_with<'r>(&'r self, region: Option<&'r str>, agent: Option<&'r str>) -> Option<Filled<'r>> {
        // These rules are about none of the tenant's own subjects.
        if self.is_closing() || self.is_own_mark() || self.grantor().is_some() {
            return None;
        }
        self.fill(self.filter.as_str(), region, agent)
    }

    #[inline]
    fn fill<'r>(&self, filter: &'r str, region: Option<&'r str>, agent: Option<&'r str>) -> Option<Filled<'r>> {
        let mut filled = Filled::plain(filter);
        if self.fleet.has_agent {
            filled.agent = agent?;
        }
        if self.fleet.has_region {
            filled.region = region?;
        }
        if !self.fleet.has_agent && !self.fleet.has_region {
            return Some(filled);
        }
        // A client's name must not give it access to the broker's reserved subjects; see the module comment.
        match filter.as_bytes() {
            // A leading `*` could match a reserved token, which the client's name would then complete.
            [b'*', b'.', ..] => filled.skips_special = true,
            // The leading placeholder would become a reserved token.
            [b'{', ..] if is_special(filled.fill(split_token(filter).0)) => return None,
            _ => {}
        }
        Some(filled)
    }

    /// Returns the rule in its encoded form, in which the filter of a rule for a fleet has a marker prefix. Returns
    /// `None` if the filter is too long for that prefix.
    #[must_use]
    pub fn encoded(&self) -> Option<Self> {
        if !self.is_for_fleet() {
            return Some(self.clone());
        }
        let mark = if self.fleet.is_prefix { PREFIX_MARK } else { NAME_MARK };
        let filter = RawFilter::parse(format!("{mark}{}", self.filter).as_bytes()).ok()?;
        Some(Self { filter, fleet: Fleet::default(), ..self.clone() })
    }

    /// Reverses [`Self::encoded`].
    #[must_use]
    pub fn decoded(self) -> Self {
        for mark in [PREFIX_MARK, NAME_MARK] {
            if let Some(unmarked) = self.filter.as_str().strip_prefix(mark)
                && let Ok(filter) = RawFilter::parse(unmarked.as_bytes())
            {
                let decoded = Self { filter, ..self.clone() }.for_fleet(mark == PREFIX_MARK);
                return if decoded.is_for_fleet() { decoded } else { self };
            }
        }
        self
    }
}

/// Filter of a rule or grant, with the names of one client in place of its placeholders. It copies nothing, because it
/// is made for each decision.
#[derive(Clone, Copy, Debug)]
pub struct Filled<'r> {
    filter: &'r str,
    agent: &'r str,
    region: &'r str,
    /// True if the first token is a `*` that matches no [special](is_special) token.
    skips_special: bool,
}

impl<'r> From<&'r RawFilter> for Filled<'r> {
    /// Takes a filter as it is written.
    fn from(filter: &'r RawFilter) -> Self {
        Self::plain(filter.as_str())
    }
}

impl<'r> Filled<'r> {
    const fn plain(filter: &'r str) -> Self {
        Self { filter, agent: AGENT, region: REGION, skips_special: false }
    }

    pub(crate) fn matches(self, name: RawName<'_>) -> bool {
        !self.excludes(name.as_str()) && tokens::matches(self.tokens(), name.tokens())
    }

    /// Returns true if this filter covers `other`. If `other` begins with a wildcard, the special subjects that it
    /// matches are ignored here, because [`Self::matches`] checks each delivered message.
    pub(crate) fn covers(self, other: &RawFilter) -> bool {
        !self.excludes(other.as_str()) && tokens::covers(self.tokens(), other.tokens())
    }

    /// Works as [`Self::covers`], for a subscription whose messages are not checked one by one.
    pub(super) fn covers_completely(self, other: &RawFilter) -> bool {
        self.covers(other) && !(self.skips_special && other.tokens().next() == Some("*"))
    }

    pub(crate) fn overlaps(self, other: &RawFilter) -> bool {
        !self.excludes(other.as_str()) && tokens::overlaps(self.tokens(), other.tokens())
    }

    /// Returns the filter of the subjects that both filters match, or `None` if there are none.
    pub(crate) fn intersection(self, other: &RawFilter) -> Option<RawFilter> {
        if !self.overlaps(other) {
            return None;
        }
        RawFilter::parse(self.to_string().as_bytes()).ok()?.intersection(other)
    }

    fn excludes(self, text: &str) -> bool {
        self.skips_special && is_special(text)
    }

    pub(super) fn tokens(self) -> impl Iterator<Item = &'r str> {
        Tokens::of(self.filter).map(move |token| self.fill(token))
    }

    #[inline]
    fn fill(self, token: &'r str) -> &'r str {
        match token {
            AGENT => self.agent,
            REGION => self.region,
            _ => token,
        }
    }
}

impl fmt::Display for Filled<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.tokens().collect::<Vec<_>>().join("."))
    }
}

impl TenantPart {
    /// Returns true if one of the rules is for a fleet.
    #[must_use]
    pub fn has_fleet_rules(&self) -> bool {
        self.rules.iter().any(AgentRule::is_for_fleet)
    }

    /// Checks the placeholders of the rules and grants that are not in force yet. Entries that are already in force are
    /// skipped, so that an invalid one cannot block a revocation.
    pub(super) fn check_placeholders(&self, in_force: &Section) -> Result<(), PlaceholderError> {
        let rules = self.rules.iter().filter(|rule| mentions_placeholder(rule.filter.as_str()));
        for rule in rules.filter(|rule| !in_force.rules.contains(rule)) {
            PlaceholderError::check_rule(&rule.filter, rule.deny)?;
        }
        let mut grants = self.grants.iter().filter(|grant| !in_force.grants.contains(grant));
        grants.try_for_each(|grant| PlaceholderError::check_grant(&grant.filter))
    }
}

impl Section {
    /// Returns true if only brokers that know rules for fleets can use the section.
    #[must_use]
    pub fn has_fleets_extension(&self) -> bool {
        self.extension(FLEETS).is_some()
    }

    /// Adds the extension [`FLEETS`] if a rule needs it.
    pub fn mark_fleets(&mut self) {
        if self.rules.iter().any(AgentRule::is_for_fleet) {
            self.add_fleets_extension();
        }
    }

    /// Adds the extension, and changes the section's id as for any other critical type.
    ///
    /// The re-signer also does this for an administrator, and lacks the operator's salt. The new id therefore depends
    /// only on the secret half of the nonce, so that the operator and the re-signer compute the same id.
    pub(super) fn add_fleets_extension(&mut self) {
        if self.has_fleets_extension() {
            return;
        }
        self.extensions.push(Extension { kind: FLEETS, critical: true, bytes: Vec::new() });
        self.extensions.sort_by_key(|extension| extension.kind);
        let mask = fnv1a(self.nonce.iter().copied().skip(size_of::<SectionId>())).to_le_bytes();
        for (byte, mask) in self.nonce.iter_mut().skip(LINEAGE_BYTES).zip(mask) {
            *byte ^= mask;
        }
    }

    /// Decodes the rules for fleets of a section that was read.
    pub fn decode_fleet_rules(&mut self) {
        if self.has_fleets_extension() {
            self.rules = std::mem::take(&mut self.rules).into_iter().map(AgentRule::decoded).collect();
        }
    }
}

#[cfg(test)]
mod tests;
