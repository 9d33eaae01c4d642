//! Fetches the retained messages for new MQTT subscriptions, page by page, from the *home*, the broker that stores the tenant's streams.
//!
//! The session asks the home for one page of each subscription at a time, for many subscriptions at once. It cannot know the size
//! of an answer, and expects that of the last ones. It discards a page for which it has no room, and asks for it again later.
//!
//! Live messages do not wait for all that. So the session remembers the topics of those with the retain flag, and skips the
//! retained messages of these topics, which could be older.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::hash::fnv1a;
use glocal_core::limits::{
    MQTT_PAGE_EXPECTED_BYTES_MIN, MQTT_PAGES_BYTES_MAX, QUEUED_FRAME_OVERHEAD_BYTES, RELIABLE_TICK_MS,
};
use glocal_core::mqtt::{PAGE_FILTERS, Page, PageRequest, Unread};
use glocal_core::name::{RawFilter, RawName};
use glocal_core::time::Time;
use glocal_wire::mqtt::headers::Facts;

use super::extension::Extension;
use crate::limits::MQTT_COMMIT_MS_MAX;
use crate::message::record::{Record, Tag};

/// Maximum number of topics with newly retained messages that a session remembers while it reads retained ones.
const MQTT_LIVE_TOPICS_MAX: usize = 16_384;

/// Subscription that gets retained messages.
#[derive(Debug)]
pub(super) struct Job {
    /// Filter of the client, and the number of its subscription.
    text: Box<str>,
    sid: u32,
    /// Filters for the home, which takes [`PAGE_FILTERS`] at a time.
    filters: Arc<[RawFilter]>,
    /// Number of the filters whose messages the client has got.
    done: usize,
    tag: Tag,
    began: Time,
    unread: Unread,
}

impl Job {
    pub(super) fn new(text: &str, sid: u32, filters: Arc<[RawFilter]>, tag: Tag, now: Time) -> Self {
        Self { text: text.into(), sid, filters, done: 0, tag, began: now, unread: Unread::ALL }
    }

    fn is_wanted(&self, subscriptions: &BTreeMap<Box<str>, u32>) -> bool {
        subscriptions.get(&self.text) == Some(&self.sid)
    }

    fn held_bytes(&self) -> usize {
        self.text.len() + QUEUED_FRAME_OVERHEAD_BYTES
    }

    fn request(&self) -> Vec<u8> {
        let filters: Vec<_> = self.filters.iter().skip(self.done).take(PAGE_FILTERS).map(RawFilter::as_str).collect();
        PageRequest { unread: self.unread, filters: &filters.join(" ") }.encode()
    }

    /// Returns true if an earlier filter has brought the message of a name. The parts of a narrowed filter can overlap.
    fn has_sent(&self, name: &str) -> bool {
        let matches = |filter: &RawFilter| RawName::parse(name.as_bytes()).is_ok_and(|name| filter.matches(name));
        self.filters.iter().take(self.done).any(matches)
    }
}

/// Page of a job.
#[derive(Debug)]
struct Answered {
    job: Job,
    /// Messages that the client has not got.
    messages: Bytes,
    /// Size of the whole answer, which `messages` keeps in memory.
    bytes: usize,
    /// Time of its arrival.
    at: Time,
}

/// Jobs of one session. Each is in one of three places.
#[derive(Debug, Default)]
pub(super) struct Reading {
    /// Jobs whose next page must be asked for.
    due: VecDeque<Job>,
    /// Jobs that wait for the home, by the numbers of their requests.
    asked: BTreeMap<u64, Job>,
    pages: VecDeque<Answered>,
    job_bytes: usize,
    page_bytes: usize,
    /// Size of the recent large pages.
    expected_bytes: usize,
    /// Memory that the tenant grants one holder, as of the last look.
    room_bytes: usize,
    /// Time of the next request, after the way to the home had no room.
    resumes_at: Option<Time>,
    /// Time by which the home must send its next answer.
    gives_up_at: Time,
    extension: Extension,
    /// Number of the last request.
    last_number: u64,
    /// Hashes of the names of live messages with the retain flag, each with the time of its last one.
    live: BTreeMap<u64, Time>,
}

impl Reading {
    pub(super) fn add(&mut self, job: Job, subscriptions: &BTreeMap<Box<str>, u32>) {
        // A client that subscribes again and again leaves jobs behind.
        if self.due.len() > 2 * subscriptions.len() {
            let ended = self.due.iter().filter(|job| !job.is_wanted(subscriptions));
            self.job_bytes -= ended.map(Job::held_bytes).sum::<usize>();
            self.due.retain(|job| job.is_wanted(subscriptions));
        }
        self.job_bytes += job.held_bytes();
        self.due.push_back(job);
    }

    pub(super) fn set_room(&mut self, bytes: usize) {
        self.room_bytes = bytes.min(MQTT_PAGES_BYTES_MAX);
    }

    /// Returns true if [`Self::request`] has work without waiting.
    pub(super) fn is_due(&self) -> bool {
        let has_room = || {
            let expected = (self.asked.len() + 1) * self.expected_bytes.max(MQTT_PAGE_EXPECTED_BYTES_MIN);
            (self.asked.is_empty() && self.pages.is_empty()) || self.page_bytes + expected <= self.room_bytes
        };
        !self.due.is_empty() && self.resumes_at.is_none() && has_room()
    }

    pub(super) fn wakes_at(&self) -> Option<Time> {
        self.resumes_at.or_else(|| (!self.asked.is_empty()).then_some(self.gives_up_at))
    }

