//! A home in front of a store, without threads and with a simulated clock.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::keys::TenantKey;
use glocal_core::limits::STREAM_READ_BYTES;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{RawFilter, RawName};
use glocal_core::quota::memory::Pool;
use glocal_core::time::Time;
use glocal_stream::Now;
use glocal_stream::home::{Action, Changes, Home, Terms};
use glocal_stream::keeper::{Address, Answer, Operation, Permissions, Quota, Target};
use glocal_stream::store::TenantChanges;

use super::{Site, tenant};

const QUOTA: Quota = Quota {
    bytes: 1 << 30,
    streams: 20,
    consumers: 50,
    payload_bytes: 1 << 20,
    is_replicated: false,
    ignores_replicas: false,
    compresses: true,
};

struct Owner;

impl Permissions for Owner {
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

/// Home of the tenants `t0`, `t1` and so on.
pub(super) struct Served {
    pub(super) site: Site,
    home: Home,
    pub(super) millis: u64,
    requests: u64,
    /// Headers and payload of the answers, by the number of their request.
    answers: BTreeMap<u64, String>,
    is_behind: bool,
}

impl Served {
    pub(super) fn new(site: Site, tenants: u16) -> Self {
        let pool = Arc::<Pool>::default();
        let mut home = Home::default();
        for key in (0..tenants).map(|number| TenantKey(number.into())) {
            home.set(key, Terms { permissions: Some(Arc::new(Owner)), ..Terms::new(QUOTA) }, &pool.open(key), 7);
        }
        Self { site, home, millis: 0, requests: 0, answers: BTreeMap::new(), is_behind: false }
    }

    /// Offers an operation, and returns its number.
    pub(super) fn send(&mut self, tenant: u16, subject: &str, header: &str, payload: &str) -> u64 {
        self.requests += 1;
        let reply = Some(Address { inbox: "_INBOX.test".into(), origin: BrokerIndex(1), token: self.requests });
        let headers = if header.is_empty() { Bytes::new() } else { format!("NATS/1.0\r\n{header}\r\n\r\n").into() };
        let payload = payload.to_owned().into();
        let operation =
            Operation { subject: subject.into(), headers, payload, reply, permissions: Arc::new(Owner), mqtt: None };
        self.home.offer(TenantKey(tenant.into()), operation);
        self.requests
    }

    pub(super) fn take(&mut self, request: u64) -> Option<String> {
        self.answers.remove(&request)
    }

    /// Waits for an answer. Checkpoints take no time meanwhile.
    pub(super) fn answer(&mut self, request: u64) -> String {
        for _ in 0..5000 {
            self.tick();
            self.site.store.tables.run_due_checkpoint();
            if let Some(answer) = self.take(request) {
                return answer;
            }
        }
        panic!("no answer");
    }

    pub(super) fn ask(&mut self, tenant: u16, subject: &str, payload: &str) -> String {
        let request = self.send(tenant, subject, "", payload);
        self.answer(request)
    }

    /// Creates a stream for the subjects below its name. `settings` are further members of its configuration.
    pub(super) fn create(&mut self, tenant: u16, name: &str, settings: &str) {
        let config = format!(r#"{{"name":"{name}","subjects":["{name}.>"],{settings}}}"#);
        let answer = self.ask(tenant, &format!("$JS.API.STREAM.CREATE.{name}"), &config);
        assert!(answer.contains(r#""did_create":true"#), "{answer}");
    }

    /// Does all work of the next millisecond.
    pub(super) fn tick(&mut self) {
        self.millis += 1;
        let now = Now { time: Time::from_millis(self.millis), unix_ns: (1_800_000_000_000 + self.millis) * 1_000_000 };
        for _ in 0..100_000 {
            if self.is_behind != self.site.store.tables.lag().is_behind() {
                self.is_behind = !self.is_behind;
                self.home.set_behind(self.is_behind);
            }
            if self.home.wakes_at().is_none_or(|time| time > now.time) {
                return;
            }
            for action in self.home.poll(now) {
                self.carry_out(action, now);
            }
        }
        panic!("the home never rests");
    }

    fn carry_out(&mut self, action: Action, now: Now) {
        let store = &self.site.store;
        let id = |key: TenantKey| tenant(&format!("t{}", key.0));
        match action {
            Action::Own(key) => self.home.owned(key, store.own(&id(key)).map_err(Into::into), now),
            Action::Read(key, ranges) => {
                self.home.read(key, store.read(&id(key), &ranges, STREAM_READ_BYTES).map_err(Into::into), now);
            }
            Action::Commit(track, changes) => {
                let named = |Changes { tenant, term, deleted, written }| TenantChanges {
                    tenant: id(tenant),
                    term,
                    deleted,
                    written,
                };
                self.home.stored(track, &store.commit(&Vec::from_iter(changes.into_iter().map(named))), now);
            }
            Action::Send(_, answers) => {
                for Answer { target, headers, payload, .. } in answers {
                    if let Target::Requester { to, .. } = target {
                        self.answers.insert(to.token, String::from_utf8_lossy(&[headers, payload].concat()).into());
                    }
                }
            }
            Action::Subscribe(..) | Action::Announce(..) | Action::Report(..) => {}
        }
    }
}
