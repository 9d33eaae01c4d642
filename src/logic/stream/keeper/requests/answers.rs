//! Builds the JSON responses and status messages of the JetStream API, and rewrites the headers of stored messages for
//! delivery.

use bytes::Bytes;
use glocal_core::home::PATH_HEADER;
use glocal_core::jetstream::{ApiError, ErrorKind, StatusLine};
use glocal_core::limits::HEADERS_BYTES_MAX;
use glocal_core::mqtt::stored::Notice;
use glocal_core::name::RawName;
use glocal_core::origin::{self, ORIGIN_HEADER, Stamp};
use glocal_core::sender::{self, SENDER_HEADER};
use serde_json::{Value, json};

use crate::keeper::{Address, Answer, Keeper, Operation, Target};

/// Maximum size of the items on one page, in bytes, however large the tenant's payloads may be.
const PAGE_BYTES_MAX: usize = 256 * 1024;

/// Range of a list that a client has requested.
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) struct Page {
    /// Number of items in the whole list.
    pub(in crate::keeper) total: usize,
    pub(in crate::keeper) offset: usize,
    /// Maximum number of items on the page.
    pub(in crate::keeper) limit: usize,
}

impl Answer {
    pub(in crate::keeper) fn new(target: Target, payload: impl Into<Bytes>) -> Self {
        Self {
            target,
            reply: String::new(),
            headers: Bytes::new(),
            payload: payload.into(),
            is_delivery: false,
            awaits_interest: false,
        }
    }

    pub(in crate::keeper) fn notice(notice: Notice) -> Self {
        Self::new(Target::Broker(notice), Bytes::new())
    }

    /// Returns a response that is delivered under the requester's inbox subject.
    pub(in crate::keeper) fn plain(to: Address, payload: impl Into<Bytes>) -> Self {
        Self::new(Target::Requester { to, shown: None }, payload)
    }

    /// Returns the status message of a pull. Header lines may follow the status in `text`.
    pub(in crate::keeper) fn status(to: Address, text: &str) -> Self {
        Self { headers: format!("NATS/1.0 {text}\r\n\r\n").into(), is_delivery: true, ..Self::plain(to, Bytes::new()) }
    }

    /// Returns the status for a message to a consumer that does not exist.
    pub(in crate::keeper) fn no_responders(to: Address, subject: &str) -> Self {
        Self::status(to, &format!("503\r\nNats-Subject: {subject}")).unordered()
    }

    /// Marks a status that belongs to no pull, so that it need not keep its order among deliveries.
    pub(in crate::keeper) fn unordered(self) -> Self {
        Self { is_delivery: false, ..self }
    }

    /// Returns the response to a request: the object `content` plus a `type`, such as `stream_info_response` for
    /// `STREAM.INFO.S`.
    pub(in crate::keeper) fn typed(to: Address, request: &str, content: Value) -> Self {
        let tokens: Vec<&str> = request.splitn(4, '.').collect();
        let kind = match *tokens {
            ["STREAM", "MSG", action, ..] => format!("stream_msg_{action}"),
            ["CONSUMER", "DURABLE", ..] => "consumer_create".to_owned(),
            [object, action, ..] => format!("{object}_{action}"),
            _ => format!("account_{request}"),
        };
        let kind = format!("io.nats.jetstream.api.v1.{}_response", kind.to_lowercase());
        Self::plain(to, merged(content, json!({ "type": kind })).to_string())
    }
}

impl Operation {
    /// Returns true for a publish or an acknowledgement. Lost requests, pulls and flow control messages are not
    /// counted, because their senders retry them.
    pub(crate) fn is_counted_if_lost(&self) -> bool {
        self.is_message() || (self.mqtt.is_none() && !self.subject.starts_with("$JS.API.") && !self.is_flow())
    }

    /// Returns the error response, or `None` if the operation gets no response. The error for a publish names `stream`.
    pub(crate) fn refusal(&self, error: &ApiError, stream: &str) -> Option<Answer> {
        if !self.can_be_refused() {
            return None;
        }
        let to = self.reply.clone()?;
        let Some(request) = self.subject.strip_prefix("$JS.API.") else {
            return Some(Answer::plain(
                to,
                json!({ "error": error_json(error), "stream": stream, "seq": 0 }).to_string(),
            ));
        };
        if !request.starts_with("DIRECT.GET.") {
            return Some(Answer::typed(to, request, json!({ "error": error_json(error) })));
        }

        // Clients would interpret "not found" as a missing key rather than a missing bucket.
        if error.is(ErrorKind::StreamNotFound) {
            return Some(Answer::no_responders(to, &self.subject));
        }
        // Clients would mistake a JSON body for the stored message, so the error is sent as a status.
        let status = match error.code {
            400 if error.is(ErrorKind::BadRequest) || error.is(ErrorKind::InvalidJson) => "408 Bad Request",
            403 => StatusLine::PermissionDenied.line(),
            412 => StatusLine::ApiLevel.line(),
            429 => "429 Too Many Requests",
            404 => "404 Message Not Found",
            _ => &format!("500 {}", error.description),
        };
        Some(Answer::status(to, status).unordered())
    }
}

