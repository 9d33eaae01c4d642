//! Stores a tenant's persistent MQTT sessions, their queues and the retained messages. This *session store* also
//! exchanges MQTT messages with the tenant's stores on other brokers, its *peers*.
//!
//! ```text
//!   publisher ──► retained table ──► fan-out ──► queue of a client ──► its connection
//!                      ▲                    └──► queue of a peer ────► another store
//!   another store ─────┘
//! ```
//!
//! Every receiver has one queue, and a message is appended to all its queues before the next message is. Each receiver
//! therefore sees the messages in the order in which they have changed the retained table. A clean session also has a
//! queue, for the messages that must keep this order. That queue is deleted when the connection closes.
//!
//! Each site and the home keep a queue for each other, see `peers`. Two sites exchange their messages through the home.
//! In this module, a store that has only MQTT sessions also counts as a site.
//!
//! The store works in the keeper's steps and commits, so an event or a batch is sent only after its rows are stored.
//!
//! | file | job |
//! | --- | --- |
//! | `host` | the interface to the keeper |
//! | `rows`, `entry` | storage formats |
//! | `queues`, `trim`, `authors` | the queues, and their limits |
//! | `filters`, `unused` | the index of filters; filters without subscribers |
//! | `table` | the retained messages |
//! | `accounts` | the memory that each client identity holds |
//! | `clients`, `subscriptions`, `deliver` | sessions of clients |
//! | `ending` | deletion of sessions by an operator or an administrator |
//! | `admission`, `publish`, `fan_out` | refuses or accepts a message; appends it to the queues |
//! | `jobs` | shared subscriptions |
//! | `scan` | retained messages for a new filter |
//! | `wills`, `debts` | wills; deferred wills |
//! | `stale` | retained messages that arrive after those of a later connection |
//! | `transit` | the time that messages spend on a link |
//! | `peers` | sessions of other stores |
//! | `maintenance` | background work |

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use glocal_core::access::bundle::MqttTerms;
use glocal_core::mqtt::stored::{Attachment, Event, Notice, Request, StoreState};
use glocal_core::time::{Time, Timers};

use super::bounds::ledger::AccountId;
use super::{Keeper, MissingRows, Operation, Progress, StepError, done};

mod accounts;
mod admission;
mod audit;
mod authors;
mod clients;
mod debts;
mod deliver;
mod ending;
mod entry;
mod fan_out;
mod filters;
mod host;
mod jobs;
mod maintenance;
mod peers;
mod publish;
mod queues;
mod report;
mod rows;
mod scan;
mod stale;
mod subscriptions;
mod table;
mod transit;
mod trim;
mod unused;
mod wills;

use admission::Gaps;
use clients::Client;
use debts::Debts;
pub(super) use ending::Ending;
use fan_out::FanOut;
use filters::Filters;
use maintenance::Maintenance;
use peers::Peer;
pub(super) use peers::is_peer_request;
pub(super) use publish::AcceptedPublish;
use queues::Queues;
pub use report::{HolderReport, Receiver, SessionReport, SessionsReport};
use scan::{OwedValues, Scans};
pub(super) use subscriptions::SubscriptionChange;
use trim::Trimming;
pub(super) use wills::AcceptedWill;

/// Number of a session, which is also that of its queue.
type Number = u32;

/// Sessions of one tenant at one store.
#[derive(Debug)]
pub(super) struct Sessions {
    terms: MqttTerms,
    /// State that was last reported to the broker.
    state: StoreState,
    /// Latest time of a publish that the store may have failed to queue.
    gap_at: Option<Time>,
    gaps: Gaps,
    /// Sessions of clients, including ended ones whose rows are still being deleted.
    clients: BTreeMap<Number, Box<Client>>,
    /// Clients whose session has not ended, by agent and client id.
    by_key: BTreeMap<Arc<str>, Number>,
    /// Sessions that have a connection.
    attached: BTreeMap<Attachment, Number>,
    peers: BTreeMap<Number, Box<Peer>>,
    /// Sites whose filters a restored home may lack, see `peers::unchecked`.
    unchecked: BTreeSet<Number>,
    /// Permissions of the confined sites when their filters were last checked.
    confinement: Option<std::sync::Arc<glocal_core::access::bundle::Confinement>>,
    last_number: Number,
    queues: Queues,
    trimming: Trimming,
    filters: Filters,
    /// Messages that are not in all their queues yet. Every other change waits for them.
    fan_outs: VecDeque<FanOut>,
    debts: Debts,
    /// Number of jobs of shared subscriptions since the start.
    jobs_given: u64,
    /// Unfinished scans for the retained messages of new filters, by session.
    scans: BTreeMap<Number, Scans>,
    /// Unfinished scans that were loaded from the rows, and that the start has yet to resume.
    loaded_scans: Vec<(Number, OwedValues)>,
    /// Sessions that may be able to send.
    ready: BTreeSet<Number>,
    /// Sessions that are blocked until their account has fewer bytes in flight.
    waiting: BTreeSet<(AccountId, Number)>,
    /// Peers with received entries that this store has not processed yet.
    inbound: BTreeSet<Number>,
    timers: Timers<Number>,
    maintenance: Maintenance,
}

