//! `glocal forward`: moves the messages of a stream to another tenant, in any fabric, or into PostgreSQL.
//! `docs/operate/partners.md` and `docs/start/sql.md` are the guides.
//!
//! The source side pulls from a durable consumer, and the receiver's side stores the messages. Both sides run
//! concurrently, with a bounded queue between them. A message is acknowledged only after the receiver has confirmed it.
//! A forward stores nothing itself: the consumer holds its position, and the receiver detects duplicates by their ids.
//!
//! | file | job |
//! | --- | --- |
//! | `host` | callbacks of the application that runs the forward |
//! | `end` | one connection to a broker |
//! | `consumer`, `source` | the durable consumer, and its pulls |
//! | `repeats`, `losses` | ordering after an interruption, and the count of messages that the stream deleted unsent |
//! | `queue` | messages that are pulled but not yet confirmed |
//! | `undecided` | refused messages, until it is clear whether the message or the receiver is at fault |
//! | `notes` | reports to the stream's store about why the forward is waiting |
//! | `route`, `life` | the subject, headers, id and expiry with which a message reaches a tenant |
//! | `target`, `refusal` | publishing into the receiving tenant |
//! | `database` | inserts into PostgreSQL |
//! | `log` | counters and events |

mod consumer;
mod database;
mod end;
mod host;
mod life;
mod log;
mod losses;
mod notes;
mod queue;
mod refusal;
mod repeats;
mod route;
mod source;
mod target;
mod undecided;

use std::convert::Infallible;
use std::pin::Pin;
use std::time::Duration;

use glocal_core::name::{RawFilter, TenantId};
pub use glocal_store::{Database, GuestUrl, SettingNames};

use self::consumer::ConsumerSpec;
use self::database::Writer;
use self::end::End;
pub use self::host::{Host, Problem};
use self::log::Log;
use self::notes::Notes;
use self::queue::Queue;
use self::route::Route;
pub use self::route::{Prefix, filter};
use self::source::{Destination, Source};
use self::target::Target;

/// Timeout for each step of a shutdown, such as waiting for pending confirmations, or flushing the acknowledgements.
const SHUTDOWN_STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// Options of a forward.
#[derive(Debug)]
pub struct Forward {
    /// Context that reads the stream.
    pub from: String,
    /// Name of the stream.
    pub stream: String,
    /// Site that has the stream.
    pub site: Option<String>,
    /// Subjects to forward, as the user has written them. Without these and `topics`, it is the whole stream.
    pub filters: Vec<RawFilter>,
    /// Further subjects to forward, converted from MQTT topic filters.
    pub topics: Vec<RawFilter>,
    /// Destination of the messages.
    pub receiver: Receiver,
    /// Consumer that keeps the position. The default depends on the receiver.
    pub consumer: Option<String>,
    /// True if a consumer with other filters, or for another purpose, may be changed.
    pub may_update: bool,
    /// True if the forward ends when no message is left.
    pub until_empty: bool,
}

/// Destination of a forward's messages.
#[derive(Debug)]
pub enum Receiver {
    /// The streams of a tenant.
    Tenant {
        /// Context that publishes; that of the source by default.
        context: Option<String>,
        /// Tenant under whose request grant it publishes; its own by default.
        into: Option<TenantId>,
        /// Replacement of the subjects' prefix.
        prefix: Option<Prefix>,
    },
    /// The table of a database.
    Database(Database),
}

