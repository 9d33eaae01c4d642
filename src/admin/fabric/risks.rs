//! Finds the changes of a bundle that can delete queued messages, or that widen who may read or write. A command lists
//! these *risks*, and makes the change only with the user's consent.
//!
//! A risk need not be visible in the changed line. For example, a client that loses its last allow rule may afterwards
//! use every subject. This module therefore compares the rules before and after the change. It errs on the side of
//! asking: a rule counts as covered only if one single other rule covers it.
//!
//! The end of a protection such as `confine_sites` is no risk but a [hazard](crate::safeguard), which has its own flag.

use glocal_core::access::bundle::{AgentRule, Bundle, Grant, GrantAccess, Section};

use crate::diff::with_kept;
use crate::own_ca;

/// Returns the risks of an operator's change, in words. A new tenant has none, because it has no messages yet.
#[must_use]
pub fn of_bundles(before: &Bundle, after: &Bundle) -> Vec<String> {
    let superusers = after.head().superusers.iter().filter(|tenant| !before.head().superusers.contains(tenant));
    let mut risks: Vec<_> = superusers
        .map(|tenant| format!("the clients of {tenant} become superusers, who may read and write in all tenants"))
        .collect();
    for new in after.sections() {
        if let Some(old) = before.section(new.tenant.as_str()) {
            // The administrators have already consented to their own changes.
            risks.extend(of_sections(&with_kept(old, new), new));
        }
    }
    risks
}

/// Returns the risks of a change of one tenant, in words.
#[must_use]
pub fn of_sections(before: &Section, after: &Section) -> Vec<String> {
    let risks = [
        wider_trust(before, after),
        wider_grants(before, after),
        wider_rules(before, after),
        shorter_queues(before, after),
    ];
    risks.iter().flatten().map(|risk| format!("tenant {}: {risk}", after.tenant)).collect()
}

/// Describes the new administrators and CAs, and the brokers that can read or write more.
fn wider_trust(before: &Section, after: &Section) -> Vec<String> {
    let mut risks = Vec::new();
    for agent in after.administrators.agents.iter().filter(|agent| !before.administrators.agents.contains(agent)) {
        risks.push(format!("{agent} becomes an administrator, who may change the rules and enrol clients"));
    }
    let known = own_ca::certificates(before);
    for ca in own_ca::certificates(after).iter().filter(|ca| known.iter().all(|old| old.key_id != ca.key_id)) {
        risks.push(format!("the CA {} may issue its clients", own_ca::subject(ca)));
    }
    match (before.sealing(), after.sealing()) {
        (Some(_), None) => risks.push("without sealing, all its brokers can read its payloads".to_owned()),
        (Some(old), Some(new)) => {
            let added = new.members.iter().filter(|member| old.member(&member.node).is_none());
            risks.extend(added.map(|member| format!("{} can read its payloads", member.node)));
        }
        (None, _) => {}
    }
    risks
}

fn wider_grants(before: &Section, after: &Section) -> Vec<String> {
    let added = after.grants.iter().filter(|new| !before.grants.iter().any(|old| covers_grant(old, new)));
    added.map(|grant| format!("the grant {} gives another tenant access: {grant}", grant.name)).collect()
}

fn covers_grant(wide: &Grant, narrow: &Grant) -> bool {
    // Only a grant for requests lets responses leave the tenant, so no other grant includes it.
    let has_access = wide.access == narrow.access
        || (wide.access == GrantAccess::Any && matches!(narrow.access, GrantAccess::Read | GrantAccess::Write));
    let lasts = wide.expires.is_none_or(|end| narrow.expires.is_some_and(|narrow_end| narrow_end <= end));
    wide.tenant == narrow.tenant && has_access && lasts && wide.filter.covers(&narrow.filter)
}

fn wider_rules(before: &Section, after: &Section) -> Vec<String> {
    // Opening a tenant is a hazard with its own flag, which accepts more than any single rule can widen.
    if AgentRule::are_closed(&before.rules) && !AgentRule::are_closed(&after.rules) {
        return Vec::new();
    }
    let mut risks = Vec::new();
    let [old, new] = [before, after]
        .map(|section| section.rules.iter().filter(|rule| !rule.is_confinement_marker()).collect::<Vec<_>>());
    for rule in old.iter().filter(|rule| !new.contains(rule)) {
        if rule.deny && !new.iter().any(|kept| covers(kept, rule)) {
            risks.push(format!("the rule '{rule}' ends"));
        } else if !rule.deny && !new.iter().any(|kept| is_alike(kept, rule) && selects_all_of(kept, rule)) {
            risks.push(format!("without the rule '{rule}', its clients may {} everything", rule.access()));
        }
    }
    for rule in new.iter().filter(|rule| !rule.deny && !rule.is_closing()) {
        // The first allow rule of a client only restricts it.
        let was_restricted = old.iter().any(|earlier| is_alike(earlier, rule) && share_clients(earlier, rule));
        if was_restricted && !old.iter().any(|earlier| covers(earlier, rule)) {
            risks.push(format!("the rule '{rule}' gives more access"));
        }
    }
    risks
}

