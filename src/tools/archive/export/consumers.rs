//! Exports the durable consumers of a stream, each with its position and its unfinished messages.

use std::io::Write as _;

use glocal_client::ErrorKind;
use glocal_core::mqtt::RETAINED_STREAM;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::error::{ArchiveError, Result};
use crate::layout::{Files, List};
use crate::records::{Consumer, ExactPosition, is_replication_consumer};
use crate::store::Store;

/// One page of the store's response about a consumer's position.
#[derive(Deserialize)]
struct Page {
    position: Value,
    /// Lower limit for the sequence of the consumer's next new message.
    next_new: u64,
    unfinished: Vec<Map<String, Value>>,
    /// Sequence at which the next page begins; `None` on the last page.
    next_seq: Option<u64>,
}

/// Returns the consumers for the stream's description, and writes their unfinished messages to a file.
pub(super) async fn export(
    store: &Store<'_>,
    files: &Files,
    stream: &str,
    left_behind: &mut Vec<String>,
) -> Result<Vec<Consumer>> {
    files.remove(List::Unfinished)?;
    let (mut consumers, mut lost, mut inexact) = (Vec::new(), Vec::new(), Vec::new());
    let all = store.with_retries(stream, || store.streams.list_consumers(stream)).await?;
    for info in all.iter().filter(|info| !info.json().get("config").is_some_and(is_replication_consumer)) {
        // An import gives retained messages new sequences, which would invalidate a consumer's position.
        let config = match info.json().get("config") {
            Some(config) if config.get("durable_name").is_some() && stream != RETAINED_STREAM => config,
            _ => {
                lost.push(info.name.as_str());
                continue;
            }
        };
        let place = export_place(store, files, stream, &info.name).await?;
        if place.is_none() {
            inexact.push(info.name.as_str());
        }
        // The acknowledgement floor is 0 until the first delivery, regardless of the consumer's start sequence.
        let passed =
            if info.delivered.consumer_seq == 0 { info.delivered.stream_seq } else { info.ack_floor.stream_seq };
        let next_seq = match &place {
            Some(place) => place.next_seq,
            None => passed + 1,
        };
        consumers.push(Consumer { config: config.clone(), next_seq, place });
    }

    if !lost.is_empty() {
        let kind = if stream == RETAINED_STREAM { "its consumers" } else { "the consumers that are not durable" };
        left_behind.push(format!("{kind}: {}", summarize_names(&lost)));
    }
    if !inexact.is_empty() {
        left_behind.push(format!(
            "the acknowledgements of {} behind their first open message; they need the right to ask for each consumer",
            summarize_names(&inexact)
        ));
    }
    Ok(consumers)
}

/// Writes a consumer's unfinished messages, and returns its position. Returns `None` if the store does not report it.
async fn export_place(store: &Store<'_>, files: &Files, stream: &str, name: &str) -> Result<Option<ExactPosition>> {
    let Some(mut page) = page_from(store, stream, name, 0).await? else { return Ok(None) };
    // A later page may reflect a later state. Messages after the first page's position are delivered in any case.
    let mut place = ExactPosition { next_seq: page.next_new, position: page.position.take(), unfinished: 0 };
    let last_scanned = place.position.get("looked").and_then(Value::as_u64).unwrap_or(0);
    let mut lines = String::new();
    loop {
        for mut open in page.unfinished {
            let Some(seq) = open.get("seq").and_then(Value::as_u64).filter(|seq| *seq <= last_scanned) else {
                continue;
            };
            if !open.contains_key("dead") {
                place.next_seq = place.next_seq.min(seq);
            }
            open.insert("consumer".to_owned(), name.into());
            lines += &format!("{}\n", Value::Object(open));
            place.unfinished += 1;
        }
        let Some(seq) = page.next_seq.filter(|seq| *seq <= last_scanned) else { break };
        let Some(next) = page_from(store, stream, name, seq).await? else { return Ok(None) };
        page = next;
    }

    if !lines.is_empty() {
        let mut list = files.append(List::Unfinished)?;
        let written = list.file.write_all(lines.as_bytes()).and_then(|()| list.file.sync_all());
        written.map_err(ArchiveError::writing(&list.path))?;
    }
    Ok(Some(place))
}

/// Requests the page that begins at `seq`. Returns `None` if the store refuses the request.
async fn page_from(store: &Store<'_>, stream: &str, name: &str, seq: u64) -> Result<Option<Page>> {
    let request = format!("CONSUMER.INFO.{stream}.{name}");
    match store.api_request(&format!("consumer {name}"), &request, json!({ "glocal_place_from": seq })).await {
        Ok(answer) => Ok(answer.get("glocal_place").and_then(|page| Page::deserialize(page).ok())),
        Err(ArchiveError::Store { source, .. }) if is_refusal(&source) => Ok(None),
        Err(error) => Err(error),
    }
}

fn is_refusal(error: &glocal_client::StreamError) -> bool {
    use glocal_client::{RequestError, StreamError};
    matches!(error, StreamError::Request(RequestError::Denied(_)))
        || matches!(error.kind(), Some(ErrorKind::NotPermitted | ErrorKind::ConsumerNotFound))
}

/// Lists the first few names, and counts the others.
fn summarize_names(names: &[&str]) -> String {
    const LISTED_NAMES_MAX: usize = 5;

    match names.split_at_checked(LISTED_NAMES_MAX) {
        Some((named, rest)) if !rest.is_empty() => format!("{} and {} more", named.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
