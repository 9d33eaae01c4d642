//! Requests of the JetStream API, and those about streams in particular.

use std::sync::Arc;

use glocal_core::limits::{CONFIG_FILTERS_MAX, FILTERS_PER_STREAM, SUBJECT_LIST_BYTES_MAX};
use glocal_core::name::RawFilter;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::answers::merged;
use super::catalog::{Stream, config_bytes};
use super::headers::raw_value;
use super::search::{check_filters, check_subject, optional_filter};
use super::{Answer, Keeper, Operation, Stop};
use crate::clock::text_of;
use crate::config::{StreamConfig, limit, name_ignored, read_json, unknown_settings};
use crate::error::ApiError;
use crate::key::{Key, Kind};
use crate::rows::{StateRow, StreamRow};

/// Number of messages up to which the information about a stream without rows of subjects includes `num_subjects`.
const COUNTED_MESSAGES: u64 = 16_384;

/// Level of the API of nats-server 2.15. Each feature up to it works or is refused by name. Later ones are unknown.
const KNOWN_API_LEVEL: i64 = 5;

/// Options of the requests that only read.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Query {
    offset: usize,
    subject: String,
    subjects_filter: String,
    deleted_details: bool,
}

impl Keeper {
    /// Answers a request. `request` is the subject after `$JS.API.`.
    pub(super) fn request(&mut self, request: &str, operation: &Operation) -> Result<(), Stop> {
        if !operation.rights.is_own() {
            return Err(ApiError::not_permitted().into());
        }
        let tokens: Vec<&str> = request.splitn(5, '.').collect();
        if let ["CONSUMER", "MSG", "NEXT", stream, name] = *tokens {
            return self.pull_by_name(stream, name, operation);
        }
        check_api_level(operation)?;
        if let Some(request) = request.strip_prefix("DIRECT.GET.") {
            return self.get_directly(request, operation);
        }
        let query = || read_json::<Query>(&operation.payload);
        let content = match *tokens {
            ["INFO"] => self.account_info(),
            ["USAGE"] => self.usage(),
            ["METRICS"] => self.metrics(query()?.offset)?,
            ["STREAM", "CREATE", name] => self.create_stream(name, operation)?,
            ["STREAM", "UPDATE", name] => self.update_stream(name, operation)?,
            ["STREAM", "INFO", name] => self.describe_stream(name, &query()?, operation)?,
            ["STREAM", kind @ ("NAMES" | "LIST")] => self.list_streams(kind == "NAMES", &query()?)?,
            ["STREAM", "DELETE", name] => self.delete_stream(name)?,
            ["STREAM", "PURGE", name] => self.purge(name, operation)?,
            ["STREAM", "REDRIVE", name] => self.redrive_letters(name, operation)?,
            ["STREAM", "MSG", "GET", name] => self.get_message(name, operation)?,
            ["STREAM", "MSG", "DELETE", name] => self.delete_message(name, operation)?,
            ["CONSUMER", "CREATE", stream, ref rest @ ..]
            | ["CONSUMER", "DURABLE", "CREATE", stream, ref rest @ ..] => {
                self.create_consumer(stream, rest, operation)?
            }
            ["CONSUMER", kind @ ("NAMES" | "LIST"), stream] => {
                self.list_consumers(stream, kind == "NAMES", query()?.offset)?
            }
            ["CONSUMER", action, stream, name] => {
                self.consumer_request(action, self.catalog.place(stream, name)?, operation)?
            }
            _ => return Err(ApiError::bad_request().into()),
        };
        let Some(to) = operation.reply.clone() else {
            self.cache.cost += content.to_string().len() as u64;
            return Ok(());
        };
        let answer = Answer::typed(to, request, content);
        self.cache.cost += answer.payload.len() as u64;
        if answer.payload.len() > self.quota.payload_bytes as usize {
            return Err(ApiError::message_too_large().into());
        }
        let awaits_interest = matches!(*tokens, ["STREAM", "CREATE" | "UPDATE" | "DELETE", _]);
        self.output.answers.push(Answer { awaits_interest, ..answer });
        Ok(())
    }

