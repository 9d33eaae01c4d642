//! Applies a tenant's own rules to the subjects that other tenants have granted to it.
//!
//! A grant names a whole tenant. That tenant's rules decide which of its clients may use the grant: a rule with
//! `from = "beta"` is about the subjects of `beta`, and the filter `>` covers all subjects of every tenant. Any other
//! rule is only about the tenant's own subjects.
//!
//! The filter of a rule with `from` is `$JS.FC.FROM/<tenant>.<filter>`, in memory as in the encoding. No client can use
//! such subjects, so a broker that does not know the prefix derives no permission from the rule.

use super::rules::applies;
use super::{AgentRule, Filled, Section};
use crate::access::identity::Principal;
use crate::deny::Deny;
use crate::name::{RawFilter, RawName, TenantId};

/// Prefix of the filter of a rule with `from`. No stream's name has a slash, so no subject of flow control has it.
const FROM_MARK: &str = "$JS.FC.FROM/";

/// Value of a `write` argument that selects the rules for publishing.
const WRITE: bool = true;
/// Value of a `write` argument that selects the rules for subscribing.
const READ: bool = false;

impl AgentRule {
    /// Returns the filter of a rule for these subjects of another tenant, or `None` if it would be too long.
    #[must_use]
    pub fn filter_from(grantor: &TenantId, subjects: &RawFilter) -> Option<RawFilter> {
        RawFilter::parse(format!("{FROM_MARK}{grantor}.{subjects}").as_bytes()).ok()
    }

    /// Returns the tenant in the rule's setting `from`, or `None` for a rule without it.
    #[inline]
    #[must_use]
    pub fn grantor(&self) -> Option<&str> {
        self.split_grantor().map(|(grantor, _)| grantor)
    }

    /// Returns the filter as a plan writes it, without the grantor.
    #[must_use]
    pub fn subjects(&self) -> &str {
        self.split_grantor().map_or(self.filter.as_str(), |(_, subjects)| subjects)
    }

    #[inline]
    fn split_grantor(&self) -> Option<(&str, &str)> {
        self.filter.as_str().strip_prefix(FROM_MARK)?.split_once('.')
    }

    /// Returns the subjects of `grantor` that the rule is about for one client, if there are any.
    fn filled_from<'r>(&'r self, grantor: &str, principal: &'r Principal) -> Option<Filled<'r>> {
        let is_about_grantor = self.grantor() == Some(grantor) || self.filter.as_str() == ">";
        if is_about_grantor { self.filled_subjects(principal) } else { None }
    }
}

impl Section {
    /// Checks that this tenant's rules let its client publish to a subject of `grantor`.
    pub(crate) fn check_granted_write(
        &self,
        principal: &Principal,
        grantor: &str,
        name: RawName<'_>,
    ) -> Result<(), Deny> {
        let rules = self.rules.iter().filter(|rule| rule.write == WRITE && applies(rule, principal));
        Self::judge(rules, |rule| rule.filled_from(grantor, principal).is_some_and(|filled| filled.matches(name)))
    }

    /// Checks that this tenant's rules let its client read every subject of `grantor` that a filter matches.
    ///
    /// Deliveries are checked only against the grantor's section. So a deny rule that merely overlaps the filter
    /// refuses it.
    pub(crate) fn check_granted_read(
        &self,
        principal: &Principal,
        grantor: &str,
        filter: &RawFilter,
    ) -> Result<(), Deny> {
        let rules = self.rules.iter().filter(|rule| rule.write == READ && applies(rule, principal));
        Self::judge(rules, |rule| {
            let Some(filled) = rule.filled_from(grantor, principal) else { return false };
            if rule.deny { filled.overlaps(filter) } else { filled.covers_completely(filter) }
        })
    }
}
