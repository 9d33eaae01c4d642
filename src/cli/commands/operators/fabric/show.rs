//! `glocal fabric show`: prints the contents of a bundle as text or as JSON.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use glocal_core::access::bundle::{Bundle, BundleState, EdgeTerms, Home, KNOWN_EXTENSIONS, Section, Site};
use glocal_core::name::{Class, Label};
use glocal_core::quota::rate::RateLimits;
use glocal_core::text::hex;
use glocal_fabric::apply::now;
use glocal_fabric::diff::{sealing, short};
use glocal_fabric::inspect::{Certificate, date};
use glocal_fabric::words::join;
use glocal_fabric::{bundle, key_files, own_ca};
use glocal_protocol::revision::Revision;
use serde_json::{Value, json};

use super::bundle_file;
use crate::shared::control::rules::{grants_document, rules_document};
use crate::shared::control::sites;
use crate::shared::machine::nearby;
use crate::shared::terminal::failure::WithHint;
use crate::shared::terminal::output::{self, Out};

pub(super) fn show(path: &Path, root: Option<&Path>, json: bool) -> anyhow::Result<ExitCode> {
    let file = bundle_file(path);
    let envelope = bundle::read(&file)?;
    let root = root.map(Path::to_path_buf).or_else(|| nearby::ROOT.near(&file));
    let now = now();
    let (contents, signature) = match &root {
        Some(root) => {
            let roots = key_files::read_roots(root)?;
            let contents = bundle::verify(&envelope, &roots, now)
                .with_context(|| file.display().to_string())
                .hint(format!("it was verified against {}", root.display()))?;
            (contents, format!("verified against {}", root.display()))
        }
        None => {
            let contents = bundle::unverified(&envelope).with_context(|| file.display().to_string())?;
            (contents, "not verified: there is no root certificate beside it; pass one with --root".to_owned())
        }
    };
    let state = state_text(contents.state(now));
    let value = bundle_document(&contents, root.is_some(), state);
    output::print(json, &value, |out| print_bundle(out, &contents, &signature, state))
}

const fn state_text(state: BundleState) -> &'static str {
    match state {
        BundleState::Fresh => "fresh",
        BundleState::Ageing => "half of its validity has passed: renew it with 'glocal fabric sign'",
        BundleState::Grace => "expired: no new sessions",
        BundleState::Dead => "expired for more than a day: no sessions",
    }
}

fn print_bundle(out: &mut Out, bundle: &Bundle, signature: &str, state: &str) -> anyhow::Result<()> {
    let head = bundle.head();
    let held = bundle.sections().len();
    let rows = [
        ("fabric", head.fabric.to_string()),
        ("bundle", format!("{}: epoch {}, version {}", Revision(head.version), head.epoch, head.version)),
        ("issued", date(head.issued)),
        ("expires", format!("{} ({state})", date(head.expires))),
        ("signature", signature.to_owned()),
        ("max payload", format!("{} bytes", head.max_payload_bytes)),
        ("superusers", join(head.superusers.iter())),
        ("roots", join(head.roots.iter())),
        ("re-signer", head.resigner.as_ref().map_or_else(|| "none".to_owned(), ToString::to_string)),
        ("sections", format!("{held} of {} are in this file", head.sections.len())),
    ];
    out.lines(rows.map(|(name, value)| format!("{name:<12} {value}")))?;
    out.line("\nbrokers")?;
    out.lines(head.nodes.iter().map(|node| {
        let issuers = join(node.issuers.iter().map(short));
        format!("  {}  of {}, issued by {issuers}{}", node.node, node.tenant, node.clients)
    }))?;
    out.line("\nedges")?;
    out.lines(head.edges.iter().map(|edge| {
        let tenants = join(carried(bundle, &edge.name));
        format!("  {}  {} <-> {}: {tenants}", edge.name, edge.a, edge.b)
    }))?;
    out.lines(bundle.edge_traffic().iter().map(|((edge, broker), traffic)| format!("  {edge}: {broker} {traffic}")))?;
    let lines = bundle.lines();
    out.lines(lines.rates.iter().map(|(broker, rate)| format!("  line of {broker}: {rate}")))?;
    out.lines(lines.own_edges.iter().map(|edge| format!("  {edge}: has its own line")))?;
    out.line("\ntenants")?;
    out.lines(bundle.sections().flat_map(|s| tenant_lines(s, bundle.is_superuser(s.tenant.as_str()))))
}

