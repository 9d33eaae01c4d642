//! The writing side of a forward to PostgreSQL: inserts the queued messages in batches, and acknowledges each batch
//! after its commit.
//!
//! One batch is in flight at a time, on a blocking thread. Meanwhile the writer acknowledges the previous batch, and
//! the source pulls the next. Batches therefore grow with the load. If the table refuses a row, the batch is halved
//! until that row is isolated. [`crate::undecided`] then decides whether the row or the database is at fault.

mod failure;
mod rows;
mod table;
mod view;

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use glocal_core::jetstream::forward::Cause;
use glocal_core::limits;
use glocal_core::text::shell_word;
use glocal_store::{Database, Session};
use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, timeout};

use self::failure::{Failure, Scope};
pub(crate) use self::table::table_in;
use self::table::{Inserted, TABLE, Table};
use crate::consumer::{Consumer, History};
use crate::end::RetryBackoff;
use crate::host::Problem;
use crate::log::{Log, Notice, Side, shortened};
use crate::queue::{HOLD_TIME_MAX, IDLE_TIMEOUT, Queue};
use crate::undecided::Refused;

/// Maximum number of rows in one statement.
const BATCH_ROWS_MAX: usize = limits::CLIENT_IN_FLIGHT_DEFAULT;
/// Time without a response after which the user is warned.
const SILENCE_WARNING_DELAY: Duration = Duration::from_secs(5);
/// Lowest estimate for the duration of a retry. It limits the errors in the database's log to about 100 per second.
const RETRY_COST_MIN: Duration = Duration::from_micros(2500);
/// Maximum clock skew. A row that is further in the future has a wrong time, so no partition is expected for it.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(3600);

/// The side of a forward that inserts.
pub(crate) struct Writer<'f> {
    session: Arc<Session>,
    /// Hosts and name of the database.
    address: String,
    queue: &'f Queue,
    log: &'f Log<'f>,
    notice: Notice<'f>,
    history: RefCell<History>,
    /// Signals that `history` has been set.
    history_set: Notify,
    /// Schema of the table, once the table has been opened. If the table is missing later, a restore may be running, so
    /// it is not created again.
    schema: RefCell<Option<String>>,
    first_outcome: Notify,
    /// Latest time of a row that the table has accepted, in nanoseconds.
    newest_ns: Cell<u64>,
    /// True if this process has created the table. [`Self::warn_of_earlier_rows`] resets it.
    is_table_new: Cell<bool>,
}

/// A running insert of one batch.
struct Insert {
    rows: usize,
    outcome: JoinHandle<Result<Inserted, Failure>>,
}

/// Reaction to a database operation that takes long.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnSilence {
    Warn,
    KeepWaiting,
}

impl<'f> Writer<'f> {
    /// Creates the writer. Checks the TLS and password files first, so that a wrong path fails the command at once.
    pub(crate) fn new(database: &Database, queue: &'f Queue, log: &'f Log<'f>) -> Result<Self, Problem> {
        if database.url.uses_tls() {
            (database.tls)().map_err(Problem::plain)?;
        }
        database.password().map_err(|error| Problem::of(&error))?;
        let place = database.url.location();
        Ok(Self {
            session: Arc::new(Session::new(database.clone())),
            notice: log.notice(Side::Receiver, format!("the database {place} can be written")),
            address: place,
            queue,
            log,
            history: RefCell::default(),
            history_set: Notify::new(),
            schema: RefCell::default(),
            first_outcome: Notify::new(),
            newest_ns: Cell::new(0),
            is_table_new: Cell::new(false),
        })
    }

    /// Returns a description of the receiver for the user. The text is also part of the consumer's description, and so
    /// must not change.
    pub(crate) fn title(&self) -> String {
        format!("the database {}", self.address)
    }

    /// Sets the consumer's history, and lets the writer start looking for its table.
    pub(crate) fn begin(&self, history: History) {
        self.history.replace(history);
        self.history_set.notify_one();
    }

    /// Returns the schema of the table, once the table has been opened.
    pub(crate) fn schema(&self) -> Option<String> {
        self.schema.borrow().clone()
    }

    /// Waits for the first failure, or until the table is ready for the first time.
    pub(crate) async fn first_outcome(&self) {
        self.first_outcome.notified().await;
    }

