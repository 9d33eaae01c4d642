//! Recommends a quarantine for the streams that collect from confined sites.

use glocal_client::StreamConfig;
use glocal_core::access::bundle::{AgentRule, TenantPart};
use glocal_fabric::words::join_first_few;
use glocal_tenant::declared::Declared;
use glocal_tenant::steps::{HomeState, Steps};
use glocal_tenant::stream_settings::quarantine_bytes;
use serde_json::Value;

use crate::shared::terminal::output::{complain, escape};

/// Prints a note if a stream that collects from confined sites has no quarantine after the apply, unless the file
/// explicitly disables the quarantine.
pub(super) fn recommend(held: &HomeState, declared: &Declared, steps: &Steps, part: &TenantPart) {
    // The home reports confinement too, because the operator's plan can also confine the sites.
    let is_confined = held.usage.get("has_confined_sites") == Some(&Value::Bool(true));
    if !is_confined && !part.rules.iter().any(AgentRule::is_confinement_marker) {
        return;
    }
    let is_decided = |stream: &StreamConfig| {
        let entry = declared.streams.iter().find(|entry| entry.name == stream.name);
        quarantine_bytes(stream).is_some() || entry.is_some_and(|entry| entry.settings.quarantine_bytes.is_some())
    };
    let collects = |stream: &StreamConfig| stream.sources.iter().any(|source| source.site_name().is_some());
    let exposed = steps.streams.values().filter(|stream| collects(stream) && !is_decided(stream));
    let names = join_first_few(exposed.map(|stream| escape(stream.name.as_bytes())));
    if !names.is_empty() {
        let risk = format!("one message that a confined site may no longer write stops its replication into {names}");
        complain(
            "note",
            &format!("{risk}; to set such messages aside, add to the [[stream]]: quarantine = \"16 MiB\""),
        );
    }
}
