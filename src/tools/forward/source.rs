//! The reading side of `glocal forward`: pulls the messages of the stream into the queue, in their order.

use std::time::{Duration, SystemTime};

use glocal_client::{Client, Event, Pulled, RequestError, StreamError, Streams};
use glocal_core::home::ACK_PREFIX;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep, timeout};

use crate::consumer::{Consumer, ConsumerSpec, StallReason, streams_at};
use crate::database::{Writer, table_in};
use crate::end::{End, RetryBackoff};
use crate::host::{Host, Problem};
use crate::life::Lifetime;
use crate::log::{Log, Notice, Side};
use crate::losses::{LossCounts, Losses};
use crate::notes::Notes;
use crate::queue::{LEASE, Lease, PULL_WAIT, Queue};
use crate::repeats::{Redeliveries, Step};
use crate::route::{FabricTenant, NotForwarded, Original, Route};

/// Wait of a pull with `--until-empty`.
const DRAIN_PULL_WAIT: Duration = Duration::from_millis(25);
/// Pause after which a tenant's rate limit allows further redeliveries. It equals the default burst.
const RATE_PAUSE: Duration = Duration::from_secs(1);
/// Longest time without progress in a pull. Pings and the broker find a dead link or store sooner.
const PULL_TIMEOUT: Duration = Duration::from_secs(120);
/// Transfer time of a pull above which the next pull is smaller, so that no lease expires on a slow link.
const SLOW_PULL: Duration = Duration::from_secs(1);
/// Minimum size of a pull. The broker would silently retry a pull of one message, and so hide a lost delivery.
const PULL_SIZE_MIN: usize = 2;
/// Interval at which a forward looks for deleted messages, and reads the clock of the store.
const SURVEY_INTERVAL: Duration = Duration::from_secs(10);

const REASON_EXPIRED: &str = "its expiry or its time to live is over";
/// Number of leading tokens of an acknowledgement's subject that an error shows. They name the stream and the consumer.
const ACK_TOKENS_SHOWN: usize = 4;

/// The receiving side of a forward.
#[derive(Clone, Copy)]
pub(crate) enum Destination<'f> {
    Tenant(&'f End<'f>),
    Table(&'f Writer<'f>),
}

/// The side of a forward that reads.
pub(crate) struct Source<'f> {
    from: &'f End<'f>,
    to: Destination<'f>,
    route: &'f Route,
    spec: ConsumerSpec,
    queue: &'f Queue,
    notes: &'f Notes<'f>,
    log: &'f Log<'f>,
    notice: Notice<'f>,
    pauses: RetryBackoff,
    /// Creation time of the consumer that was last announced to the user.
    announced: Option<SystemTime>,
    /// True if the last run waited for redeliveries that never arrived. The next run then does not wait for them: two
    /// forwards on one consumer could otherwise wait for each other's redeliveries forever.
    skips_redeliveries: bool,
    losses: Losses,
    /// True if losses were counted since the position was last recorded in the consumer's metadata.
    has_unrecorded_losses: bool,
}

/// State of one uninterrupted use of the consumer.
struct Run {
    client: Client,
    streams: Streams,
    events: broadcast::Receiver<Event>,
    is_on_work_queue: bool,
    /// Maximum number of messages in the next pull.
    pull_size_max: usize,
    redeliveries: Redeliveries,
    gaps_are_losses: bool,
    /// Time of the last survey, by the local clock and by the store's clock.
    surveyed: (Instant, SystemTime),
}

/// Reason why a run has ended without an error.
enum StopReason {
    /// Some delivered messages were not sent.
    Gap,
    /// No message is left to forward.
    Empty,
}

impl Destination<'_> {
    pub(crate) async fn disconnect(self, patience: Duration) {
        if let Self::Tenant(end) = self {
            end.disconnect(patience).await;
        }
    }

    fn tenant(self) -> Option<FabricTenant> {
        match self {
            Self::Tenant(end) => Some(end.fabric_tenant().clone()),
            Self::Table(_) => None,
        }
    }

    fn title(self) -> String {
        match self {
            Self::Tenant(end) => end.title(),
            Self::Table(writer) => writer.title(),
        }
    }
}

