//! Removes Glocal's own JSON keys from JetStream responses, for clients that refuse a key which nats-server does not
//! have.

use glocal_core::home::KEYS_HEADER;
use glocal_core::jetstream::ORDER_KEY;
use serde_json::{Value, json};

use crate::keeper::Operation;
use crate::keeper::publishing::headers::raw_value;

/// Keys that nats-server has in the information about a source or mirror.
const KEYS_OF_COPY: [&str; 7] = ["name", "lag", "active", "external", "filter_subject", "subject_transforms", "error"];

/// Removes Glocal's own keys from the information about streams and consumers, if [`KEYS_HEADER`] requests this.
pub(in crate::keeper) fn fit_keys(content: &mut Value, operation: &Operation) {
    if raw_value(&operation.headers, KEYS_HEADER) != Some(b"nats") {
        return;
    }
    remove_added(content);
    for list in ["streams", "consumers"] {
        if let Some(Value::Array(items)) = content.get_mut(list) {
            items.iter_mut().for_each(remove_added);
        }
    }
}

fn remove_added(info: &mut Value) {
    let Some(info) = info.as_object_mut() else { return };
    info.remove("num_dead");
    for (key, value) in info {
        let copies = match (key.as_str(), value) {
            ("mirror", mirror) => std::slice::from_mut(mirror),
            ("sources", Value::Array(sources)) => sources.as_mut_slice(),
            ("config", Value::Object(config)) => {
                // Move the setting into the metadata, so that it survives if the client sends the configuration back.
                if let Some(max) = config.remove("max_ack_pending_per_subject")
                    && let Value::Object(metadata) = config.entry("metadata").or_insert(json!({}))
                {
                    metadata.insert(ORDER_KEY.to_owned(), max.to_string().into());
                }
                continue;
            }
            _ => continue,
        };
        for copy in copies.iter_mut().filter_map(Value::as_object_mut) {
            copy.retain(|key, _| KEYS_OF_COPY.contains(&key.as_str()));
        }
    }
}
