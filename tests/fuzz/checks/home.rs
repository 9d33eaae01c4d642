//! A home on rows in memory. It may refuse damaged rows, but it serves other tenants, too: it must neither panic nor
//! work for ever.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::keys::TenantKey;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{RawFilter, RawName};
use glocal_core::quota::memory::{MemoryLimits, Pool};
use glocal_core::time::Time;
use glocal_stream::Now;
use glocal_stream::home::{Action, Home, Terms};
use glocal_stream::keeper::{Address, Answer, Operation, Permissions, Quota};
use glocal_stream::store::{KeyRange, Row, Rows, Term};

use super::{Model, apply};

const TENANT: TenantKey = TenantKey(0);
/// Wall-clock time at which the corpus was made.
const START_NS: u64 = 1_800_000_000_000_000_000;
/// Number of polls for one request. The corpus needs fewer than a tenth of them.
const POLLS_MAX: usize = 1000;

/// Requests for the streams `log`, `jobs` and `KV_a` of the corpus, with their payloads.
const REQUESTS: &[(&str, &str)] = &[
    ("$JS.API.STREAM.LIST", ""),
    ("$JS.API.STREAM.INFO.log", r#"{"subjects_filter":">"}"#),
    ("$JS.API.STREAM.MSG.GET.log", r#"{"seq":2}"#),
    ("$JS.API.STREAM.MSG.GET.KV_a", r#"{"last_by_subj":"$KV.a.k"}"#),
    ("$JS.API.CONSUMER.MSG.NEXT.log.reader", r#"{"batch":9,"no_wait":true}"#),
    ("$JS.API.CONSUMER.MSG.NEXT.jobs.workers", r#"{"batch":9,"no_wait":true}"#),
    ("log.a", "new"),
    ("jobs.a", "new"),
    ("$KV.a.k", "new"),
    ("$JS.API.CONSUMER.LIST.jobs", ""),
    ("$JS.API.STREAM.MSG.DELETE.log", r#"{"seq":1}"#),
    ("$JS.API.STREAM.PURGE.log", r#"{"filter":"log.a"}"#),
    ("$JS.API.STREAM.DELETE.jobs", ""),
];

/// Sends all requests, and acknowledges all deliveries. Returns the number of these.
pub(super) fn exercise(rows: Model) -> usize {
    let mut site = Site::new(rows);
    let mut deliveries = 0;
    for (subject, payload) in REQUESTS {
        for answer in site.send(subject, "", payload).iter().filter(|answer| !answer.reply.is_empty()) {
            site.send(&answer.reply, "", "+ACK");
            deliveries += 1;
        }
        // Leases, schedules and messages expire on the way.
        site.elapsed_ms += 10_000;
    }
    deliveries
}

struct Everything;

impl Permissions for Everything {
    fn is_own(&self) -> bool {
        true
    }

    fn may_read(&self, _: &RawFilter) -> bool {
        true
    }

    fn may_write(&self, _: RawName<'_>) -> bool {
        true
    }
}

struct Site {
    home: Home,
    rows: Model,
    elapsed_ms: u64,
}

impl Site {
    fn new(rows: Model) -> Self {
        let memory = Arc::new(Pool::new(MemoryLimits::of_node(1 << 30)));
        let quota = Quota {
            bytes: 1 << 26,
            streams: 20,
            consumers: 50,
            payload_bytes: 1 << 19,
            is_replicated: false,
            ignores_replicas: false,
            compresses: true,
        };
        let mut home = Home::default();
        home.set(TENANT, Terms::new(quota), &memory.open(TENANT), 1);
        Self { home, rows, elapsed_ms: 0 }
    }

    /// Carries out an operation and all work that follows from it at once.
    fn send(&mut self, subject: &str, headers: &'static str, payload: &'static str) -> Vec<Answer> {
        let reply = Some(Address { inbox: "_INBOX.fuzz".into(), origin: BrokerIndex(0), token: 0 });
        let (headers, payload) = (Bytes::from(headers), Bytes::from(payload));
        let operation = Operation {
            subject: subject.into(),
            headers,
            payload,
            reply,
            permissions: Arc::new(Everything),
            mqtt: None,
        };
        self.home.offer(TENANT, operation);
        let mut sent = Vec::new();
        for _ in 0..POLLS_MAX {
            self.elapsed_ms += 1;
            self.poll(&mut sent);
            if self.home.wakes_at().is_none_or(|time| time > Time::from_millis(self.elapsed_ms + 20)) {
                return sent;
            }
        }
        panic!("the home does not rest after {subject}");
    }

    fn poll(&mut self, sent: &mut Vec<Answer>) {
        let now = Now { time: Time::from_millis(self.elapsed_ms), unix_ns: START_NS + self.elapsed_ms * 1_000_000 };
        for action in self.home.poll(now) {
            match action {
                Action::Own(_) => self.home.owned(TENANT, Ok(Term(1)), now),
                Action::Read(_, ranges) => self.home.read(TENANT, Ok(read(&self.rows, &ranges)), now),
                Action::Commit(track, changes) => {
                    for change in changes {
                        apply(&mut self.rows, &change.deleted, &change.written);
                    }
                    self.home.stored(track, &Ok(()), now);
                }
                Action::Send(_, answers) => sent.extend(answers),
                Action::Subscribe(..) | Action::Announce(..) | Action::Report(..) => {}
            }
        }
    }
}

fn read(model: &Model, ranges: &[KeyRange]) -> Rows {
    let mut rows = Vec::new();
    for range in ranges.iter().filter(|range| range.start < range.end) {
        let found = model.range(range.start..range.end).map(|(key, value)| Row { key: *key, value: value.clone() });
        if range.is_backward {
            rows.extend(found.rev());
        } else {
            rows.extend(found);
        }
    }
    Rows { rows, rest: Vec::new() }
}
