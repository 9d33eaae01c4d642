//! Simulation of a home of streams: many tenants, a store with delays and faults, crashes, and a wall clock that jumps.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::access::bundle::MqttTerms;
use glocal_core::keys::TenantKey;
use glocal_core::limits::STREAM_READ_BYTES;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::stored::Notice;
use glocal_core::name::{RawFilter, RawName};
use glocal_core::quota::memory::{MemoryLimits, Pool};
use glocal_core::time::{Time, UnixTime};
use glocal_stream::Now;
use glocal_stream::home::{Action, Changes, Home, Terms, Track};
use glocal_stream::keeper::{Address, Answer, Operation, Permissions, Quota, Sites, Target};
use glocal_stream::key::Key;
use glocal_stream::store::{CommitError, KeyRange, OwnError, ReadError, Row, Rows, Source, Term};
use serde_json::{Value, json};

use crate::random::Random;

mod confirmations;
mod copies;
mod cycles;
mod guarantees;
mod sessions;
mod stores;
mod syncs;
mod watchers;

const QUOTA: Quota = Quota {
    bytes: 1 << 30,
    streams: 10,
    consumers: 10,
    payload_bytes: 1 << 20,
    is_replicated: false,
    ignores_replicas: false,
    compresses: true,
};

/// Returns the seeds in `GLOCAL_STREAM_SEEDS`, or else these. Both have the form `<first>..<end>`.
fn seeds_or(default: &str) -> std::ops::Range<u64> {
    let seeds = std::env::var("GLOCAL_STREAM_SEEDS").unwrap_or_else(|_| default.to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    first.parse().unwrap()..end.parse().unwrap()
}

fn fault(text: &str) -> Source {
    Arc::new(std::io::Error::other(text.to_owned()))
}

/// Event in the store, or arrival of its result at the home.
enum Event {
    Own(TenantKey),
    Read(TenantKey, Vec<KeyRange>),
    Rows(TenantKey, Result<Rows, ReadError>),
    Apply(Vec<Changes>),
    Stored(Track, Result<(), CommitError>),
}

/// Message that a client has received.
struct Received {
    tenant: TenantKey,
    /// Number of the request.
    token: u64,
    /// Number of commits that had ended before.
    commits: u64,
    time: Time,
    answer: Answer,
}

struct World {
    random: Random,
    home: Home,
    pool: Arc<Pool>,
    tenants: u32,
    quota: Quota,
    sites: Sites,
    mqtt: Option<MqttTerms>,
    /// Notices of the session store, if there is one.
    notices: Vec<Notice>,
    time: Time,
    start_ns: u64,
    rows: BTreeMap<(TenantKey, Key), Bytes>,
    terms: BTreeMap<TenantKey, u64>,
    events: BTreeMap<(Time, u64), Event>,
    numbers: u64,
    commits: u64,
    /// Starts of the commits without a fault.
    starts: Vec<(Track, Time)>,
    received: Vec<Received>,
    /// Requests of sources and mirrors to their origins.
    requests: Vec<(TenantKey, Answer)>,
    /// Sizes of republished messages and advisories that wait for their turn; `None` if they leave at once.
    unsent: Option<Vec<usize>>,
    /// Share of the store's actions that fail, in percent. With faults, all delays are random.
    faults: usize,
    /// Time of each access to the store without faults. A commit takes two, and `commit_ms`.
    access_us: u64,
    commit_ms: u64,
    /// Further time of a commit on the track of backlogs.
    backlog_ms: u64,
    /// Tenant with reads that take ten seconds.
    slow_reader: Option<TenantKey>,
    /// Tenant that the store refuses.
    keyless: Option<TenantKey>,
}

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

    fn may_have_published(&self, _: &Message<'_>, _: UnixTime) -> bool {
        true
    }

    fn may_receive(&self, _: &[u8], _: &str) -> bool {
        true
    }

    fn may_read(&self, _: &RawFilter) -> bool {
        true
    }

    fn may_write(&self, _: RawName<'_>) -> bool {
        true
    }
}

impl World {
    /// Returns a home in which each tenant has the work queue `Q` on `q.*`, with the consumer `w`.
    fn new(seed: u64, tenants: u32, consumer: &Value) -> Self {
        let (home, pool, time, rows, terms, events, received) = Default::default();
        let random = Random::new(seed);
        let start_ns = 1_800_000_000_000_000_000;
        let mut world = Self {
            random,
            home,
            pool,
            tenants,
            time,
            start_ns,
            rows,
            terms,
            events,
            received,
            quota: QUOTA,
            sites: Sites::default(),
            mqtt: None,
            notices: Vec::new(),
            requests: Vec::new(),
            unsent: None,
            numbers: 0,
            commits: 0,
            starts: Vec::new(),
            faults: 0,
            access_us: 50,
            commit_ms: 2,
            backlog_ms: 0,
            slow_reader: None,
            keyless: None,
        };
        world.crash();
        (0..tenants).for_each(|tenant| world.create_queue(TenantKey(tenant), "Q", consumer.clone()));
        world
    }

