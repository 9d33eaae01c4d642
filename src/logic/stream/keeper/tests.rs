//! Tests of the keeper with a plain map as its store.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::access::bundle::MqttTerms;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::RawName;
use glocal_core::time::Time;
use serde_json::{Value, json};

use super::publishing::headers;
use super::requests::answers;
use super::state::catalog;
use super::*;
use crate::key::{Key, Kind};
use crate::store::{ReadError, Row, Rows};

mod acknowledgements;
mod advisories;
mod api;
mod aside;
mod atomic;
mod backlog;
mod batches;
mod buckets;
mod changes;
mod confined;
mod consumer_responses;
mod copier;
mod costs;
mod counters;
mod damage;
mod definitions;
mod devices;
mod expiry;
mod fast;
mod flow;
mod forwards;
mod gate;
mod history;
mod hostile;
mod identity;
mod jobs;
mod joins;
mod limits;
mod log_model;
mod mappings;
mod message_expiry;
mod metered;
mod migration;
mod mirror_model;
mod mirrors;
mod model;
mod origin;
mod overdue;
mod own;
mod packet_ids;
mod packing;
mod past_filters;
mod patch;
mod priority;
mod push;
mod quarantine;
mod queues;
mod quota;
mod rates;
mod reach;
mod recoveries;
mod refusals;
mod restores;
mod results;
mod resumption;
mod retained;
mod schedules;
mod search_model;
mod senders;
mod session_drops;
mod session_model;
mod sessions;
mod settings;
mod shares;
mod sources;
mod stores;
mod strict;
mod survey;
mod wildcards;
mod wills;

/// Rights of an agent that may do everything in its tenant.
pub(super) struct All;

impl Permissions for All {
    fn is_own(&self) -> bool {
        true
    }

    fn may_read(&self, _: &RawFilter) -> bool {
        true
    }

    fn may_write(&self, _: RawName<'_>) -> bool {
        true
    }

    fn of_agent(&self, _: &str) -> Option<Arc<dyn Permissions>> {
        Some(Arc::new(Self))
    }
}

/// Rights of an agent that may use the subjects of one filter. It knows other agents by the same rule.
#[derive(Clone)]
pub(super) struct Narrow {
    pub(super) name: &'static str,
    pub(super) filter: &'static str,
    /// Filter of every other agent.
    pub(super) others: &'static str,
}

impl Permissions for Narrow {
    fn is_own(&self) -> bool {
        true
    }

    fn may_read(&self, filter: &RawFilter) -> bool {
        RawFilter::parse(self.filter.as_bytes()).unwrap().covers(filter)
    }

    fn may_write(&self, name: RawName<'_>) -> bool {
        RawFilter::parse(self.filter.as_bytes()).unwrap().matches(name)
    }

    fn author(&self) -> Author<'_> {
        Author::Agent(self.name)
    }

    fn of_agent(&self, name: &str) -> Option<Arc<dyn Permissions>> {
        Some(Arc::new(Self { filter: if name == self.name { self.filter } else { self.others }, ..*self }))
    }
}

/// Home with one keeper, whose commits take place at once.
pub(super) struct Home {
    pub(super) keeper: Keeper,
    pub(super) rows: BTreeMap<Key, Bytes>,
    pub(super) millis: u64,
    /// Largest answer of the store in bytes.
    pub(super) read_bytes: usize,
    pub(super) reads: usize,
    pub(super) permissions: Arc<dyn Permissions>,
    /// True if the next commit fails and is stored all the same, false if it fails and is not stored.
    pub(super) fails: Option<bool>,
    /// Number of commits that succeed before `fails` applies.
    pub(super) good_commits: u32,
    /// Terms of stored MQTT sessions after a start.
    pub(super) mqtt: Option<MqttTerms>,
    /// True if every step is followed by a commit and an audit, and begins with an empty cache.
    pub(super) is_cold: bool,
    /// Row that does not decrypt.
    pub(super) damaged: Option<Key>,
    /// True if the test has made the rows contradict each other, so that commits are not audited.
    pub(super) is_forged: bool,
    pub(super) audit_pace: AuditPacer,
    /// Keys of a damaged page, and those among them that were written or deleted since.
    pub(super) lost: Option<(KeyRange, Vec<KeyRange>)>,
    /// Highest cost of one step.
    pub(super) largest_step: u64,
    /// Wall-clock time at the start.
    pub(super) start_ns: u64,
    pub(super) meter: Meter,
    /// Advisories that are not about a delivery, and republished messages. Most tests look only at the other answers.
    pub(super) events: Vec<Answer>,
}

