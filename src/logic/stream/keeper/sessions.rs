//! Stores a tenant's persistent MQTT sessions, their queues and the retained messages. This *session store* also
//! exchanges MQTT messages with the tenant's stores on other brokers, its *peers*.
//!
//! ```text
//!   publisher ──► retained table ──► fan-out ──► queue of a client ──► its connection
//!                      ▲                    └──► queue of a peer ────► another store
//!   another store ─────┘
//! ```
//!
//! Every receiver has one queue, and every message takes its place in all of them before the next message does. So each
//! receiver sees the messages in the order in which they have changed the retained table. A clean session has a queue,
//! too, for the messages that must keep this order. It ends with the connection.
//!
//! Each site and the home keep a queue for each other, see `peers`. Two sites exchange their messages through the home.
//!
//! The store works in the keeper's steps and commits, so an event or a batch leaves only after its rows are stored.
//!
//! | file | job |
//! | --- | --- |
//! | `host` | the calls of the keeper |
//! | `rows`, `entry` | stored forms |
//! | `queues`, `trim`, `authors` | the queues, and their limits |
//! | `filters`, `unused`, `table` | the filters with their holders; those without subscribers; the retained messages |
//! | `accounts` | the memory that each name holds |
//! | `clients`, `subscriptions`, `deliver` | sessions of clients |
//! | `ending` | their end by an operator or an administrator |
//! | `publish`, `fan_out`, `scan` | a new message; its way into the queues; retained messages for a new filter |
//! | `wills`, `debts` | wills; those that wait for room |
//! | `stale`, `transit` | retained messages that arrive after those of a later connection; their time on a link |
//! | `peers` | sessions of other stores |
//! | `maintenance` | work without a request |

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use glocal_core::access::bundle::MqttTerms;
use glocal_core::mqtt::stored::{Attachment, Event, Notice, Request, StoreState};
use glocal_core::time::{Time, Timers};

use super::bounds::ledger::AccountId;
use super::{Keeper, MissingRows, Operation, Progress, StepError, done};

mod accounts;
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
mod maintenance;
mod newcomers;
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

use clients::Client;
use debts::Debts;
pub(super) use ending::Ending;
use fan_out::FanOut;
use filters::Filters;
use maintenance::Maintenance;
use newcomers::Newcomers;
use peers::Peer;
pub(super) use peers::is_peer_request;
pub(super) use publish::AcceptedPublish;
use queues::Queues;
pub use report::{HolderReport, Receiver, SessionReport, SessionsReport};
use scan::{OwedValues, Scans};
pub(super) use subscriptions::SubscriptionChange;
pub(super) use transit::Transits;
use trim::Trimming;
pub(super) use wills::AcceptedWill;

/// Number of a session, which is also that of its queue.
type Number = u32;

/// Sessions of one tenant at one store.
#[derive(Debug)]
pub(super) struct Sessions {
    terms: MqttTerms,
    /// True if the store ends when the keeper begins again. Its rows stay.
    is_switched_off: bool,
    /// State that the broker was told last.
    state: StoreState,
    /// Latest time of a publish that the store may have failed to queue.
    gap_at: Option<Time>,
    clients: BTreeMap<Number, Box<Client>>,
    /// Clients whose session has not ended, by agent and client id.
    by_key: BTreeMap<Arc<str>, Number>,
    attached: BTreeMap<Attachment, Number>,
    peers: BTreeMap<Number, Box<Peer>>,
    /// Sites whose filters a restored home may lack, see `peers::unchecked`.
    unchecked: BTreeSet<Number>,
    /// Rights of the confined sites at the last comparison of filters with them.
    confinement: Option<std::sync::Arc<glocal_core::access::bundle::Confinement>>,
    last_number: Number,
    queues: Queues,
    trimming: Trimming,
    filters: Filters,
    /// Messages that are not in all their queues yet. Every other change waits for them.
    fan_outs: VecDeque<FanOut>,
    debts: Debts,
    newcomers: Newcomers,
    scans: BTreeMap<Number, Scans>,
    /// Scans that the rows name, until the start begins them again.
    owed: Vec<(Number, OwedValues)>,
    /// Sessions that may be able to send.
    ready: BTreeSet<Number>,
    /// Sessions that wait until their account has less in flight.
    waiting: BTreeSet<(AccountId, Number)>,
    /// Peers with entries that this store has not taken yet.
    inbound: BTreeSet<Number>,
    timers: Timers<Number>,
    maintenance: Maintenance,
}

impl Sessions {
    pub(super) fn new(terms: MqttTerms) -> Self {
        Self {
            terms,
            is_switched_off: false,
            state: StoreState::Opening,
            gap_at: None,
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
            newcomers: Newcomers::default(),
            scans: BTreeMap::new(),
            owed: Vec::new(),
            ready: BTreeSet::new(),
            waiting: BTreeSet::new(),
            inbound: BTreeSet::new(),
            timers: Timers::default(),
            maintenance: Maintenance::default(),
        }
    }

    /// Makes one step of a request of a connection.
    fn serve(&mut self, keeper: &mut Keeper, request: &Request, operation: &Operation) -> Result<Progress, StepError> {
        // A publish waits for its own fan-out, too, so it must tell the two waits apart.
        if !matches!(request, Request::Publish(_)) {
            done!(self.catch_up(keeper)?);
        }
        if matches!(request, Request::Open(..) | Request::Subscribe(..)) {
            done!(self.make_way(keeper));
        }
        match request {
            Request::Publish(publish) => return self.publish(keeper, publish, operation),
            Request::Will { publish, connection } => {
                return Ok(self.take_will(keeper, publish, *connection, operation));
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

    /// Makes one step towards the state in which all messages are in their queues, and all queues keep their limits.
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

    fn is_behind(&self) -> bool {
        !self.fan_outs.is_empty() || self.trimming.is_due()
    }

    /// Returns a number that no session and no queue has.
    fn next_number(&mut self) -> Number {
        loop {
            self.last_number = self.last_number.wrapping_add(1).max(1);
            let number = self.last_number;
            if !self.clients.contains_key(&number) && !self.peers.contains_key(&number) && !self.queues.has(number) {
                return number;
            }
        }
    }

    /// Tells the broker of a new state.
    fn announce_state(&mut self, keeper: &mut Keeper) {
        // A home of an earlier release has no peer sessions. Its sites must go on as that release did.
        let state = if self.peers.values().any(|peer| peer.has_refused && !peer.has_answered) {
            StoreState::Off
        } else if keeper.is_full {
            StoreState::Degraded
        } else {
            StoreState::Open
        };
        if std::mem::replace(&mut self.state, state) != state {
            keeper.notify_now(Notice::State(state));
        }
    }

    /// Returns the notices for the broker when the keeper forgets its state.
    fn closing_notices(&self) -> impl Iterator<Item = Notice> {
        self.attached.keys().map(|attachment| Notice::Event(*attachment, Event::Detached))
    }
}

/// Turns a refusal into `None`. Such an error comes from a damaged row, and timed work has no client to tell.
fn tolerate<T>(result: Result<T, StepError>) -> Result<Option<T>, MissingRows> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(StepError::Refused(_)) => Ok(None),
        Err(StepError::Missing(range)) => Err(MissingRows(range)),
    }
}