impl<'f> Source<'f> {
    pub(crate) fn new(
        from: &'f End<'f>,
        to: Destination<'f>,
        route: &'f Route,
        spec: ConsumerSpec,
        queue: &'f Queue,
        notes: &'f Notes<'f>,
        log: &'f Log<'f>,
    ) -> Self {
        let notice = log.notice(Side::Source, format!("{} can be read", spec.title()));
        Self {
            from,
            to,
            route,
            spec,
            queue,
            notes,
            log,
            notice,
            pauses: RetryBackoff::default(),
            announced: None,
            skips_redeliveries: false,
            losses: Losses::default(),
            has_unrecorded_losses: false,
        }
    }

    /// Returns only after a mistake of the user, or with `until_empty` when no further message can be forwarded.
    pub(crate) async fn run(&mut self, until_empty: bool) -> Result<(), Problem> {
        loop {
            let client = self.from.client().await;
            match self.attempt(&client, until_empty).await {
                Ok(StopReason::Empty) => return Ok(()),
                Ok(StopReason::Gap) => {}
                Err(StallReason::Lasting(error)) => return Err(error),
                // The next attempt to connect reports why the connection was closed.
                Err(StallReason::Passing(_)) if !client.is_connected() => {}
                Err(StallReason::Passing(error)) => {
                    if self.notes.set_unreadable(is_refusal(&error)) {
                        self.notes.refresh().await;
                    }
                    self.report_wait(&explain_wait(self.log.host, &client, error));
                }
                Err(StallReason::Held(error)) => self.report_wait(&error),
            }
            self.pauses.pause().await;
        }
    }

    fn report_wait(&self, cause: &Problem) {
        let about = format!("{} of {} cannot be read", self.spec.title(), self.from.title());
        self.notice.report_wait(&about, cause);
    }

    /// Prepares the consumer for a run.
    async fn begin(&mut self, client: &Client) -> Result<Run, StallReason> {
        let streams = streams_at(client, self.spec.site.as_deref())?;
        let table = match self.to {
            Destination::Table(writer) => Some(self.await_table(writer, client, &streams).await?),
            Destination::Tenant(_) => None,
        };
        self.queue.emptied().await;
        let to = self.to.tenant();
        let consumer = self.spec.ensure(&streams, to.as_ref()).await?;
        self.notes.send(client).await;
        let info = &consumer.info;
        self.log.set_lacks_dead_letters(info.config.dead_letter_subject().is_none());
        if self.announced.replace(info.created) != Some(info.created) {
            self.announce(client, &consumer, table.as_deref());
        }
        self.losses.resume(&consumer.survey());
        let surveyed = self.count_losses(&consumer);
        consumer.record_counted(&streams, self.losses.position()).await;
        if info.pause_remaining.is_some() {
            let cause = format!("its consumer {} is paused", info.name);
            return Err(StallReason::Held(Problem::new(cause, "'glocal stream pause --resume' ends the pause")));
        }
        // A table has no order to keep.
        let mut redeliveries =
            if to.is_some() { Redeliveries::await_leases(&streams, info).await? } else { Redeliveries::default() };
        if std::mem::take(&mut self.skips_redeliveries) {
            redeliveries = Redeliveries::default();
        }
        Ok(Run {
            client: client.clone(),
            streams,
            events: client.events(),
            is_on_work_queue: consumer.is_on_work_queue(),
            pull_size_max: PULL_SIZE_MIN,
            redeliveries,
            gaps_are_losses: consumer.gaps_are_losses(),
            surveyed,
        })
    }

