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
    pub(super) fn explain_rule(&self, reason: Deny, principal: &Principal, write: bool, name: RawName<'_>) -> String {
        if self.asker.rank < Rank::Administrator {
            return reason.template().to_owned();
        }
        let section = self.tenant.section();
        let at_home = home_form(name.as_str());
        let mut forms = RawName::parse(at_home.as_bytes()).into_iter().chain([name]);
        if let Some(rule) = forms.find_map(|name| section.denying_rule(principal, write, name)) {
            return format!("denied by the tenant's rule '{rule}'");
        }
        let of_fleets = Vec::from_iter(section.allow_rules(principal, write).filter(|rule| rule.is_for_fleet()));
        let effects = of_fleets.iter().take(TRACE_LISTED_MAX).map(|rule| effect(rule, principal));
        std::iter::once(reason.template().to_owned()).chain(effects).collect::<Vec<_>>().join("; ")
            + &super::and_more(of_fleets.len())
    }

    /// Explains the rule that lets a publisher write a name, if that is one for a fleet.
    pub(super) fn fleet_rule(&self, publisher: &Principal, name: RawName<'_>) -> Option<String> {
        let is_shown = self.asker.rank >= Rank::Administrator && publisher.role() == Role::Tenant;
        let section = self.tenant.section();
        let rule = section.allowing_rule(publisher, true, name).filter(|rule| is_shown && rule.is_for_fleet())?;
        Some(effect(rule, publisher))
    }
}

fn effect(rule: &AgentRule, principal: &Principal) -> String {
    let names = rule.filled(principal).map_or_else(|| "nothing".to_owned(), |filled| filled.to_string());
    format!("the rule '{rule}' gives it {names}")
}