/// Work of a home.
#[derive(Clone, Debug, Default)]
pub(super) struct Meter {
    cost: u64,
    reads: u64,
    rows_read: BTreeMap<Kind, u64>,
    rows_written: BTreeMap<Kind, u64>,
}

impl Meter {
    fn read(&self, kind: Kind) -> u64 {
        self.rows_read.get(&kind).copied().unwrap_or(0)
    }
}

const START_NS: u64 = 1_800_000_000_000_000_000;

impl Home {
    pub(super) fn new() -> Self {
        let quota = Quota {
            bytes: 1 << 30,
            streams: 20,
            consumers: 50,
            payload_bytes: 1 << 20,
            is_replicated: false,
            ignores_replicas: false,
            compresses: true,
        };
        let mut keeper = Keeper::new(quota, 7);
        keeper.set_permissions(Arc::new(All));
        Self {
            keeper,
            rows: BTreeMap::new(),
            millis: 0,
            read_bytes: glocal_core::limits::STREAM_READ_BYTES,
            reads: 0,
            permissions: Arc::new(All),
            fails: None,
            good_commits: 0,
            mqtt: None,
            is_cold: false,
            damaged: None,
            is_forged: false,
            audit_pace: AuditPacer::default(),
            lost: None,
            largest_step: 0,
            start_ns: START_NS,
            meter: Meter::default(),
            events: Vec::new(),
        }
    }

    pub(super) fn now(&self) -> Now {
        Now { time: Time::from_millis(self.millis), unix_ns: self.start_ns + self.millis * 1_000_000 }
    }

    fn read(&mut self, range: KeyRange) {
        self.read_for(range, &[]);
    }

    /// Reads a missing range, and the rows that the keeper wants for the waiting operations.
    fn read_for(&mut self, missing: KeyRange, waiting: &[Operation]) {
        self.reads += 1;
        self.meter.reads += 1;
        assert!(self.reads < 1_000_000, "the keeper asks for {missing:?} again and again");
        let ranges = self.keeper.plan_read(missing, waiting.iter());
        let result = self.rows_in(&ranges);
        self.keeper.give(missing, result).unwrap();
    }

    fn rows_in(&mut self, ranges: &[KeyRange]) -> Result<Rows, ReadError> {
        let mut rows = Rows::default();
        let mut bytes = 0;
        for (index, range) in ranges.iter().enumerate() {
            let lost = self.first_lost(*range);
            for (key, value) in self.rows.range(range.start..lost.map_or(range.end, |lost| lost.start)) {
                if bytes >= self.read_bytes {
                    rows.rest = [&[KeyRange::new(*key, range.end)], &ranges[index + 1..]].concat();
                    return Ok(rows);
                }
                if self.damaged == Some(*key) {
                    return Err(ReadError::Damaged(*key));
                }
                bytes += value.len();
                *self.meter.rows_read.entry(key.kind).or_default() += 1;
                rows.rows.push(Row { key: *key, value: value.clone() });
            }
            if let Some(lost) = lost {
                rows.rest = [&[KeyRange::new(lost.start, range.end)], &ranges[index + 1..]].concat();
                return if index == 0 && rows.rows.is_empty() { Err(ReadError::Lost(lost)) } else { Ok(rows) };
            }
        }
        Ok(rows)
    }

    fn first_lost(&self, range: KeyRange) -> Option<KeyRange> {
        let (page, changed) = self.lost.as_ref()?;
        let mut start = page.start.max(range.start).first_possible();
        while let Some(change) = changed.iter().find(|change| change.contains(&start)) {
            start = change.end.first_possible();
        }
        let later = changed.iter().map(|change| change.start).filter(|key| *key > start);
        let end = later.fold(page.end.min(range.end), Key::min);
        (start < end).then_some(KeyRange::new(start, end))
    }