    /// Reports a consumer that this process uses for the first time, and restarts the count of losses for it.
    fn announce(&mut self, client: &Client, consumer: &Consumer, table: Option<&str>) {
        let info = &consumer.info;
        self.notice.report_resumed();
        let backlog = info.num_pending + info.num_ack_pending;
        self.log.report_started(&self.spec.title(), &info.name, &self.to.title(), table, backlog);
        let max_payload = u64::from(client.whoami().max_payload);
        self.log.record_size_limit(Side::Source, consumer.limit("max_msg_size").unwrap_or(u64::MAX).min(max_payload));
        self.losses = Losses::new(consumer.is_filtered());
        if let Destination::Table(writer) = self.to {
            writer.warn_of_earlier_rows(consumer);
        }
    }

    /// Waits until the table has been opened once, and returns its name.
    async fn await_table(
        &mut self,
        writer: &Writer<'_>,
        client: &Client,
        streams: &Streams,
    ) -> Result<String, StallReason> {
        if writer.schema().is_none() {
            writer.begin(self.spec.history(streams).await?);
        }
        loop {
            if let Some(schema) = writer.schema() {
                let name = table_in(&schema);
                self.spec.schema = Some(schema);
                return Ok(name);
            }
            if self.log.note().is_some() && self.spec.reserve(streams).await? {
                self.notes.send(client).await;
            }
            let _ = timeout(SURVEY_INTERVAL, writer.first_outcome()).await;
        }
    }

    /// Reads the state of the stream and the consumer, and counts the messages that the stream has deleted.
    async fn survey(&mut self, run: &mut Run) -> Result<Consumer, StreamError> {
        let stream = run.streams.stream_info(&self.spec.stream).await?;
        let info = run.streams.consumer_info(&self.spec.stream, &self.spec.name).await?;
        let consumer = Consumer { info, stream };
        run.surveyed = self.count_losses(&consumer);
        Ok(consumer)
    }

    /// Counts and reports the losses. Returns the current time by the local clock and by the store's clock.
    fn count_losses(&mut self, consumer: &Consumer) -> (Instant, SystemTime) {
        self.losses.note_abandoned(self.queue.take_abandoned());
        self.losses.note_survey(&consumer.survey());
        self.report_losses(consumer.gaps_are_losses());
        (Instant::now(), consumer.info.ts.unwrap_or_else(SystemTime::now))
    }

    fn report_losses(&mut self, are_real: bool) {
        let lost = self.losses.take();
        if are_real {
            self.has_unrecorded_losses |= lost != LossCounts::default();
            self.log.count_losses(lost);
        }
    }

    /// Pulls messages into the queue until the run is interrupted, or with `until_empty` until none is left.
    async fn attempt(&mut self, client: &Client, until_empty: bool) -> Result<StopReason, StallReason> {
        let mut run = self.begin(client).await?;
        loop {
            let capacity = tokio::select! {
            capacity = self.queue.wait_for_capacity() => capacity,
            () = client.closed() => return Err(StreamError::from(RequestError::Disconnected).into()),
            };
            let Some(capacity) = capacity else { return Ok(StopReason::Gap) };
            let wait = if until_empty { DRAIN_PULL_WAIT } else { PULL_WAIT };
            let Some(count) = self.pull(&mut run, capacity, wait).await? else { return Ok(StopReason::Gap) };
            run.check_acknowledgements()?;
            if self.losses.has_skipped_ranges() && run.gaps_are_losses {
                self.losses.note_first_seq(run.streams.stream_info(&self.spec.stream).await?.state.first_seq);
            }
            self.report_losses(run.gaps_are_losses);
            // The pull has succeeded, so withdraw any report that the stream cannot be read.
            self.notice.report_resumed();
            if self.notes.set_unreadable(false) {
                self.notes.send(client).await;
            }
            self.pauses.reset();
            match run.redeliveries.after_pull() {
                Step::Pull => {}
                Step::Pause => sleep(RATE_PAUSE).await,
                Step::Again { was_in_vain } => {
                    self.skips_redeliveries = was_in_vain;
                    return Ok(StopReason::Gap);
                }
            }
            if until_empty && count == 0 && self.is_done(&mut run).await? {
                return Ok(StopReason::Empty);
            }
            if run.surveyed.0.elapsed() > SURVEY_INTERVAL {
                let consumer = self.survey(&mut run).await?;
                if std::mem::take(&mut self.has_unrecorded_losses) {
                    consumer.record_counted(&run.streams, self.losses.position()).await;
                }
            }
        }
    }

