//! Measures the cost of each *turn*, the work done without a pause, at the broker that stores a tenant's streams (its
//! *home*). It runs an arbitrary [`Input`] of one tenant on one broker whose store is a map.
//!
//! The measurement performs the home's actions as the node's tasks do: a port sends the responses, and an internal
//! session publishes advisories and republished messages. One client session receives all of them.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use glocal_core::limits::{CONSUMERS_DEFAULT, STREAM_BYTES_DEFAULT, STREAM_READ_BYTES, STREAMS_DEFAULT};
use glocal_core::name::{Filter, RawFilter, RawName};
use glocal_core::policy::Read;
use glocal_core::queue::sched::Drops;
use glocal_core::queue::session::SessionHandle;
use glocal_core::site::COPY_PREFIX;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_engine::driver::Command;
use glocal_engine::session::advisory::{Advisor, AdvisoryPublisher, Next};
use glocal_engine::session::client::Effects;
use glocal_engine::session::home_port::{Port, Response};
use glocal_engine::shared::home_queues::token;
use glocal_stream::home::{Action, Changes, Home, Terms};
use glocal_stream::keeper::{Address, Answer, Operation, Permissions, Quota, Target};
use glocal_stream::store::Term;

use crate::filters::site::{Site, sites};
use crate::meter::{Kind, Meter};
use crate::oracle::Violation;
use crate::rows::{RowMap, clock_at};

mod input;
mod messages;

pub use input::{Input, PREFIX};
use input::{Step, Verb};
use messages::{Message, Repetition};

/// Maximum size of one step in bytes. Later repetitions are left out.
const STEP_BYTES_MAX: usize = 8 * 1000 * 1000;
/// Maximum number of rounds for one input.
const ROUNDS_MAX: usize = 3_000;
/// Number of tokens in the session's inbox, before the last one.
const INBOX_TOKENS: usize = 10;
/// Address token that identifies replication requests.
const COPY_TOKEN: u64 = u64::MAX;
/// Time without work after which a step is complete, in milliseconds.
const REST_MS: u64 = 100;
/// Time that the verb `wait` lets pass, in milliseconds.
const WAIT_MS: u64 = 60_000;
/// Minimum time between two rounds, in microseconds.
const ROUND_MICROS_MIN: u64 = 100;
/// Text by which an error response is recognised.
const ERROR_MARK: &[u8] = b"\"error\":{\"";
/// Number of positions at the start of a response that are searched for [`ERROR_MARK`].
const ERROR_SEARCH_BYTES: usize = 100;
const QUOTA: Quota = Quota {
    bytes: STREAM_BYTES_DEFAULT,
    streams: STREAMS_DEFAULT,
    consumers: CONSUMERS_DEFAULT,
    payload_bytes: 1 << 20,
    is_replicated: false,
    ignores_replicas: false,
    compresses: true,
};

/// State of the measurement of one input.
struct Run<'r, 'm> {
    site: Site,
    tenant: Arc<Tenant>,
    home: Home,
    rows: RowMap,
    port: Port,
    advisor: Advisor,
    publishers: Vec<AdvisoryPublisher>,
    effects: Effects,
    session: Arc<SessionHandle>,
    /// Reply address of `session`.
    address: Address,
    last_sid: u32,
    /// Reply subjects of the unacknowledged deliveries.
    delivered: Vec<String>,
    /// Number of error responses.
    refusals: usize,
    now: Time,
    rounds: usize,
    meter: &'r mut Meter<'m>,
}

/// Client with all permissions.
struct Owner;

impl Permissions for Owner {
    fn is_own(&self) -> bool {
        true
    }

    fn is_store(&self) -> bool {
        true
    }

    fn of_agent(&self, _: &str) -> Option<Arc<dyn Permissions>> {
        Some(Arc::new(Self))
    }

    fn writes_all(&self, _: &RawFilter) -> bool {
        true
    }

    fn may_read(&self, _: &RawFilter) -> bool {
        true
    }

    fn may_write(&self, _: RawName<'_>) -> bool {
        true
    }
}

/// Runs an input from the beginning. Returns the number of operations that the home has refused.
///
/// # Errors
/// Fails if the broker cannot be built.
pub fn run(input: &Input, meter: &mut Meter<'_>) -> Result<usize, Violation> {
    let mut run = Run::new(meter).ok_or_else(|| Violation("the home cannot be built".to_owned()))?;
    let inbox = Arc::clone(&run.address.inbox);
    run.subscribe(&inbox);
    for step in &input.steps {
        run.step(step);
    }
    Ok(run.refusals)
}