    /// Ends the waits whose time has come. Returns the number of jobs that were given up.
    pub(super) fn expire(&mut self, now: Time, is_home_delayed: impl FnOnce() -> bool) -> usize {
        self.resumes_at.take_if(|time| *time <= now);
        if self.asked.is_empty() || now < self.gives_up_at {
            return 0;
        }
        if is_home_delayed() && self.extension.grant(now) {
            self.gives_up_at = self.extension.until;
            return 0;
        }
        let silent = std::mem::take(&mut self.asked);
        silent.values().for_each(|job| self.end(job));
        silent.len()
    }

    /// Returns the number and payload of the next request that is due, and waits for its answer.
    pub(super) fn request(&mut self, subscriptions: &BTreeMap<Box<str>, u32>, now: Time) -> Option<(u64, Vec<u8>)> {
        while self.is_due() {
            let job = self.due.pop_front()?;
            if !job.is_wanted(subscriptions) {
                self.end(&job);
                continue;
            }
            if self.asked.is_empty() {
                self.gives_up_at = now.plus_millis(MQTT_COMMIT_MS_MAX);
            }
            let request = job.request();
            self.last_number += 1;
            self.asked.insert(self.last_number, job);
            return Some((self.last_number, request));
        }
        None
    }

    /// Records that a request has found no room.
    pub(super) fn pause(&mut self, number: u64, now: Time) {
        if let Some(job) = self.asked.remove(&number) {
            self.due.push_front(job);
        }
        self.resumes_at = Some(now.plus_millis(RELIABLE_TICK_MS));
    }

    /// Ends the job of a request.
    pub(super) fn give_up(&mut self, number: u64) {
        if let Some(job) = self.asked.remove(&number) {
            self.end(&job);
        }
    }

    /// Ends a job that has left its place.
    fn end(&mut self, job: &Job) {
        self.job_bytes -= job.held_bytes();
        if self.job_bytes == 0 {
            *self = Self { last_number: self.last_number, room_bytes: self.room_bytes, ..Self::default() };
        }
    }

    /// Takes the answer to a request. Returns false if it is no page, which ends the job.
    pub(super) fn on_answer(&mut self, number: u64, payload: &Bytes, now: Time) -> bool {
        if !self.pages.is_empty() && self.page_bytes >= self.room_bytes {
            self.on_discarded(number, payload.len(), now);
            return true;
        }
        let Some(mut job) = self.take_answered(number, payload.len(), now) else { return true };
        let Some(page) = Page::decode(payload) else {
            self.end(&job);
            return false;
        };
        job.unread = page.unread;
        if page.messages.is_empty() {
            self.go_on(job);
        } else {
            self.page_bytes += payload.len();
            self.pages.push_back(Answered {
                job,
                messages: payload.slice_ref(page.messages),
                bytes: payload.len(),
                at: now,
            });
        }
        true
    }

    /// Records that there was no room for the answer to a request.
    pub(super) fn on_discarded(&mut self, number: u64, bytes: usize, now: Time) {
        if let Some(job) = self.take_answered(number, bytes, now) {
            self.due.push_front(job);
        }
    }

    fn take_answered(&mut self, number: u64, bytes: usize, now: Time) -> Option<Job> {
        let job = self.asked.remove(&number)?;
        self.expected_bytes = bytes.max(self.expected_bytes - self.expected_bytes / 8);
        self.extension.note_response();
        self.gives_up_at = now.plus_millis(MQTT_COMMIT_MS_MAX);
        Some(job)
    }

    /// Goes on with a job whose client has its page.
    fn go_on(&mut self, mut job: Job) {
        if job.unread.is_empty() {
            job.done += PAGE_FILTERS;
            job.unread = Unread::ALL;
        }
        if job.done >= job.filters.len() { self.end(&job) } else { self.due.push_front(job) }
    }

    pub(super) fn has_page(&self) -> bool {
        !self.pages.is_empty()
    }

    /// Returns the rest of the first page, the tag of its subscription, and the time of its arrival. The rest is empty if the
    /// subscription has ended.
    pub(super) fn page(&self, subscriptions: &BTreeMap<Box<str>, u32>) -> Option<(Bytes, Tag, Time)> {
        let Answered { job, messages, at, .. } = self.pages.front()?;
        Some((if job.is_wanted(subscriptions) { messages.clone() } else { Bytes::new() }, job.tag, *at))
    }

    /// Sets the messages of the first page that the client has not got.
    pub(super) fn set_page(&mut self, messages: Bytes) {
        let Some(page) = self.pages.pop_front() else { return };
        if messages.is_empty() {
            self.page_bytes -= page.bytes;
            self.go_on(page.job);
        } else {
            self.pages.push_front(Answered { messages, ..page });
        }
    }

    /// Records a live message for the client.
    #[inline]
    pub(super) fn note_live(&mut self, record: &Record<'_>, at: Time) {
        if self.job_bytes > 0 && self.live.len() < MQTT_LIVE_TOPICS_MAX && Facts::read(record.headers).retain {
            self.live.insert(fnv1a(record.name.iter().copied()), at);
        }
    }

    /// Returns true if a name has got a new retained message since the subscription of the first page began, or if that
    /// subscription has its message already.
    pub(super) fn is_superseded(&self, name: &str) -> bool {
        let Some(Answered { job, .. }) = self.pages.front() else { return false };
        job.has_sent(name) || self.live.get(&fnv1a(name.bytes())).is_some_and(|at| *at > job.began)
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.job_bytes + self.page_bytes + self.live.len() * 2 * size_of::<(u64, Time)>()
    }
}