impl Forward {
    /// Forwards until `stop` is ready, or with `until_empty` until no message is left. With `until_empty`, returns
    /// false if the run was stopped early, or if a message may not have arrived.
    ///
    /// # Errors
    /// A context, a file of the database or the consumer cannot be used. After all other faults, the forward waits.
    pub async fn run(self, host: &dyn Host, stop: impl Future<Output = ()>) -> Result<bool, Problem> {
        let log = Log::new(host);
        let queue = Queue::default();
        let from = End::source(&self.from, &log)?;
        // One arm initialises each of these, so that it outlives the future that borrows it.
        let (to, writer);
        let (destination, mut sending): (_, Pin<Box<dyn Future<Output = Infallible> + '_>>) = match &self.receiver {
            Receiver::Tenant { context, into, prefix } => {
                let context = context.as_ref().unwrap_or(&self.from);
                to = End::receiver(context, into.clone(), &log)?;
                check_ends(&from, &to, prefix.as_ref())?;
                if *context != self.from {
                    to.keep_renewed()?;
                }
                (Destination::Tenant(&to), Box::pin(Target::new(&to, &queue, &log).run()))
            }
            Receiver::Database(database) => {
                writer = Writer::new(database, &queue, &log)?;
                (Destination::Table(&writer), Box::pin(writer.run()))
            }
        };
        from.keep_renewed()?;
        let route = self.route();
        let spec = self.consumer_spec(&route, destination, log.warn_of_topics(&self.filters));
        let notes = Notes::new(&from, &spec, &log);
        let mut source = Source::new(&from, destination, &route, spec, &queue, &notes, &log);

        let is_finished = tokio::select! {
            result = source.run(self.until_empty) => result.map(|()| true),
            () = stop => Ok(false),
            never = &mut sending => match never {},
            never = notes.run() => match never {},
            never = log.show_progress() => match never {},
        };
        // Shut down gracefully: let the receiver confirm the queued messages, then withdraw the note and disconnect.
        tokio::select! {
            _ = tokio::time::timeout(SHUTDOWN_STEP_TIMEOUT, queue.emptied()) => {}
            never = &mut sending => match never {},
        }
        let _ = tokio::time::timeout(SHUTDOWN_STEP_TIMEOUT, notes.refresh()).await;
        tokio::join!(from.disconnect(SHUTDOWN_STEP_TIMEOUT), destination.disconnect(SHUTDOWN_STEP_TIMEOUT));
        let is_finished = is_finished?;
        log.report_stopped(queue.len(), queue.undecided.borrow().len());
        Ok(!self.until_empty || (is_finished && !log.has_losses()))
    }

    fn route(&self) -> Route {
        let prefix = match &self.receiver {
            Receiver::Tenant { prefix, .. } => prefix.clone(),
            Receiver::Database(_) => None,
        };
        Route { stream: self.stream.clone(), filters: [&self.filters[..], &self.topics[..]].concat(), prefix }
    }

    /// Describes the consumer of this forward. `mistaken` is the first filter that has MQTT syntax.
    fn consumer_spec(&self, route: &Route, destination: Destination<'_>, mistaken: Option<String>) -> ConsumerSpec {
        let parts = match &self.receiver {
            Receiver::Tenant { context, into, .. } => [context.as_deref(), into.as_ref().map(TenantId::as_str)],
            Receiver::Database(_) => [Some("sql"), None],
        };
        let default_name = std::iter::once("forward").chain(parts.into_iter().flatten()).collect::<Vec<_>>().join("-");
        let renaming = route.prefix.as_ref().map(|prefix| format!(" with the prefix {prefix}")).unwrap_or_default();
        let purpose = match destination {
            Destination::Tenant(to) => format!("forwards to tenant {}{renaming}", to.fabric_tenant().tenant),
            Destination::Table(writer) => format!("forwards to {}", writer.title()),
        };
        ConsumerSpec {
            stream: self.stream.clone(),
            site: self.site.clone(),
            name: self.consumer.clone().unwrap_or(default_name),
            is_named: self.consumer.is_some(),
            prefix: route.prefix.clone(),
            last_stream_created: None,
            schema: None,
            mqtt_style_filter: mistaken,
            filters: route.filters.iter().map(|filter| filter.as_str().to_owned()).collect(),
            purpose,
            may_update: self.may_update,
        }
    }
}

/// Refuses a forward that would put the messages back into their stream.
fn check_ends(from: &End<'_>, to: &End<'_>, prefix: Option<&Prefix>) -> Result<(), Problem> {
    if prefix.is_some() || !from.fabric_tenant().is_same(&to.fabric_tenant()) {
        return Ok(());
    }
    Err(Problem::usage(
        format!("the receiver is the stream's own tenant, {}", from.fabric_tenant().tenant),
        "check --from, --to and --into; within a tenant, 'glocal stream create --source' copies a stream",
    ))
}
