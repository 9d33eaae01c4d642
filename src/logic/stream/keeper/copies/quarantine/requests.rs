//! Serves `$JS.API.STREAM.QUARANTINE.<LIST, RELEASE or DISCARD>.<stream>`.
//!
//! All three requests scan the quarantines of a stream, one message in each step. A request handles one page, so that
//! no client times out, and returns a cursor for the next page. The cursor also fixes the end of the scan, so the scan
//! terminates even if a site keeps sending.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use glocal_core::jetstream::ApiError;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::clock::format_rfc3339;
use crate::config::read_json;
use crate::keeper::copies::host::Copies;
use crate::keeper::publishing::messages::READ_AHEAD;
use crate::keeper::reading::search::{check_filters, optional_filter};
use crate::keeper::requests::answers::merged;
use crate::keeper::state::catalog::matches;
use crate::keeper::{Operation, Permissions, Progress, RemovalKind, StepError, StreamId, done};
use crate::rows::Entry;

/// Maximum number of messages that one request examines.
const PAGE_MESSAGES_MAX: usize = 256;
/// Size at which a page of a list ends, in bytes. A page of this size crosses a slow link in a few seconds.
const LIST_BYTES_MAX: usize = 32 * 1024;
/// Time after which a release that waits for the tenant's rate ends its page, in nanoseconds.
const PAGE_NS_MAX: u64 = 1_000_000_000;

/// Effect of a request on the selected messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::keeper) enum Action {
    List,
    Release,
    Discard,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Request {
    /// Selects the messages of one site.
    site: Option<String>,
    /// Selects messages by their subject at the site.
    filter: String,
    cursor: Option<Cursor>,
}

/// Position of a scan. It is opaque to clients, and a client that modifies it can only skip messages.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
struct Cursor {
    /// Number of the current quarantine.
    number: u32,
    /// Highest stream number that existed when the scan began.
    last_number: u32,
    /// Next sequence.
    seq: u64,
    /// Last sequence of the current quarantine when the scan reached it.
    last_seq: u64,
}

/// Progress of one request.
#[derive(Debug, Default)]
pub(in crate::keeper) struct QuarantineScan {
    cursor: Cursor,
    began_ns: u64,
    visited: usize,
    listed: Vec<Value>,
    listed_bytes: usize,
    /// Number of released or discarded messages.
    removed: u64,
    /// Number of messages that a release has left in place, by reason.
    kept: BTreeMap<String, u64>,
}

