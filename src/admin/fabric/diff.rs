//! Describes the differences between two bundles as lines of text. Version and dates are ignored.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use glocal_core::access::bundle::{
    AgentRule, Bundle, CONFINED_SITES, Grant, Head, IssuerEntry, KNOWN_EXTENSIONS, Member, Revocation, Section,
    StreamTerms,
};
use glocal_core::access::identity::KeyId;
use glocal_core::name::TenantId;
use glocal_core::text::hex;

use crate::inspect::Certificate;
use crate::own_ca;
use crate::plan::period_text;
use crate::words::join;

/// Returns the differences between `before` and `after`, one per line: `+` for added, `-` for removed, `~` for changed
/// items. The contents of sections are compared if both bundles have them.
#[must_use]
pub fn diff(before: &Bundle, after: &Bundle) -> Vec<String> {
    let mut lines = Vec::new();
    compare_heads(&mut lines, before.head(), after.head());
    let (old, new) = (&before.head().revocations, &after.head().revocations);
    if old != new {
        lines.push(format!("~ revocations of nodes: {} -> {}", old.len(), new.len()));
        compare_revocations(&mut lines, "revocation of nodes", old, new);
    }
    compare_tenants(&mut lines, before, after, |_| true, sections);
    lines
}

/// Works like [`diff`], but omits revocations and the changes of administrators, which every apply preserves.
///
/// `after` may be incomplete. A section of `before` that is missing from `after` counts as a difference only if
/// `is_removed` returns true for that section.
#[must_use]
pub fn diff_of_plans(before: &Bundle, after: &Bundle, is_removed: impl Fn(&Section) -> bool) -> Vec<String> {
    let mut lines = Vec::new();
    compare_heads(&mut lines, before.head(), after.head());
    let compare = |lines: &mut Vec<String>, old: &Section, new: &Section| sections(lines, &with_kept(old, new), new);
    compare_tenants(&mut lines, before, after, is_removed, compare);
    lines
}

/// Returns `old` with the revocations of `new`, and with its rules if an administrator has changed them since.
#[must_use]
pub fn with_kept(old: &Section, new: &Section) -> Section {
    let is_changed = new.administrators.revision > old.administrators.revision;
    let kept = if is_changed { old.with_changes_of(new) } else { old.clone() };
    Section { revocations: new.revocations.clone(), ..kept }
}

fn compare_heads(lines: &mut Vec<String>, old: &Head, new: &Head) {
    push_change(lines, "fabric", &old.fabric, &new.fabric);
    push_change(lines, "max payload", &old.max_payload_bytes, &new.max_payload_bytes);
    let resigner = |head: &Head| head.resigner.as_ref().map_or("none".to_owned(), ToString::to_string);
    push_change(lines, "re-signer", &resigner(old), &resigner(new));
    push_list_changes(lines, "root", &old.roots, &new.roots);
    push_list_changes(lines, "superuser", &old.superusers, &new.superusers);
    let nodes = |head: &Head| -> BTreeMap<String, String> {
        let text = |issuers: &[KeyId]| join(issuers.iter().map(short));
        head.nodes
            .iter()
            .map(|entry| {
                (
                    entry.node.to_string(),
                    format!("of {}, issued by {}{}", entry.tenant, text(&entry.issuers), entry.clients),
                )
            })
            .collect()
    };
    push_map_changes(lines, "node", &nodes(old), &nodes(new));
    let edges = |head: &Head| -> BTreeMap<String, String> {
        head.edges.iter().map(|edge| (edge.name.to_string(), format!("{} <-> {}", edge.a, edge.b))).collect()
    };
    push_map_changes(lines, "edge", &edges(old), &edges(new));
}