fn tenant_lines(section: &Section, is_superuser: bool) -> Vec<String> {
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
        revocations,
        rules,
        owner_only_replies,
        administrators,
        streams,
        sites,
        session_stores: _,
        extensions,
    } = section;
    let superuser = if is_superuser { ", superuser" } else { "" };
    let replies = if *owner_only_replies { ", owner-only replies" } else { "" };
    let sessions = match sessions_max {
        0 => String::new(),
        limit => format!(", at most {limit} sessions per broker"),
    };
    let edges = join(edges.iter());
    let mut lines = vec![
        format!("  {tenant}  weight {weight}{superuser}{replies}{sessions}"),
        format!("    edges   {}", if edges.is_empty() { "none" } else { &edges }),
    ];
    if *limits != RateLimits::NONE {
        lines.push(format!("    limits  {limits} per broker"));
    }
    if *terms != EdgeTerms::DEFAULT {
        lines.push(format!("    terms   {terms} on every edge"));
    }
    if let Some(bytes) = memory_bytes {
        lines.push(format!("    memory  at most {bytes} bytes per broker"));
    }
    lines.extend(streams.iter().map(|terms| format!("    streams {terms}")));
    lines.extend(sites.iter().map(|site| format!("    site    {} {}", site.name, site.terms)));
    if section.confines_sites() {
        lines.push("    sites   confined".to_owned());
    }
    if !sites.is_empty() && !section.compresses() {
        lines.push("    copies  not compressed".to_owned());
    }
    if section.plans_mqtt() {
        lines.push(format!("    MQTT    sessions {}", section.mqtt()));
    }
    lines.extend(section.session_stores.iter().map(|store| format!("    MQTT    store on {}", store.site.terms.home)));
    for issuer in issuers {
        lines.push(format!("    issuer  {} in {}", short(&issuer.key), join(issuer.regions.iter())));
    }
    for ca in own_ca::certificates(section) {
        lines.push(format!("    own CA  {}: {}", short(&ca.key_id), own_ca::describe(&ca)));
    }
    if section.is_sealed() {
        lines.push(format!("    sealed  {}", sealing(section)));
    }
    let excluded = section.excluded_brokers();
    if !excluded.is_empty() {
        lines.push(format!("    not at  {}", join(excluded.iter())));
    }
    if section.metered_edges().next().is_some() {
        lines.push(format!("    metered {}", join(section.metered_edges())));
    }
    for extension in extensions.iter().filter(|extension| !KNOWN_EXTENSIONS.contains(&extension.kind)) {
        lines.push(format!("    unknown extension {} of {} bytes", extension.kind, extension.bytes.len()));
    }
    if !administrators.agents.is_empty() {
        lines.push(format!("    changed by {}", join(administrators.agents.iter())));
    }
    lines.extend(grants.iter().map(|grant| format!("    grant   {}: {grant}", grant.name)));
    lines.extend(rules.iter().filter(|rule| !rule.is_confinement_marker()).map(|rule| format!("    rule    {rule}")));
    if !revocations.is_empty() {
        lines.push(format!("    revoked {} entries", revocations.len()));
    }
    lines
}

/// Returns the tenants that the edge may carry. Tenants whose sections are not in this bundle file are omitted.
fn carried<'a>(bundle: &'a Bundle, edge: &'a Label) -> impl Iterator<Item = &'a glocal_core::name::TenantId> {
    bundle.sections().filter(move |s| s.edges.contains(edge)).map(|s| &s.tenant)
}

pub(super) fn texts<T: std::fmt::Display>(items: &[T]) -> Vec<String> {
    items.iter().map(ToString::to_string).collect()
}

fn bundle_document(bundle: &Bundle, verified: bool, state: &str) -> Value {
    let head = bundle.head();
    let nodes: Vec<Value> = head
        .nodes
        .iter()
        .map(|n| {
            let nats = n.clients.nats.as_ref();
            let nats_ws = n.clients.nats_ws.as_ref();
            json!({
                "node": n.node.to_string(), "tenant": n.tenant.as_str(), "issuers": texts(&n.issuers),
                "nats": nats.map(ToString::to_string), "nats_ws": nats_ws.map(ToString::to_string),
            })
        })
        .collect();
    let edges: Vec<Value> = head
        .edges
        .iter()
        .map(|e| {
            let tenants: Vec<&str> = carried(bundle, &e.name).map(|t| t.as_str()).collect();
            json!({"name": e.name.as_str(), "a": e.a.to_string(), "b": e.b.to_string(), "tenants": tenants})
        })
        .collect();
    let tenants: Vec<Value> = bundle.sections().map(|section| section_document(section)).collect();
    json!({
        "fabric": head.fabric.as_str(),
        "epoch": head.epoch,
        "version": head.version,
        "issued": date(head.issued),
        "expires": date(head.expires),
        "state": state,
        "verified": verified,
        "max_payload_bytes": head.max_payload_bytes,
        "superusers": texts(&head.superusers),
        "roots": texts(&head.roots),
        "resigner": head.resigner.as_ref().map(ToString::to_string),
        "sections_listed": head.sections.len(),
        "nodes": nodes,
        "edges": edges,
        "tenants": tenants,
    })
}

