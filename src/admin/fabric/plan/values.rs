//! Helpers that read and check the kinds of values that several tables of a plan share: lists of tables, keywords,
//! names, hosts and tenant patterns.

use super::{NodePlan, TenantPlan};
use glocal_core::name::{NodeId, TenantId};
use glocal_settings::{At, Reader};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr};

/// Value of `resigner` and `home` that names no broker.
pub(super) const OFF: &str = "off";

/// Reads the tables of `[[key]]`, at most `most` of them. `read` must request all settings of a table before it
/// returns, because the remaining ones are reported as unknown.
pub(super) fn read_tables<'a, T>(
    root: &Reader<'a>,
    key: &'static str,
    most: usize,
    mut read: impl FnMut(&Reader<'a>) -> Option<T>,
) -> Vec<T> {
    let tables = root.tables(key);
    if let Some(first) = tables.get(most) {
        first.at.report(format!("more than {most} of them"));
    }
    let read = |table: &Reader<'a>| {
        let value = read(table);
        table.finish();
        value
    };
    tables.iter().take(most).filter_map(read).collect()
}

/// Reads a required setting whose value is one of the given keywords. Returns the value that is paired with the
/// keyword.
pub(super) fn keyword<T: Copy>(table: &Reader<'_>, key: &'static str, words: &[(&str, T)]) -> Option<T> {
    let value = table.required(key)?.parse(|text| {
        let found = words.iter().find(|(word, _)| word == text).map(|(_, value)| *value);
        let known = || words.iter().map(|(word, _)| *word).collect::<Vec<_>>().join(", ");
        found.ok_or_else(|| format!("'{}' is none of {}", text.escape_debug(), known()))
    });
    Some(value?.value)
}

/// Returns the values in order. Reports duplicates.
pub(super) fn distinct<T: Clone + Ord + Display>(values: &[At<'_, T>], what: &str) -> Vec<T> {
    let mut seen = BTreeSet::new();
    values.iter().filter(|at| insert_unique(at, &mut seen, what)).map(|at| at.value.clone()).collect()
}

/// Adds a name to `seen`, and returns true if it is new. Reports a duplicate.
pub(super) fn insert_unique<T: Clone + Ord + Display>(at: &At<'_, T>, seen: &mut BTreeSet<T>, what: &str) -> bool {
    let is_new = seen.insert(at.value.clone());
    if !is_new {
        at.report(format!("{what} '{}' is declared twice", at.value));
    }
    is_new
}

/// Lists the first few declared names, as a hint in an error about an unknown name.
pub(super) fn declared_names_hint<T: Display>(items: impl Iterator<Item = T>) -> String {
    const LISTED_MAX: usize = 8;
    let names: Vec<String> = items.take(LISTED_MAX).map(|item| item.to_string()).collect();
    if names.is_empty() { "none is declared".to_owned() } else { format!("declared: {}", names.join(", ")) }
}

pub(super) fn known_node<'a>(at: &At<'_, NodeId>, nodes: &'a [NodePlan]) -> Option<&'a NodePlan> {
    let found = nodes.iter().find(|node| node.id == at.value);
    if found.is_none() {
        let list = declared_names_hint(nodes.iter().map(|node| &node.id));
        at.report_reference(format!("unknown broker '{}'; {list}", at.value));
    }
    found
}

/// Returns the address of a loopback host. All names under `localhost` are loopback (RFC 6761).
pub fn loopback(host: &str) -> Option<IpAddr> {
    let domain = host.trim_end_matches('.').rsplit('.').next()?;
    if domain.eq_ignore_ascii_case("localhost") {
        return Some(Ipv4Addr::LOCALHOST.into());
    }
    host.parse().ok().filter(IpAddr::is_loopback)
}

/// Returns a host without the final dot of an absolute name. No certificate may have this dot (RFC 5280 section
/// 4.2.1.6), and some clients refuse every certificate if they dial a name with it.
#[must_use]
pub fn without_final_dot(host: &str) -> &str {
    host.strip_suffix('.').filter(|rest| !rest.is_empty() && !rest.ends_with('.')).unwrap_or(host)
}

/// Returns the tenants that match the patterns, in the order of the plan. Patterns have the grammar of node
/// configurations: an id, a prefix followed by `*`, or `*`. The namespace of shared names matches only its exact id.
pub(super) fn matching_tenants(patterns: &[At<'_, String>], tenants: &[TenantPlan]) -> Vec<TenantId> {
    let mut chosen = BTreeSet::new();
    for pattern in patterns {
        let text = pattern.value.as_str();
        let matched: Vec<&TenantId> = match text.strip_suffix('*') {
            Some(prefix) => {
                let ids = tenants.iter().map(|tenant| &tenant.id).filter(|id| !id.is_shared());
                ids.filter(|id| id.as_str().starts_with(prefix)).collect()
            }
            None => tenants.iter().map(|tenant| &tenant.id).filter(|id| id.as_str() == text).collect(),
        };
        if matched.is_empty() {
            let list = declared_names_hint(tenants.iter().map(|tenant| &tenant.id));
            let text = match text.find('*') {
                None => format!("unknown tenant '{}'; {list}", text.escape_debug()),
                Some(at) if at + 1 < text.len() => {
                    format!("'{}' has '*' elsewhere than at its end", text.escape_debug())
                }
                Some(_) => format!("no tenant matches '{}'; {list}", text.escape_debug()),
            };
            pattern.report_reference(text);
        }
        chosen.extend(matched);
    }
    tenants.iter().map(|tenant| &tenant.id).filter(|id| chosen.contains(id)).cloned().collect()
}
