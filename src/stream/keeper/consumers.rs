//! Requests about consumers.

use std::sync::Arc;

use glocal_core::limits::{ACK_PENDING_MAX, CONSUMER_FILTERS_MAX, FIRST_SEQUENCE_MAX};
use glocal_core::name::RawFilter;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::answers::merged;
use super::catalog::config_bytes;
use super::consumer::Consumer;
use super::search::check_filters;
use super::{Keeper, Operation, Place, Stop};
use crate::clock::{self, text_of};
use crate::config::{
    ConsumerConfig, DeliverPolicy, Retention, limit, literal, name_ignored, read_json, unknown_settings,
};
use crate::error::ApiError;
use crate::key::Kind;
use crate::rows::{ConsumerRow, Entry, Open, Phase};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Create {
    stream_name: String,
    config: Map<String, Value>,
    action: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Options {
    offset: usize,
    pause_until: Option<String>,
    seq: u64,
}

impl Keeper {
    /// Answers a request about an existing consumer. Only its readers may change it.
    pub(super) fn consumer_request(
        &mut self,
        action: &str,
        place: Place,
        operation: &Operation,
    ) -> Result<Value, Stop> {
        let options: Options = read_json(&operation.payload)?;
        if action == "INFO" {
            self.cache.visit(self.catalog.consumer(place)?.phases.dead.len() / 8);
            return Ok(self.consumer_info(place)?);
        }
        self.check_reader(place, operation)?;
        match action {
            "DELETE" => self.delete_consumer(place).map(|()| json!({ "success": true })),
            "PAUSE" => self.pause(place, options.pause_until),
            "RESET" => self.seek(place, options.seq),
            "DEAD" => self.list_dead(place, options.offset),
            "REDRIVE" => self.redrive_dead(place),
            _ => Err(ApiError::bad_request().into()),
        }
    }

    /// Creates or updates a consumer. `rest` has its name and filter, as far as the subject of the request names them.
    pub(super) fn create_consumer(&mut self, name: &str, rest: &[&str], operation: &Operation) -> Result<Value, Stop> {
        let (request, number): (Create, _) = (read_json(&operation.payload)?, self.catalog.number(name)?);
        if request.stream_name != name && !request.stream_name.is_empty() {
            return Err(ApiError::stream_name_differs().into());
        }
        // No subject has a space, so the name does not reveal the hash of one.
        let invented = format!("{:016x}", self.catalog.hash(format!(" {}", self.catalog.tenant.number)).0);
        let stream = self.catalog.stream(number)?;
        let config = ConsumerConfig::read(&request.config)?.named(rest.first().copied().unwrap_or(&invented));
        let config = config.complete(&stream.row.config)?;
        if rest.first().is_some_and(|name| *name != config.name) {
            return Err(ApiError::consumer_name_differs().into());
        }
        if rest.get(1).is_some_and(|filter| *filter != config.filter_text()) {
            return Err(ApiError::filter_differs().into());
        }
        let filters = config.filters()?;
        self.cache.visit(filters.len() * (filters.len() + stream.filters.len()));
        if !filters.iter().all(|filter| stream.filters.iter().any(|subject| subject.overlaps(filter))) {
            return Err(ApiError::filter_outside().into());
        }
        check_filters(&*operation.rights, if filters.is_empty() { &stream.filters } else { &filters })?;
        if config.dead_letter().and_then(literal).is_some_and(|subject| !operation.rights.may_write(subject)) {
            return Err(ApiError::not_permitted().into());
        }
        let place = match self.catalog.place(name, &config.name) {
            Ok(place) => {
                let mut config = config;
                let old = &self.catalog.consumer(place)?.row.config;
                // A worker that creates its consumer at every start must not end a pause.
                config.pause_until.clone_from(&old.pause_until);
                if *old != config {
                    if request.action == "create" {
                        return Err(ApiError::consumer_exists().into());
                    }
                    self.check_reader(place, operation)?;
                    self.update_consumer(place, config, filters)?;
                }
                place
            }
            Err(_) if request.action == "update" => return Err(ApiError::consumer_missing().into()),
            Err(_) => self.add_consumer(number, config, filters)?,
        };
        Ok(name_ignored(self.consumer_info(place)?, unknown_settings::<ConsumerConfig>(&request.config)))
    }

    /// Checks the filters of a consumer against those of the stream's other consumers.
    fn check_siblings(&mut self, place: Place, filters: &[RawFilter]) -> Result<(), Stop> {
        let others = || self.catalog.consumers_of(place.0).filter(|other| other.place != place);
        let count: usize = others().map(|other| other.filters.len().max(1)).sum();
        let config = &self.catalog.stream(place.0)?.row.config;
        let is_crowded = place.1 == 0 && limit(config.max_consumers).is_some_and(|max| others().count() as u64 >= max);
        self.cache.visit(count);
        if is_crowded || count + filters.len().max(1) > CONSUMER_FILTERS_MAX {
            return Err(ApiError::too_many_consumers().into());
        }
        if config.retention == Retention::WorkQueue && count > 0 {
            if filters.is_empty() {
                return Err(ApiError::queue_not_unique().into());
            }
            let taken: Vec<_> = others().flat_map(|other| other.filters.iter()).collect();
            let has_unfiltered = taken.len() < count;
            let job = self.job.get_or_insert_default();
            if job.consumer_changes != self.catalog.consumer_changes {
                job.consumer_changes = self.catalog.consumer_changes;
                job.done = 0;
            }
            if has_unfiltered || job.overlap(filters, &taken, &mut self.cache)? {
                return Err(ApiError::queue_filter_not_unique().into());
            }
        }
        Ok(())
    }

    fn add_consumer(&mut self, stream: u32, config: ConsumerConfig, filters: Vec<RawFilter>) -> Result<Place, Stop> {
        if self.catalog.consumers.len() >= self.quota.consumers as usize {
            return Err(ApiError::too_many_consumers().into());
        }
        self.check_siblings((stream, 0), &filters)?;
        self.check_config(&config, 0)?;
        let job = self.job();
        job.turn_to((stream, 0));
        job.may_step_aside = true;
        let state = self.state(stream)?;
        let first = match config.deliver_policy {
            DeliverPolicy::All | DeliverPolicy::LastPerSubject => Some(state.first),
            DeliverPolicy::New => None,
            DeliverPolicy::ByStartSequence => Some(config.opt_start_seq.min(2 * FIRST_SEQUENCE_MAX).max(state.first)),
            DeliverPolicy::Last => self.find_last(stream, &filters)?,
            DeliverPolicy::ByStartTime => self.find_first((stream, 0), &[], config.start_ns().unwrap_or(0))?,
        };
        let looked = first.map_or(state.last, |seq| seq - 1);
        let pending = self.count_after(stream, looked, &filters)?;
        let place = (stream, self.catalog.next_number()?);
        let mut consumer = Consumer::new(place, ConsumerRow { config, created_ns: self.clock.ns }, filters, self.now);
        consumer.restart(looked, pending, &mut self.cache);
        consumer.late_floor = self.catalog.tenant.delivery;
        self.put_consumer(consumer);
        Ok(place)
    }

    fn update_consumer(&mut self, place: Place, config: ConsumerConfig, filters: Vec<RawFilter>) -> Result<(), Stop> {
        let old = self.catalog.consumer(place)?;
        let was = &old.row.config;
        let mut position = old.position;
        let fixed = [
            (was.deliver_policy != config.deliver_policy, "deliver policy can not be updated"),
            (was.opt_start_seq != config.opt_start_seq, "start sequence can not be updated"),
            (was.start_ns() != config.start_ns(), "start time can not be updated"),
            (was.ack_policy != config.ack_policy, "ack policy can not be updated"),
            (
                was.per_subject() != config.per_subject() && !old.open().is_empty(),
                "max_ack_pending_per_subject can only be updated while no message is open",
            ),
        ];
        if let Some((_, reason)) = fixed.iter().find(|(differs, _)| *differs) {
            return Err(ApiError::new(500, 10012, *reason).into());
        }
        self.check_config(&config, config_bytes(was))?;
        let mut passed = Vec::new();
        if *old.filters != *filters {
            self.check_siblings(place, &filters)?;
            passed = self.passed_jobs(place, &filters)?;
            if let Some(first) = passed.first().filter(|_| self.catalog.consumer(place).is_ok_and(Consumer::is_idle)) {
                position.looked = first.seq - 1;
                passed.clear();
            }
            position.pending = self.count_after(place.0, position.looked, &filters)?;
            self.check_interest(place)?;
        }
        let mut consumer = self.catalog.remove_consumer(place)?;
        consumer.row.config = config;
        consumer.filters = filters.into();
        *consumer.position_mut(&mut self.cache) = position;
        for entry in passed {
            let lane = self.catalog.lane(&consumer.row.config, &entry.subject);
            let phase = if consumer.must_hold(lane) { Phase::Held } else { Phase::Due };
            consumer.set(entry.seq, Some(Open { deliveries: 0, delivery: 0, lane, phase }), &mut self.cache);
        }
        self.put_consumer(consumer);
        Ok(())
    }

    /// Returns the jobs of a work queue that match new filters, and that the consumer has passed. No other consumer can take them.
    ///
    /// An idle consumer goes back to the first one, so only that one is returned. A busy one must open them all.
    fn passed_jobs(&mut self, place: Place, filters: &[RawFilter]) -> Result<Vec<Entry>, Stop> {
        if self.catalog.stream(place.0)?.row.config.retention != Retention::WorkQueue {
            self.job().may_step_aside = true;
            return Ok(Vec::new());
        }
        // Other operations would outdate the search. A request is aside here only if it began to create the consumer.
        if self.job().may_step_aside {
            return Err(ApiError::consumer_exists().into());
        }
        let consumer = self.catalog.consumer(place)?;
        let looked = consumer.position.looked;
        let jobs_max = usize::try_from(ACK_PENDING_MAX).unwrap_or(usize::MAX);
        let wanted = if consumer.is_idle() { 1 } else { consumer.open().len() + jobs_max + 1 };
        let search = self.search((place.0, 0), filters, |search, entry| {
            if entry.seq <= looked {
                search.entries.push(entry.clone());
            }
            entry.seq < looked && search.entries.len() < wanted
        })?;
        let mut passed = search.entries.clone();
        let open = self.catalog.consumer(place)?.open();
        passed.retain(|entry| !open.contains_key(&entry.seq));
        self.cache.visit(open.len() + passed.len());
        if passed.len() > jobs_max || (!open.is_empty() && self.check_open_memory(passed.len()).is_err()) {
            return Err(ApiError::too_many_passed_jobs().into());
        }
        Ok(passed)
    }

    fn put_consumer(&mut self, consumer: Consumer) {
        self.cache.touch(consumer.key(Kind::Consumer, 0));
        self.agenda.wake(consumer.place, self.now);
        self.catalog.insert_consumer(consumer);
    }

    /// Makes a stream with retention by interest check the messages that a consumer has needed so far.
    fn check_interest(&mut self, place: Place) -> Result<(), ApiError> {
        if self.catalog.stream(place.0)?.row.config.retention != Retention::Interest {
            return Ok(());
        }
        let consumer = self.catalog.consumer(place)?;
        self.check_from(place.0, consumer.open().keys().next().copied().unwrap_or(consumer.position.looked + 1))
    }

    /// Deletes a consumer, and ends its pulls.
    pub(super) fn delete_consumer(&mut self, place: Place) -> Result<(), Stop> {
        self.check_interest(place)?;
        let mut consumer = self.catalog.remove_consumer(place)?;
        self.output.answers.extend(consumer.pulls.queue.iter().map(|pull| pull.end("409 Consumer Deleted")));
        consumer.restart(0, 0, &mut self.cache);
        self.cache.touch(consumer.key(Kind::Consumer, 0));
        self.agenda.set(place, None);
        self.agenda.blocked.remove(&place);
        Ok(())
    }

    fn pause(&mut self, place: Place, until: Option<String>) -> Result<Value, Stop> {
        let until_ns = until.map_or(Some(0), |text| clock::parse(&text)).ok_or_else(ApiError::bad_request)?;
        let remaining = std::num::NonZero::new(until_ns.saturating_sub(self.clock.ns));
        let mut consumer = self.catalog.remove_consumer(place)?;
        consumer.row.config.pause_until = remaining.map(|_| text_of(until_ns));
        consumer.used_at = self.now;
        self.put_consumer(consumer);
        let answer = json!({ "paused": remaining.is_some(), "pause_until": text_of(until_ns) });
        Ok(merged(answer, json!({ "pause_remaining": remaining })))
    }

    /// Moves a consumer to a sequence. For 0, this is its first message that is not acknowledged.
    fn seek(&mut self, place: Place, seq: u64) -> Result<Value, Stop> {
        self.job().may_step_aside = true;
        let state = self.state(place.0)?;
        let consumer = self.catalog.consumer(place)?;
        if seq > state.last + 1 || (1..consumer.row.config.opt_start_seq).contains(&seq) {
            return Err(ApiError::bad_reset().into());
        }
        let floor = consumer.open().keys().next().copied().unwrap_or(consumer.position.looked + 1);
        let next = if seq == 0 { floor } else { seq };
        let pending = self.count_after(place.0, next - 1, &Arc::clone(&consumer.filters))?;
        self.check_interest(place)?;
        let late_floor = self.catalog.tenant.delivery;
        let consumer = self.catalog.consumer_mut(place)?;
        consumer.restart(next - 1, pending, &mut self.cache);
        consumer.late_floor = late_floor;
        self.agenda.wake(place, self.now);
        Ok(merged(self.consumer_info(place)?, json!({ "reset_seq": next })))
    }

    pub(super) fn list_consumers(&mut self, stream: &str, names_only: bool, offset: usize) -> Result<Value, Stop> {
        let mut consumers: Vec<_> = self.catalog.consumers_of(self.catalog.number(stream)?).collect();
        consumers.sort_unstable_by_key(|consumer| &consumer.row.config.name);
        self.cache.visit(consumers.iter().map(|consumer| 4 + consumer.phases.dead.len() / 8).sum());
        let items = consumers.iter().skip(offset).filter_map(|consumer| {
            if names_only { Some(json!(consumer.row.config.name)) } else { self.consumer_info(consumer.place).ok() }
        });
        Ok(self.page("consumers", (consumers.len(), offset, if names_only { 1024 } else { 256 }), items))
    }

    fn consumer_info(&self, place: Place) -> Result<Value, ApiError> {
        let consumer = self.catalog.consumer(place)?;
        let config = &consumer.row.config;
        let position = &consumer.position;
        let (floor_delivery, floor_seq) = match consumer.floor() {
            _ if position.delivery == 0 => (0, 0),
            Some((1, _)) => (0, 0),
            Some((seq, open)) => (open.delivery.checked_sub(1).unwrap_or(position.delivery), seq - 1),
            None => (position.delivery, position.delivered),
        };
        let always = json!({
            "stream_name": self.catalog.stream(place.0)?.row.config.name,
            "name": config.name,
            "created": text_of(consumer.row.created_ns),
            "config": config,
            "delivered": { "consumer_seq": position.delivery, "stream_seq": position.delivered },
            "ack_floor": { "consumer_seq": floor_delivery, "stream_seq": floor_seq },
            "num_ack_pending": consumer.unacknowledged(),
            "num_redelivered": consumer.phases.redelivered,
            "num_waiting": consumer.pulls.queue.len(),
            "num_pending": consumer.pending(),
            "ts": text_of(self.clock.ns),
        });
        let remaining = std::num::NonZero::new(config.pause_ns().saturating_sub(self.clock.ns));
        let dead = std::num::NonZero::new(consumer.phases.dead.len());
        let more = json!({ "num_dead": dead, "paused": remaining.map(|_| true), "pause_remaining": remaining });
        Ok(name_ignored(merged(always, more), config.ignored()))
    }
}