    /// Stores all changes, and returns the answers that may leave.
    fn commit(&mut self) -> Vec<Answer> {
        let mut answers = std::mem::take(&mut self.keeper.output.answers);
        self.events.extend(answers.extract_if(.., |answer| is_event(answer)));
        answers.append(&mut self.keeper.output.heartbeats);
        if !self.keeper.has_changes() {
            // Pulls and other work without rows change the counts in memory, but mere timers are too many.
            if self.is_cold || answers.iter().any(|answer| answer.is_delivery) {
                self.audit_if_due();
            }
            return answers;
        }
        let (deleted, written) = self.keeper.changes();
        written.iter().for_each(|row| *self.meter.rows_written.entry(row.key.kind).or_default() += 1);
        if let Some((_, changed)) = &mut self.lost {
            changed.extend(written.iter().map(|row| KeyRange::new(row.key, row.key.next())).chain(deleted.clone()));
        }
        let fails = self.fails.take_if(|_| self.good_commits == 0);
        self.good_commits = self.good_commits.saturating_sub(1);
        if fails != Some(false) {
            apply_changes(&mut self.rows, &deleted, &written);
            self.audit_if_due();
        }
        if fails.is_some() {
            return self.keeper.reset(answers);
        }
        self.keeper.committed();
        answers
    }

    fn audit_if_due(&mut self) {
        if !self.is_forged && (self.is_cold || self.audit_pace.is_due(&self.keeper, &self.rows)) {
            self.audit();
        }
    }

    /// Checks the rows against each other, and against the keeper's memory.
    #[track_caller]
    pub(super) fn audit(&self) {
        self.keeper.assert_sound(&self.rows);
    }

    /// Carries out an operation with all its commits, and the work that follows.
    pub(super) fn send(&mut self, subject: &str, headers: impl AsRef<[u8]>, payload: &str) -> Vec<Answer> {
        let reply = Some(Address { inbox: Arc::from("_INBOX.test"), origin: BrokerIndex(1), token: 2 });
        let headers = Bytes::copy_from_slice(headers.as_ref());
        let payload = Bytes::from(payload.to_owned());
        let permissions = Arc::clone(&self.permissions);
        let operation = Operation { subject: Arc::from(subject), headers, payload, reply, permissions, mqtt: None };
        self.run(Some(&operation))
    }

    /// Makes steps until there is no work, and commits them.
    fn run(&mut self, mut operation: Option<&Operation>) -> Vec<Answer> {
        let mut answers = Vec::new();
        for _ in 0..1_000_000 {
            let step = self.keeper.step(operation, self.now());
            let cost = self.keeper.take_cost();
            self.largest_step = self.largest_step.max(cost);
            self.meter.cost += cost;
            if step == Step::Idle || self.is_cold {
                answers.extend(self.commit());
                self.meter.cost += self.keeper.take_cost();
            }
            operation = operation.filter(|_| !matches!(step, Step::Decided | Step::SetAside));
            match step {
                Step::Missing(range) if self.keeper.opening.as_ref().is_none_or(|opening| opening.rest == range) => {
                    self.read(range);
                }
                Step::Idle if self.keeper.is_open() => return answers,
                _ if self.is_cold => self.keeper.cache.evict(),
                _ => {}
            }
        }
        panic!("the keeper never rests");
    }

    /// Lets time pass, and returns the messages that the keeper sends meanwhile.
    pub(super) fn pass(&mut self, millis: u64) -> Vec<Answer> {
        let end = self.millis + millis;
        let mut answers = Vec::new();
        while let Some(time) = self.keeper.wakes_at().filter(|time| *time <= Time::from_millis(end)) {
            self.millis = self.millis.max(time.0.div_ceil(1000));
            answers.extend(self.run(None));
        }
        self.millis = end;
        answers
    }