impl<'r, 'm> Run<'r, 'm> {
    fn new(meter: &'r mut Meter<'m>) -> Option<Self> {
        let mut site = sites(1, &[], 1).ok()?.pop()?;
        site.driver.apply(Command::EndStartup);
        let tenant = site.tenant(0)?;
        let session = site.open_session(0)?;
        let shared = &site.shared;
        let inbox = format!("{}z", "a.".repeat(INBOX_TOKENS)).into();
        let address = Address { inbox, origin: shared.own, token: token(session.id(), shared.incarnation()) };
        let mut home = Home::default();
        home.set(tenant.key(), Terms { permissions: Some(Arc::new(Owner)), ..Terms::new(QUOTA) }, tenant.memory(), 1);
        Some(Self {
            port: Port::open(shared, Arc::clone(&tenant)),
            advisor: Advisor::new(Arc::clone(shared)),
            site,
            tenant,
            home,
            rows: RowMap::default(),
            publishers: Vec::new(),
            effects: Effects::default(),
            session,
            address,
            last_sid: 0,
            delivered: Vec::new(),
            refusals: 0,
            now: Time::from_millis(1),
            rounds: 0,
            meter,
        })
    }

    fn step(&mut self, step: &Step) {
        let tenant = self.tenant.key();
        match step.verb {
            Verb::Sub => {
                for at in 0..step.times {
                    self.subscribe(&Repetition { step, at }.filter());
                }
            }
            Verb::Wait => self.now = self.now.plus_millis(WAIT_MS),
            Verb::Restart => run_uncounted(self.meter, Kind::Reopen, || self.home.reopen(tenant)),
            _ => {}
        }
        self.site.commit(self.now);
        let mut bytes = 0;
        for at in 0..step.times {
            for Message { subject, headers, payload } in (Repetition { step, at }).messages(&mut self.delivered) {
                bytes += subject.len() + headers.len() + payload.len();
                while !self.home.has_capacity(tenant) && self.round() {}
                let reply = Some(self.address.clone());
                self.offer(&subject, headers.into(), payload.into(), reply);
            }
            if bytes >= STEP_BYTES_MAX || self.rounds >= ROUNDS_MAX {
                break;
            }
        }
        while self.round() {}
    }

    fn subscribe(&mut self, filter: &str) {
        let principal = self.session.principal();
        let Ok(filter) = Filter::qualify(principal.tenant(), filter.as_bytes()) else { return };
        let Ok(permit) = self.site.shared.policy().authorize(principal, Read(filter)) else { return };
        self.last_sid += 1;
        let session = Arc::clone(&self.session);
        let tag = Box::default();
        self.site.driver.apply(Command::Subscribe {
            session,
            sid: self.last_sid,
            tag,
            permit,
            queue: None,
            local_only: false,
        });
    }

    fn offer(&mut self, subject: &str, headers: Bytes, payload: Bytes, reply: Option<Address>) {
        let operation =
            Operation { subject: subject.into(), headers, payload, reply, permissions: Arc::new(Owner), mqtt: None };
        self.home.offer(self.tenant.key(), operation);
    }

    /// Gives a turn to the home, its port and its publisher. Returns false if none has work soon.
    fn round(&mut self) -> bool {
        let is_sending = self.port.is_waiting() || !self.publishers.is_empty();
        let wakes_at = if is_sending { Some(self.now) } else { self.home.wakes_at() };
        let Some(time) = wakes_at else { return false };
        if time > self.now.plus_millis(REST_MS) || self.rounds >= ROUNDS_MAX {
            return false;
        }
        self.rounds += 1;
        self.now = time.max(self.now.plus_micros(ROUND_MICROS_MIN));

        let now = clock_at(self.now);
        let mut actions = Vec::new();
        run_uncounted(self.meter, Kind::Steps, || actions = self.home.poll(now));
        for action in actions {
            self.carry_out(action);
        }
        if self.port.is_waiting() {
            (self.meter)(Kind::Answers, &mut || {
                self.port.retry(&self.site.shared, now.time, &mut self.effects.batch);
                self.effects.flush(&self.site.shared, now.time);
                self.effects.batch.work.units()
            });
        }
        self.run_publisher();
        self.port.take_reports();
        let tenant = self.tenant.key();
        self.home.set_unsent(tenant, self.advisor.unsent_bytes(tenant) + self.port.unsent_bytes());
        self.session.inbox().with(|lanes| lanes.fill(usize::MAX, now.time, &mut Vec::new(), &mut Drops::new()));
        true
    }

