//! Handles the JetStream API requests that create, update, inspect and delete consumers.

use std::num::NonZero;
use std::sync::Arc;

use glocal_core::access::bundle::Extent;
use glocal_core::home::explain_miss;
use glocal_core::jetstream::{ApiError, ErrorKind, StatusLine};
use glocal_core::limits::ACK_PENDING_MAX;
use glocal_core::name::RawFilter;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::advisory::Action;
use super::answers::{Page, merged};
use super::draft::Draft;
use super::patch::{patch_in, patched};
use crate::clock::{self, text_of};
use crate::config::{
    ConsumerConfig, DeliverPolicy, PriorityPolicy, Retention, limit, literal, name_ignored, read_json,
    unknown_metadata, unknown_settings,
};
use crate::keeper::bounds::budget::{Amount, Work};
use crate::keeper::bounds::ledger::AccountId;
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::reach::check_filters_in;
use crate::keeper::reading::search::Search;
use crate::keeper::state::catalog::{Stream, config_bytes};
use crate::keeper::{ConsumerId, Keeper, Operation, Owner, Progress, Rights, StepError, StreamId, done};
use crate::key::Kind;
use crate::limits::{CONSUMER_FILTERS_MAX, FIRST_SEQUENCE_MAX};
use crate::rows::{ConsumerRow, Entry, Pending};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Create {
    stream_name: String,
    config: Map<String, Value>,
    action: String,
    pedantic: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Options {
    offset: usize,
    pause_until: Option<String>,
    seq: u64,
    group: String,
    /// Asks for the place of the consumer, with its open messages from this sequence on.
    glocal_place_from: Option<u64>,
    /// Lets a seek ignore the deliver policy.
    glocal_any_policy: bool,
}

/// Consumer that a request asks for.
#[derive(Debug)]
pub(super) struct Wanted {
    pub(super) config: ConsumerConfig,
    pub(super) filters: Vec<RawFilter>,
    /// Consumer that has this name already.
    pub(super) old: Option<ConsumerId>,
    /// False if that consumer has this configuration.
    pub(super) is_changed: bool,
    /// Names of the settings that do not apply as given.
    ignored: Vec<String>,
}

/// Point in the deliveries of a consumer, as clients read it.
#[derive(Debug, Default, Serialize)]
struct SequencePair {
    consumer_seq: u64,
    stream_seq: u64,
}

impl Keeper {
    /// Answers a request about an existing consumer. Only its readers may change it.
    pub(in crate::keeper) fn consumer_request(
        &mut self,
        action: &str,
        id: ConsumerId,
        operation: &Operation,
    ) -> Result<Progress<Value>, StepError> {
        let options: Options = read_json(&operation.payload)?;
        if action == "INFO" {
            done!(self.await_chosen(id)?);
            // The search for the first unacknowledged message passes the dead ones.
            self.cache.visit(self.catalog.consumer(id)?.phases.dead.len() / 8);
            if options.glocal_place_from.is_some() {
                self.consumers().check_reader(id, operation)?;
            }
            let place = options.glocal_place_from.map(|seq| self.place_of(id, seq)).transpose()?;
            return Ok(Progress::Done(merged(self.consumer_info(id)?, json!({ "glocal_place": place }))));
        }

        self.consumers().check_reader(id, operation)?;
        if action != "DELETE" && action != "DEAD" {
            self.catalog.check_not_of_copy(id)?;
        }
        let answer = match action {
            "DELETE" => {
                self.delete_consumer(id)?;
                json!({ "success": true })
            }
            "PAUSE" => self.pause(id, options.pause_until)?,
            "RESET" => {
                if !options.glocal_any_policy {
                    done!(self.check_reset(id, options.seq)?);
                }
                done!(self.seek(id, options.seq)?)
            }
            "UNPIN" => self.consumers().unpin_on_request(id, &options.group)?,
            "DEAD" => self.consumers().list_dead(id, options.offset)?,
            "REDRIVE" => done!(self.consumers().redrive_dead(id)?),
            _ => return Err(ApiError::bad_request().into()),
        };
        Ok(Progress::Done(answer))
    }

    /// Creates or updates a consumer. `rest` has its name and filter, as far as the subject of the request names them.
    pub(in crate::keeper) fn create_consumer(
        &mut self,
        name: &str,
        rest: &[&str],
        operation: &Operation,
    ) -> Result<Progress<Value>, StepError> {
        let (id, ignored) = done!(self.put_wanted_consumer(&Draft::default(), name, rest, operation)?);
        done!(self.await_chosen(id)?);
        Ok(Progress::Done(name_ignored(self.consumer_info(id)?, ignored)))
    }

    /// Carries out such a request. Returns the consumer, and the names of the settings that do not apply as given.
    pub(super) fn put_wanted_consumer(
        &mut self,
        draft: &Draft,
        stream: &str,
        rest: &[&str],
        operation: &Operation,
    ) -> Result<Progress<(ConsumerId, Vec<String>)>, StepError> {
        let Wanted { config, filters, old, is_changed, ignored } =
            self.read_wanted_consumer(draft, stream, rest, operation)?;
        let id = match old {
            Some(id) if is_changed => {
                done!(self.update_consumer(draft, id, config, filters)?);
                id
            }
            Some(id) => id,
            None => {
                self.make_room_for_watcher(stream, &config.name, &*operation.rights)?;
                let id = done!(self.add_consumer(self.catalog.stream_id(stream)?, config, filters, None)?);
                self.catalog.consumer_mut(id)?.creator = Some(AccountId::of_sender(&*operation.rights));
                id
            }
        };
        self.adopt_letters(id, &*operation.rights, is_changed)?;
        Ok(Progress::Done((id, ignored)))
    }

    /// Reads such a request, and checks it against its stream and the rights of its sender.
    pub(super) fn read_wanted_consumer(
        &mut self,
        draft: &Draft,
        name: &str,
        rest: &[&str],
        operation: &Operation,
    ) -> Result<Wanted, ApiError> {
        let request = self.read_creation(name, rest, operation)?;
        let stream = draft.open_stream(&self.catalog, name)?;
        if request.stream_name != name && !request.stream_name.is_empty() {
            return Err(ApiError::stream_name_differs());
        }
        if request.pedantic {
            ConsumerConfig::read(&request.config)?.check_pedantic(&stream.row.config)?;
        }
        let mut config = self.read_consumer_config(stream, &request.config, rest)?;
        let filters = config.filters()?;
        let old = self.catalog.consumer_id(name, &config.name).and_then(|id| self.catalog.consumer(id)).ok();
        self.check_watcher(name, &config, old.map(|old| old.id), &*operation.rights)?;
        self.limit_watcher_times(name, &mut config, &*operation.rights)?;
        if let Ok(id) = self.catalog.stream_id(name) {
            self.copies_view().check_bucket_name(id, &filters)?;
        }
        let kept = old.filter(|_| draft.keeps_filters).map_or(&[][..], |old| &old.filters);
        self.cache.visit(filters.len() * (filters.len() + stream.filters.len()));
        check_reach(stream, &config, &filters, kept, operation)?;

        let mut replaced = config.replaced(&request.config);
        if let Some(Consumer { id, row: ConsumerRow { config: old, .. }, .. }) = old {
            self.catalog.check_not_of_copy(*id)?;
            // A worker that creates its consumer at every start must not end a pause.
            if config.pause_ns() > self.clock.ns && config.pause_ns() != old.pause_ns() {
                replaced.push("pause_until");
            }
            config.pause_until.clone_from(&old.pause_until);
        }
        let is_changed = old.is_none_or(|old| old.row.config != config);
        let old = old.map(|old| old.id);
        match old {
            Some(_) if is_changed && request.action == "create" => return Err(ApiError::consumer_exists()),
            // The sender may read the new filters. It must not take the consumer away from readers of others.
            Some(id) if is_changed => self.consumers().check_reader(id, operation)?,
            None if request.action == "update" => return Err(ApiError::consumer_missing()),
            Some(_) | None => {}
        }
        let mut ignored: Vec<_> = replaced.into_iter().map(str::to_owned).collect();
        ignored.extend(unknown_settings::<ConsumerConfig>(&request.config));
        ignored.extend(unknown_metadata(&request.config, &ConsumerConfig::METADATA));
        Ok(Wanted { config, filters, old, is_changed, ignored })
    }

    /// Reads the request to create or update a consumer. A patch is merged with the consumer's configuration.
    fn read_creation(&mut self, stream: &str, rest: &[&str], operation: &Operation) -> Result<Create, ApiError> {
        const ORDER: &str = "max_ack_pending_per_subject";
        let mut request: Create = read_json(&operation.payload)?;
        let id = rest.first().ok_or_else(ApiError::bad_request).and_then(|name| self.catalog.consumer_id(stream, name));
        let old = id.and_then(|id| Ok(&self.catalog.consumer(id)?.row.config));
        let Some(patch) = patch_in(operation)? else {
            if let Ok(old) = old {
                old.yield_order(request.config.get(ORDER).cloned().as_ref(), &mut request.config);
            }
            return Ok(request);
        };
        let old = old?;
        let changes = patch.get("config").and_then(Value::as_object).unwrap_or(&request.config);
        let mut config = patched(old, changes);
        old.yield_order(changes.get(ORDER), &mut config);
        let body = Value::Object(config).to_string();
        self.cache.cost += body.len() as u64;
        // The limit on requests also holds for the result, or patches could grow a configuration without end.
        Ok(Create { config: read_json(body.as_bytes())?, action: "update".to_owned(), ..request })
    }

    /// Returns the complete configuration in a request. It must agree with the names in `rest`.
    pub(in crate::keeper) fn read_consumer_config(
        &self,
        stream: &Stream,
        settings: &Map<String, Value>,
        rest: &[&str],
    ) -> Result<ConsumerConfig, ApiError> {
        // No subject has a space, so the name does not reveal the hash of one.
        // The numbers of consumers without rows repeat after a restart, but not at the same time.
        let seed = format!(" {} {} {}", self.catalog.tenant.number, self.catalog.transient_number, self.clock.ns);
        let invented = format!("{:016x}", self.catalog.hash(seed).high);
        let config = ConsumerConfig::read(settings)?.named(rest.first().copied().unwrap_or(&invented));
        if rest.first().is_some_and(|name| *name != config.given_name()) {
            return Err(ApiError::consumer_name_differs());
        }
        let config = config.complete(&stream.row.config)?;
        if rest.get(1).is_some_and(|filter| *filter != config.filter_text()) {
            return Err(ApiError::filter_differs());
        }
        Ok(config)
    }

    /// Checks the subjects that a consumer reads and writes, against its stream and against the rights of the sender.
    pub(in crate::keeper) fn check_reach(
        &mut self,
        stream: StreamId,
        config: &ConsumerConfig,
        filters: &[RawFilter],
        operation: &Operation,
    ) -> Result<(), ApiError> {
        self.copies_view().check_bucket_name(stream, filters)?;
        let stream = self.catalog.stream(stream)?;
        self.cache.visit(filters.len() * (filters.len() + stream.filters.len()));
        check_reach(stream, config, filters, &[], operation)
    }

    /// Checks the filters of a consumer against those of the stream's other consumers. `own` is `None` for a new consumer.
    pub(in crate::keeper) fn check_siblings(
        &mut self,
        stream: StreamId,
        own: Option<ConsumerId>,
        filters: &[RawFilter],
    ) -> Result<Progress, StepError> {
        let stream = self.catalog.stream(stream)?.row.config.name.clone();
        let own = own.map(|id| self.catalog.consumer(id)).transpose()?.map(|own| own.row.config.name.clone());
        self.check_drafted_siblings(&Draft::default(), &stream, own.as_deref(), own.is_none(), filters)
    }

    /// Same as [`Self::check_siblings`] for the consumer `name`, beside the consumers of a draft.
    fn check_drafted_siblings(
        &mut self,
        draft: &Draft,
        stream: &str,
        name: Option<&str>,
        is_new: bool,
        filters: &[RawFilter],
    ) -> Result<Progress, StepError> {
        let others = draft.siblings(&self.catalog, stream, name);
        // A consumer without filters counts as one filter.
        let count: usize = others.iter().map(|other| other.len().max(1)).sum();
        let config = &draft.stream(&self.catalog, stream)?.row.config;
        let is_crowded = is_new && limit(config.max_consumers).is_some_and(|max| others.len() as u64 >= max);
        self.cache.visit(count);
        if is_crowded || count + filters.len().max(1) > CONSUMER_FILTERS_MAX {
            return Err(ApiError::too_many_consumers().into());
        }
        if config.retention != Retention::WorkQueue || count == 0 {
            return Ok(Progress::Done(()));
        }

        // In a work queue, each job belongs to at most one consumer.
        if filters.is_empty() {
            return Err(ApiError::queue_not_unique().into());
        }
        let taken: Vec<_> = others.into_iter().flatten().collect();
        let has_unfiltered = taken.len() < count;
        let comparison = &mut self.job.get_or_insert_default().comparison;
        // Another consumer may have got filters while this request was aside. Then the comparison begins again.
        comparison.restart_if_changed(self.catalog.consumer_changes);
        if has_unfiltered || done!(comparison.overlap(filters, &taken, &mut self.cache)) {
            return Err(ApiError::queue_filter_not_unique().into());
        }
        Ok(Progress::Done(()))
    }

    /// Checks that the tenant may have one more consumer, besides `added` ones that it does not have yet.
    pub(super) fn check_consumer_count(&self, added: usize) -> Result<(), ApiError> {
        let has_room = self.catalog.consumers.len() + added < self.quota.consumers as usize;
        if has_room { Ok(()) } else { Err(ApiError::too_many_consumers()) }
    }

    /// Checks a new consumer against the others, and against the tenant's memory.
    pub(super) fn check_new_consumer(
        &mut self,
        draft: &Draft,
        stream: &str,
        config: &ConsumerConfig,
        filters: &[RawFilter],
    ) -> Result<Progress, StepError> {
        done!(self.check_drafted_siblings(draft, stream, Some(&config.name), true, filters)?);
        self.check_config(config, 0)?;
        Ok(Progress::Done(self.listeners.check_deliver_subject(config)?))
    }

    /// Adds a consumer. It begins at the sequence `start`, or else where its deliver policy says.
    pub(in crate::keeper) fn add_consumer(
        &mut self,
        stream: StreamId,
        config: ConsumerConfig,
        filters: Vec<RawFilter>,
        start: Option<u64>,
    ) -> Result<Progress<ConsumerId>, StepError> {
        self.check_consumer_count(0)?;
        let stream_name = self.catalog.stream(stream)?.row.config.name.clone();
        done!(self.check_new_consumer(&Draft::default(), &stream_name, &config, &filters)?);

        // Each step repeats the checks above, so other operations may run between the steps of the searches.
        let job = self.job();
        job.turn_to(Owner::Stream(stream));
        job.may_step_aside = true;
        let state = self.state(stream)?;
        let first = match config.deliver_policy {
            _ if start.is_some() => start,
            DeliverPolicy::All => Some(state.first),
            DeliverPolicy::LastPerSubject => done!(self.start_of_latest(stream, &filters)?),
            DeliverPolicy::New => None,
            // The upper bound keeps later sums of sequences from overflowing.
            DeliverPolicy::ByStartSequence => Some(config.opt_start_seq.min(2 * FIRST_SEQUENCE_MAX).max(state.first)),
            DeliverPolicy::Last => done!(self.find_last(stream, &filters)?),
            DeliverPolicy::ByStartTime => done!(self.find_first(stream, 0, &[], config.start_ns().unwrap_or(0))?),
        };
        let looked = first.map_or(state.last, |seq| seq - 1);
        let pending = done!(self.count_after(stream, looked, &filters)?);

        let is_transient = config.is_transient(&self.catalog.stream(stream)?.row.config);
        let number =
            if is_transient { self.catalog.next_transient_number(stream) } else { self.catalog.next_number()? };
        let id = ConsumerId { stream, number };
        let row = ConsumerRow { config, created_ns: self.clock.ns, copy: None, letters_by: None, forward: None };
        let mut consumer = Consumer::new(id, row, filters, self.now);
        consumer.is_transient = is_transient;
        consumer.restart(looked, pending, &mut self.cache);
        if let Some(latest) = self.job().latest.take() {
            consumer.begin_with(latest);
        }
        consumer.late_floor = self.catalog.tenant.delivery;
        consumer.replay_to(state.last);
        // Otherwise each new consumer would get one message, however large the debt is.
        consumer.repeats_at = self.budget.paid_at(Work::Repeat, None, Amount::message(1), self.now);
        self.put_consumer(consumer);
        self.consumers().open_push(id);
        self.advise_consumer(id, Action::Created)?;
        Ok(Progress::Done(id))
    }

    /// Checks that a consumer may get another configuration. Returns the jobs that it has passed, see [`Self::passed_jobs`].
    pub(super) fn check_consumer_update(
        &mut self,
        draft: &Draft,
        id: ConsumerId,
        config: &ConsumerConfig,
        filters: &[RawFilter],
    ) -> Result<Progress<Vec<Entry>>, StepError> {
        let old = self.catalog.consumer(id)?;
        if let Some(reason) = fixed_setting(old, config) {
            return Err(ApiError::fixed_setting(reason).into());
        }
        self.check_config(config, config_bytes(&old.row.config))?;
        old.check_redirection(config, &self.listeners)?;
        if *old.filters == *filters {
            return Ok(Progress::Done(Vec::new()));
        }
        let stream = self.catalog.stream(id.stream)?.row.config.name.clone();
        done!(self.check_drafted_siblings(draft, &stream, Some(&config.name), false, filters)?);
        self.passed_jobs(id, filters)
    }

    fn update_consumer(
        &mut self,
        draft: &Draft,
        id: ConsumerId,
        config: ConsumerConfig,
        filters: Vec<RawFilter>,
    ) -> Result<Progress, StepError> {
        let mut passed = done!(self.check_consumer_update(draft, id, &config, &filters)?);
        let old = self.catalog.consumer(id)?;
        let mut position = old.position;
        let mut pending = old.backlog();
        if *old.filters != *filters {
            // Without open messages, going back delivers nothing twice: a work queue has deleted the finished jobs.
            if let Some(first) = passed.first()
                && self.catalog.consumer(id)?.is_idle()
            {
                position.looked = first.seq - 1;
                passed.clear();
            }
            pending = done!(self.count_after(id.stream, position.looked, &filters)?);
            self.check_interest(id)?;
        }

        let is_redirected = self.consumers().redirect(id, &config)?;
        // The catalog counts the memory of a configuration when its consumer is removed and inserted.
        let mut consumer = self.catalog.remove_consumer(id)?;
        consumer.pin.take_if(|_| config.priority_policy != PriorityPolicy::PinnedClient);
        consumer.row.config = config;
        if *consumer.filters != *filters {
            consumer.filters = filters.into();
            consumer.forget_chosen();
        }
        *consumer.position_mut(&mut self.cache) = position;
        consumer.set_backlog(pending);
        for entry in passed {
            let order = self.catalog.order(&consumer.row.config, &entry.subject);
            consumer.set(entry.seq, Some(consumer.undelivered(order)), &mut self.cache);
        }
        self.put_consumer(consumer);
        if is_redirected {
            self.consumers().open_push(id);
        }
        Ok(Progress::Done(()))
    }

    /// Returns the jobs of a work queue that match new filters, and that the consumer has passed. No other consumer can take them.
    ///
    /// An idle consumer goes back to the first one, so only that one is returned. A busy one must open them all.
    fn passed_jobs(&mut self, id: ConsumerId, filters: &[RawFilter]) -> Result<Progress<Vec<Entry>>, StepError> {
        if self.catalog.stream(id.stream)?.row.config.retention != Retention::WorkQueue {
            self.job().may_step_aside = true;
            return Ok(Progress::Done(Vec::new()));
        }
        // Other operations would outdate the search. A request is aside here only if it began to create the consumer.
        if self.job().may_step_aside {
            return Err(ApiError::consumer_exists().into());
        }

        let consumer = self.catalog.consumer(id)?;
        let looked = consumer.position.looked;
        let jobs_max = usize::try_from(ACK_PENDING_MAX).unwrap_or(usize::MAX);
        // The search also finds the open jobs. One more than the maximum shows that there are too many.
        let wanted = if consumer.is_idle() { 1 } else { consumer.open().len() + jobs_max + 1 };
        let collect = |search: &mut Search, entry: &Entry| {
            if entry.seq <= looked {
                search.entries.push(entry.clone());
            }
            entry.seq < looked && search.entries.len() < wanted
        };
        let mut passed = done!(self.search(id.stream, 0, filters, collect)?).entries.clone();

        let open = self.catalog.consumer(id)?.open();
        passed.retain(|entry| !open.contains_key(&entry.seq));
        self.cache.visit(open.len() + passed.len());
        let lacks_memory = !open.is_empty() && self.check_open_memory(passed.len()).is_err();
        if passed.len() > jobs_max || lacks_memory {
            return Err(ApiError::too_many_passed_jobs().into());
        }
        Ok(Progress::Done(passed))
    }

    pub(in crate::keeper) fn put_consumer(&mut self, consumer: Consumer) {
        consumer.touch(Kind::Consumer, 0, &mut self.cache);
        self.agenda.wake(Owner::Consumer(consumer.id), self.now);
        self.catalog.insert_consumer(consumer);
    }

    /// Makes a stream with retention by interest check the messages that a consumer has needed so far.
    fn check_interest(&mut self, id: ConsumerId) -> Result<(), ApiError> {
        if self.catalog.stream(id.stream)?.row.config.retention != Retention::Interest {
            return Ok(());
        }
        let first = self.catalog.consumer(id)?.first_unfinished();
        self.check_from(id.stream, first)
    }

    /// Deletes a consumer, and ends its pulls.
    pub(in crate::keeper) fn delete_consumer(&mut self, id: ConsumerId) -> Result<(), StepError> {
        self.check_interest(id)?;
        self.consumers().close_push(id);
        self.advise_consumer(id, Action::Deleted)?;
        let mut consumer = self.catalog.remove_consumer(id)?;
        self.cache.visit(8 * consumer.pulls.queue.len());
        for pull in &consumer.pulls.queue {
            self.output.answers.push(pull.end(StatusLine::ConsumerDeleted));
        }
        if let Some(run) = &consumer.run {
            self.output.answers.extend(run.interruption(self.quota.payload_bytes));
        }

        // The commit deletes each touched row for which the catalog has no consumer.
        consumer.restart(0, Pending::default(), &mut self.cache);
        consumer.touch(Kind::Consumer, 0, &mut self.cache);
        self.agenda.set(Owner::Consumer(id), None);
        self.agenda.blocked.remove(&id);
        Ok(())
    }

    fn pause(&mut self, id: ConsumerId, until: Option<String>) -> Result<Value, StepError> {
        let until_ns = match until {
            Some(text) => clock::parse(&text).ok_or_else(ApiError::bad_request)?,
            None => 0,
        };
        // A time in the past ends the pause.
        let remaining = NonZero::new(until_ns.saturating_sub(self.clock.ns));
        let mut consumer = self.catalog.remove_consumer(id)?;
        consumer.row.config.pause_until = remaining.map(|_| text_of(until_ns));
        consumer.used_at = self.now;
        self.put_consumer(consumer);
        let answer = json!({ "paused": remaining.is_some(), "pause_until": text_of(until_ns) });
        self.advise_about_consumer(id, "PAUSE", "consumer_pause", answer.clone())?;
        Ok(merged(answer, json!({ "pause_remaining": remaining })))
    }

    /// Refuses a sequence that could lie before the messages that a consumer's deliver policy has chosen, as nats-server does.
    fn check_reset(&mut self, id: ConsumerId, seq: u64) -> Result<Progress, StepError> {
        let config = &self.catalog.consumer(id)?.row.config;
        let reason = match config.deliver_policy {
            _ if seq == 0 => None,
            DeliverPolicy::All | DeliverPolicy::ByStartSequence => None,
            DeliverPolicy::ByStartTime => {
                let start_ns = config.start_ns().unwrap_or(0);
                self.job().may_step_aside = true;
                let first = done!(self.find_first(id.stream, 0, &[], start_ns)?);
                (seq < first.unwrap_or(self.state(id.stream)?.last + 1)).then_some("below start time")
            }
            DeliverPolicy::New | DeliverPolicy::Last | DeliverPolicy::LastPerSubject => Some("not allowed"),
        };
        let Some(reason) = reason else { return Ok(Progress::Done(())) };
        Err(ApiError::new(ErrorKind::BadReset, format!("invalid reset sequence: {reason}")).into())
    }

    /// Moves a consumer to a sequence. For 0, this is its first message that is not acknowledged.
    fn seek(&mut self, id: ConsumerId, seq: u64) -> Result<Progress<Value>, StepError> {
        self.job().may_step_aside = true;
        let state = self.state(id.stream)?;
        let consumer = self.catalog.consumer(id)?;
        if seq > state.last + 1 {
            return Err(ApiError::bad_reset().into());
        }
        let start = consumer.row.config.opt_start_seq;
        if (1..start).contains(&seq) {
            let reason = format!("invalid reset sequence: below start seq {start} of the consumer");
            return Err(ApiError::new(ErrorKind::BadReset, reason).into());
        }
        let next = if seq == 0 { consumer.first_unfinished() } else { seq };
        let filters = Arc::clone(&consumer.filters);
        let pending = done!(self.count_after(id.stream, next - 1, &filters)?);

        // This must see the old position: the messages that the consumer skips may not be needed any more.
        self.check_interest(id)?;
        let late_floor = self.catalog.tenant.delivery;
        let consumer = self.catalog.consumer_mut(id)?;
        consumer.replay_to(consumer.position.looked);
        consumer.restart(next - 1, pending, &mut self.cache);
        consumer.late_floor = late_floor;
        self.agenda.wake(Owner::Consumer(id), self.now);
        Ok(Progress::Done(merged(self.consumer_info(id)?, json!({ "reset_seq": next }))))
    }

    pub(in crate::keeper) fn list_consumers(
        &mut self,
        stream: &str,
        names_only: bool,
        offset: usize,
    ) -> Result<Progress<Value>, StepError> {
        let stream = self.catalog.stream_id(stream)?;
        let inexact = self.catalog.consumers_of(stream).find(|consumer| consumer.chosen.is_unknown);
        if let Some(id) = inexact.map(|consumer| consumer.id) {
            self.cache.visit(self.catalog.consumers.len());
            done!(self.await_chosen(id)?);
        }
        let mut consumers: Vec<_> = self.catalog.consumers_of(stream).collect();
        consumers.sort_unstable_by_key(|consumer| &consumer.row.config.name);
        self.cache.visit(consumers.iter().map(|consumer| 4 + consumer.phases.dead.len() / 8).sum());
        let items = consumers.iter().skip(offset).filter_map(|consumer| {
            if names_only { Some(json!(consumer.row.config.name)) } else { self.consumer_info(consumer.id).ok() }
        });
        let page = Page { total: consumers.len(), offset, limit: if names_only { 1024 } else { 256 } };
        Ok(Progress::Done(self.page("consumers", page, items)))
    }

    pub(in crate::keeper) fn consumer_info(&self, id: ConsumerId) -> Result<Value, ApiError> {
        let consumer = self.catalog.consumer(id)?;
        let config = &consumer.row.config;
        let position = &consumer.position;
        let ack_floor = match consumer.floor() {
            _ if position.delivery == 0 => SequencePair::default(),
            Some((1, _)) => SequencePair::default(),
            Some((seq, open)) => SequencePair {
                // A message that no worker has got has no delivery number.
                consumer_seq: open.delivery.checked_sub(1).unwrap_or(position.delivery),
                stream_seq: seq - 1,
            },
            None => SequencePair { consumer_seq: position.delivery, stream_seq: position.delivered },
        };
        let always = json!({
            "stream_name": self.catalog.stream(id.stream)?.row.config.name,
            "name": config.name,
            "created": text_of(consumer.row.created_ns),
            "config": config,
            "delivered": { "consumer_seq": position.delivery, "stream_seq": position.delivered },
            "ack_floor": ack_floor,
            "num_ack_pending": consumer.unacknowledged(),
            "num_redelivered": consumer.phases.redelivered,
            "num_waiting": if config.is_push() { 0 } else { consumer.waiting() },
            "num_pending": consumer.pending(),
            "ts": text_of(self.clock.ns),
        });
        let remaining = NonZero::new(config.pause_ns().saturating_sub(self.clock.ns));
        let dead = NonZero::new(consumer.phases.dead.len());
        let more = json!({
            "num_dead": dead,
            "glocal_forward": consumer.forward_info(),
            "priority_groups": consumer.groups_info(),
            "paused": remaining.map(|_| true),
            "pause_remaining": remaining,
            "push_bound": (config.is_push() && !consumer.pulls.queue.is_empty()).then_some(true),
        });
        let ignored = config.ignored().filter(|name| !(self.quota.is_replicated && *name == "num_replicas"));
        Ok(name_ignored(merged(always, more), ignored))
    }
}

/// Checks the subjects that a consumer reads and writes. Its `kept` filters need match no subject of the stream.
pub(super) fn check_reach(
    stream: &Stream,
    config: &ConsumerConfig,
    filters: &[RawFilter],
    kept: &[RawFilter],
    operation: &Operation,
) -> Result<(), ApiError> {
    let is_inside = |filter| kept.contains(filter) || stream.filters.iter().any(|subject| subject.overlaps(filter));
    if let Some(filter) = filters.iter().find(|filter| !is_inside(*filter)) {
        let explanation = stream.filters.iter().find_map(|subject| explain_miss(filter.as_str(), subject.as_str()));
        let explanation = explanation.unwrap_or_else(|| format!("'{filter}' matches no subject of the stream"));
        return Err(explained(ApiError::filter_outside(), &explanation));
    }
    let read = if filters.is_empty() { stream.read_filters() } else { filters };
    check_filters_in(stream, &*operation.rights, read)
        .map_err(|error| explain_refusal(error, read, &*operation.rights))?;

    // The gate checks each dead letter again, but only here can the agent be told.
    if let Some(subject) = config.dead_letter().and_then(literal)
        && !operation.rights.may_write(subject)
    {
        return Err(ApiError::not_permitted());
    }
    if literal(&config.deliver_subject).is_some_and(|subject| !operation.rights.may_deliver_to(subject)) {
        return Err(ApiError::not_permitted());
    }
    Ok(())
}

/// Adds the cause to a refusal, if the sender may read all names below one of the filters, but not this one.
fn explain_refusal(error: ApiError, filters: &[RawFilter], rights: &dyn Rights) -> ApiError {
    let is_readable = |filter: &RawFilter| rights.readable(filter) == Extent::All;
    let explanation = filters.iter().find(|filter| !is_readable(filter)).and_then(|filter| {
        let below = RawFilter::parse(format!("{filter}.>").as_bytes()).ok().filter(is_readable)?;
        explain_miss(below.as_str(), filter.as_str())
    });
    match explanation {
        Some(text) => explained(error, &format!("the allowed filter {text}, which the consumer reads, too")),
        None => error,
    }
}

fn explained(error: ApiError, explanation: &str) -> ApiError {
    ApiError { description: format!("{}: {explanation}", error.description), ..error }
}

/// Returns the reason why a consumer cannot get a new configuration, if there is one.
fn fixed_setting(consumer: &Consumer, new: &ConsumerConfig) -> Option<&'static str> {
    let old = &consumer.row.config;
    if old.deliver_policy != new.deliver_policy {
        Some("deliver policy can not be updated")
    } else if old.opt_start_seq != new.opt_start_seq {
        Some("start sequence can not be updated")
    } else if old.start_ns() != new.start_ns() {
        Some("start time can not be updated")
    } else if old.ack_policy != new.ack_policy {
        Some("ack policy can not be updated")
    } else if old.per_subject() != new.per_subject() && !consumer.is_idle() {
        // The orders and phases of open messages follow from the old value.
        Some("max_ack_pending_per_subject can only be updated while no message is open")
    } else {
        old.fixed_push_setting(new)
    }
}
