//! Requests to the JetStream API of the NATS server, and their answers.

use std::fmt;

use glocal_client::ErrorKind;
use glocal_core::text::printable;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::MigrateError;
use crate::server::{Delivery, Link, Server};

/// Information about a stream.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Stream {
    pub(crate) config: Map<String, Value>,
    /// Time of its creation, which tells it from an earlier stream with its name.
    pub(crate) created: String,
    pub(crate) state: State,
}

impl Stream {
    pub(crate) fn name(&self) -> &str {
        text(&self.config, "name")
    }

    /// Returns true if a consumer deletes no messages, and keeps none from deletion.
    pub(crate) fn is_log(&self) -> bool {
        text(&self.config, "retention") == "limits"
    }

    pub(crate) fn has(&self, setting: &str) -> bool {
        self.config.get(setting).is_some_and(|value| *value != false && *value != 0)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct State {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) first_seq: u64,
    pub(crate) last_seq: u64,
    pub(crate) last_ts: String,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} messages from {} to {}", self.messages, self.first_seq, self.last_seq)
    }
}

/// Information about a consumer.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Consumer {
    pub(crate) name: String,
    pub(crate) config: Map<String, Value>,
    created: String,
    delivered: Place,
    ack_floor: Place,
    pub(crate) num_ack_pending: u64,
    pub(crate) num_pending: u64,
    #[serde(default)]
    num_waiting: u64,
    #[serde(default)]
    push_bound: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Place {
    consumer_seq: u64,
    stream_seq: u64,
}

impl Consumer {
    /// Returns false for the readers that clients make again by themselves: watches, ordered consumers, and that of a migration.
    fn outlives_its_client(&self) -> bool {
        !text(&self.config, "durable_name").is_empty() || text(&self.config, "ack_policy") != "none"
    }

    /// Returns true if a worker waits for messages.
    pub(crate) const fn is_attended(&self) -> bool {
        self.num_waiting > 0 || self.push_bound
    }

    /// Returns all that changes when a worker gets or finishes a message.
    pub(crate) fn progress(&self) -> (&str, u64, Place) {
        (&self.name, self.delivered.consumer_seq, self.ack_floor)
    }

    /// Returns the sequence and the time before which the consumer needs no message. In doubt, messages are repeated.
    pub(crate) fn start(&self) -> (u64, Option<&str>) {
        if self.num_ack_pending == 0 {
            return (self.delivered.stream_seq.saturating_add(1), None);
        }
        // The floor may be 0 until the first message is acknowledged, wherever the consumer has begun.
        let first = self.config.get("opt_start_seq").and_then(Value::as_u64).unwrap_or(0);
        let since = match text(&self.config, "deliver_policy") {
            _ if self.ack_floor.stream_seq > 0 => None,
            "new" => Some(self.created.as_str()),
            "by_start_time" => Some(text(&self.config, "opt_start_time")),
            _ => None,
        };
        (self.ack_floor.stream_seq.saturating_add(1).max(first), since)
    }

    /// Returns the configuration with the name that the server may have invented.
    pub(crate) fn named_config(&self) -> Map<String, Value> {
        let mut config = self.config.clone();
        config.insert("name".to_owned(), self.name.clone().into());
        config
    }
}

fn text<'c>(config: &'c Map<String, Value>, key: &str) -> &'c str {
    config.get(key).and_then(Value::as_str).unwrap_or_default()
}

#[derive(Deserialize)]
struct Refusal {
    error: Option<Error>,
}

#[derive(Deserialize)]
struct Error {
    code: u16,
    #[serde(default)]
    err_code: u64,
    #[serde(default)]
    description: String,
}

/// Account on the server. It connects when it is needed.
pub(crate) struct Account {
    server: Server,
    link: Option<Link>,
}

impl Account {
    pub(crate) const fn new(server: Server) -> Self {
        Self { server, link: None }
    }

    /// Ends the connection, so that no answer to an abandoned request arrives later.
    pub(crate) fn disconnect(&mut self) {
        self.link = None;
    }

    pub(crate) async fn link(&mut self) -> Result<&mut Link, MigrateError> {
        let link = match self.link.take() {
            Some(link) => link,
            None => Box::pin(Link::open(&self.server)).await?,
        };
        Ok(self.link.insert(link))
    }