    fn create_queue(&mut self, tenant: TenantKey, name: &str, mut consumer: Value) {
        let stream =
            json!({ "name": name, "subjects": [format!("{}.*", name.to_lowercase())], "retention": "workqueue" });
        assert_eq!(self.ask(tenant, &format!("STREAM.CREATE.{name}"), &stream)["did_create"], true);
        (consumer["durable_name"], consumer["ack_policy"]) = (json!("w"), json!("explicit"));
        assert_eq!(self.ask(tenant, &format!("CONSUMER.CREATE.{name}.w"), &json!({ "config": consumer }))["name"], "w");
    }

    /// Starts a new home. A commit of the old one may still reach the store.
    fn crash(&mut self) {
        self.events.retain(|_, event| matches!(event, Event::Apply(_)));
        self.home = Home::default();
        for tenant in (0..self.tenants).map(TenantKey) {
            self.home.set(tenant, self.terms(), &self.pool.open(tenant), self.random.bits().into());
        }
    }

    fn terms(&self) -> Terms {
        let (sites, mqtt) = (self.sites.clone(), self.mqtt);
        Terms { sites, mqtt, permissions: Some(Arc::new(Owner)), ..Terms::new(self.quota) }
    }

    /// Gives a tenant other terms, as a new bundle does.
    fn change_terms(&mut self, tenant: TenantKey, change: impl FnOnce(&mut Terms)) {
        let mut terms = self.terms();
        change(&mut terms);
        self.home.set(tenant, terms, &self.pool.account(tenant).unwrap(), 0);
    }

    fn operation(&mut self, subject: &str, header: &str, payload: &str) -> Operation {
        self.numbers += 1;
        let headers = if header.is_empty() { String::new() } else { format!("NATS/1.0\r\n{header}\r\n\r\n") };
        let reply = Some(Address { inbox: "_INBOX.a".into(), origin: BrokerIndex(0), token: self.numbers });
        let payload = payload.to_owned().into();
        Operation {
            subject: subject.into(),
            headers: headers.into(),
            payload,
            reply,
            permissions: Arc::new(Owner),
            mqtt: None,
        }
    }

    /// Sends a request, and returns its number.
    fn send(&mut self, tenant: TenantKey, subject: &str, header: &str, payload: &str) -> u64 {
        let operation = self.operation(subject, header, payload);
        self.home.offer(tenant, operation);
        self.numbers
    }

    /// Takes the first answer to a request.
    fn take(&mut self, token: u64) -> Option<Received> {
        Some(self.received.remove(self.received.iter().position(|received| received.token == token)?))
    }

    fn ask(&mut self, tenant: TenantKey, request: &str, body: &Value) -> Value {
        let token = self.send(tenant, &format!("$JS.API.{request}"), "", &body.to_string());
        self.pass(50);
        self.take(token).unwrap_or_else(|| panic!("no answer to {request}")).json()
    }

    fn now(&self) -> Now {
        Now { time: self.time, unix_ns: self.start_ns + self.time.0 * 1000 }
    }

    /// Lets time pass. The home is called only when it has asked for that.
    fn pass(&mut self, millis: u64) {
        self.pass_until(self.time.plus_millis(millis));
    }

    fn pass_until(&mut self, end: Time) {
        for _ in 0..1_000_000 {
            let event = self.events.keys().next().map(|(time, _)| *time);
            let Some(next) = event.into_iter().chain(self.home.wakes_at()).min().filter(|next| *next <= end) else {
                self.time = end;
                return;
            };
            self.time = self.time.max(next);
            if event == Some(next) {
                let (_, event) = self.events.pop_first().unwrap();
                self.happen(event);
            } else {
                self.home.poll(self.now()).into_iter().for_each(|action| self.act(action));
            }
        }
        panic!("the home never rests");
    }

    /// Adds an event some time after `from`, and returns its time.
    fn later(&mut self, from: Time, event: Event) -> Time {
        let longest = if self.random.chance(1) { 1_500_000 } else { 10_000 };
        let time = from.plus_micros(if self.faults == 0 { self.access_us } else { self.random.below(longest) as u64 });
        self.numbers += 1;
        self.events.insert((time, self.numbers), event);
        time
    }