    /// Stops the home and starts it again with the stored rows.
    pub(super) fn restart(&mut self) {
        let gate = std::mem::take(&mut self.keeper.gate);
        let memory_bytes_max = self.keeper.memory_bytes_max;
        self.keeper = Keeper { gate, memory_bytes_max, ..Keeper::new(self.keeper.quota, 8) };
        self.set_mqtt(self.mqtt);
    }

    /// Gives the keeper its limits for MQTT. With `None`, it has no sessions.
    pub(super) fn set_mqtt(&mut self, terms: Option<MqttTerms>) {
        self.mqtt = terms;
        terms.into_iter().for_each(|terms| self.keeper.set_mqtt(terms, true));
    }

    /// Sends a request and returns its answer.
    pub(super) fn ask(&mut self, request: &str, body: &Value) -> Value {
        let answers = self.send(&format!("$JS.API.{request}"), "", &body.to_string());
        let answer = answers.iter().find(|answer| !answer.is_delivery).unwrap_or_else(|| panic!("{request}"));
        serde_json::from_slice(&answer.payload).unwrap()
    }

    pub(super) fn create(&mut self, name: &str, mut config: Value) {
        config["name"] = name.into();
        let answer = self.ask(&format!("STREAM.CREATE.{name}"), &config);
        assert_eq!(answer["did_create"], true, "{answer}");
    }

    pub(super) fn publish(&mut self, subject: &str, payload: &str) -> u64 {
        self.publish_with(subject, "", payload)["seq"].as_u64().unwrap()
    }

    pub(super) fn publish_with(&mut self, subject: &str, header: &str, payload: &str) -> Value {
        let headers = if header.is_empty() { String::new() } else { format!("NATS/1.0\r\n{header}\r\n\r\n") };
        let answers = self.send(subject, &headers, payload);
        let answer = answers.iter().find(|answer| !answer.is_delivery).unwrap_or_else(|| panic!("{answers:?}"));
        serde_json::from_slice(&answer.payload).unwrap()
    }

    /// Pulls messages without waiting, and returns them without the status at the end.
    pub(super) fn pull(&mut self, stream: &str, consumer: &str, batch: u64) -> Vec<Answer> {
        let body = json!({ "batch": batch, "no_wait": true }).to_string();
        let mut answers = self.send(&format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}"), "", &body);
        answers.retain(|answer| !answer.reply.is_empty());
        answers
    }

    pub(super) fn ack(&mut self, message: &Answer, word: &str) -> bool {
        self.send(&message.reply, "", word).iter().any(is_confirmation)
    }

    /// Returns a stored message with its subject, headers and payload as text.
    pub(super) fn stored(&mut self, stream: &str, seq: u64) -> (String, String, String) {
        let answers = self.send(&format!("$JS.API.DIRECT.GET.{stream}"), "", &json!({ "seq": seq }).to_string());
        let headers = &answers[0].headers;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (
            text(headers::raw_value(headers, "Nats-Subject").unwrap_or_default()),
            text(headers),
            text(&answers[0].payload),
        )
    }

    /// Returns the number of messages in a stream.
    pub(super) fn count(&mut self, stream: &str) -> u64 {
        self.ask(&format!("STREAM.INFO.{stream}"), &json!({}))["state"]["messages"].as_u64().unwrap()
    }
}

pub(crate) fn is_event(answer: &Answer) -> bool {
    let tokens = ["CREATED", "UPDATED", "DELETED", "PAUSE", "PINNED", "UNPINNED", "BATCH_ABANDONED"];
    match &answer.target {
        Target::Subject(subject) => subject.split('.').nth(4).is_some_and(|token| tokens.contains(&token)),
        Target::Republished(_) | Target::Log(_) => true,
        Target::Requester { .. } | Target::Publisher(..) | Target::Store { .. } | Target::Broker(_) => false,
    }
}

pub(super) fn is_confirmation(answer: &Answer) -> bool {
    !answer.is_delivery && answer.headers.is_empty() && answer.payload.is_empty()
}

/// Returns the payloads of messages.
pub(super) fn payloads(messages: &[Answer]) -> Vec<&str> {
    messages.iter().map(|message| std::str::from_utf8(&message.payload).unwrap()).collect()
}
