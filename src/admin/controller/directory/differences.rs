//! Describes in words, for the audit log, the difference between two versions of the *plan*, the file that describes
//! the fabric.
//!
//! Plans are compared setting by setting, including the settings that do not appear in a bundle. Comments and the order
//! of tables are ignored.

use std::collections::BTreeMap;

use glocal_core::access::bundle::Revocation;
use glocal_core::name::TenantId;
use glocal_fabric::bundle::Revocations;
use toml_edit::{DocumentMut, Value};

use super::{APPLIED_PLAN, Directory};

/// The settings of each table of a plan, by its title. The top level has an empty title.
type Tables = BTreeMap<String, BTreeMap<String, String>>;

impl Directory {
    /// Returns an item for each effect of a change. It must be called before the change.
    pub(super) fn describe(&self, plan: &str, revocations: &Revocations, rotate: &[TenantId]) -> Vec<String> {
        let mut items = plan_differences(&self.text(APPLIED_PLAN).unwrap_or_default(), plan);
        items.extend(self.describe_revocations(revocations));
        items.extend(rotate.iter().map(|tenant| format!("gave the sealed tenant {tenant} a new key")));
        items
    }

    /// Returns a line for each setting that a plan changes, and that the difference of two bundles does not show.
    #[must_use]
    pub fn changes_outside_bundle(&self, plan: &str) -> Vec<String> {
        let (old, new) = (tables(&self.text(APPLIED_PLAN).unwrap_or_default()), tables(plan));
        let mut lines = Vec::new();
        for (title, before, after) in new.iter().filter_map(|(title, after)| Some((title, old.get(title)?, after))) {
            let place = if title.is_empty() { String::new() } else { format!("{title}: ") };
            for (key, from, to) in changed(before, after).filter(|(key, ..)| !is_in_bundle(title, key)) {
                lines.push(format!("~ {place}{key}: {from} -> {to}"));
            }
        }
        lines
    }

    /// Returns an item for each new revocation.
    pub(super) fn describe_revocations(&self, revocations: &Revocations) -> Vec<String> {
        let mut items: Vec<_> =
            revocations.of_brokers.iter().map(|revocation| format!("revoked among brokers: {revocation}")).collect();
        let bundle = if revocations.of_agents.is_empty() { None } else { self.bundle().ok() };
        for (tenant, listed) in &revocations.of_agents {
            // Each CRL also lists all earlier revocations, so skip those that the bundle already has.
            let section = bundle.as_ref().and_then(|bundle| bundle.section(tenant.as_str()));
            let listed = Vec::from_iter(listed.iter().map(|(revocation, _)| revocation.clone()));
            let new: Vec<&Revocation> = match section {
                Some(section) => section.missing_revocations(&listed).collect(),
                None => listed.iter().collect(),
            };
            items.extend(new.into_iter().map(|revocation| format!("revoked in {tenant}: {revocation}")));
        }
        items
    }
}

/// Returns an audit log item for each difference between the texts of two plans.
fn plan_differences(old: &str, new: &str) -> Vec<String> {
    if old == new {
        return Vec::new();
    }
    let (old, new) = (tables(old), tables(new));
    let gone = old.keys().filter(|title| !new.contains_key(*title));
    let mut items: Vec<_> = gone.map(|title| format!("plan: removed {title}")).collect();
    for (title, settings) in &new {
        let Some(before) = old.get(title) else {
            let listed = if settings.is_empty() { String::new() } else { format!(": {}", list(settings)) };
            items.push(format!("plan: added {title}{listed}"));
            continue;
        };
        let place = if title.is_empty() { String::new() } else { format!(" of {title}") };
        for (key, from, to) in changed(before, settings) {
            items.push(format!("plan: changed {key}{place} from {from} to {to}"));
        }
    }
    items
}

/// Returns each key that differs, with both values.
fn changed<'t>(
    before: &'t BTreeMap<String, String>,
    after: &'t BTreeMap<String, String>,
) -> impl Iterator<Item = (&'t str, &'t str, &'t str)> {
    let added = after.keys().filter(|key| !before.contains_key(*key));
    before.keys().chain(added).filter(|key| before.get(*key) != after.get(*key)).map(move |key| {
        let [from, to] = [before, after].map(|of| of.get(key).map_or("not set", String::as_str));
        (key.as_str(), from, to)
    })
}