    /// Makes one pull, and returns the number of its messages. Returns `None` if the consumer has changed.
    async fn pull(&mut self, run: &mut Run, capacity: usize, wait: Duration) -> Result<Option<usize>, StreamError> {
        let mut batch = capacity.min(run.pull_size_max).max(PULL_SIZE_MIN);
        if let Some(redeliveries) = run.redeliveries.pull_size() {
            batch = batch.min(redeliveries);
        }
        let streams = run.streams.with_timeout(PULL_TIMEOUT);
        let mut pull = streams.pull(&self.spec.stream, &self.spec.name, batch, wait).await?;
        let mut count = 0;
        let mut first_at = None;
        let asked_at = Instant::now();
        while let Some(pulled) = pull.next().await? {
            first_at.get_or_insert_with(Instant::now);
            count += 1;
            self.losses.note_delivery(pulled.seq, pulled.delivery().unwrap_or(0));
            if run.redeliveries.record_delivery(pulled.seq) && !self.handle_delivery(run, pulled).await? {
                return Ok(None);
            }
        }
        if pull.is_unanswered() {
            return Err(RequestError::Timeout.into());
        }
        // Halve the next pull after a slow transfer, and otherwise let it double.
        if first_at.is_some_and(|time| time.elapsed() > SLOW_PULL) {
            run.pull_size_max = count / 2;
        } else {
            run.pull_size_max = run.pull_size_max.max(2 * count);
        }
        if asked_at.elapsed() > PULL_WAIT + SLOW_PULL {
            // The leases may have expired in transit, and the next pull would fetch the same messages again.
            self.queue.await_acknowledgements().await;
        }
        Ok(Some(count))
    }

    /// Queues a message, or settles one that is not forwarded. Returns false if the consumer should not have delivered
    /// it.
    async fn handle_delivery(&self, run: &Run, pulled: Pulled) -> Result<bool, StreamError> {
        let stored_ns = pulled.stored_ns().ok_or(StreamError::Malformed)?;
        self.log.set_backlog(pulled.pending().unwrap_or(0));
        let Destination::Tenant(to) = self.to else {
            return Ok(self.handle_delivery_for_table(run, pulled, stored_ns).await);
        };
        let headers = pulled.message.headers();
        let life = Lifetime::of(&headers);
        let lease = Lease { pulled, stored_ns, client: run.client.clone(), life, age_ms: run.age_ms(stored_ns) };
        if self.queue.is_confirmed(&lease) {
            lease.acknowledge().await;
            return Ok(true);
        }
        let Pulled { message, seq, .. } = &lease.pulled;
        let (subject, payload) = (message.subject(), message.payload_shared());
        let original = Original { seq: *seq, stored_ns, subject, headers, payload };
        let crossing = self.route.to_publish(original, &self.from.fabric_tenant(), &to.fabric_tenant());
        match crossing {
            Ok(_) if life.has_expired(lease.age_ms) => self.skip(run, &lease, REASON_EXPIRED).await,
            Ok(publish) => self.queue.push(lease, Some(publish)),
            Err(NotForwarded::Unwanted) => return Ok(self.handle_unwanted(run, &lease).await),
            Err(NotForwarded::Skipped(reason)) => self.skip(run, &lease, reason).await,
            Err(NotForwarded::Faulty(reason)) => lease.give_up(&reason, self.log).await,
        }
        Ok(true)
    }

    /// Does the same as [`Self::handle_delivery`] for a table, which records every message, even an expired one.
    async fn handle_delivery_for_table(&self, run: &Run, pulled: Pulled, stored_ns: u64) -> bool {
        let lease = Lease { pulled, stored_ns, client: run.client.clone(), life: Lifetime::default(), age_ms: 0 };
        if !self.route.wants(lease.pulled.message.subject()) {
            return self.handle_unwanted(run, &lease).await;
        }
        self.queue.push(lease, None);
        true
    }