/// Returns an object with a value for each class.
fn by_class<T: Into<Value>>(values: [T; 4]) -> Value {
    Class::ALL.iter().zip(values).map(|(class, value)| (class.as_str().to_owned(), value.into())).collect()
}

fn ca_document(ca: &Certificate) -> Value {
    json!({
        "key": ca.key_id.to_string(), "subject": own_ca::subject(ca), "fingerprint": ca.fingerprint.to_string(),
        "not_before": date(ca.not_before), "not_after": date(ca.not_after),
    })
}

fn traffic_documents(section: &Section) -> Vec<Value> {
    let mut documents = Vec::new();
    for ((edge, broker), traffic) in section.edge_traffic() {
        documents.push(json!({
            "edge": edge.as_str(),
            "broker": broker.to_string(),
            "rate_bits_per_s": traffic.rate_bits_per_s,
            "tenant_rate_bits_per_s": traffic.tenant_rate_bits_per_s,
            "metric": traffic.metric,
        }));
    }
    documents
}

fn site_document(site: &Site) -> Value {
    let mut document = sites::document(site);
    if let Some(fields) = document.as_object_mut() {
        fields.insert("generation".to_owned(), site.terms.generation.into());
    }
    document
}

fn section_document(section: &Section) -> Value {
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
        revocations,
        rules,
        owner_only_replies,
        administrators,
        streams,
        sites,
        session_stores: _,
        extensions,
    } = section;
    let issuers: Vec<Value> =
        issuers.iter().map(|i| json!({"key": i.key.to_string(), "regions": texts(&i.regions)})).collect();
    let extensions: Vec<Value> = extensions.iter().map(|e| json!({"type": e.kind, "critical": e.critical})).collect();
    json!({
        "tenant": tenant.as_str(),
        "weight": weight,
        "edges": texts(edges),
        "issuers": issuers,
        "own_cas": own_ca::certificates(section).iter().map(ca_document).collect::<Vec<_>>(),
        "extensions": extensions,
        "metered_edges": Vec::from_iter(section.metered_edges()),
        "edge_traffic": traffic_documents(section),
        "excluded_brokers": texts(&Vec::from_iter(section.excluded_brokers())),
        "compress": section.compresses(),
        "confine_sites": section.confines_sites(),
        "session_stores": section.session_stores.iter().map(|store| store.site.terms.home.to_string()).collect::<Vec<_>>(),
        "mqtt": section.streams.is_some().then(|| section.mqtt()).map(|terms| json!({
            "session_expiry_seconds": terms.session_seconds,
            "backlog_messages": terms.backlog_messages,
            "backlog_bytes": terms.backlog_bytes,
            "queues_percent": terms.queues_percent,
            "retained_percent": terms.retained_percent,
            "retained_agent_percent": terms.retained_agent_percent,
        })),
        "sealed": section.sealing().map(|sealing| json!({
            "key_id": hex(&sealing.key_id.0),
            "members": sealing.members.iter().map(|member| {
                json!({"node": member.node.to_string(), "has_key": member.copy.is_some()})
            }).collect::<Vec<_>>(),
        })),
        "grants": grants_document(grants),
        "rules": rules_document(rules),
        "administrators": texts(&administrators.agents),
        "owner_only_replies": owner_only_replies,
        "sessions_max": sessions_max,
        "limits": {
            "messages_per_s": limits.messages_per_s,
            "bytes_per_s": limits.bytes_per_s,
            "burst_ms": limits.burst_ms,
            "live_percent": limits.live_percent,
            "ctrl_percent": limits.ctrl_percent,
            "session_messages_per_s": limits.session_messages_per_s,
            "session_bytes_per_s": limits.session_bytes_per_s,
        },
        "class_weights": by_class(terms.class_weights),
        "memory_bytes": memory_bytes,
        "streams": streams.as_ref().map(|terms| json!({
            "home": terms.home.to_string(), "cell": cell(&terms.home), "generation": terms.generation, "stream_bytes": terms.stream_bytes,
            "streams_max": terms.streams_max, "consumers_max": terms.consumers_max,
        })),
        "sites": sites.iter().map(site_document).collect::<Vec<_>>(),
        "edge_bytes_per_s": terms.bytes_per_s,
        "edge_class_bytes_per_s": by_class(terms.class_bytes_per_s),
        "revocations": revocations.len(),
    })
}

/// Returns the brokers of the home if it is a cell, and `None` otherwise.
pub(super) fn cell(home: &Home) -> Option<Vec<String>> {
    if !home.is_cell() {
        return None;
    }
    Some(home.brokers().iter().map(ToString::to_string).collect())
}
