//! Sends the replication requests of a source or mirror (the *copy*), and buffers the responses until they are stored.
//!
//! Responses bypass the queue of operations, and only the window limits their sender. A response that does not fit into
//! the buffer is therefore dropped, and the copy requests it again.

use bytes::Bytes;
use glocal_core::backoff::Backoff;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::limits::{METERED_REFUSAL_MS_MAX, REPLICATION_LEASE_MS, TRANSIT_WAIT_MS_MAX};
use glocal_core::mesh::edge::Pace;
use glocal_core::name::SiteName;
use glocal_core::time::Time;

use super::arrivals::Arrival;
use super::{Activity, Fault, Run, Source, Sources};
use crate::config::Transform;
use crate::keeper::copies::host::{Copies, Parts};
use crate::keeper::publishing::room::Allowance;
use crate::keeper::requests::advisory::reason_text;
use crate::keeper::state::cache::READ_BYTES_PER_COST;
use crate::keeper::{Answer, CopyState, Owner, Progress, SourceId, StepError, StreamId, Target};
use crate::limits::{COPY_BATCH_BYTES, COPY_CAPACITY_POLL_MS, COPY_IDLE_MS, COPY_PAUSE_MS_MIN, STREAM_RETRY_MS};
use crate::protocol::{Assembly, Reply, Request, RequestPurpose, Start};

/// Memory limit of one tenant for batches that its copies have not stored yet, in bytes. Batches beyond the limit are
/// dropped and requested again.
const COPY_HELD_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// The buffered batches may take at most the tenant's memory limit divided by this number.
const HELD_MEMORY_DIVISOR: u64 = 4;
/// Largest ratio of a decoded batch's memory to its encoded size. Batches of small messages reach it.
const DECODED_SIZE_FACTOR: u64 = 4;
/// Number of requests that a copy sends within the lifetime of a run while it receives a long batch.
const REQUESTS_PER_RUN: u64 = 3;

/// Time without a message after which an origin counts as unreachable, in milliseconds.
pub(super) const SILENCE_MS: u64 = 2 * COPY_IDLE_MS;
/// Replaces [`SILENCE_MS`] while a backlog or the rest of a batch is expected, in milliseconds. It allows for one part
/// at 3 kbit/s.
const BUSY_SILENCE_MS: u64 = 45_000;
/// Number of consecutive runs without a usable batch at which a copy counts as failed. A bad link causes a few such
/// runs, while an origin that cannot commit causes them indefinitely.
const FRUITLESS_RUNS_TOLERATED: u32 = 8;

/// Capacity of a copy's stream for its next message, at the start of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Capacity {
    Available,
    Full,
}