/// Returns true if a change of this setting is visible in the difference of two bundles.
fn is_in_bundle(title: &str, key: &str) -> bool {
    match title.split(' ').next().unwrap_or_default() {
        "" => ["fabric", "grace_period", "max_payload", "resigner", "superusers", "mqtt"].contains(&key),
        "node" => ["grace_period", "tenants", "uplink_rate", "downlink_rate", "drain"].contains(&key),
        "edge" => ["tenants", "metered", "rate", "dial_rate", "accept_rate", "tenant_rate", "metric", "own_line"]
            .contains(&key),
        "tenant" => key != "name",
        _ => true,
    }
}

/// Splits a plan into its tables. An unparsable plan yields no settings, so all settings of the next plan count as
/// added.
fn tables(plan: &str) -> Tables {
    let mut tables = Tables::new();
    let top = plan.parse::<DocumentMut>().unwrap_or_default().into_table().into_inline_table();
    let settings = collect(&top, "", &mut tables);
    tables.insert(String::new(), settings);
    tables
}

/// Returns the settings of a table, and adds the tables in its lists to `tables`. `owner` is appended to their titles.
fn collect(table: &toml_edit::InlineTable, owner: &str, tables: &mut Tables) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::new();
    for (key, value) in table {
        let Some(list) = value.as_array().filter(|list| list.iter().any(Value::is_inline_table)) else {
            settings.insert(key.to_owned(), text(value));
            continue;
        };
        for (whole, member) in list.iter().filter_map(|member| Some((member, member.as_inline_table()?))) {
            let Some((title, named_by)) = title(key, member, owner) else {
                // A rule or a revocation has no name, so its whole value identifies it.
                tables.insert(format!("{key} {}{owner}", text(whole)), BTreeMap::new());
                continue;
            };
            let mut member_settings = collect(member, &format!(" of {title}"), tables);
            member_settings.remove(named_by);
            tables.insert(title, member_settings);
        }
    }
    settings
}

/// Returns the title of a table in a list, and the key that names it.
fn title(kind: &str, table: &toml_edit::InlineTable, owner: &str) -> Option<(String, &'static str)> {
    let word = |key| table.get(key).and_then(Value::as_str);
    let named_by = if table.contains_key("id") { "id" } else { "name" };
    // Names of agents and grants are not unique in a plan.
    let scope: String =
        ["tenant", "from", "region"].into_iter().filter_map(word).flat_map(|word| [word, "/"]).collect();
    Some((format!("{kind} {scope}{}{owner}", word(named_by)?), named_by))
}

/// Returns a value without its comments and line breaks.
fn text(value: &Value) -> String {
    match value {
        Value::String(string) => format!("{:?}", string.value()),
        Value::Array(values) => format!("[{}]", values.iter().map(text).collect::<Vec<_>>().join(", ")),
        Value::InlineTable(table) => {
            format!("{{ {} }}", list(&table.iter().map(|(key, value)| (key.to_owned(), text(value))).collect()))
        }
        other => other.clone().decorated("", "").to_string(),
    }
}

fn list(settings: &BTreeMap<String, String>) -> String {
    settings.iter().map(|(key, value)| format!("{key} = {value}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_counts_but_no_comment_and_no_order() {
        let old = "leaf_days = 90\n[[tenant]]\nid = 'a'\nweight = 1\n[[tenant.site]]\nname = 'p'\nbroker = 'p/1'\n\
                   [[tenant]]\nid = 'b'\n[[rule]]\ntenant = 'a'\nfilter = 'x'\n\
                   [[agent]]\nname = 'n'\ntenant = 'a'\n[[agent]]\nname = 'n'\ntenant = 'b'\n";
        assert!(
            plan_differences(old, &old.replace("weight = 1", "weight   = 1 # heavy").replace('\'', "\"")).is_empty()
        );
        let new = "[[rule]]\nfilter = 'y'\ntenant = 'a'\n[[tenant]]\nid = 'c'\nregions = [\n'hq', # first\n]\n\
                   [[tenant]]\nid = 'a'\nweight = 2\nmqtt.stored = true\n[[tenant.site]]\nname = 'p'\nbroker = 'p/2'\n\
                   [[agent]]\nname = 'n'\ntenant = 'b'\n";
        let expected = [
            "plan: removed agent a/n",
            r#"plan: removed rule { filter = "x", tenant = "a" }"#,
            "plan: removed tenant b",
            "plan: changed leaf_days from 90 to not set",
            r#"plan: added rule { filter = "y", tenant = "a" }"#,
            r#"plan: changed broker of site p of tenant a from "p/1" to "p/2""#,
            "plan: changed weight of tenant a from 1 to 2",
            "plan: changed mqtt of tenant a from not set to { stored = true }",
            r#"plan: added tenant c: regions = ["hq"]"#,
        ];
        assert_eq!(plan_differences(old, new), expected);
    }
}