    fn act(&mut self, action: Action) {
        let now = self.time;
        match action {
            Action::Own(tenant) => _ = self.later(now, Event::Own(tenant)),
            Action::Read(tenant, ranges) => {
                let millis = if self.slow_reader == Some(tenant) { 10_000 } else { 0 };
                self.later(now.plus_millis(millis), Event::Read(tenant, ranges));
            }
            Action::Commit(track, changes) if changes.iter().any(|changes| Some(changes.tenant) == self.keyless) => {
                self.later(now, Event::Stored(track, Err(CommitError::Deposed(Vec::new()))));
            }
            Action::Commit(track, changes) if self.random.chance(self.faults) => {
                let error = match self.random.below(5) {
                    0 => CommitError::Full,
                    1 => CommitError::Refused(fault("simulated")),
                    2 => CommitError::Deposed(Vec::new()),
                    _ => {
                        // The commit may arrive after the next term has begun.
                        let millis = self.random.below(120) as u64;
                        self.later(now.plus_millis(millis), Event::Apply(changes));
                        CommitError::Unknown(fault("simulated"))
                    }
                };
                self.later(now, Event::Stored(track, Err(error)));
            }
            Action::Commit(track, changes) => {
                self.starts.push((track, now));
                let millis = self.commit_ms + if track == Track::Backlog { self.backlog_ms } else { 0 };
                let applied = self.later(now.plus_millis(millis), Event::Apply(changes));
                self.later(applied, Event::Stored(track, Ok(())));
            }
            Action::Send(tenant, answers) => {
                for answer in answers {
                    match &answer.target {
                        Target::Requester { to, .. } | Target::Publisher(to, _) => {
                            self.received.push(Received {
                                tenant,
                                token: to.token,
                                commits: self.commits,
                                time: now,
                                answer,
                            });
                        }
                        Target::Store { .. } => self.requests.push((tenant, answer)),
                        Target::Log(_) => {}
                        Target::Broker(notice) => self.notices.push(notice.clone()),
                        Target::Subject(_) | Target::Republished(_) => {
                            if let Some(unsent) = &mut self.unsent {
                                unsent.push(answer.payload.len());
                                self.home.set_unsent(tenant, unsent.iter().sum());
                            }
                        }
                    }
                }
            }
            Action::Subscribe(..) | Action::Announce(..) | Action::Report(..) => {}
        }
    }

    fn happen(&mut self, event: Event) {
        let now = self.now();
        let fails = self.random.chance(self.faults / 3);
        match event {
            Event::Own(tenant) if fails || self.keyless == Some(tenant) => {
                self.home.owned(tenant, Err(OwnError::NoKey(fault("no key"))), now);
            }
            Event::Own(tenant) => {
                let term = self.terms.entry(tenant).and_modify(|term| *term += 1).or_default();
                let rows = self.rows.range((tenant, KeyRange::ALL.start)..(tenant, KeyRange::ALL.end));
                self.home.audit_from(tenant, rows.map(|((_, key), value)| (*key, value.clone())).collect());
                self.home.owned(tenant, Ok(Term(*term)), now);
            }
            Event::Read(tenant, ranges) => {
                let result = if fails {
                    Err(ReadError::Unavailable(fault("simulated")))
                } else {
                    Ok(self.read(tenant, &ranges))
                };
                self.later(now.time, Event::Rows(tenant, result));
            }
            Event::Rows(tenant, result) => self.home.read(tenant, result, now),
            Event::Apply(changes) if changes.iter().any(|changes| changes.term.0 != self.terms[&changes.tenant]) => {}
            Event::Apply(changes) => {
                for Changes { tenant, deleted, written, .. } in changes {
                    let rows =
                        deleted.iter().flat_map(|range| self.rows.range((tenant, range.start)..(tenant, range.end)));
                    for key in rows.map(|(key, _)| *key).collect::<Vec<_>>() {
                        self.rows.remove(&key);
                    }
                    self.rows.extend(written.into_iter().map(|row| ((tenant, row.key), row.value)));
                }
            }
            Event::Stored(track, result) => {
                self.commits += 1;
                self.home.stored(track, &result, now);
            }
        }
    }

    fn read(&mut self, tenant: TenantKey, ranges: &[KeyRange]) -> Rows {
        let mut left = if self.random.chance(10 * self.faults) { 1 } else { STREAM_READ_BYTES };
        let mut rows = Rows::default();
        let mut ranges = ranges.iter();
        while let Some(range) = ranges.next() {
            for (&(_, key), value) in self.rows.range((tenant, range.start)..(tenant, range.end)) {
                if left == 0 {
                    rows.rest.push(KeyRange::new(key, range.end));
                    rows.rest.extend(ranges);
                    return rows;
                }
                left = left.saturating_sub(value.len());
                rows.rows.push(Row { key, value: value.clone() });
            }
        }
        rows
    }
}

impl Received {
    fn json(&self) -> Value {
        serde_json::from_slice(&self.answer.payload).unwrap()
    }
}