impl Copies<'_> {
    /// Makes one step of a request about the quarantine of the stream `name`.
    pub(in crate::keeper) fn serve_quarantine(
        &mut self,
        action: Action,
        name: &str,
        operation: &Operation,
    ) -> Result<Progress<Value>, StepError> {
        let request: Request = read_json(&operation.payload)?;
        let permissions = &*operation.permissions;
        let stream = self.catalog().stream_id(name)?;
        let filters = optional_filter(&request.filter)?;
        check_filters(permissions, &filters)?;
        if self.job().find_state::<Box<QuarantineScan>>().is_none() {
            self.begin_scan(stream, &request)?;
        }

        let next = done!(self.next_quarantined(stream, request.site.as_deref())?);
        let has_more = next.is_some();
        let (quarantine, entry) = match next {
            Some(next) if !self.is_page_full() => next,
            _ => return Ok(Progress::Done(self.end_scan(action, name, request.filter, has_more, permissions))),
        };
        if matches(&filters, &entry.subject) {
            done!(self.handle_quarantined(action, quarantine, entry.seq, permissions)?);
        }
        let scan = self.scan();
        scan.cursor.seq = entry.seq + 1;
        scan.visited += 1;
        Ok(Progress::More)
    }

    fn begin_scan(&mut self, stream: StreamId, request: &Request) -> Result<(), ApiError> {
        // A misspelt site must not look like an empty quarantine. A removed site can still have messages.
        if let Some(site) = request.site.as_deref()
            && !self.sites().has(site)
            && self.catalog().quarantines_of(stream).all(|(_, held, _)| held.site != site)
        {
            return Err(ApiError::unknown_site(site));
        }
        let first = Cursor { last_number: self.catalog().tenant.number, ..Cursor::default() };
        let scan = QuarantineScan {
            cursor: request.cursor.unwrap_or(first),
            began_ns: self.clock().ns,
            ..QuarantineScan::default()
        };
        let job = self.job();
        job.put_state(Box::new(scan));
        job.may_step_aside = true;
        Ok(())
    }

    /// Returns the message at the cursor with its quarantine, or `None` at the end of the scan.
    fn next_quarantined(
        &mut self,
        stream: StreamId,
        site: Option<&str>,
    ) -> Result<Progress<Option<(StreamId, Entry)>>, StepError> {
        let cursor = self.scan().cursor;
        self.visit(self.catalog().quarantined.len());
        let mut next = None;
        for (id, held, state) in self.catalog().quarantines_of(stream) {
            if !(cursor.number..=cursor.last_number).contains(&id.0) || site.is_some_and(|site| site != held.site) {
                continue;
            }
            if id.0 > cursor.number {
                next = Some(Cursor { number: id.0, seq: state.first, last_seq: state.last, ..cursor });
                break;
            }
            let entries = self.entries(id, cursor.seq.min(state.last + 1))?;
            if let Some(entry) = entries.first()
                && entry.seq <= cursor.last_seq
            {
                return Ok(Progress::Done(Some((id, entry.clone()))));
            }
        }
        let Some(next) = next else { return Ok(Progress::Done(None)) };
        self.scan().cursor = next;
        Ok(Progress::More)
    }

    fn is_page_full(&mut self) -> bool {
        let now_ns = self.clock().ns;
        // One more message may follow, and base64 makes it larger, so the list stops well below the size of a response.
        const RESPONSE_DIVISOR: usize = 4;
        let bytes_max = LIST_BYTES_MAX.min(self.page_bytes() / RESPONSE_DIVISOR);
        let scan = self.scan();
        let is_late = scan.visited > 0 && now_ns.saturating_sub(scan.began_ns) > PAGE_NS_MAX;
        is_late || scan.visited >= PAGE_MESSAGES_MAX || scan.listed_bytes > bytes_max
    }

    fn handle_quarantined(
        &mut self,
        action: Action,
        quarantine: StreamId,
        seq: u64,
        permissions: &dyn Permissions,
    ) -> Result<Progress, StepError> {
        match action {
            Action::List => self.list_quarantined(quarantine, seq, permissions)?,
            Action::Release => match self.release(quarantine, seq, permissions) {
                Ok(Progress::Done(())) => self.scan().removed += 1,
                Err(StepError::Refused(error)) => *self.scan().kept.entry(error.description).or_default() += 1,
                unfinished => return unfinished,
            },
            Action::Discard => {
                self.remove(quarantine, seq)?;
                self.scan().removed += 1;
            }
        }
        if self.state(quarantine)?.messages == 0 {
            self.discard_stream(quarantine)?;
        }
        Ok(Progress::Done(()))
    }

    /// Adds a message to the page. A damaged or unreadable message is listed with a reason, so that it does not hide
    /// the later messages.
    fn list_quarantined(
        &mut self,
        quarantine: StreamId,
        seq: u64,
        permissions: &dyn Permissions,
    ) -> Result<(), StepError> {
        let contents = match self.describe_quarantined(quarantine, seq, permissions) {
            Err(StepError::Refused(error)) => json!({ "reason": format!("not shown: {}", error.description) }),
            result => result?,
        };
        let site = self.catalog().stream(quarantine)?.row.quarantine.as_ref().map(|held| &held.site);
        let item = merged(json!({ "site": site }), contents);
        let scan = self.scan();
        scan.listed_bytes += item.to_string().len();
        scan.listed.push(item);
        Ok(())
    }

    fn describe_quarantined(
        &mut self,
        from: StreamId,
        seq: u64,
        permissions: &dyn Permissions,
    ) -> Result<Value, StepError> {
        let message = self.message(from, seq, READ_AHEAD)?;
        let reason = self.view().destination(from, &message).err().map(|error| error.description);
        let mut message = self.release_to_request(message, permissions)?;
        let payload_bytes = message.payload.len();
        // In base64, a whole message of the largest size would not fit into the response.
        message.headers.truncate(self.page_bytes());
        message.payload.truncate(self.page_bytes() - message.headers.len());
        Ok(json!({
            "subject": &*message.subject,
            "time": format_rfc3339(message.ns),
            "hdrs": STANDARD.encode(&message.headers),
            "data": STANDARD.encode(&message.payload),
            "payload_bytes": payload_bytes,
            "reason": reason,
        }))
    }

    fn end_scan(
        &mut self,
        action: Action,
        name: &str,
        filter: String,
        has_more: bool,
        permissions: &dyn Permissions,
    ) -> Value {
        let QuarantineScan { cursor, listed, removed, kept, .. } = std::mem::take(self.scan());
        if action == Action::Discard && removed > 0 {
            let purge = RemovalKind::Purge { filter, messages: removed };
            self.note_removal(&format!("{name} (quarantine)"), purge, permissions);
        }
        let result = match action {
            Action::List => json!({ "messages": listed }),
            Action::Release => json!({ "redriven": removed, "kept": kept }),
            Action::Discard => json!({ "purged": removed }),
        };
        let cursor = if has_more { Some(cursor) } else { None };
        merged(result, json!({ "cursor": cursor }))
    }

    fn scan(&mut self) -> &mut QuarantineScan {
        self.job().state::<Box<QuarantineScan>>()
    }
}