/// Appends the added and removed tenants. For a tenant that both bundles have, `compare` appends the differences.
fn compare_tenants(
    lines: &mut Vec<String>,
    before: &Bundle,
    after: &Bundle,
    is_removed: impl Fn(&Section) -> bool,
    compare: impl Fn(&mut Vec<String>, &Section, &Section),
) {
    let by_tenant = |bundle: &Bundle| -> BTreeMap<String, Arc<Section>> {
        bundle.sections().map(|section| (section.tenant.to_string(), Arc::clone(section))).collect()
    };
    let held = by_tenant(before);
    let next = by_tenant(after);
    for (tenant, _) in held.iter().filter(|(tenant, section)| !next.contains_key(*tenant) && is_removed(section)) {
        lines.push(format!("- tenant {tenant}"));
    }
    for (tenant, section) in &next {
        match held.get(tenant) {
            None => {
                lines.push(format!("+ tenant {tenant}: edges {}", join(section.edges.iter())));
                let empty = Section::new(section.tenant.clone(), section.nonce);
                compare_extensions(lines, &format!("tenant {tenant}"), &empty, section);
            }
            Some(earlier) => compare(lines, earlier, section),
        }
    }
}

/// Appends the differences between two versions of a tenant's section.
pub fn sections(lines: &mut Vec<String>, before: &Section, after: &Section) {
    // The nonce is secret, so it is not shown. The sites and the extensions have their own function.
    let Section {
        tenant,
        nonce: _,
        issuers,
        edges,
        grants,
        weight,
        sessions_max,
        limits,
        terms,
        memory_bytes,
        revocations: revoked,
        rules,
        owner_only_replies,
        administrators,
        streams,
        sites: _,
        session_stores: _,
        extensions: _,
    } = after;
    let tenant = format!("tenant {tenant}");
    push_change(lines, &format!("{tenant}: weight"), &before.weight, weight);
    push_change(lines, &format!("{tenant}: sessions per node"), &before.sessions_max, sessions_max);
    push_change(lines, &format!("{tenant}: limits"), &before.limits, limits);
    push_change(lines, &format!("{tenant}: terms on edges"), &before.terms, terms);
    let memory = |bytes: Option<u64>| bytes.map_or("not set".to_owned(), |bytes| format!("{bytes} bytes"));
    push_change(lines, &format!("{tenant}: memory"), &memory(before.memory_bytes), &memory(*memory_bytes));
    let home = |terms: Option<&StreamTerms>| terms.map_or("none".to_owned(), ToString::to_string);
    push_change(lines, &format!("{tenant}: streams"), &home(before.streams.as_ref()), &home(streams.as_ref()));
    push_change(lines, &format!("{tenant}: owner-only replies"), &before.owner_only_replies, owner_only_replies);
    push_list_changes(
        lines,
        &format!("{tenant}: administrator"),
        &before.administrators.agents,
        &administrators.agents,
    );
    push_list_changes(lines, &format!("{tenant}: edge"), &before.edges, edges);
    let by_key = |issuers: &[IssuerEntry]| -> BTreeMap<String, String> {
        issuers.iter().map(|issuer| (short(&issuer.key), format!("in {}", join(issuer.regions.iter())))).collect()
    };
    push_map_changes(lines, &format!("{tenant}: issuer"), &by_key(&before.issuers), &by_key(issuers));
    compare_extensions(lines, &tenant, before, after);
    let by_name = |grants: &[Grant]| -> BTreeMap<String, String> {
        grants.iter().map(|grant| (grant.name.to_string(), grant.to_string())).collect()
    };
    push_map_changes(lines, &format!("{tenant}: grant"), &by_name(&before.grants), &by_name(grants));
    let unlisted = |rules: &[AgentRule]| if AgentRule::are_closed(rules) { "deny" } else { "allow" };
    push_change(lines, &format!("{tenant}: unlisted"), &unlisted(&before.rules), &unlisted(rules));
    let confined = |section: &Section| match (
        section.extension(CONFINED_SITES),
        section.rules.iter().any(AgentRule::is_confinement_marker),
    ) {
        (None, is_in_file) => is_in_file.to_string(),
        (Some(_), is_in_file) => format!("true by the plan{}", if is_in_file { " and the tenant's file" } else { "" }),
    };
    push_change(lines, &format!("{tenant}: confine_sites"), &confined(before), &confined(after));
    push_list_changes(lines, &format!("{tenant}: rule"), &listed_rules(&before.rules), &listed_rules(rules));
    let added = revoked.iter().filter(|revocation| !before.revocations.contains(revocation)).count();
    let removed = before.revocations.iter().filter(|revocation| !revoked.contains(revocation)).count();
    if added + removed > 0 {
        lines.push(format!("~ {tenant}: revocations: {added} came, {removed} went"));
        compare_revocations(lines, &format!("{tenant}: revocation"), &before.revocations, revoked);
    }
}