    /// Warns if a new table gets a consumer that has already delivered messages, for example to another database.
    pub(crate) fn warn_of_earlier_rows(&self, consumer: &Consumer) {
        let (info, first_seq) = (&consumer.info, consumer.stream.state.first_seq);
        if self.is_table_new.take() && info.delivered.consumer_seq > 0 {
            let [stream, name] = [&info.stream_name, &info.name].map(shell_word);
            self.log.warn(&format!(
                "the table {TABLE} is new, but the consumer has delivered messages before; 'glocal stream seek {stream} \
                 {first_seq} --consumer {name}' sends them again, and a second database needs its own --consumer"
            ));
        }
    }

    /// Opens the table and writes to it. After each failure, pauses and opens the table again.
    pub(crate) async fn run(&self) -> Infallible {
        self.history_set.notified().await;
        let mut pauses = RetryBackoff::default();
        loop {
            self.queue.abandon_after(HOLD_TIME_MAX);
            let failure = match self.open().await {
                Ok(table) => self.write_all(&Arc::new(table), &mut pauses).await,
                Err(failure) => failure,
            };
            self.queue.set_window(0);
            // An insert from before this failure is no evidence about the database's state after it.
            self.queue.undecided.take();
            self.report_failure(&failure);
            pauses.pause().await;
        }
    }

    async fn open(&self) -> Result<Table, Failure> {
        let session = Arc::clone(&self.session);
        // Attempts at several unresponsive hosts take long. Do not warn about that if a failure is already reported.
        let on_silence = if self.notice.is_waiting() { OnSilence::KeepWaiting } else { OnSilence::Warn };
        if let Some(schema) = self.schema() {
            return self.await_operation(spawn_blocking(move || Table::reopen(session, schema)), on_silence).await;
        }
        let history = self.history.borrow().clone();
        let table = self.await_operation(spawn_blocking(move || Table::open(session, &history)), on_silence).await?;
        self.schema.replace(Some(table.schema.clone()));
        self.is_table_new.set(table.is_new);
        self.first_outcome.notify_one();
        // Every later outage begins with a failed insert, so only the first successful open clears the warning.
        self.clear_failure();
        for warning in &table.warnings {
            self.log.warn(warning);
        }
        Ok(table)
    }

    /// Inserts batches until the database itself fails. The messages of that batch stay in the queue.
    async fn write_all(&self, table: &Arc<Table>, pauses: &mut RetryBackoff) -> Failure {
        self.queue.set_window(BATCH_ROWS_MAX);
        let mut rows_max = BATCH_ROWS_MAX;
        let mut next = None;
        // Estimated duration of a retry. It grows gradually, so that one slow statement does not delay its row for
        // minutes.
        let mut cost = RETRY_COST_MIN;
        loop {
            let began = Instant::now();
            self.queue.undecided.borrow_mut().forget_overdue(began);
            let Some(Insert { rows, outcome }) = next.take().or_else(|| self.insert(table, 0, rows_max)) else {
                self.await_messages().await;
                continue;
            };
            match self.await_operation(outcome, OnSilence::Warn).await {
                Ok(inserted) => {
                    pauses.reset();
                    rows_max = (2 * rows_max).min(BATCH_ROWS_MAX);
                    next = self.insert(table, rows, rows_max);
                    self.acknowledge(rows, inserted).await;
                }
                Err(failure) if failure.scope == Scope::Database => return failure,
                // Halve the batch until the refused row is alone.
                Err(_) if rows > 1 => rows_max = rows / 2,
                Err(failure) => {
                    cost = began.elapsed().clamp(RETRY_COST_MIN, 2 * cost);
                    self.refuse_first(&failure, cost).await;
                }
            }
        }
    }

    /// Waits for new messages. Clears a reported database failure if no message is redelivered within `IDLE`.
    async fn await_messages(&self) {
        if self.log.note().is_none() {
            return self.queue.added().await;
        }
        if timeout(IDLE_TIMEOUT, self.queue.added()).await.is_err() {
            self.clear_failure();
        }
    }