    fn carry_out(&mut self, action: Action) {
        let now = clock_at(self.now);
        match action {
            Action::Own(tenant) => self.home.owned(tenant, Ok(Term(1)), now),
            Action::Read(tenant, ranges) => {
                let rows = self.rows.read(&ranges, STREAM_READ_BYTES);
                run_uncounted(self.meter, Kind::Rows, || self.home.read(tenant, Ok(rows), now));
            }
            Action::Commit(track, changes) => {
                for Changes { deleted, written, .. } in changes {
                    self.rows.change(&deleted, written);
                }
                run_uncounted(self.meter, Kind::Stored, || self.home.stored(track, &Ok(()), now));
            }
            Action::Subscribe(_, filters, _) => {
                run_uncounted(self.meter, Kind::Subjects, || {
                    drop(self.port.subscribe(&self.site.shared, Some(&filters)));
                });
            }
            Action::Send(_, answers) => self.send(answers),
            Action::Announce(..) | Action::Report(..) => {}
        }
    }

    fn send(&mut self, answers: Vec<Answer>) {
        let is_of_copy = |answer: &Answer| match &answer.target {
            Target::Store { .. } => true,
            Target::Requester { to, .. } => to.token == COPY_TOKEN,
            Target::Subject(_)
            | Target::Republished(_)
            | Target::Publisher(..)
            | Target::Broker(_)
            | Target::Log(_) => false,
        };
        let (of_copies, answers): (Vec<_>, Vec<_>) = answers.into_iter().partition(is_of_copy);
        for answer in of_copies {
            self.pass_replication(answer);
        }
        self.delivered.extend(answers.iter().map(|answer| answer.reply.clone()).filter(|reply| !reply.is_empty()));
        let is_refusal = |answer: &&Answer| {
            answer.payload.windows(ERROR_MARK.len()).take(ERROR_SEARCH_BYTES).any(|text| text == ERROR_MARK)
        };
        self.refusals += answers.iter().filter(is_refusal).count();

        let Self { site, tenant, port, advisor, effects, now, .. } = self;
        let mut answers = answers.into_iter();
        (self.meter)(Kind::Answers, &mut || {
            effects.batch.work.begin();
            for Answer { target, reply, headers, payload, is_delivery, .. } in answers.by_ref() {
                match target {
                    Target::Requester { to, shown } => {
                        let response = Response { to, shown, reply, headers, payload, is_delivery };
                        port.send(&site.shared, response, *now, &mut effects.batch);
                    }
                    Target::Subject(name) => advisor.publish(tenant, name, payload, *now),
                    Target::Republished(subject) => advisor.republish(tenant, &subject, headers, payload, *now),
                    Target::Store { .. } | Target::Publisher(..) | Target::Broker(_) | Target::Log(_) => {}
                }
            }
            effects.flush(&site.shared, *now);
            effects.batch.work.units()
        });
    }

    /// Passes a replication request to its origin stream, or the response back. Both streams are in this home.
    fn pass_replication(&mut self, Answer { target, reply, headers, payload, .. }: Answer) {
        let tenant = self.tenant.key();
        match target {
            Target::Store { stream, .. } => {
                let reply = Address { inbox: reply.into(), origin: self.site.shared.own, token: COPY_TOKEN };
                self.offer(&format!("{COPY_PREFIX}{stream}"), headers, payload, Some(reply));
            }
            Target::Requester { to, .. } => {
                run_uncounted(self.meter, Kind::Copied, || {
                    self.home.on_replication_response(tenant, None, &to.inbox, &headers, payload);
                });
            }
            Target::Subject(_)
            | Target::Republished(_)
            | Target::Publisher(..)
            | Target::Broker(_)
            | Target::Log(_) => {}
        }
    }

    /// Gives the publisher a turn, if it has messages.
    fn run_publisher(&mut self) {
        if let Poll::Ready(woken) = self.advisor.poll_woken(&Context::from_waker(Waker::noop())) {
            self.publishers.extend(woken);
        }
        let Some(mut publisher) = self.publishers.pop() else { return };
        let mut next = Next::Rest;
        (self.meter)(Kind::Advisories, &mut || {
            next = self.advisor.turn(&mut publisher, self.now, &mut self.effects);
            self.effects.flush(&self.site.shared, self.now);
            self.effects.batch.work.units()
        });
        if next == Next::Rest { self.advisor.park(publisher) } else { self.publishers.push(publisher) }
    }
}

/// Runs a turn whose work is not counted.
fn run_uncounted(meter: &mut Meter<'_>, kind: Kind, turn: impl FnOnce()) {
    let mut turn = Some(turn);
    meter(kind, &mut || {
        if let Some(turn) = turn.take() {
            turn();
        }
        0
    });
}
