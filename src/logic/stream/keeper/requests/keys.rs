//! Removes Glocal's own JSON keys from JetStream responses, for clients that refuse a key which nats-server does not
//! have.

use glocal_core::home::KEYS_HEADER;
use glocal_core::jetstream::ORDER_KEY;
use serde_json::Map;
use serde_json::{Value, json};

use crate::keeper::Operation;
use crate::keeper::publishing::headers::raw_value;

/// Keys that nats-server has in the information about a source or mirror.
const NATS_SOURCE_KEYS: [&str; 7] =
    ["name", "lag", "active", "external", "filter_subject", "subject_transforms", "error"];

/// Removes Glocal's own keys from the information about streams and consumers, if [`KEYS_HEADER`] requests this.
pub(in crate::keeper) fn strip_keys_if_requested(content: &mut Value, operation: &Operation) {
    if raw_value(&operation.headers, KEYS_HEADER) != Some(b"nats") {
        return;
    }
    remove_glocal_keys(content);
    for list in ["streams", "consumers"] {
        if let Some(Value::Array(items)) = content.get_mut(list) {
            items.iter_mut().for_each(remove_glocal_keys);
        }
    }
}

fn remove_glocal_keys(info: &mut Value) {
    let Some(info) = info.as_object_mut() else { return };
    info.remove("num_dead");
    if let Some(Value::Object(config)) = info.get_mut("config") {
        move_order_to_metadata(config);
    }
    if let Some(mirror) = info.get_mut("mirror") {
        retain_nats_keys(mirror);
    }
    if let Some(Value::Array(sources)) = info.get_mut("sources") {
        sources.iter_mut().for_each(retain_nats_keys);
    }
}

/// Moves the limit per subject into the metadata, so that it survives if the client sends the configuration back.
fn move_order_to_metadata(config: &mut Map<String, Value>) {
    if let Some(max) = config.remove("max_ack_pending_per_subject")
        && let Value::Object(metadata) = config.entry("metadata").or_insert(json!({}))
    {
        metadata.insert(ORDER_KEY.to_owned(), max.to_string().into());
    }
}

/// Removes Glocal's own keys from the information about a source or mirror.
fn retain_nats_keys(source: &mut Value) {
    if let Some(source) = source.as_object_mut() {
        source.retain(|key, _| NATS_SOURCE_KEYS.contains(&key.as_str()));
    }
}