/// Returns the rules, except the ones that encode the settings `unlisted = "deny"` and `confine_sites`.
fn listed_rules(rules: &[AgentRule]) -> Vec<&AgentRule> {
    let is_closed = AgentRule::are_closed(rules);
    rules.iter().filter(|rule| !(rule.is_confinement_marker() || is_closed && rule.is_closing())).collect()
}

/// Appends the differences between the sites and the extensions of two sections. `tenant` begins each line.
fn compare_extensions(lines: &mut Vec<String>, tenant: &str, before: &Section, after: &Section) {
    let cas = |section: &Section| -> Vec<String> {
        let text = |ca: Certificate| {
            format!("{}: {}, certificate {}", short(&ca.key_id), own_ca::describe(&ca), ca.fingerprint.uid())
        };
        own_ca::certificates(section).into_iter().map(text).collect()
    };
    push_list_changes(lines, &format!("{tenant}: own CA"), &cas(before), &cas(after));
    let sites = |section: &Section| -> BTreeMap<String, String> {
        section.sites().iter().map(|site| (site.name.to_string(), site.terms.to_string())).collect()
    };
    push_map_changes(lines, &format!("{tenant}: site"), &sites(before), &sites(after));
    push_change(lines, &format!("{tenant}: sealed"), &sealing(before), &sealing(after));
    let session_stores = |section: &Section| -> Vec<String> {
        section.session_stores.iter().map(|store| store.site.terms.home.to_string()).collect()
    };
    push_list_changes(lines, &format!("{tenant}: MQTT session store"), &session_stores(before), &session_stores(after));
    push_change(lines, &format!("{tenant}: MQTT sessions"), &before.mqtt(), &after.mqtt());
    if !after.sites().is_empty() || after.metered_edges().next().is_some() {
        let compression = |section: &Section| if section.compresses() { "on" } else { "off" };
        push_change(lines, &format!("{tenant}: compression"), &compression(before), &compression(after));
    }
    let region_cas = |section: &Section| -> BTreeMap<String, String> {
        section.region_cas().map(|(region, der)| (region.to_owned(), glocal_pki::fingerprint(der).uid())).collect()
    };
    push_map_changes(lines, &format!("{tenant}: CA certificate of region"), &region_cas(before), &region_cas(after));
    compare_grace_periods(lines, before, after);
    let excluded = |section: &Section| Vec::from_iter(section.excluded_brokers());
    push_list_changes(lines, &format!("{tenant}: not served by"), &excluded(before), &excluded(after));
    let metered = |section: &Section| Vec::from_iter(section.metered_edges().map(str::to_owned));
    push_list_changes(lines, &format!("{tenant}: metered edge"), &metered(before), &metered(after));
    push_map_changes(lines, &format!("{tenant}: traffic of"), &traffic(before), &traffic(after));
    let own_lines = |section: &Section| Vec::from_iter(section.lines().own_edges);
    push_list_changes(lines, &format!("{tenant}: own_line of edge"), &own_lines(before), &own_lines(after));
    let unknown = |section: &Section| -> BTreeMap<String, String> {
        let unknown = section.extensions.iter().filter(|extension| !KNOWN_EXTENSIONS.contains(&extension.kind));
        let digest = |bytes| format!("SHA-256 {}", hex(&glocal_pki::sha256(bytes)));
        unknown.map(|extension| (extension.kind.to_string(), digest(&extension.bytes))).collect()
    };
    push_map_changes(lines, &format!("{tenant}: extension"), &unknown(before), &unknown(after));
}

