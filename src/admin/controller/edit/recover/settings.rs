//! Converts a tenant's *section* of the bundle back into the settings of a plan.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::access::bundle::{EdgeTerms, MqttTerms, Section, Site, StreamTerms};
use glocal_core::name::{Class, Label};
use glocal_core::quota::rate::RateLimits;
use toml_edit::{InlineTable, Table, Value, value};

use super::texts;
use crate::edit::{CaFile, home_value};

/// Values of one table of the plan, indexed by the name of their setting.
type Settings = BTreeMap<&'static str, Value>;

/// Returns the settings of a tenant's table, except those with their default value. `inherits_limits` is true if the
/// plan sets MQTT limits for all tenants.
pub(super) fn tenant_settings(section: &Section, inherits_limits: bool) -> Settings {
    // The tenant's table has no keys for the ignored fields. Extensions are read through their methods.
    let Section {
        tenant,
        nonce: _,
        issuers,
        edges: _,
        grants: _,
        weight,
        sessions_max,
        limits,
        terms,
        memory_bytes,
        revocations: _,
        rules: _,
        owner_only_replies,
        administrators,
        streams,
        sites: _,
        session_stores: _,
        extensions: _,
    } = section;
    let mut settings = Settings::new();
    if !tenant.is_shared() {
        settings.insert("regions", texts(regions_of(section)).into());
    }
    if let Some(file) = own_ca_file(section) {
        let has_region_cas = issuers.len() > own_keys(section);
        let cas = if has_region_cas { vec!["regions", &*file.path] } else { vec![&*file.path] };
        settings.insert("ca", texts(cas).into());
    }
    if !administrators.agents.is_empty() {
        settings.insert("administrators", texts(&administrators.agents).into());
    }
    if *owner_only_replies && administrators.revision == 0 {
        settings.insert("owner_only_replies", true.into());
    }
    if let Some(sealing) = section.sealing() {
        settings.insert("sealed_at", texts(sealing.members.iter().map(|member| &member.node)).into());
    }
    add_number(&mut settings, "weight", *weight, 1);
    add_number(&mut settings, "sessions_max", *sessions_max, 0);
    add_number(&mut settings, "memory_bytes", memory_bytes.unwrap_or(0), 0);
    add_limits(&mut settings, limits);
    add_terms(&mut settings, terms);

    let home = streams.as_ref().and_then(|terms| home_value(&terms.home).into_value().ok());
    settings.insert("home", home.unwrap_or_else(|| "off".into()));
    if let Some(terms) = streams {
        add_quotas(&mut settings, terms);
        let mqtt = mqtt_table(section, inherits_limits);
        if !mqtt.is_empty() {
            settings.insert("mqtt", mqtt.into());
        }
        if section.extension(glocal_core::access::bundle::CONFINED_SITES).is_some() {
            settings.insert("confine_sites", true.into());
        }
        // Compression is on by default unless the tenant is sealed, so only the other two cases need a setting.
        if section.compresses() == section.is_sealed() {
            settings.insert("compress", section.compresses().into());
        }
    }
    settings
}

pub(super) fn site_table(site: &Site) -> Table {
    let mut settings = Settings::new();
    add_quotas(&mut settings, &site.terms);
    let mut table = Table::from_iter([("name", value(site.name.as_str())), ("broker", home_value(&site.terms.home))]);
    table.extend(settings);
    table
}

pub(super) fn regions_of(section: &Section) -> BTreeSet<&Label> {
    section.issuers.iter().flat_map(|issuer| &issuer.regions).collect()
}

pub(super) fn own_ca_file(section: &Section) -> Option<CaFile> {
    let certificates = section.own_cas();
    if certificates.is_empty() { None } else { Some(CaFile::of(&certificates)) }
}

/// Returns the number of distinct keys among the tenant's own CAs.
fn own_keys(section: &Section) -> usize {
    glocal_fabric::own_ca::certificates(section).iter().map(|ca| ca.key_id).collect::<BTreeSet<_>>().len()
}

fn add_limits(settings: &mut Settings, limits: &RateLimits) {
    let none = RateLimits::NONE;
    add_number(settings, "messages_per_s", limits.messages_per_s.unwrap_or(0), 0);
    add_number(settings, "bytes_per_s", limits.bytes_per_s.unwrap_or(0), 0);
    add_number(settings, "burst_ms", limits.burst_ms, none.burst_ms);
    add_number(settings, "live_percent", limits.live_percent, none.live_percent);
    add_number(settings, "ctrl_percent", limits.ctrl_percent, none.ctrl_percent);
    add_number(settings, "session_messages_per_s", limits.session_messages_per_s.unwrap_or(0), 0);
    add_number(settings, "session_bytes_per_s", limits.session_bytes_per_s.unwrap_or(0), 0);
}

fn add_terms(settings: &mut Settings, terms: &EdgeTerms) {
    let classes = Class::ALL.map(Class::as_str);
    add_number(settings, "edge_bytes_per_s", terms.bytes_per_s.unwrap_or(0), 0);
    if terms.class_weights != EdgeTerms::DEFAULT.class_weights {
        let weights = classes.into_iter().zip(terms.class_weights.map(number));
        settings.insert("class_weights", weights.collect::<InlineTable>().into());
    }
    let caps = classes.into_iter().zip(terms.class_bytes_per_s).filter_map(|(class, cap)| Some((class, number(cap?))));
    let caps: InlineTable = caps.collect();
    if !caps.is_empty() {
        settings.insert("edge_class_bytes_per_s", caps.into());
    }
}

fn add_quotas(settings: &mut Settings, terms: &StreamTerms) {
    let default = StreamTerms::new(terms.home.clone());
    add_number(settings, "stream_bytes", terms.stream_bytes, default.stream_bytes);
    add_number(settings, "streams_max", terms.streams_max, default.streams_max);
    add_number(settings, "consumers_max", terms.consumers_max, default.consumers_max);
}

/// Returns a tenant's `mqtt` table. Default limits are written too if the tenant would otherwise inherit other ones.
fn mqtt_table(section: &Section, inherits_limits: bool) -> InlineTable {
    let (terms, default) = (section.mqtt(), MqttTerms::default());
    let limits: [(_, u64, u64); 6] = [
        ("session_expiry", terms.session_seconds.into(), default.session_seconds.into()),
        ("backlog_messages", terms.backlog_messages.into(), default.backlog_messages.into()),
        ("backlog_bytes", terms.backlog_bytes, default.backlog_bytes),
        ("queues_percent", terms.queues_percent.into(), default.queues_percent.into()),
        ("retained_percent", terms.retained_percent.into(), default.retained_percent.into()),
        ("retained_agent_percent", terms.retained_agent_percent.into(), default.retained_agent_percent.into()),
    ];
    let written = limits.into_iter().filter(|(_, found, default)| inherits_limits || found != default);
    written.map(|(key, found, _)| (key, number(found))).collect()
}

/// Adds a setting, unless it has its default value.
fn add_number<N: Into<u64> + PartialEq>(settings: &mut Settings, key: &'static str, found: N, default: N) {
    if found != default {
        settings.insert(key, number(found));
    }
}

fn number(found: impl Into<u64>) -> Value {
    i64::try_from(found.into()).unwrap_or(i64::MAX).into()
}