    fn create_stream(&mut self, name: &str, operation: &Operation) -> Result<Value, Stop> {
        let (config, filters) = read_config(name, operation)?;
        let number = match self.catalog.number(name) {
            Ok(number) if self.catalog.stream(number)?.row.config == config => number,
            Ok(_) => return Err(ApiError::stream_exists().into()),
            Err(_) if config.sealed => {
                return Err(ApiError::stream_config("stream configuration for create can not be sealed").into());
            }
            Err(_) if self.catalog.stream_count() >= self.quota.streams as usize => {
                return Err(ApiError::too_many_streams().into());
            }
            Err(_) => {
                self.check_max_bytes(&config, None)?;
                self.check_subjects(0, &filters)?;
                self.check_config(&config, 0)?;
                let number = self.catalog.next_number()?;
                let first = config.first_seq.max(1);
                let row = StreamRow { config, created_ns: self.clock.ns, is_deleted: false };
                let state = StateRow { first, last: first - 1, ..StateRow::default() };
                self.put_stream(number, Stream::new(row, filters.into(), state));
                number
            }
        };
        Ok(merged(self.configured(number, operation)?, json!({ "did_create": true })))
    }

    /// Returns the answer to a request with a configuration.
    fn configured(&self, number: u32, operation: &Operation) -> Result<Value, ApiError> {
        let unknown = unknown_settings::<StreamConfig>(&read_json(&operation.payload)?);
        Ok(name_ignored(self.stream_info(number, Value::Null)?, unknown))
    }

    /// Refuses a new or raised `max_bytes` that the stream can never reach. It would refuse messages instead of deleting old ones.
    fn check_max_bytes(&self, config: &StreamConfig, old_bytes: Option<u64>) -> Result<(), ApiError> {
        let allowed_bytes = self.quota.bytes.max(old_bytes.unwrap_or(0));
        if limit(config.max_bytes).is_some_and(|max| max > allowed_bytes) {
            return Err(ApiError::above_quota(self.quota.bytes));
        }
        Ok(())
    }

    fn update_stream(&mut self, name: &str, operation: &Operation) -> Result<Value, Stop> {
        let (config, filters) = read_config(name, operation)?;
        let number = self.catalog.number(name)?;
        // Another update may follow while this one waits aside, and must not be undone.
        let is_applied = self.job().may_step_aside;
        let old = self.catalog.stream(number)?;
        let was = &old.row.config;
        if is_applied || *was == config {
            self.job().may_step_aside = true;
            self.settle(number)?;
            return Ok(self.configured(number, operation)?);
        }
        was.check_update(&config)?;
        self.check_max_bytes(&config, limit(was.max_bytes))?;
        if was.consumer_limits() != config.consumer_limits() {
            for consumer in self.catalog.consumers_of(number) {
                self.cache.visit(1);
                consumer.row.config.check_limits(&config).map_err(|error| {
                    ApiError::stream_config(format!("consumer '{}': {}", consumer.row.config.name, error.description))
                })?;
            }
        }
        self.check_config(&config, config_bytes(was))?;
        let must_check = (was.retention, was.max_msgs_per_subject) != (config.retention, config.max_msgs_per_subject);
        if *old.filters != *filters {
            // The subjects decide which agents may manage the stream's consumers.
            check_filters(&*operation.rights, &old.filters)?;
            check_filters(&*operation.rights, &filters)?;
            self.check_subjects(number, &filters)?;
        }
        let Stream { row, state, spared, .. } = self.catalog.remove_stream(number)?;
        self.put_stream(number, Stream { row: StreamRow { config, ..row }, filters: filters.into(), state, spared });
        if must_check {
            self.check_from(number, state.first)?;
        }
        // The next steps find the new configuration, apply its limits, and answer.
        Err(Stop::More)
    }