fn compare_grace_periods(lines: &mut Vec<String>, before: &Section, after: &Section) {
    let what = format!("tenant {}: grace period", after.tenant);
    let periods = [before, after].map(Section::grace_periods);
    let [old, new] = periods.each_ref().map(|periods| period_text(periods.fabric_s));
    push_change(lines, &what, &old, &new);
    let in_words = |(broker, seconds)| (broker, period_text(seconds));
    let [old, new] = periods.map(|periods| periods.brokers_s.into_iter().map(in_words).collect());
    push_map_changes(lines, &format!("{what} of"), &old, &new);
}

/// Returns the members and the key id of a sealed tenant, in words.
#[must_use]
pub fn sealing(section: &Section) -> String {
    let Some(sealing) = section.sealing() else { return "no".to_owned() };
    let text = |Member { node, copy }: &Member| format!("{node}{}", if copy.is_some() { "" } else { " (no key)" });
    format!("at {} with key {}", join(sealing.members.iter().map(text)), hex(&sealing.key_id.0))
}

/// Returns a grant with the tenant that gives it, in words.
#[must_use]
pub fn grant_text(giver: &TenantId, grant: &Grant) -> String {
    format!("grant {} of tenant {giver} ({grant})", grant.name)
}

fn compare_revocations(lines: &mut Vec<String>, what: &str, before: &[Revocation], after: &[Revocation]) {
    let texts = |revocations: &[Revocation]| revocations.iter().map(ToString::to_string).collect::<Vec<_>>();
    push_list_changes(lines, what, &texts(before), &texts(after));
}

/// Returns the traffic settings of a section's edges and lines, in words.
fn traffic(section: &Section) -> BTreeMap<String, String> {
    let ends = section.edge_traffic().into_iter();
    let ends = ends.map(|((edge, broker), traffic)| (format!("{broker} on edge {edge}"), traffic.to_string()));
    let lines = section.lines();
    let rates = lines.rates.iter().map(|(broker, rate)| (format!("{broker} on its line"), rate.to_string()));
    ends.chain(rates).collect()
}

/// Appends a `~` line if a value has changed.
fn push_change<T: PartialEq + Display>(lines: &mut Vec<String>, what: &str, before: &T, after: &T) {
    if before != after {
        lines.push(format!("~ {what}: {before} -> {after}"));
    }
}

/// Appends a `-` or `+` line for each item that only one of the lists has.
fn push_list_changes<T: PartialEq + Display>(lines: &mut Vec<String>, what: &str, before: &[T], after: &[T]) {
    lines.extend(before.iter().filter(|item| !after.contains(item)).map(|item| format!("- {what} {item}")));
    lines.extend(after.iter().filter(|item| !before.contains(item)).map(|item| format!("+ {what} {item}")));
}

/// Appends a line for each key that was removed, added or changed.
fn push_map_changes(
    lines: &mut Vec<String>,
    what: &str,
    before: &BTreeMap<String, String>,
    after: &BTreeMap<String, String>,
) {
    lines.extend(before.keys().filter(|key| !after.contains_key(*key)).map(|key| format!("- {what} {key}")));
    for (key, text) in after {
        match before.get(key) {
            None => lines.push(format!("+ {what} {key}: {text}")),
            Some(earlier) if earlier != text => lines.push(format!("~ {what} {key}: {earlier} -> {text}")),
            Some(_) => {}
        }
    }
}

/// Returns the first digits of a key id, enough for users to compare.
#[must_use]
pub fn short(key: &KeyId) -> String {
    const SHORT_ID_DIGITS: usize = 16;
    key.to_string().chars().take(SHORT_ID_DIGITS).collect()
}

#[cfg(test)]
mod tests;