impl Sessions {
    pub(super) fn new(terms: MqttTerms) -> Self {
        Self {
            terms,
            state: StoreState::Opening,
            gap_at: None,
            gaps: Gaps::default(),
            clients: BTreeMap::new(),
            by_key: BTreeMap::new(),
            attached: BTreeMap::new(),
            peers: BTreeMap::new(),
            unchecked: BTreeSet::new(),
            confinement: None,
            last_number: 0,
            queues: Queues::default(),
            trimming: Trimming::default(),
            filters: Filters::default(),
            fan_outs: VecDeque::new(),
            debts: Debts::default(),
            jobs_given: 0,
            scans: BTreeMap::new(),
            loaded_scans: Vec::new(),
            ready: BTreeSet::new(),
            waiting: BTreeSet::new(),
            inbound: BTreeSet::new(),
            timers: Timers::default(),
            maintenance: Maintenance::default(),
        }
    }

    /// Runs one step of a connection's request.
    fn serve(&mut self, keeper: &mut Keeper, request: &Request, operation: &Operation) -> Result<Progress, StepError> {
        // A publish catches up by itself, because it must distinguish earlier fan-outs from its own.
        if !matches!(request, Request::Publish(_)) {
            done!(self.catch_up(keeper)?);
        }
        if matches!(request, Request::Open(..) | Request::Subscribe(..)) {
            done!(self.reclaim_memory(keeper));
        }
        match request {
            Request::Publish(publish) => return self.publish(keeper, publish, operation),
            Request::Will { publish, connection } => {
                return Ok(self.accept_will(keeper, publish, *connection, operation));
            }
            Request::Open(attachment, open) => return self.open(keeper, *attachment, open),
            Request::Subscribe(attachment, added) => return Ok(self.subscribe(keeper, *attachment, added)),
            Request::Unsubscribe { attachment, texts } => return Ok(self.unsubscribe(keeper, *attachment, texts)),
            Request::Discard(key) => return Ok(self.discard(keeper, key)),
            Request::End(end) => return Ok(self.end_sessions(keeper, end)),
            Request::Acknowledge(attachment, list) => self.acknowledge(keeper, *attachment, list),
            Request::Close { attachment, expiry_seconds } => self.close(keeper, *attachment, *expiry_seconds),
            Request::EndWill { key, connection } => self.end_will(keeper, key, *connection),
            Request::Release { key, packet_id, attachment } => self.release(keeper, key, *packet_id, *attachment),
        }
        Ok(Progress::Done(()))
    }

    /// Runs one step of pending fan-outs and trims. Returns `Done` when all messages are queued, and all queues are
    /// within their limits.
    fn catch_up(&mut self, keeper: &mut Keeper) -> Result<Progress, MissingRows> {
        if !self.is_behind() && self.pay_debt(keeper)? {
            return Ok(Progress::More);
        }
        if !self.trimming.is_due() {
            self.fan_out(keeper);
        }
        if self.trimming.is_due() {
            self.trim(keeper)?;
        }
        Ok(if self.is_behind() { Progress::More } else { Progress::Done(()) })
    }

    /// Returns true if a fan-out or a trim is pending.
    fn is_behind(&self) -> bool {
        !self.fan_outs.is_empty() || self.trimming.is_due()
    }

    /// Returns a number that no session or queue uses.
    fn next_number(&mut self) -> Number {
        loop {
            // The number 0 stands for no session.
            self.last_number = self.last_number.wrapping_add(1).max(1);
            let number = self.last_number;
            if !self.clients.contains_key(&number) && !self.peers.contains_key(&number) && !self.queues.has(number) {
                return number;
            }
        }
    }

    /// Reports the store's state to the broker if it has changed.
    fn announce_state(&mut self, keeper: &mut Keeper) {
        let state = if keeper.is_full { StoreState::Degraded } else { StoreState::Open };
        if std::mem::replace(&mut self.state, state) != state {
            keeper.notify_now(Notice::State(state));
        }
    }

    /// Returns the notices that detach all connections, for when the keeper discards its state.
    fn closing_notices(&self) -> impl Iterator<Item = Notice> {
        self.attached.keys().map(|attachment| Notice::Event(*attachment, Event::Detached))
    }
}

/// Turns a refusal into `None`. The refusal comes from a damaged row, and background work has no client to report it
/// to.
fn ignore_refusal<T>(result: Result<T, StepError>) -> Result<Option<T>, MissingRows> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(StepError::Refused(_)) => Ok(None),
        Err(StepError::Missing(range)) => Err(MissingRows(range)),
    }
}