    /// Checks that the subjects of a stream overlap those of no other stream.
    fn check_subjects(&mut self, stream: u32, filters: &[RawFilter]) -> Result<(), Stop> {
        let others: Vec<_> =
            self.catalog.routes.iter().filter(|route| route.stream != stream).map(|route| &route.filter).collect();
        self.cache.visit(filters.len() * filters.len());
        let max = (self.quota.streams as usize * FILTERS_PER_STREAM).max(CONFIG_FILTERS_MAX);
        if others.len() + filters.len() > max {
            return Err(ApiError::stream_config(format!("all streams together have at most {max} subjects")).into());
        }
        if self.job.get_or_insert_default().overlap(filters, &others, &mut self.cache)? {
            return Err(ApiError::subjects_overlap().into());
        }
        Ok(())
    }

    fn put_stream(&mut self, number: u32, stream: Stream) {
        self.catalog.insert_stream(number, stream);
        self.cache.touch(Key::new(Kind::Stream, number, 0, 0));
        self.cache.touch(Key::new(Kind::State, number, 0, 0));
        self.agenda.unsettle(number, 0);
        self.output.filters_changed = true;
    }

    fn delete_stream(&mut self, name: &str) -> Result<Value, Stop> {
        let number = self.catalog.number(name)?;
        for place in self.catalog.consumers_of(number).map(|consumer| consumer.place).collect::<Vec<_>>() {
            self.delete_consumer(place)?;
        }
        self.remove_all(number)?;
        let mut stream = self.catalog.remove_stream(number)?;
        stream.row.is_deleted = true;
        self.put_stream(number, stream);
        Ok(json!({ "success": true }))
    }

    fn describe_stream(&mut self, name: &str, query: &Query, operation: &Operation) -> Result<Value, Stop> {
        let number = self.catalog.number(name)?;
        let filters = optional_filter(&query.subjects_filter)?;
        let state = self.state(number)?;
        let room = self.page_bytes();
        let job = self.job();
        job.may_step_aside = true;
        if job.turn_to((number, 0)) {
            job.counts_subjects = state.unrecorded == 0 && state.messages <= COUNTED_MESSAGES;
        }
        let is_counted = job.counts_subjects;
        let deleted = if query.deleted_details { self.deleted(number)? } else { Vec::new() };
        let count = if is_counted { self.count_subjects(number, &[])?.map_or(0, |all| all.len()) } else { 0 };
        let mut subjects = Map::new();
        let mut page = json!({ "total": 0, "offset": 0, "limit": 0 });
        if !filters.is_empty() {
            let all = self.count_subjects(number, &filters)?.ok_or_else(ApiError::too_many_subjects)?;
            // nats.js computes its offsets from the first page, so all pages have the same length.
            let length = (room / all.keys().map(|subject| item_bytes(subject)).max().unwrap_or(1)).max(1);
            for (subject, messages) in all.iter().skip(query.offset).take(length) {
                check_subject(&*operation.rights, subject)?;
                subjects.insert(subject.to_string(), (*messages).into());
            }
            let total = all.len();
            page = json!({ "total": total, "offset": query.offset.min(total), "limit": length.min(total) });
            self.cache.visit(total);
        }
        let more = json!({
            "num_subjects": Some(count).filter(|count| *count > 0),
            "subjects": Some(subjects).filter(|subjects| !subjects.is_empty()),
            "deleted": Some(deleted).filter(|deleted| !deleted.is_empty()),
        });
        Ok(merged(self.stream_info(number, more)?, page))
    }

    /// Returns the number of messages of each matching subject, or `None` if there are too many subjects.
    fn count_subjects(
        &mut self,
        stream: u32,
        filters: &[RawFilter],
    ) -> Result<Option<&std::collections::BTreeMap<Arc<str>, u64>>, Stop> {
        let fits = |bytes| bytes <= SUBJECT_LIST_BYTES_MAX as u64;
        let search = self.search((stream, 0), filters, |search, entry| {
            let messages = search.subjects.entry(Arc::clone(&entry.subject)).or_default();
            *messages += 1;
            search.count += if *messages == 1 { entry.subject.len() as u64 + 64 } else { 0 };
            fits(search.count)
        })?;
        Ok(fits(search.count).then_some(&search.subjects))
    }

