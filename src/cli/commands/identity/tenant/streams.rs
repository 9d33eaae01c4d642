//! Reads the home's streams, buckets and consumers for `glocal tenant`, and renders them as the tables of a tenant
//! file.

use std::fmt::Write as _;

use glocal_client::{BucketKind, ConsumerConfig, StreamConfig};
use glocal_core::mqtt::RETAINED_STREAM;
use glocal_fabric::words::quoted;
use glocal_tenant::bucket_settings::BucketSettings;
use glocal_tenant::declared::{Declared, is_bucket_stream};
use glocal_tenant::site_mark;
use glocal_tenant::steps::{HomeState, lines, reads_all};
use glocal_tenant::stream_settings::{ConsumerSettings, StreamSettings, filters_overlap, own_subjects};
use glocal_tenant::table::{Keys, Settings};
use serde_json::Value;

use crate::shared::streams::bucket::Buckets;
use crate::shared::streams::home::{self, Home};
use crate::shared::terminal::output::complain;

/// Reads the home's streams, buckets and consumers. With `declared`, reads only the consumers that the file needs.
pub(super) async fn read(home: &Home, declared: Option<&Declared>) -> anyhow::Result<HomeState> {
    let usage = home.ask("usage", "USAGE", Value::Null).await?;
    home::refuse_old_store(home).await?;
    let mut held = HomeState { usage, ..HomeState::default() };

    for info in home.with_retry("streams", || home.streams.list_streams()).await? {
        let name = info.config.name.clone();
        let is_needed = declared.is_none_or(|file| file.consumers.iter().any(|entry| entry.settings.stream == name));
        let is_declared = declared.is_some_and(|file| file.streams.iter().any(|entry| entry.name == name));
        if info.state.consumer_count > 0 && (is_needed || is_declared) {
            let consumers = home.with_retry(&name, || home.streams.list_consumers(&name)).await;
            // Other consumers only improve a warning, so a client without the permission to list them can continue.
            let consumers = if is_needed { consumers? } else { consumers.unwrap_or_default() };
            held.consumers
                .extend(consumers.into_iter().map(|consumer| ((name.clone(), consumer.name), consumer.config)));
        }
        held.streams.insert(name, info.config);
    }
    for kind in [BucketKind::KeyValue, BucketKind::Objects] {
        let buckets =
            home.streams.buckets(kind).await.map_err(|error| Buckets { home, kind }.advised("buckets", error))?;
        held.buckets.extend(buckets.into_iter().map(|info| (info.stream.clone(), info)));
    }
    Ok(held)
}

/// Returns the TOML tables for everything at the home that a tenant file can declare.
pub(super) fn render(held: &HomeState) -> String {
    let mut text = String::new();
    let mut push = |kind: &str, names: &[(&str, &str)], keys: &Keys| {
        let names = names.iter().map(|(key, name)| format!("{key} = {}", quoted(name)));
        // Writing to a string never fails.
        let _ = writeln!(text, "\n[[{kind}]]\n{}", names.chain(lines(keys)).collect::<Vec<_>>().join("\n"));
    };
    for (name, config) in held.streams.iter().filter(|(name, _)| *name != RETAINED_STREAM) {
        let kind = if name.starts_with("KV_") { BucketKind::KeyValue } else { BucketKind::Objects };
        match held.buckets.get(name) {
            Some(bucket) if bucket.origin.is_none() => {
                let settings = BucketSettings {
                    kind,
                    config: bucket.config.clone(),
                    at_sites: Some(site_mark::is_marked(config)),
                };
                push("bucket", &[("name", &bucket.name)], &BucketSettings::keys(&settings));
            }
            _ if is_bucket_stream(name) => {
                complain("note", &format!("{name} is left out, because the file has no table for it"));
            }
            _ => push("stream", &[("name", name)], &StreamSettings::keys(config)),
        }
    }
    for ((stream, name), config) in held.consumers.iter().filter(|(_, config)| is_worker_consumer(config)) {
        let mut keys = ConsumerSettings::keys(config);
        if held.streams.get(stream).is_some_and(|stream| has_obsolete_filters(config, stream)) {
            keys.retain(|(key, _)| *key != "subjects");
        }
        push("consumer", &[("stream", stream), ("name", name)], &keys);
    }
    text
}

/// Returns true for a consumer whose filters cover all subjects of its stream, plus subjects that the stream no longer
/// has. Applying such a list to a new tenant would be refused.
fn has_obsolete_filters(consumer: &ConsumerConfig, stream: &StreamConfig) -> bool {
    let is_former = |filter| !stream.subjects.iter().any(|subject| filters_overlap(subject, filter));
    let is_plain = stream.mirror.is_none() && site_mark::own_sources(stream).next().is_none();
    is_plain && consumer.filters().any(is_former) && reads_all(consumer, own_subjects(stream).map(String::as_str))
}

/// Returns true for a durable pull consumer for workers. Returns false for a consumer that a reader, a replication or a
/// forward has created for itself.
fn is_worker_consumer(config: &ConsumerConfig) -> bool {
    let is_pushed = serde_json::json!(config).get("deliver_subject").is_some();
    let has_owner = ["glocal.copy", "forward_root"].iter().any(|key| config.metadata.contains_key(*key));
    !config.durable_name.is_empty() && !is_pushed && !has_owner
}