impl Copies<'_> {
    /// Records whether a store is reachable. With a new route, the copies from that store send a request at once.
    pub(in crate::keeper::copies) fn set_reachable(&mut self, site: Option<&SiteName>, is_reachable: bool) {
        let store = SiteName::store_name(site);
        if !is_reachable {
            self.sources_mut().unreachable.insert(store.to_owned());
            self.give_up_purges(store);
            self.resume_paused();
            return;
        }
        self.sources_mut().unreachable.remove(store);
        if let Some(site) = site {
            self.offer_all_to(site);
        }
        self.visit(self.sources().all.len());
        let of_store = self.sources().all.iter().filter(|(_, source)| source.store(self.sites()) == store);
        for id in of_store.map(|(id, _)| *id).collect::<Vec<_>>() {
            if let Ok(source) = self.sources_mut().source_mut(id) {
                source.refusals = 0;
            }
            self.pause_source(id, Time::IMMEDIATELY);
        }
    }

    /// Records the pace of the first edge on the route to a store. It takes effect with the next run.
    pub(in crate::keeper::copies) fn set_pace(&mut self, site: Option<&SiteName>, pace: Pace) {
        let store = SiteName::store_name(site);
        if pace == Pace::Fast {
            self.sources_mut().paces.remove(store);
        } else {
            self.sources_mut().paces.insert(store.to_owned(), pace);
        }
    }

    /// Handles a message that the store `from` has sent to the reply key of a request. Responses to any but the latest
    /// request are ignored.
    pub(in crate::keeper::copies) fn on_reply(
        &mut self,
        from: Option<&SiteName>,
        key: &str,
        headers: &[u8],
        payload: Bytes,
    ) {
        let Some((id, number)) = parse_key(key) else { return };
        // The number of the planner, which no copy has, marks the response to the offer of a definition.
        if id == SourceId::planner(id.stream)
            && let Some(site) = from
        {
            return self.on_offer_response(id.stream, site, number, &payload);
        }
        if self.on_purge_response(SiteName::store_name(from), (id, number), &payload) {
            return;
        }
        let held_bytes = self.sources().held_bytes;
        let held_bytes_max = self.held_bytes_max();
        let Parts { cache, agenda, sources, sites, now, .. } = self.parts();
        let Ok(source) = sources.source_mut(id) else { return };
        let is_only_holder = source.held_bytes() == held_bytes;
        let is_origin = source.store(sites) == SiteName::store_name(from);
        let Some(run) = source.run_mut() else { return };
        if !is_origin || run.number != number || run.has_hole {
            return;
        }
        cache.cost += payload.len() as u64 / READ_BYTES_PER_COST;
        run.has_news = true;

        // One batch always fits, however large it is.
        let is_first = is_only_holder && run.is_drained();
        let fits = |bytes: u64| is_first || held_bytes + bytes <= held_bytes_max;
        // A message with headers is a status of the mesh.
        let reply = if !headers.is_empty() {
            Reply::Refusal(ApiError::unavailable())
        } else if fits(payload.len() as u64) {
            run.assembly.take(&payload)
        } else {
            run.has_overflowed = true;
            Reply::Unreadable
        };
        let is_part = matches!(reply, Reply::Part);
        match reply {
            Reply::Batch(batch) if batch.number == number => run.push_plain(batch),
            Reply::Packed(_) if !run.accepts_packed() => run.has_hole = true,
            Reply::Packed(packed) if fits(packed.bytes()) => run.defer(Arrival::Packed(packed)),
            Reply::Packed(_) => {
                run.has_overflowed = true;
                run.has_hole = true;
            }
            Reply::Batch(_) | Reply::Part => {}
            Reply::Unreadable => run.has_hole = true,
            Reply::Refusal(error) => {
                run.has_hole = true;
                run.refusal = Some(error);
            }
        }
        if is_part {
            // A part proves that the origin is reachable. On a slow link, the end of the batch may be minutes away.
            source.fault.take_if(|fault| fault.state == CopyState::Unreachable);
        }
        sources.recount(id);
        agenda.wake(Owner::Source(id), now);
    }

    /// Returns the memory limit for the buffered responses of all origins, in bytes.
    pub(super) fn held_bytes_max(&self) -> u64 {
        (self.memory_bytes_max() / HELD_MEMORY_DIVISOR).min(COPY_HELD_BYTES_MAX)
    }

    /// Ends a run after its last batch, because of a refusal or a lost response.
    fn end_run(&mut self, id: SourceId) {
        let Parts { sources, sites, .. } = self.parts();
        let Ok(source) = sources.source_mut(id) else { return };
        let origin = source.origin_name(sites);
        let name = source.row.origin.stream.clone();
        let store = source.store(sites).to_owned();
        let Some(run) = source.run_mut() else { return };
        let Some(error) = run.refusal.take() else {
            // The pause keeps an origin whose responses never fit from causing a busy loop.
            let until = run.began.plus_millis(COPY_PAUSE_MS_MIN);
            let is_fruitless = !run.has_followed && !run.has_overflowed;
            source.fruitless_runs = source.fruitless_runs.saturating_add(is_fruitless.into());
            if source.fruitless_runs < FRUITLESS_RUNS_TOLERATED {
                return self.pause_source(id, until);
            }
            let reason = format!("'{origin}' answers, but sends no usable batch: see the log of its broker");
            let error = ApiError::new(ErrorKind::Unavailable, reason);
            return self.fail_source(id, Fault { state: CopyState::Failed, error });
        };
        let state = match ErrorKind::of(error.code, error.err_code) {
            Some(ErrorKind::StreamNotFound | ErrorKind::UnknownSite) => CopyState::Missing,
            Some(ErrorKind::Unavailable | ErrorKind::NotEnabled) => CopyState::Unreachable,
            _ => CopyState::Refused,
        };
        let description = format!("'{origin}' answers: {}", reason_text(error.description.as_bytes()));
        self.fail_source(id, Fault { state, error: ApiError { description, ..error } });
        if state == CopyState::Missing && self.catalog().stream_id(&name).ok() == Some(id.stream) {
            self.note_lost_stream(id.stream, &store);
        }
    }

    /// Resumes a stream's copies that did not find the stream of the same name at a site.
    pub(in crate::keeper::copies) fn resume_missing(&mut self, stream: StreamId, site: &str) {
        let Ok(name) = self.catalog().stream(stream).map(|stream| &stream.row.config.name) else { return };
        let is_waiting = |source: &Source| {
            let is_missing = source.fault.as_ref().is_some_and(|fault| fault.state == CopyState::Missing);
            is_missing && source.row.origin.store == site && source.row.origin.stream == *name
        };
        let waiting: Vec<_> =
            self.sources().of(stream).filter(|(_, source)| is_waiting(source)).map(|(id, _)| id).collect();
        for id in waiting {
            if let Ok(source) = self.sources_mut().source_mut(id) {
                source.fault = None;
            }
            // The pause keeps a site that confirms a stream but then lacks it from causing a busy loop.
            self.pause_source(id, self.now().plus_millis(COPY_PAUSE_MS_MIN));
        }
    }

    /// Returns true if a copy belongs to a stream of the home that exists at every site.
    fn belongs_to_marked_stream(&self, id: SourceId) -> bool {
        self.site().is_none() && self.catalog().marked.contains(&id.stream)
    }

    /// Ends the run of a copy with a fault. The next requests are sent with exponential backoff.
    pub(super) fn fail_source(&mut self, id: SourceId, fault: Fault) {
        let Ok(source) = self.sources_mut().source_mut(id) else { return };
        // A store that is opening or being taken over recovers quickly, so its backoff is short.
        let longest_ms = match fault.state {
            CopyState::Unreachable => STREAM_RETRY_MS,
            _ if source.run().is_some_and(Run::is_metered) => METERED_REFUSAL_MS_MAX,
            _ => COPY_IDLE_MS,
        };
        let pause_ms = Backoff { first: COPY_PAUSE_MS_MIN, longest: longest_ms }.nth(source.refusals);
        source.refusals = source.refusals.saturating_add(1);
        source.fault = Some(fault);
        self.save_lag(id);
        self.pause_source(id, self.now().plus_millis(pause_ms));
    }

    /// Drops the run of a copy with all its batches. The copy sends its next request at `until`.
    pub(in crate::keeper::copies) fn pause_source(&mut self, id: SourceId, until: Time) {
        if let Ok(source) = self.sources_mut().source_mut(id) {
            source.activity = Activity::Paused(until);
        }
        self.sources_mut().recount(id);
        self.wake(Owner::Source(id), until);
    }

    /// Performs one step of a copy. If the copy must wait, returns the time of its next work.
    pub(in crate::keeper) fn maintain_source(&mut self, id: SourceId) -> Result<Progress<Option<Time>>, StepError> {
        if id == SourceId::planner(id.stream) && self.catalog().streams.contains_key(&id.stream) {
            self.plan_sources(id.stream, None)?;
        }
        self.timestamp_responses(id);
        let Ok(source) = self.sources().source(id) else { return Ok(Progress::Done(None)) };
        if source.plan.is_none() || source.is_template() {
            return Ok(Progress::Done(None));
        }
        let store = source.store(self.sites());
        let may_request = self.sites().has(store) && self.sites().check_reachable(store).is_ok();
        match &source.activity {
            // `begin_run` records the reason as the copy's fault.
            Activity::Running(_) | Activity::Full(..) if !may_request => self.begin_run(id, Capacity::Available)?,
            Activity::Paused(until) if *until > self.now() => return Ok(Progress::Done(Some(*until))),
            Activity::Paused(_) => self.begin_run(id, Capacity::Available)?,
            Activity::Full(shape, until) => {
                let is_due = *until <= self.now();
                let shape = shape.clone();
                let is_full = self.capacity_error(id.stream, &shape, Allowance::default())?.is_some();
                if is_full && !is_due {
                    return Ok(Progress::Done(Some(self.now().plus_millis(COPY_CAPACITY_POLL_MS))));
                }
                self.begin_run(id, if is_full { Capacity::Full } else { Capacity::Available })?;
            }

            // Received batches are processed before anything can end the run.
            Activity::Running(run) if !run.arrivals.is_empty() => self.take_arrival(id),
            Activity::Running(run) if !run.batches.is_empty() => return self.store_next(id),
            Activity::Running(run) if run.has_hole => self.end_run(id),
            // These flags are part of the run's number, so a change needs a new run.
            Activity::Running(run)
                if run.accepts_packed() != self.quota().compresses
                    || run.is_for_marked_stream() != self.belongs_to_marked_stream(id) =>
            {
                self.begin_run(id, Capacity::Available)?;
            }
            Activity::Running(run) if run.repeats_at > self.now() => return Ok(Progress::Done(Some(run.repeats_at))),
            Activity::Running(_) => self.retransmit_request(id)?,
        }
        Ok(Progress::More)
    }

    /// Timestamps the responses since the last step. They arrive between steps, when the keeper has no current time.
    fn timestamp_responses(&mut self, id: SourceId) {
        let now = self.now();
        let Ok(source) = self.sources_mut().source_mut(id) else { return };
        let Some(run) = source.run_mut() else { return };
        if !run.has_news {
            return;
        }
        run.has_news = false;
        run.answered_at = Some(now);
        run.repeats_at = now.plus_millis(SILENCE_MS);
        if run.assembly.bytes() > 0 {
            // Keep sending requests during a long batch. Otherwise the origin would expire the run, and send the later
            // batches again.
            run.repeats_at = run.repeats_at.min(run.requested_at.plus_millis(REPLICATION_LEASE_MS / REQUESTS_PER_RUN));
        }
        let clock_ns = run.clock_ns.take();
        if run.refusal.is_none() {
            source.heard_at = Some(now);
        }
        if let Some(ns) = clock_ns {
            // This fails only if the stream no longer exists.
            let _ = self.record_origin_clock(id, ns);
        }
    }

    /// Requests the messages after the position, with a new request number.
    fn begin_run(&mut self, id: SourceId, capacity: Capacity) -> Result<(), ApiError> {
        let source = self.sources().source(id)?;
        if !self.sites().has(source.store(self.sites())) {
            let error = ApiError::unknown_site(source.store(self.sites()));
            self.fail_source(id, Fault { state: CopyState::Missing, error });
            return Ok(());
        }
        if let Err(error) = self.sites().check_reachable(source.store(self.sites())) {
            self.fail_source(id, Fault { state: CopyState::Refused, error });
            return Ok(());
        }
        let pace = match self.sources().paces.get(source.store(self.sites())).copied().unwrap_or_default() {
            Pace::Fast => 0,
            Pace::Calm => Request::CALM,
            Pace::Metered => Request::METERED,
        };
        let packed_flag = if self.quota().compresses { Request::TAKES_PACKED } else { 0 };
        let marked_flag = if self.belongs_to_marked_stream(id) { Request::OF_MARKED } else { 0 };
        let features = Request::REQUIRED | packed_flag;
        // The flags share the request's number, which the origin returns in each batch.
        let number = self.next_request_number() | features | pace | marked_flag;
        let repeats_at = self.now().plus_millis(2 * COPY_PAUSE_MS_MIN);
        let began_full = capacity == Capacity::Full;
        let run = Run { number, began: self.now(), repeats_at, began_full, ..Run::default() };
        self.sources_mut().source_mut(id)?.activity = Activity::Running(Box::new(run));
        self.sources_mut().recount(id);
        self.send_request(id, RequestPurpose::Messages)
    }

    pub(in crate::keeper) fn next_request_number(&mut self) -> u64 {
        // Using the clock keeps the numbers increasing across restarts.
        self.sources_mut().last_run = (self.sources().last_run + 1).max(self.clock().ns / 1000);
        self.sources().last_run
    }

    /// Retransmits a request that may have been lost. The first retransmissions follow quickly, because a new route may
    /// not have a return path yet.
    fn retransmit_request(&mut self, id: SourceId) -> Result<(), ApiError> {
        let Parts { sources, sites, now, .. } = self.parts();
        let source = sources.source_mut(id)?;
        let store = source.store(sites).to_owned();
        let has_backlog = source.lag > 0;
        let Some(run) = source.run_mut() else { return Ok(()) };
        if std::mem::take(&mut run.is_resting) {
            // No response was expected until now, so the timeout starts here.
            run.answered_at = Some(now);
            run.repeats_at = now.plus_millis(SILENCE_MS);
            return self.send_request(id, RequestPurpose::Messages);
        }
        let silent_ms = now.micros_since(run.answered_at.unwrap_or(run.began)) / 1000;
        let is_busy = run.assembly.bytes() > 0 || (has_backlog && run.has_followed);
        let pause_ms = if is_busy { SILENCE_MS } else { silent_ms.clamp(COPY_PAUSE_MS_MIN, SILENCE_MS) };
        run.repeats_at = now.plus_millis(pause_ms);
        if silent_ms >= TRANSIT_WAIT_MS_MAX {
            // The mesh has dropped the remaining parts by now.
            run.assembly = Assembly::default();
        }
        let silent_ms_max = if is_busy { BUSY_SILENCE_MS } else { SILENCE_MS };
        if silent_ms >= silent_ms_max {
            let error = ApiError::new(ErrorKind::Unavailable, format!("'{store}' does not answer"));
            source.fault = Some(Fault { state: CopyState::Unreachable, error });
            sources.recount(id);
        }
        self.send_request(id, RequestPurpose::Messages)
    }

    /// Sends a request after the next commit, so that it never confirms a message that is not stored.
    pub(super) fn send_request(&mut self, id: SourceId, want: RequestPurpose) -> Result<(), ApiError> {
        let request = self.request_of(id, want)?;
        let now = self.now();
        if let Some(run) = self.sources_mut().source_mut(id)?.run_mut() {
            run.requested_at = now;
        }
        self.send_to_origin(id, &request)
    }

    /// Returns the request of a copy at its current position.
    pub(super) fn request_of(&self, id: SourceId, purpose: RequestPurpose) -> Result<Request, ApiError> {
        let source = self.sources().source(id)?;
        let row = &self.catalog().stream(id.stream)?.row;
        let mut request = Request {
            purpose,
            store: self.sites().own_name().to_owned(),
            stream: row.config.name.clone(),
            created_ns: row.created_ns,
            copy: source.row.origin.selection,
            number: source.run().map_or(0, |run| run.number),
            // The busy copies share the memory equally.
            window_bytes: (self.held_bytes_max() / DECODED_SIZE_FACTOR / self.sources().busy.len().max(1) as u64)
                .max(COPY_BATCH_BYTES as u64),
            creator: source.row.creator.clone(),
            position: source.row.position.clone(),
            ..Request::default()
        };
        if source.mirrors_bucket() && source.run().is_some_and(|run| run.began_full && !run.has_followed) {
            request.window_bytes = Request::NO_CAPACITY;
        }
        if let Some(plan) = &source.plan {
            let filters = plan.transforms.iter().map(|transform| transform.from.as_str());
            request.filters = filters.filter(|filter| *filter != ">").map(str::to_owned).collect();
            if plan.transforms.iter().any(Transform::renames) {
                request.renamed = plan.transforms.iter().map(|transform| transform.to.to_string()).collect();
            }
            request.mode = plan.mode;
            request.start = match plan.origin.start() {
                // After a restart, a mirror has no position, but the configured sequence belongs to the lost history.
                Start::Sequence(_) if source.row.restarts > 0 => Start::First,
                start => start,
            };
        }
        Ok(request)
    }

    pub(super) fn send_to_origin(&mut self, id: SourceId, request: &Request) -> Result<(), ApiError> {
        let Parts { cache, sources, answers, sites, .. } = self.parts();
        let source = sources.source(id)?;
        let store = source.store(sites);
        let site = match SiteName::parse_store(store) {
            Ok(site) if sites.has(store) => site,
            _ => return Err(ApiError::unknown_site(store)),
        };
        let payload = request.encode();
        cache.cost += payload.len() as u64;
        let reply = format!("{}-{}-{}", id.stream.0, id.number, request.number);
        let target = Target::Store { site, stream: source.row.origin.stream.clone() };
        answers.push(Answer { reply, ..Answer::new(target, payload) });
        Ok(())
    }
}

impl Sources {
    pub(in crate::keeper) fn is_metered(&self, site: Option<&SiteName>) -> bool {
        self.paces.get(SiteName::store_name(site)) == Some(&Pace::Metered)
    }
}

/// Returns the copy and the number of the run in the reply key of a request.
fn parse_key(key: &str) -> Option<(SourceId, u64)> {
    let (stream, rest) = key.split_once('-')?;
    let (number, run) = rest.split_once('-')?;
    Some((SourceId { stream: StreamId(stream.parse().ok()?), number: number.parse().ok()? }, run.parse().ok()?))
}
