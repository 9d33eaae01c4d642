//! Sends requests to the JetStream API of the NATS server that is being migrated, and parses the responses.

use std::collections::BTreeMap;

use glocal_client::ErrorKind;
use glocal_core::limits::MIGRATION_READ_BYTES;
use glocal_core::text::printable;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use crate::MigrateError;
use crate::info::{Consumer, Purpose, Stream};
use crate::limits::{MIGRATION_INFO_BYTES_MAX, MIGRATION_INFOS_IN_FLIGHT_MAX};
use crate::server::{Delivery, Server, ServerConnection};

/// Maximum number of streams of an account, and of consumers of a stream: far more than a nats-server serves well.
const MIGRATION_LIST_ITEMS_MAX: usize = 100_000;
/// Maximum size of all pages of a list of names, in bytes: 160 for each name.
const MIGRATION_NAMES_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum size of the information about all consumers of a stream, in bytes. A typical consumer takes 640.
const MIGRATION_CONSUMERS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Lower limit for the size of one read, in bytes. [`Account::reduce_read_size`] reduces the size down to this limit.
const MIGRATION_READ_BYTES_MIN: u64 = 64 * 1024;
/// Divisor by which the size of a read shrinks after a lost connection.
const READ_SHRINK_DIVISOR: u64 = 4;

/// The part of any API response that reports an error.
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

/// One page of a list of streams or consumers.
#[derive(Deserialize)]
struct Page<T> {
    #[serde(alias = "streams", alias = "consumers")]
    items: Option<Vec<T>>,
    #[serde(default)]
    total: u64,
    missing: Option<Vec<IgnoredAny>>,
}

/// Client for one account on the server. It connects on first use.
pub(crate) struct Account {
    server: Server,
    link: Option<ServerConnection>,
    /// Total size of the messages to request at once, in bytes.
    read_bytes: u64,
}

impl Account {
    pub(crate) const fn new(server: Server) -> Self {
        Self { server, link: None, read_bytes: MIGRATION_READ_BYTES }
    }

    pub(crate) const fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    /// Reduces the size of later reads. A server closes a connection whose backlog exceeds its `max_pending`, and does
    /// not announce that limit.
    pub(crate) fn reduce_read_size(&mut self) {
        self.read_bytes = (self.read_bytes / READ_SHRINK_DIVISOR).max(MIGRATION_READ_BYTES_MIN);
    }

    /// Returns the maximum message size that the operator has stated, in bytes.
    pub(crate) const fn message_bytes_max(&self) -> Option<u64> {
        self.server.message_bytes_max
    }

    /// Closes the connection, so that no response to an abandoned request arrives later.
    pub(crate) fn disconnect(&mut self) {
        self.link = None;
    }

