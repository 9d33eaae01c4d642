//! Lists the scheduled messages of a stream in pages, for the request `$JS.API.STREAM.SCHEDULES.<stream>`.
//!
//! Pages are ordered by sequence, because due times can change between two requests.

use serde::Deserialize;
use serde_json::{Value, json};

use super::directives::{Directives, Header};
use crate::clock::format_rfc3339;
use crate::config::read_json;
use crate::keeper::reading::search::{Search, optional_filter};
use crate::keeper::requests::answers::merged;
use crate::keeper::{Keeper, Operation, Permissions, Progress, StepError, StreamId, done};
use crate::key::Kind;
use crate::limits::{SCHEDULE_PAGE_MAX, SCHEDULE_PAGE_SCANNED_MAX};
use crate::rows::Entry;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Request {
    /// Lowest sequence.
    seq: u64,
    /// Filter for the subjects under which the schedules are stored.
    filter: String,
}

/// Progress of a request for schedules.
#[derive(Debug, Default)]
pub(in crate::keeper) struct SchedulePage {
    /// Number of messages that were read. Not all of them are schedules.
    read: usize,
    items: Vec<Value>,
    /// Size of the items as JSON.
    bytes: u64,
}

impl Keeper {
    /// Returns one page, with the start of the next page in `next_seq`. Each step after the search reads one message.
    pub(in crate::keeper) fn list_schedules(
        &mut self,
        name: &str,
        operation: &Operation,
    ) -> Result<Progress<Value>, StepError> {
        let request: Request = read_json(&operation.payload)?;
        let stream = self.scope(name)?.stream;
        let filters = optional_filter(&request.filter)?;
        self.check_search(stream, &filters, &*operation.permissions)?;
        if !self.catalog.stream(stream)?.row.config.allow_msg_schedules || self.state(stream)?.schedule_ns == 0 {
            return Ok(Progress::Done(json!({ "schedules": [] })));
        }
        let job = self.job();
        job.may_step_aside = true;
        let index = job.state::<SchedulePage>().read;

        let from = request.seq.min(self.state(stream)?.last + 1);
        // `found` becomes the start of the next page. Messages with a TTL also have a due time, and are skipped later.
        let note_due = |search: &mut Search, entry: &Entry| {
            search.visited += 1;
            if search.sequences.len() == SCHEDULE_PAGE_MAX || search.visited > SCHEDULE_PAGE_SCANNED_MAX {
                search.found = Some(entry.seq);
                return false;
            }
            if entry.due_ns != 0 {
                search.sequences.push(entry.seq);
            }
            true
        };
        let search = done!(self.search(stream, from, &filters, note_due)?);
        let mut next_seq = search.found;

        if let Some(&seq) = search.sequences.get(index) {
            let item = self.describe_schedule(stream, seq, &*operation.permissions)?;
            let page_bytes_max = self.page_bytes() as u64;
            let page = self.job().state::<SchedulePage>();
            page.bytes += item.as_ref().map_or(0, |item| item.to_string().len() as u64);
            if page.bytes <= page_bytes_max || page.items.is_empty() {
                page.items.extend(item);
                page.read += 1;
                return Ok(Progress::More);
            }
            next_seq = Some(seq);
        }
        let schedules = std::mem::take(&mut self.job().state::<SchedulePage>().items);
        Ok(Progress::Done(merged(json!({ "schedules": schedules }), json!({ "next_seq": next_seq }))))
    }

    /// Returns the description of a message, or `None` if the message is not a pending schedule.
    fn describe_schedule(
        &mut self,
        stream: StreamId,
        seq: u64,
        permissions: &dyn Permissions,
    ) -> Result<Option<Value>, StepError> {
        let Some(entry) = self.entry(stream, seq)?.cloned() else { return Ok(None) };
        if !self.is_schedule(stream, &entry)? {
            return Ok(None);
        }
        let key = stream.key(Kind::Schedule, entry.due_ns, seq);
        let author = self.author_of(key)?;
        let is_revoked = self.is_schedule_revoked(key, &entry)?;
        let message = self.message(stream, seq, 1)?;
        let message = self.release_to_request(message, permissions)?;
        let directives = Directives::parse(&message.headers);
        Ok(Some(json!({
            "seq": seq,
            "subject": &*entry.subject,
            "schedule": directives.text(Header::Schedule),
            "target": directives.text(Header::ScheduleTarget),
            "created": format_rfc3339(message.ns),
            "next": format_rfc3339(entry.due_ns),
            "author": author,
            "revoked": is_revoked,
        })))
    }
}