    /// Starts to insert the queue's messages from position `first`. Returns `None` if there are none.
    fn insert(&self, table: &Arc<Table>, first: usize, rows_max: usize) -> Option<Insert> {
        let batch = self.queue.batch(first, rows_max);
        if batch.is_empty() {
            return None;
        }
        let table = Arc::clone(table);
        Some(Insert { rows: batch.len(), outcome: spawn_blocking(move || table.insert(&batch)) })
    }

    /// Waits for a database operation. It counts as silent if it takes longer than [`SILENCE_WARNING_DELAY`].
    async fn await_operation<T>(
        &self,
        mut work: JoinHandle<Result<T, Failure>>,
        on_silence: OnSilence,
    ) -> Result<T, Failure> {
        loop {
            match timeout(SILENCE_WARNING_DELAY, &mut work).await {
                Ok(result) => {
                    return result.map_err(|error| Failure::of_database(Cause::Unreachable, Problem::of(&error)))?;
                }
                Err(_) if on_silence == OnSilence::KeepWaiting => {}
                Err(_) => self.report_failure(&Failure::of_database(
                    Cause::Unreachable,
                    Problem::new(
                        "it does not answer",
                        "check the link; pg_stat_activity shows a wait for a lock, the disk or a synchronous standby",
                    ),
                )),
            }
        }
    }

    /// Removes the first `rows` messages from the queue, and acknowledges them. Gives up on those whose rows were
    /// discarded.
    async fn acknowledge(&self, rows: usize, Inserted { mut added, discarded, newest_ns }: Inserted) {
        self.queue.undecided.borrow_mut().record_write(added > 0, Instant::now());
        self.newest_ns.set(self.newest_ns.get().max(newest_ns));
        for (position, entry) in (0..rows).zip(std::iter::from_fn(|| self.queue.remove(0))) {
            self.queue.remove_undecided(&entry.lease);
            if discarded.contains(&position) {
                entry.lease.give_up("a trigger or a rule of the table has discarded its row", self.log).await;
                continue;
            }
            // The database reports only the number of new rows, so the remaining messages count as duplicates.
            self.log.count_forwarded(added == 0);
            added = added.saturating_sub(1);
            entry.lease.acknowledge().await;
        }
        self.clear_failure();
    }

    /// Gives up on the first message if it is at fault, and otherwise returns it to its stream for a retry.
    async fn refuse_first(&self, failure: &Failure, cost: Duration) {
        let Some(entry) = self.queue.remove(0) else { return };
        let refused = Refused { sqlstate: failure.note.sqlstate, cost, ..entry.refused() };
        let time_ns = entry.lease.pulled.origin().map_or(0, |origin| origin.time_ns);
        let awaits_partition = failure.scope == Scope::Partition && self.may_be_current_time(time_ns);
        let is_at_fault = !awaits_partition && self.queue.undecided.borrow().proves_message_at_fault(&refused);
        if is_at_fault {
            entry.lease.give_up(&shortened(&format!("the table refuses it: {}", failure.problem)), self.log).await;
            self.queue.remove_undecided(&entry.lease);
            return self.clear_failure();
        }
        let delay = self.queue.undecided.borrow_mut().defer(&refused, Instant::now());
        self.log.set_note(Some(failure.note));
        self.notice.report_wait(&format!("{} refuses rows, which stay pending", self.title()), &failure.problem);
        entry.lease.retry(delay).await;
    }

    /// Returns true if a row's time may be the current time: it is later than all accepted rows, and not far in the
    /// future. Accepted rows in older partitions then do not prove that the row is at fault.
    fn may_be_current_time(&self, time_ns: u64) -> bool {
        let time = SystemTime::UNIX_EPOCH + Duration::from_nanos(time_ns);
        time_ns > self.newest_ns.get() && time < SystemTime::now() + CLOCK_SKEW_MAX
    }

    /// Reports that the database cannot be written.
    fn report_failure(&self, failure: &Failure) {
        if self.log.note().is_none() {
            self.first_outcome.notify_one();
        }
        self.log.set_note(Some(failure.note));
        self.notice.report_wait(&format!("{} cannot be written", self.title()), &failure.problem);
    }

    /// Clears the reported failure, unless a refused row still waits for its retry.
    fn clear_failure(&self) {
        if self.queue.undecided.borrow().is_empty() {
            self.log.set_note(None);
            self.notice.report_resumed();
        }
    }
}