    /// Returns the connection, and opens it if there is none.
    pub(crate) async fn link(&mut self) -> Result<&mut ServerConnection, MigrateError> {
        let link = match self.link.take() {
            Some(link) => link,
            None => Box::pin(ServerConnection::open(&self.server)).await?,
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

    /// Sends one API request, and parses its response.
    pub(crate) async fn request<T: DeserializeOwned>(
        &mut self,
        request: &str,
        body: &Value,
    ) -> Result<T, MigrateError> {
        let answer = self.exchange(request, body).await?;
        check_size("an answer", answer.payload.len(), MIGRATION_INFO_BYTES_MAX)?;
        parse_response(request, &answer)
    }

    /// Sends all requests at once, and returns their responses in the same order.
    pub(crate) async fn request_all(&mut self, requests: &[(String, Value)]) -> Result<Vec<Delivery>, MigrateError> {
        let mut open = Vec::new();
        for (request, body) in requests {
            let subject = self.subject(request);
            let body = if body.is_null() { String::new() } else { body.to_string() };
            open.push(Some(self.link().await?.queue_request(&subject, &body)?));
        }
        let link = self.link().await?;
        let mut answers = BTreeMap::new();
        while !open.is_empty() {
            let (number, answer) = link.next(|number| open.contains(&number)).await?;
            open.retain(|other| *other != number);
            answers.insert(number, answer);
        }
        Ok(answers.into_values().collect())
    }

    pub(crate) async fn stream_names(&mut self) -> Result<Vec<String>, MigrateError> {
        self.list("STREAM.NAMES", MIGRATION_NAMES_BYTES_MAX).await
    }

    pub(crate) async fn stream(&mut self, name: &str) -> Result<Stream, MigrateError> {
        let stream: Stream = self.request(&format!("STREAM.INFO.{name}"), &Value::Null).await?;
        Ok(stream.with_link_limit(&self.link().await?.greeting))
    }

    /// Returns the consumers that are migrated with a stream, sorted by name.
    pub(crate) async fn consumers(&mut self, stream: &Stream) -> Result<Vec<Consumer>, MigrateError> {
        let mut consumers = self.all_consumers(stream).await?;
        consumers.retain(|consumer| consumer.purpose() == Purpose::Workers);
        Ok(consumers)
    }

    /// Returns all consumers of a stream, sorted by name.
    pub(crate) async fn all_consumers(&mut self, stream: &Stream) -> Result<Vec<Consumer>, MigrateError> {
        let mut consumers: Vec<Consumer> = match stream.link_bytes_max {
            None => self.list(&format!("CONSUMER.LIST.{}", stream.name()), MIGRATION_CONSUMERS_BYTES_MAX).await?,
            // A page of `CONSUMER.LIST` has up to 256 consumers, whatever their size, so it may be too large for the
            // link.
            Some(_) => self.consumers_one_by_one(stream.name()).await?,
        };
        consumers.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(consumers)
    }

    async fn consumers_one_by_one(&mut self, stream: &str) -> Result<Vec<Consumer>, MigrateError> {
        let names: Vec<String> = self.list(&format!("CONSUMER.NAMES.{stream}"), MIGRATION_NAMES_BYTES_MAX).await?;
        let mut consumers = Vec::new();
        let mut bytes = 0;
        for names in names.chunks(MIGRATION_INFOS_IN_FLIGHT_MAX) {
            let requests: Vec<_> =
                names.iter().map(|name| (format!("CONSUMER.INFO.{stream}.{name}"), Value::Null)).collect();
            for ((request, _), answer) in requests.iter().zip(self.request_all(&requests).await?) {
                bytes += answer.payload.len();
                check_size("a list", bytes, MIGRATION_CONSUMERS_BYTES_MAX)?;
                match parse_response(request, &answer) {
                    Ok(consumer) => consumers.push(consumer),
                    Err(MigrateError::Api { kind: Some(ErrorKind::ConsumerNotFound), .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(consumers)
    }

    /// Requests all pages of a list. Fails if the list exceeds `bytes_max`, or has too many entries.
    async fn list<T: DeserializeOwned>(&mut self, request: &str, bytes_max: usize) -> Result<Vec<T>, MigrateError> {
        let mut items = Vec::new();
        let mut bytes = 0;
        loop {
            let answer = self.exchange(request, &json!({ "offset": items.len() })).await?;
            bytes += answer.payload.len();
            check_size("a list", bytes, bytes_max)?;
            let Page { items: page, total, missing } = parse_response::<Page<T>>(request, &answer)?;
            // A cluster omits the entries that have no leader, so the list would be incomplete.
            if missing.is_some_and(|missing| !missing.is_empty()) {
                return Err(MigrateError::Interrupted("has streams or consumers that are offline"));
            }
            let page = page.unwrap_or_default();
            let is_empty = page.is_empty();
            items.extend(page);
            if items.len() > MIGRATION_LIST_ITEMS_MAX {
                return Err(MigrateError::TooLong { what: "a list", limit: MIGRATION_LIST_ITEMS_MAX, unit: "entries" });
            }
            if is_empty || items.len() as u64 >= total {
                return Ok(items);
            }
        }
    }

    async fn exchange(&mut self, request: &str, body: &Value) -> Result<Delivery, MigrateError> {
        let mut answers = self.request_all(&[(request.to_owned(), body.clone())]).await?;
        answers.pop().ok_or(MigrateError::Malformed("an answer"))
    }
}

const fn check_size(what: &'static str, bytes: usize, limit: usize) -> Result<(), MigrateError> {
    if bytes > limit { Err(MigrateError::TooLong { what, limit, unit: "bytes" }) } else { Ok(()) }
}

/// Parses an API response, or returns the error that it contains.
pub(crate) fn parse_response<T: DeserializeOwned>(request: &str, answer: &Delivery) -> Result<T, MigrateError> {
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
mod tests;