impl Keeper {
    /// Returns the error response to a refused operation, or `None` if the operation gets no response.
    pub(crate) fn refusal(&self, operation: &Operation, error: &ApiError) -> Option<Answer> {
        // Until the catalog is loaded, the stream is unknown. The publisher still gets the error.
        let can_find_stream = operation.is_publish() && self.is_open();
        if !can_find_stream {
            return operation.refusal(error, "");
        }

        let stream = match self.confirming_stream(&operation.subject) {
            Some(name) => name,
            None if operation.is_from_mqtt_session() => "",
            None => return None,
        };
        operation.refusal(error, stream)
    }

    /// Returns the name of the stream that stores a subject, if that stream acknowledges publishes.
    fn confirming_stream(&self, subject: &str) -> Option<&str> {
        let name = RawName::parse(subject.as_bytes()).ok()?;
        let stream = self.catalog.look_up(name).stream?;
        let config = &self.catalog.stream(stream).ok()?.row.config;
        if config.no_ack { None } else { Some(&config.name) }
    }

    /// Returns one page of a list. `items` begins at the offset. The page has fewer than `limit` items if they are
    /// large.
    pub(in crate::keeper) fn page(&self, key: &str, page: Page, items: impl Iterator<Item = Value>) -> Value {
        let Page { total, offset, limit } = page;
        let mut taken = Vec::new();
        let mut bytes = 0;
        for item in items.take(limit) {
            bytes += item.to_string().len() + 1;
            // The first item is always taken, so that a client makes progress.
            if bytes > self.page_bytes() && !taken.is_empty() {
                break;
            }
            taken.push(item);
        }

        // A client that adds the limit to its offset must not skip items.
        let has_more = offset.saturating_add(taken.len()) < total;
        let limit = if has_more { taken.len() } else { limit };
        json!({ "total": total, "offset": offset.min(total), "limit": limit, key: taken })
    }

    /// Returns the maximum size of the items on one page, in bytes.
    pub(in crate::keeper) fn page_bytes(&self) -> usize {
        (self.quota.payload_bytes as usize / 2).min(PAGE_BYTES_MAX)
    }
}

/// Returns the JSON form of an error in a response. Clients fail on any additional key.
pub(in crate::keeper) fn error_json(ApiError { code, err_code, description }: &ApiError) -> Value {
    json!({ "code": code, "err_code": err_code, "description": description })
}

/// Adds the keys of the object `more` to an object, except those with the value null.
pub(in crate::keeper) fn merged(mut object: Value, more: Value) -> Value {
    if let (Value::Object(object), Value::Object(more)) = (&mut object, more) {
        object.extend(more.into_iter().filter(|(_, value)| !value.is_null()));
    }
    object
}

/// Returns a header block that starts with the headers in `added`. An existing header is omitted if `added` has its
/// name, if its name starts with a prefix in `dropped`, or if the block would be too large.
pub(in crate::keeper) fn rewrite_headers(block: &[u8], added: &[(&str, &str)], dropped: &[&str]) -> Bytes {
    const FIRST_LINE: &[u8] = b"NATS/1.0\r\n";
    const BLOCK_END: &[u8] = b"\r\n";

    let mut out = FIRST_LINE.to_vec();
    for (name, value) in added {
        out.extend_from_slice(format!("{name}: {value}\r\n").as_bytes());
    }
    let added_end = out.len();

    // Copy the existing headers, which follow the block's first line.
    for line in block.split_inclusive(|byte| *byte == b'\n').skip(1) {
        let Some(name) = line.iter().position(|byte| *byte == b':').and_then(|end| line.get(..end)) else { continue };
        let is_replaced = added.iter().any(|(added_name, _)| name == added_name.as_bytes());
        if !line.ends_with(b"\n") || is_replaced {
            continue;
        }
        // Some clients join a line that begins with a space to the one before it.
        let extends_added =
            !added.is_empty() && out.len() == added_end && line.first().is_some_and(u8::is_ascii_whitespace);
        if !extends_added && !dropped.iter().any(|prefix| name.starts_with(prefix.as_bytes())) {
            out.extend_from_slice(line);
        }
    }

    if out.len() + BLOCK_END.len() > HEADERS_BYTES_MAX {
        out.truncate(added_end);
        // Keep the sender and the origin. Otherwise, a publisher could remove them by sending large headers.
        let sender = sender::read(block).map(|name| format!("{SENDER_HEADER}: {name}\r\n"));
        let origin = if dropped.contains(&ORIGIN_HEADER) { None } else { origin_lines(block) };
        for lines in sender.into_iter().chain(origin) {
            if out.len() + lines.len() + BLOCK_END.len() <= HEADERS_BYTES_MAX {
                out.extend_from_slice(lines.as_bytes());
            }
        }
    }

    if out == FIRST_LINE {
        return Bytes::new();
    }
    out.extend_from_slice(BLOCK_END);
    out.into()
}

/// Returns the header lines that identify a replicated message: its origin and its path.
fn origin_lines(block: &[u8]) -> Option<String> {
    let stamp = Stamp::from_block(block)?;
    let (_, path) = origin::glocal_headers(block).find(|(name, _)| *name == PATH_HEADER)?;
    Some(format!("{ORIGIN_HEADER}: {stamp}\r\n{PATH_HEADER}: {path}\r\n"))
}