    /// Returns the first deleted sequences after the first message.
    fn deleted(&mut self, stream: u32) -> Result<Vec<u64>, Stop> {
        let room = self.page_bytes() / 64;
        let search = self.search((stream, 0), &[], |search, entry| {
            let gap = search.found.replace(entry.seq + 1).unwrap_or(entry.seq)..entry.seq;
            search.sequences.extend(gap.take(room));
            search.sequences.len() < room
        })?;
        let last = search.last;
        Ok(search.sequences.iter().copied().chain(search.found.unwrap_or(last + 1)..=last).take(room).collect())
    }

    fn list_streams(&mut self, names_only: bool, query: &Query) -> Result<Value, Stop> {
        let wanted = optional_filter(&query.subject)?;
        let fits = |stream: &Stream| wanted.iter().all(|wanted| stream.filters.iter().any(|one| one.overlaps(wanted)));
        let streams = self.catalog.streams.iter().filter(|(_, stream)| !stream.row.is_deleted && fits(stream));
        let mut streams: Vec<_> = streams.map(|(number, stream)| (&stream.row.config.name, *number)).collect();
        streams.sort_unstable();
        self.cache.visit(4 * self.catalog.routes.len() + self.catalog.consumers.len());
        let items = streams.iter().skip(query.offset).filter_map(|(name, number)| {
            if names_only { Some(json!(name)) } else { self.stream_info(*number, Value::Null).ok() }
        });
        Ok(self.page("streams", (streams.len(), query.offset, if names_only { 1024 } else { 256 }), items))
    }

    /// Returns the information about a stream. `more` has further keys of its state.
    fn stream_info(&self, number: u32, more: Value) -> Result<Value, ApiError> {
        let Stream { row, state, .. } = self.catalog.stream(number)?;
        let always = json!({
            "messages": state.messages,
            "bytes": state.bytes,
            "first_seq": if state.last == 0 { 0 } else { state.first },
            "first_ts": text_of(state.first_ns),
            "last_seq": state.last,
            "last_ts": text_of(state.last_ns),
            "consumer_count": self.catalog.consumers_of(number).count(),
        });
        let [subjects, deleted] =
            [state.subjects, state.last + 1 - state.first - state.messages].map(std::num::NonZero::new);
        let state = merged(merged(always, json!({ "num_subjects": subjects, "num_deleted": deleted })), more);
        let created = text_of(row.created_ns);
        let info = json!({ "config": row.config, "created": created, "state": state, "ts": text_of(self.clock.ns) });
        Ok(name_ignored(info, row.config.ignored()))
    }
}

/// Returns the largest size of a subject with its count in JSON.
fn item_bytes(subject: &str) -> usize {
    let escapes = subject.bytes().filter(|byte| byte.is_ascii_control() || b"\"\\".contains(byte)).count();
    subject.len() + 5 * escapes + 24
}

/// Refuses a request that needs features of a later nats-server.
pub(super) fn check_api_level(operation: &Operation) -> Result<(), ApiError> {
    let Some(text) = raw_value(&operation.headers, "Nats-Required-Api-Level") else { return Ok(()) };
    let level = std::str::from_utf8(text).ok().and_then(|text| text.trim().parse::<i64>().ok());
    if level.is_some_and(|level| level <= KNOWN_API_LEVEL) { Ok(()) } else { Err(ApiError::api_level()) }
}

fn read_config(name: &str, operation: &Operation) -> Result<(StreamConfig, Vec<RawFilter>), ApiError> {
    let (config, filters) = StreamConfig::read(&operation.payload)?;
    if config.name == name { Ok((config, filters)) } else { Err(ApiError::stream_name_differs()) }
}
