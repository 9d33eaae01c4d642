//! The subjects that one allow rule gives to all clients of a region together.
//!
//! A filter cannot express them: for the clients `shelly*`, the rule `{agent}.>` gives the subjects whose first token
//! begins with `shelly`.

use std::fmt;

use super::super::fleet::AGENT;
use super::super::{AgentRule, Filled};
use crate::name::{Label, RawFilter, RawName};

/// A filter in which some `*` may match only tokens with a certain prefix.
#[derive(Clone, Copy, Debug)]
pub struct Allowance<'r> {
    rule: &'r AgentRule,
    /// The rule's filter with `*` for the names of clients.
    filled: Filled<'r>,
}

impl<'r> Allowance<'r> {
    /// Returns the allowance that `rule` gives to `region`, or `None` if the rule matches nothing there.
    #[must_use]
    pub fn of(rule: &'r AgentRule, region: &'r Label) -> Option<Self> {
        Some(Self { rule, filled: rule.filled_for_all(region)? })
    }

    /// Returns true if at least one subject is in both allowances.
    #[must_use]
    pub fn intersects(self, other: Allowance<'_>) -> bool {
        let Some((own_filter, other_filter)) = self.widened().zip(other.widened()) else { return false };
        let prefixes_agree = self.prefixes().zip(other.prefixes()).all(|(a, b)| a.starts_with(b) || b.starts_with(a));
        prefixes_agree && self.overlaps(&other_filter) && other.overlaps(&own_filter)
    }

    pub(super) fn matches(self, name: RawName<'_>) -> bool {
        self.filled.matches(name) && self.has_prefixes(name.tokens())
    }

    pub(super) fn covers(self, filter: &RawFilter) -> bool {
        self.filled.covers(filter) && self.has_prefixes(filter.tokens())
    }

    pub(super) fn overlaps(self, filter: &RawFilter) -> bool {
        let fits = |(prefix, token): (&str, &str)| matches!(token, "*" | ">") || token.starts_with(prefix);
        self.filled.overlaps(filter) && self.prefixes().zip(filter.tokens()).all(fits)
    }

    /// Returns the narrowest filter that matches all subjects of the allowance.
    pub(super) fn widened(self) -> Option<RawFilter> {
        RawFilter::parse(self.filled.to_string().as_bytes()).ok()
    }

    fn has_prefixes<'t>(self, tokens: impl Iterator<Item = &'t str>) -> bool {
        // Most rules have no prefix, and this runs for each message from a confined region.
        self.rule.agent.is_none() || self.prefixes().zip(tokens).all(|(prefix, token)| token.starts_with(prefix))
    }

    /// Returns the required prefix of each token.
    fn prefixes(self) -> impl Iterator<Item = &'r str> {
        let prefix = self.rule.agent_prefix().unwrap_or_default();
        self.rule.filter.tokens().map(move |token| if token == AGENT { prefix } else { "" })
    }
}

/// Writes a text such as `shelly*.>`.
impl fmt::Display for Allowance<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tokens = self.prefixes().zip(self.filled.tokens());
        let tokens: Vec<_> = tokens.map(|(prefix, token)| format!("{prefix}{token}")).collect();
        f.write_str(&tokens.join("."))
    }
}
