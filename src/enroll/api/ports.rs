//! Serializes and deserializes the listening ports of a broker as fields of a JSON object.

use std::collections::BTreeMap;

use glocal_core::listener::{Listener, Ports};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serializer};
use serde_json::Value;

/// Listeners whose field is `null` when they are disabled, as in the first version of the route. Other disabled
/// listeners have no field.
const NULL_IF_CLOSED: [Listener; 2] = [Listener::Nats, Listener::NatsWs];

pub(super) fn serialize<S: Serializer>(ports: &Ports, serializer: S) -> Result<S::Ok, S::Error> {
    let has_field = |listener: &Listener| ports.get(*listener).is_some() || NULL_IF_CLOSED.contains(listener);
    serializer
        .collect_map(Listener::of_broker().filter(has_field).map(|listener| (listener.key(), ports.get(listener))))
}

/// Ignores unknown fields. A missing field gets its default, because the controller's release may predate that
/// listener.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Ports, D::Error> {
    let fields = BTreeMap::<String, Value>::deserialize(deserializer)?;
    let mut given = BTreeMap::new();
    for listener in Listener::of_broker() {
        let key = listener.key();
        let port = Option::<u16>::deserialize(fields.get(key).unwrap_or(&Value::Null));
        given.insert(listener, port.map_err(|error| D::Error::custom(format_args!("{key}: {error}")))?);
    }
    Ok(Ports::from_fn(|listener| given.remove(&listener).flatten()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::NodeSettings;

    /// Settings as a controller writes them. The tag of an answer is a hash of its text.
    const RELEASED: &str = r#"{"role":"region","operator":"o","listen":"::","broker_port":1,"quic_port":2,"bridge_port":3,"nats_port":null,"nats_ws_port":null,"ops_listen":"off"}"#;

    fn rewritten(text: &str) -> serde_json::Result<String> {
        serde_json::to_string(&serde_json::from_str::<NodeSettings>(text)?)
    }

    #[test]
    fn ports_keep_their_released_fields_byte_for_byte() {
        let all = RELEASED.replace(r#"null,"nats_ws_port":null"#, r#"4,"nats_ws_port":0,"http_port":6"#);
        for text in [RELEASED, &all] {
            assert_eq!(rewritten(text).unwrap(), text);
        }
        let controller = NodeSettings { ports: Ports::from_fn(|_| Some(7)), ..serde_json::from_str(RELEASED).unwrap() };
        assert!(!serde_json::to_string(&controller).unwrap().contains("enroll_port"));
    }

    #[test]
    fn unknown_ports_are_ignored_and_wrong_ones_named() {
        let later = RELEASED.replace('}', r#","later_port":8,"later":{"a":[1]},"enroll_port":9}"#);
        assert_eq!(serde_json::from_str::<NodeSettings>(&later).unwrap(), serde_json::from_str(RELEASED).unwrap());
        for wrong in ["65536", "-1", r#""2""#] {
            let error = rewritten(&RELEASED.replace(":2,", &format!(":{wrong},"))).unwrap_err();
            assert!(error.to_string().starts_with("quic_port: "), "{error}");
        }
    }
}