/// Returns true if two rules have the same effect and the same access.
const fn is_alike(one: &AgentRule, other: &AgentRule) -> bool {
    one.deny == other.deny && one.write == other.write
}

fn covers(wide: &AgentRule, narrow: &AgentRule) -> bool {
    // Only the filter `>` also applies to the subjects of other tenants.
    let has_tenant = wide.grantor() == narrow.grantor() || wide.filter.as_str() == ">";
    is_alike(wide, narrow) && selects_all_of(wide, narrow) && has_tenant && wide.filter.covers(&narrow.filter)
}

fn selects_all_of(wide: &AgentRule, narrow: &AgentRule) -> bool {
    (wide.region.is_none() || wide.region == narrow.region) && includes_names(wide, narrow)
}

fn share_clients(one: &AgentRule, other: &AgentRule) -> bool {
    let share_region = one.region.is_none() || other.region.is_none() || one.region == other.region;
    share_region && (includes_names(one, other) || includes_names(other, one))
}

/// Returns true if `wide` selects every client name that `narrow` selects.
fn includes_names(wide: &AgentRule, narrow: &AgentRule) -> bool {
    let [wide, narrow] = [wide, narrow].map(|rule| rule.agent_text().unwrap_or_else(|| "*".to_owned()));
    match wide.strip_suffix('*') {
        Some(prefix) => narrow.starts_with(prefix),
        None => wide == narrow,
    }
}

/// Describes the changes that can delete messages from the queues of stored MQTT sessions.
fn shorter_queues(before: &Section, after: &Section) -> Vec<String> {
    if before.streams.is_none() {
        return Vec::new();
    }
    let [old, new] = [before, after].map(Section::mqtt);
    // The queues get a share of each store's quota.
    let has_lower_quota = before.stores().any(|store| {
        after.store_named(store.name()).is_some_and(|next| next.terms.stream_bytes < store.terms.stream_bytes)
    });
    let limits = [
        ("session_expiry", new.session_seconds < old.session_seconds),
        ("backlog_messages", new.backlog_messages < old.backlog_messages),
        ("backlog_bytes", new.backlog_bytes < old.backlog_bytes),
        ("queues_percent", new.queues_percent < old.queues_percent),
        ("stream_bytes", has_lower_quota),
    ];
    let lowered = limits.into_iter().filter(|(_, is_lowered)| *is_lowered);
    lowered.map(|(key, _)| format!("a lower {key} can delete queued MQTT messages")).collect()
}

#[cfg(test)]
mod tests {
    use glocal_core::name::TenantId;

    use super::*;
    use crate::plan::parse_tenant_file;

    const CLOSED: &str = "unlisted = 'deny'\n";

    fn rule(effect: &str, agent: &str, filter: &str) -> String {
        format!(
            "[[rule]]\nregion = 'hq'\nagent = '{agent}'\neffect = '{effect}'\naccess = 'read'\nfilter = '{filter}'\n"
        )
    }

    fn grant(access: &str, filter: &str) -> String {
        format!("[[grant]]\nname = 'g'\nto = 'beta'\naccess = '{access}'\nfilter = '{filter}'\n")
    }

    fn section(text: &str) -> Section {
        let (file, ()) = parse_tenant_file(text, "f", |_| ()).unwrap();
        Section::new(TenantId::parse("acme").unwrap(), [0; 32]).with_part(file.part, 0)
    }

    #[test]
    fn only_a_change_that_gives_some_client_more_is_a_risk() {
        let (allow, deny) = (|agent, filter| rule("allow", agent, filter), |agent, filter| rule("deny", agent, filter));
        let none = String::new;
        for (before, after, risk) in [
            (none(), allow("a", "x"), ""),
            (none(), CLOSED.to_owned() + &allow("a", "x"), ""),
            (allow("a", "x"), allow("a", "x") + &allow("b", "y"), ""),
            (allow("a", "x.>"), allow("a", "x.y"), ""),
            (CLOSED.to_owned() + &allow("a", "x"), CLOSED.to_owned(), ""),
            (deny("press-1", "x.y"), deny("press-*", "x.>"), ""),
            (grant("any", "x.>"), grant("read", "x.y"), ""),
            (allow("a", "x"), none(), "may read everything"),
            (allow("press-*", "x"), allow("press-1", "x"), "may read everything"),
            (allow("a", "x.y"), allow("a", "x.>"), "gives more access"),
            (allow("press-*", "x"), allow("press-*", "x") + &allow("press-1", "y"), "gives more access"),
            (CLOSED.to_owned(), CLOSED.to_owned() + &allow("a", "x"), "gives more access"),
            (deny("a", "x.>"), deny("a", "x.y"), "ends"),
            (none(), grant("read", "x"), "another tenant"),
            (grant("read", "x"), grant("any", "x"), "another tenant"),
            (grant("any", "x"), grant("request", "x"), "another tenant"),
        ] {
            let risks = of_sections(&section(&before), &section(&after));
            assert_eq!(risks.len(), usize::from(!risk.is_empty()), "{before} -> {after}: {risks:?}");
            assert!(risks.concat().contains(risk), "{before} -> {after}: {risks:?}");
        }
    }
}