    /// Handles a message outside the filters. A redelivery dates from before a change of the filters, and is skipped.
    /// Returns false for a first delivery, which means that the consumer has been changed.
    async fn handle_unwanted(&self, run: &Run, lease: &Lease) -> bool {
        let is_earlier = lease.pulled.deliveries > 1;
        if is_earlier {
            self.skip(run, lease, "it is outside the filters").await;
        }
        is_earlier
    }

    async fn skip(&self, run: &Run, lease: &Lease, reason: &'static str) {
        // In a work queue, an acknowledgement would delete a job that was never processed.
        if run.is_on_work_queue {
            return lease.give_up(reason, self.log).await;
        }
        self.log.count_skipped(lease.pulled.seq, reason);
        lease.acknowledge().await;
    }

    /// Returns true if the consumer has finished all its messages, except refused ones that can no longer be decided.
    async fn is_done(&mut self, run: &mut Run) -> Result<bool, StreamError> {
        if !self.queue.is_empty() || self.queue.undecided.borrow().can_decide() {
            return Ok(false);
        }
        let consumer = self.survey(run).await?;
        consumer.record_counted(&run.streams, self.losses.position()).await;
        let undecided = self.queue.undecided.borrow();
        // Undecided messages can fill the consumer's `max_ack_pending`, and then no later one is delivered.
        let is_blocked = !undecided.is_empty() && undecided.unchanged_for(Instant::now()) > LEASE;
        Ok((consumer.info.num_pending == 0 || is_blocked) && consumer.info.num_ack_pending <= undecided.len() as u64)
    }
}

impl Run {
    /// Returns the age of a message by the clock of its store, because the local clock may be wrong.
    fn age_ms(&self, stored_ns: u64) -> u64 {
        let (surveyed_at, at_store) = self.surveyed;
        let stored = SystemTime::UNIX_EPOCH + Duration::from_nanos(stored_ns);
        let age = (at_store + surveyed_at.elapsed()).duration_since(stored).unwrap_or_default();
        u64::try_from(age.as_millis()).unwrap_or(u64::MAX)
    }

    /// Fails if the broker has refused an acknowledgement. Acknowledgements are not awaited, so a refusal arrives as an
    /// event.
    fn check_acknowledgements(&mut self) -> Result<(), StreamError> {
        loop {
            match self.events.try_recv() {
                Ok(Event::Denied(denied)) => return Err(RequestError::Denied(denied).into()),
                Ok(_) | Err(broadcast::error::TryRecvError::Lagged(_)) => {}
                Err(_) => return Ok(()),
            }
        }
    }
}

/// Returns true if the store has refused a request for lack of a permission.
fn is_refusal(error: &StreamError) -> bool {
    matches!(error, StreamError::Request(RequestError::Denied(_)) | StreamError::Status { code: 403, .. })
}

/// Returns the cause of a wait, with a hint.
fn explain_wait(host: &dyn Host, client: &Client, error: StreamError) -> Problem {
    if error.is_outage() {
        let cause = match client.take_cut_of_last_request() {
            Some(outage) => outage.cause(),
            None => "its store does not answer".to_owned(),
        };
        return Problem::new(
            cause,
            "its home or site must be up; at a broker, 'glocal edges' shows the edges that are down",
        );
    }
    let hint = host.advice_on_store(&error).map(str::to_owned);
    let problem = match error {
        // Each acknowledgement has a unique subject. Truncate it, so that the same cause is reported only once.
        StreamError::Request(RequestError::Denied(denied)) => {
            let request = if denied.subject.starts_with(ACK_PREFIX) {
                denied.subject.split('.').take(ACK_TOKENS_SHOWN).collect::<Vec<_>>().join(".") + "…"
            } else {
                denied.subject.clone()
            };
            Problem::plain(format!("'{request}' is refused: {} ({})", denied.text, denied.code))
        }
        error => Problem::of(&error),
    };
    Problem { hint, ..problem }
}