    /// Returns the subject of a request.
    pub(crate) fn subject(&self, request: &str) -> String {
        match &self.server.domain {
            Some(domain) => format!("$JS.{domain}.API.{request}"),
            None => format!("$JS.API.{request}"),
        }
    }

    pub(crate) async fn ask<T: DeserializeOwned>(&mut self, request: &str, body: &Value) -> Result<T, MigrateError> {
        let subject = self.subject(request);
        let link = self.link().await?;
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let number = link.ask(&subject, &body)?;
        loop {
            let delivery = link.next().await?;
            if link.request_of(&delivery) == Some(number) {
                return read_answer(request, &delivery);
            }
        }
    }

    pub(crate) async fn stream_names(&mut self) -> Result<Vec<String>, MigrateError> {
        self.list("STREAM.NAMES", "streams").await
    }

    pub(crate) async fn stream(&mut self, name: &str) -> Result<Stream, MigrateError> {
        self.ask(&format!("STREAM.INFO.{name}"), &Value::Null).await
    }

    /// Returns the consumers that move with a stream, by name.
    pub(crate) async fn consumers(&mut self, stream: &str) -> Result<Vec<Consumer>, MigrateError> {
        let mut consumers: Vec<Consumer> = self.list(&format!("CONSUMER.LIST.{stream}"), "consumers").await?;
        consumers.retain(Consumer::outlives_its_client);
        consumers.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(consumers)
    }

    async fn list<T: DeserializeOwned>(&mut self, request: &str, key: &str) -> Result<Vec<T>, MigrateError> {
        let mut items = Vec::new();
        loop {
            let mut answer: Map<String, Value> = self.ask(request, &json!({ "offset": items.len() })).await?;
            // A cluster lists the others if some have no leader.
            if answer.get("missing").and_then(Value::as_array).is_some_and(|missing| !missing.is_empty()) {
                return Err(MigrateError::Interrupted("has streams or consumers that are offline"));
            }
            let page: Option<Vec<T>> = serde_json::from_value(answer.remove(key).unwrap_or_default())
                .map_err(|_| MigrateError::Malformed("a list"))?;
            let page = page.unwrap_or_default();
            let is_empty = page.is_empty();
            items.extend(page);
            if is_empty || items.len() as u64 >= answer.get("total").and_then(Value::as_u64).unwrap_or(0) {
                return Ok(items);
            }
        }
    }
}

/// Returns the contents of an answer, or the error in it.
pub(crate) fn read_answer<T: DeserializeOwned>(request: &str, answer: &Delivery) -> Result<T, MigrateError> {
    if answer.status().is_some() {
        return Err(MigrateError::NoJetStream);
    }
    let malformed = |_| MigrateError::Malformed("an answer");
    let Refusal { error } = serde_json::from_slice(&answer.payload).map_err(malformed)?;
    let Some(Error { code, err_code, description }) = error else {
        return serde_json::from_slice(&answer.payload).map_err(malformed);
    };
    Err(MigrateError::Api {
        request: printable(request.as_bytes()),
        code,
        kind: ErrorKind::of(code, err_code),
        description: printable(description.as_bytes()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consumer_starts_at_its_first_unfinished_message() {
        let start = |config: Value, floor: u64, open: u64| {
            let consumer = json!({
                "name": "c", "config": config, "created": "then", "num_ack_pending": open, "num_pending": 0,
                "delivered": { "consumer_seq": 9, "stream_seq": 90 }, "ack_floor": { "consumer_seq": 0, "stream_seq": floor },
            });
            let consumer: Consumer = serde_json::from_value(consumer).unwrap();
            let (seq, time) = consumer.start();
            (seq, time.map(str::to_owned))
        };
        assert_eq!(start(json!({}), 0, 0), (91, None));
        assert_eq!(start(json!({ "deliver_policy": "new" }), 80, 2), (81, None));
        assert_eq!(start(json!({ "deliver_policy": "new" }), 0, 2), (1, Some("then".to_owned())));
        assert_eq!(start(json!({ "opt_start_seq": 70 }), 0, 2), (70, None));
    }
}
