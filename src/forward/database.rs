//! The writing side of a forward to PostgreSQL: inserts the queued messages in batches, and acknowledges each batch after its commit.
//!
//! One batch is in flight at a time, on another thread. Meanwhile this one acknowledges the previous batch, and the source pulls the next.
//! So the batches grow with the load. If the table refuses a row, they are halved until that row is alone.

mod failure;
mod rows;
mod table;

use std::cell::Cell;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use glocal_core::limits;
use glocal_core::text::shell_word;
use glocal_store::{Database, Session};
use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use self::failure::Failure;
use self::table::{TABLE, Table};
use crate::consumer::Consumer;
use crate::end::Pauses;
use crate::host::Problem;
use crate::log::{Log, Notice, Side, shortened};
use crate::queue::{HOLD, Queue};

/// Largest number of rows in one statement.
const BATCH_ROWS_MAX: usize = limits::CLIENT_IN_FLIGHT_DEFAULT;
/// Time without an answer after which the user is told.
const SILENCE: Duration = Duration::from_secs(5);

/// The side of a forward that inserts.
pub(crate) struct Writer<'f> {
    session: Arc<Session>,
    /// Hosts and name of the database.
    place: String,
    queue: &'f Queue,
    log: &'f Log<'f>,
    notice: Notice<'f>,
    /// True once the table was ready. If it is missing later, a restore may be running, so it is not made again.
    was_open: Cell<bool>,
    opened: Notify,
    /// True if this process has made the table, until the consumer is known.
    is_new: Cell<bool>,
}

/// Insert of some messages of the queue.
struct Insert {
    rows: usize,
    /// Number of rows that the table did not have yet.
    added: JoinHandle<Result<u64, Failure>>,
}

impl<'f> Writer<'f> {
    /// Checks the files of the connection, so that a wrong path ends the command.
    pub(crate) fn new(database: &Database, queue: &'f Queue, log: &'f Log<'f>) -> Result<Self, Problem> {
        (database.tls)().map_err(Problem::plain)?;
        database.password().map_err(|error| Problem::of(&error))?;
        let place = database.url.place();
        Ok(Self {
            session: Arc::new(Session::new(database.clone())),
            notice: log.notice(Side::Receiver, format!("the database {place} can be written")),
            place,
            queue,
            log,
            was_open: Cell::new(false),
            opened: Notify::new(),
            is_new: Cell::new(false),
        })
    }

    /// Returns the receiver in words for the user. They are also part of the consumer's description, and so must not change.
    pub(crate) fn title(&self) -> String {
        format!("the database {}", self.place)
    }

    /// Waits until the table has been ready for the first time. Only one call returns.
    pub(crate) async fn opened(&self) {
        self.opened.notified().await;
    }

    /// Warns if a new table gets a consumer that is under way, such as that of another database.
    pub(crate) fn warn_of_earlier_rows(&self, consumer: &Consumer) {
        let (info, first_seq) = (&consumer.info, consumer.stream.state.first_seq);
        if self.is_new.take() && info.delivered.consumer_seq > 0 {
            let [stream, name] = [&info.stream_name, &info.name].map(shell_word);
            self.log.warn(&format!(
                "the table {TABLE} is new, but the consumer has delivered messages before; 'glocal stream seek {stream} \
                 {first_seq} --consumer {name}' sends them again, and a second database needs its own --consumer"
            ));
        }
    }

    pub(crate) async fn run(&self) -> Infallible {
        let mut pauses = Pauses::default();
        loop {
            self.queue.abandon_after(HOLD);
            let problem = match self.open().await {
                Ok(table) => self.write_all(&Arc::new(table), &mut pauses).await,
                Err(failure) => failure.into_problem(),
            };
            self.queue.set_window(0);
            self.waits(&problem);
            pauses.pause().await;
        }
    }

    async fn open(&self) -> Result<Table, Failure> {
        let (session, is_first) = (Arc::clone(&self.session), !self.was_open.get());
        // Attempts at several silent hosts take long, and only repeat what the user knows.
        let tells_silence = !self.notice.is_waiting();
        let table = self.answer(spawn_blocking(move || Table::open(session, is_first)), tells_silence).await?;
        if is_first {
            self.was_open.set(true);
            self.is_new.set(table.is_new);
            self.opened.notify_one();
            // Each later wait begins with a failed insert, so only a commit ends it.
            self.notice.ends();
        }
        if let Some(cause) = &table.lacks_view {
            self.log.warn(&shortened(cause));
        }
        Ok(table)
    }

    /// Inserts batches until one fails for another reason than its rows. Its messages stay in the queue.
    async fn write_all(&self, table: &Arc<Table>, pauses: &mut Pauses) -> Problem {
        self.queue.set_window(BATCH_ROWS_MAX);
        let mut rows_max = BATCH_ROWS_MAX;
        let mut next = None;
        loop {
            let Some(Insert { rows, added }) = next.take().or_else(|| self.insert(table, 0, rows_max)) else {
                self.queue.added().await;
                continue;
            };
            match self.answer(added, true).await {
                Ok(added) => {
                    self.notice.ends();
                    pauses.reset();
                    rows_max = (2 * rows_max).min(BATCH_ROWS_MAX);
                    next = self.insert(table, rows, rows_max);
                    self.acknowledge(rows, added).await;
                }
                Err(Failure::Row(_)) if rows > 1 => rows_max = rows / 2,
                Err(Failure::Row(cause)) => self.give_up_first(&cause).await,
                Err(Failure::Database(problem)) => return problem,
            }
        }
    }

    /// Begins to insert the messages from a position of the queue on. Returns `None` if there are none.
    fn insert(&self, table: &Arc<Table>, first: usize, rows_max: usize) -> Option<Insert> {
        let batch = Some(self.queue.batch(first, rows_max)).filter(|batch| !batch.is_empty())?;
        let table = Arc::clone(table);
        Some(Insert { rows: batch.len(), added: spawn_blocking(move || table.insert(&batch)) })
    }

    /// Waits for the database, and with `tells_silence` tells the user if that lasts.
    async fn answer<T>(&self, mut work: JoinHandle<Result<T, Failure>>, tells_silence: bool) -> Result<T, Failure> {
        loop {
            match timeout(SILENCE, &mut work).await {
                Ok(result) => return result.map_err(|error| Failure::Database(Problem::of(&error)))?,
                Err(_) if !tells_silence => {}
                Err(_) => self.waits(&Problem::new(
                    "it does not answer",
                    "check the link; pg_stat_activity shows a wait for a lock, the disk or a synchronous standby",
                )),
            }
        }
    }

    /// Finishes the first messages of the queue. The table had all but `added` of them before.
    async fn acknowledge(&self, rows: usize, added: u64) {
        for (position, entry) in (0..rows as u64).zip(std::iter::from_fn(|| self.queue.remove(0))) {
            self.log.forwarded(position >= added);
            entry.lease.finish().await;
        }
    }

    async fn give_up_first(&self, cause: &str) {
        let Some(entry) = self.queue.remove(0) else { return };
        entry.lease.give_up(&shortened(&format!("the table refuses it: {cause}")), self.log).await;
    }

    fn waits(&self, problem: &Problem) {
        self.notice.waits(&format!("{} cannot be written", self.title()), problem);
    }
}
