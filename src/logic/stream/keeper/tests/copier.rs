//! A copy that the tests of the origin drive by hand.

use std::sync::atomic::{AtomicBool, Ordering};

use glocal_core::jetstream::ApiError;

use super::*;
use crate::protocol::{Assembly, CopyBatch, Mode, Reply, Request, Restart};

/// Rights of a store, and of the creator of its copies. The creator lacks all names that begin with `denied`.
#[derive(Clone, Default)]
pub(super) struct Store {
    pub(super) denied: &'static str,
    pub(super) is_denying: Arc<AtomicBool>,
}

impl Store {
    fn allows(&self, name: &str) -> bool {
        !(self.is_denying.load(Ordering::Relaxed) && name.starts_with(self.denied))
    }
}

impl Permissions for Store {
    fn is_own(&self) -> bool {
        true
    }

    fn is_store(&self) -> bool {
        true
    }

    fn of_agent(&self, creator: &str) -> Option<Arc<dyn Permissions>> {
        (creator == "hq/alice").then(|| Arc::new(self.clone()) as Arc<dyn Permissions>)
    }

    fn may_read(&self, filter: &RawFilter) -> bool {
        self.allows(filter.as_str())
    }

    fn may_write(&self, name: RawName<'_>) -> bool {
        self.allows(name.as_str())
    }
}

/// Copy of the stream `S`. A clone is its backup.
#[derive(Clone)]
pub(super) struct Copier {
    pub(super) request: Request,
    pub(super) permissions: Arc<dyn Permissions>,
    /// Sequence and payload of each message, in the order of arrival.
    pub(super) messages: Vec<(u64, String)>,
    pub(super) lag: u64,
    pub(super) missed: u64,
    /// Deleted messages that may have matched the filters.
    pub(super) maybe_missed: u64,
    pub(super) restarts: Vec<Restart>,
    pub(super) refusal: Option<ApiError>,
}

impl Copier {
    pub(super) fn new(mode: Mode, filters: &[&str]) -> Self {
        let request = Request {
            store: "hq".into(),
            stream: "ALL".into(),
            number: Request::REQUIRED,
            creator: "hq/alice".into(),
            mode,
            filters: filters.iter().map(|filter| (*filter).to_owned()).collect(),
            ..Request::default()
        };
        let permissions = Arc::new(Store::default());
        Self {
            request,
            permissions,
            messages: Vec::new(),
            lag: 0,
            missed: 0,
            maybe_missed: 0,
            restarts: Vec::new(),
            refusal: None,
        }
    }

    /// Sends the request with the same number, and returns the answers.
    pub(super) fn confirm(&self, home: &mut Home) -> Vec<Answer> {
        home.run(Some(&Operation {
            subject: "$JS.API.GLOCAL.COPY.S".into(),
            headers: Bytes::new(),
            payload: self.request.encode().into(),
            reply: Some(Address { inbox: "$JS.FC.COPY.1".into(), origin: BrokerIndex(3), token: 4 }),
            permissions: Arc::clone(&self.permissions),
            mqtt: None,
        }))
    }

    /// Begins a new run, and returns its first answers.
    pub(super) fn ask(&mut self, home: &mut Home) -> Vec<Answer> {
        self.request.number += 1;
        self.refusal = None;
        self.confirm(home)
    }

    /// Stores the batches among some answers. Returns their number.
    pub(super) fn take(&mut self, answers: &[Answer]) -> usize {
        let mut assembly = Assembly::default();
        let mut count = 0;
        for answer in answers {
            match assembly.take(&answer.payload) {
                Reply::Batch(batch) => {
                    self.store(batch);
                    count += 1;
                }
                Reply::Refusal(error) => self.refusal = Some(error),
                Reply::Part => {}
                Reply::Packed(_) | Reply::Unreadable => panic!("{answer:?}"),
            }
        }
        count
    }

    fn store(&mut self, batch: CopyBatch) {
        assert!(batch.number == self.request.number && batch.follows(self.request.position.as_ref()));
        self.restarts.extend(batch.restart);
        self.lag = batch.lag;
        self.missed += batch.missed;
        self.maybe_missed += batch.origin_state.uncertain_deletions;
        self.messages.retain(|(seq, _)| !batch.deleted.iter().any(|range| range.contains(seq)));
        let texts = batch.messages.iter().map(|new| (new.seq, String::from_utf8_lossy(&new.payload).into_owned()));
        self.messages.extend(texts);
        self.request.position = Some(batch.position);
        if batch.restart.is_some() && self.request.mode != Mode::Source {
            self.messages.clear();
            self.request.position = None;
            self.request.number += 1;
        }
    }

    /// Begins a new run, and follows it until the origin has nothing more.
    pub(super) fn catch_up(&mut self, home: &mut Home) {
        let mut answers = self.ask(home);
        while self.take(&answers) > 0 && self.refusal.is_none() {
            answers = self.confirm(home);
            answers.extend(home.pass(100));
        }
    }

    /// Returns the payloads, separated by spaces.
    pub(super) fn text(&self) -> String {
        self.messages.iter().map(|(_, payload)| payload.as_str()).collect::<Vec<_>>().join(" ")
    }
}
