//! Reads and changes the home's streams, buckets and consumers for `glocal tenant`.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use glocal_client::{BucketKind, ConsumerConfig};
use glocal_core::mqtt::RETAINED_STREAM;
use glocal_fabric::words::quoted;
use serde_json::Value;

use super::declared::Declared;
use super::keys::{self, Keys};
use super::steps::{Action, Held, Step};
use crate::bucket::Buckets;
use crate::output::complain;
use crate::stream::{Home, at_sites, grows_unseen};

/// Reads what the home has. With `declared`, it reads only the consumers that the file needs, and checks that the home can follow the file.
pub(super) async fn read(home: &Home, declared: Option<&Declared>) -> anyhow::Result<Held> {
    let usage = home.ask("usage", "USAGE", Value::Null).await?;
    let marks = declared.into_iter().flat_map(|declared| {
        let of_buckets = declared.buckets.iter().map(|entry| entry.settings.at_sites);
        declared.streams.iter().map(|entry| entry.settings.at_sites).chain(of_buckets)
    });
    if marks.flatten().any(|is_marked| is_marked) {
        at_sites::check_store(home, &usage)?;
    }
    let limit = |key: &str| usage.pointer(&format!("/limits/{key}")).and_then(Value::as_u64).unwrap_or(u64::MAX);
    let mut held = Held { quota_bytes: limit("bytes"), streams_max: limit("streams"), ..Held::default() };

    let streams = home.repeat("streams", || home.streams.list_streams()).await?;
    let wanted =
        declared.map(|declared| BTreeSet::from_iter(declared.consumers.iter().map(|entry| &entry.settings.stream)));
    for info in streams {
        let name = info.config.name.clone();
        if info.state.consumer_count > 0 && wanted.as_ref().is_none_or(|wanted| wanted.contains(&name)) {
            let consumers = home.repeat(&name, || home.streams.list_consumers(&name)).await?;
            held.consumers.extend(consumers.into_iter().map(|one| ((name.clone(), one.name), one.config)));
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

/// Sends the requests of one step.
pub(super) async fn take(home: &Home, step: &Step) -> anyhow::Result<()> {
    let streams = &home.streams;
    match &step.action {
        Action::Stream(config) => {
            let answer =
                if step.exists { streams.update_stream(config).await } else { streams.create_stream(config).await };
            let info = answer.map_err(|error| home.advised(&format!("stream {}", config.name), error))?;
            if step.exists
                && info.state.consumer_count > 0
                && step.lines.iter().any(|line| line.contains(": subjects: "))
            {
                complain("note", &format!("the consumers of {} keep their own subjects", config.name));
            }
            if grows_unseen(config) {
                let risk = "has no limit, and at the tenant's quota all streams and buckets refuse messages";
                complain("warning", &format!("stream {} {risk}; set max_bytes", config.name));
            }
        }
        Action::Bucket { kind, name, config, mark } => {
            let answer = if step.exists {
                streams.update_bucket(*kind, name, config).await
            } else {
                streams.create_bucket(*kind, name, config).await
            };
            let info = answer.map_err(|error| Buckets { home, kind: *kind }.advised(name, error))?;
            if let Some(is_marked) = mark {
                at_sites::mark_stream(home, &info.stream, *is_marked).await?;
            }
        }
        Action::Consumer { stream, config } => {
            let answer = if step.exists {
                streams.update_consumer(stream, config).await
            } else {
                streams.create_consumer(stream, config).await
            };
            answer.map_err(|error| home.advised(&format!("consumer {stream}/{}", config.name), error))?;
        }
    }
    Ok(())
}

/// Returns the tables for all that the home has and a file can declare.
pub(super) fn render(held: &Held) -> String {
    let mut text = String::new();
    let mut push = |kind: &str, names: &[(&str, &str)], keys: &Keys| {
        let names = names.iter().map(|(key, name)| format!("{key} = {}", quoted(name)));
        // Writing to a string never fails.
        let _ = writeln!(text, "\n[[{kind}]]\n{}", names.chain(keys::lines(keys)).collect::<Vec<_>>().join("\n"));
    };
    for (name, config) in held.streams.iter().filter(|(name, _)| *name != RETAINED_STREAM) {
        let kind = if name.starts_with("KV_") { BucketKind::KeyValue } else { BucketKind::Objects };
        match held.buckets.get(name) {
            Some(bucket) if bucket.origin.is_none() => {
                push(
                    "bucket",
                    &[("name", &bucket.name)],
                    &keys::of_bucket(kind, &bucket.config, at_sites::is_marked(config)),
                );
            }
            _ if name.starts_with("KV_") || name.starts_with("OBJ_") => {
                complain("note", &format!("{name} is left out, because the file has no table for it"));
            }
            _ => push("stream", &[("name", name)], &keys::of_stream(config)),
        }
    }
    for ((stream, name), config) in held.consumers.iter().filter(|(_, config)| is_of_workers(config)) {
        push("consumer", &[("stream", stream), ("name", name)], &keys::of_consumer(config));
    }
    text
}

/// Returns false for a consumer that a program makes for itself: a reader, a copy or a forward.
fn is_of_workers(config: &ConsumerConfig) -> bool {
    let is_pushed = serde_json::json!(config).get("deliver_subject").is_some();
    let has_owner = ["glocal.copy", "forward_root"].iter().any(|key| config.metadata.contains_key(*key));
    !config.durable_name.is_empty() && !is_pushed && !has_owner
}
