//! Explains which of a tenant's access rules denies or allows a subject, for a *trace*, the dry run of a publish. Only
//! administrators and higher ranks see the rule itself.

use glocal_core::access::bundle::AgentRule;
use glocal_core::access::identity::{Principal, Role};
use glocal_core::deny::Deny;
use glocal_core::name::RawName;
use glocal_core::site::home_form;

use super::Tracer;
use crate::inquiry::Rank;
use crate::limits::TRACE_LISTED_MAX;

impl Tracer<'_> {
    /// Returns the text of a refusal by the tenant's rules.
    pub(super) fn explain_rule(
        &self,
        reason: Deny,
        principal: &Principal,
        is_write: bool,
        name: RawName<'_>,
    ) -> String {
        if self.asker.rank < Rank::Administrator {
            return reason.template().to_owned();
        }
        let section = self.tenant.section();
        let at_home = home_form(name.as_str());
        let mut forms = RawName::parse(at_home.as_bytes()).into_iter().chain([name]);
        if let Some(rule) = forms.find_map(|name| section.denying_rule(principal, is_write, name)) {
            return format!("denied by the tenant's rule '{rule}'");
        }

        // No rule allows the name. Rules for fleets have placeholders, so their effect on this principal is spelled
        // out.
        let fleet_rules = Vec::from_iter(
            section.allow_rules(principal, is_write).filter(|rule| rule.is_for_fleet() && rule.grantor().is_none()),
        );
        let mut parts = vec![reason.template().to_owned()];
        for rule in fleet_rules.iter().take(TRACE_LISTED_MAX) {
            parts.push(describe_effect(rule, principal));
        }
        parts.join("; ") + &super::and_more(fleet_rules.len())
    }

    /// Explains the rule that lets a publisher write a subject, if it is a rule for a fleet.
    pub(super) fn fleet_rule(&self, publisher: &Principal, name: RawName<'_>) -> Option<String> {
        if self.asker.rank < Rank::Administrator || publisher.role() != Role::Tenant {
            return None;
        }
        let section = self.tenant.section();
        let rule = section.allowing_rule(publisher, true, name)?;
        if rule.is_for_fleet() { Some(describe_effect(rule, publisher)) } else { None }
    }
}

/// Describes the subjects that a rule allows a principal, with the rule's placeholders filled in.
fn describe_effect(rule: &AgentRule, principal: &Principal) -> String {
    let names = match rule.filled(principal) {
        Some(filled) => filled.to_string(),
        None => "nothing".to_owned(),
    };
    format!("the rule '{rule}' gives it {names}")
}
