//! Fetches the retained messages for new MQTT subscriptions, page by page, from the *home*, the broker that stores the
//! tenant's streams.
//!
//! The session has at most one page request in flight for each subscription, and serves many subscriptions
//! concurrently. It estimates the size of a response from recent responses. If a page exceeds the free capacity, the
//! session discards the page and requests it again later.
//!
//! Live messages are delivered in the meantime, but other brokers may not have learned of the subscription yet. A job
//! therefore reads again later, to fetch the values that have changed. The session skips [the values that it has
//! already received live](super::recent).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::limits::{
    MQTT_PAGE_EXPECTED_BYTES_MIN, MQTT_PAGES_BYTES_MAX, QUEUED_FRAME_OVERHEAD_BYTES, RELIABLE_TICK_MS,
};
use glocal_core::mqtt::{PAGE_FILTERS, Page, PageRequest, UnreadRange};
use glocal_core::name::{RawFilter, RawName};
use glocal_core::time::Time;

use super::extension::Extension;
use super::recent::RecentRetained;
use crate::limits::MQTT_COMMIT_MS_MAX;
use crate::message::record::Tag;

/// Delays before the second and third read of a job, in milliseconds. The first delay suits nearby brokers, and the
/// second suits slow links.
const REREAD_PAUSES_MS: [u64; 2] = [500, 5_000];

/// Divisor by which the estimated size of a page decays with each smaller response.
const ESTIMATE_DECAY_DIVISOR: usize = 8;

/// Progress of fetching the retained messages for one subscription.
#[derive(Debug)]
pub(super) struct Job {
    /// Filter of the client, and the number of its subscription.
    text: Box<str>,
    sid: u32,
    /// Filters to send to the home, which accepts [`PAGE_FILTERS`] per request.
    filters: Arc<[RawFilter]>,
    /// Number of filters whose messages have been delivered to the client.
    done: usize,
    tag: Tag,
    began: Time,
    unread: UnreadRange,
    /// For each request's filters, the last sequence that has been read.
    read_until: Vec<u64>,
    /// Number of complete reads.
    reads: usize,
}

impl Job {
    pub(super) fn new(text: &str, sid: u32, filters: Arc<[RawFilter]>, tag: Tag, now: Time) -> Self {
        Self {
            text: text.into(),
            sid,
            filters,
            done: 0,
            tag,
            began: now,
            unread: UnreadRange::ALL,
            read_until: Vec::new(),
            reads: 0,
        }
    }

    /// Begins to read the filters after the first `done` ones.
    fn seek(&mut self, done: usize) {
        self.done = done;
        let last_read = self.read_until.get(done / PAGE_FILTERS).copied().unwrap_or(0);
        self.unread = UnreadRange { first: last_read.saturating_add(1), ..UnreadRange::ALL };
    }

    /// Completes the read of the current batch of filters, and advances to the next batch.
    fn finish_filters(&mut self) {
        match self.read_until.get_mut(self.done / PAGE_FILTERS) {
            Some(last_read) => *last_read = self.unread.last,
            None => self.read_until.push(self.unread.last),
        }
        self.seek(self.done + PAGE_FILTERS);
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

    /// Returns true if an earlier filter has already delivered the message with this name. The parts of a narrowed
    /// filter can overlap.
    fn has_sent(&self, name: &str) -> bool {
        let matches = |filter: &RawFilter| RawName::parse(name.as_bytes()).is_ok_and(|name| filter.matches(name));
        self.filters.iter().take(self.done).any(matches)
    }
}

/// Page that has been received for a job.
#[derive(Debug)]
struct ReceivedPage {
    job: Job,
    /// Messages that have not been delivered yet.
    messages: Bytes,
    /// Size of the whole response, which `messages` keeps in memory.
    bytes: usize,
    /// Arrival time of the page.
    at: Time,
}

/// Jobs of one session. Each job is in exactly one of `due`, `requested`, `pages` and `paused`.
#[derive(Debug, Default)]
pub(super) struct Reading {
    /// Jobs whose next page must be requested.
    due: VecDeque<Job>,
    /// Jobs that wait for the home, by the numbers of their requests.
    requested: BTreeMap<u64, Job>,
    pages: VecDeque<ReceivedPage>,
    /// Jobs that wait for their next read, keyed by its start time and the subscription number.
    paused: BTreeMap<(Time, u32), Job>,
    /// True if jobs read again after a delay. A broker without edges needs only one read, because a subscription takes
    /// effect at once.
    rereads: bool,
    job_bytes: usize,
    page_bytes: usize,
    /// Size of the recent large pages.
    expected_bytes: usize,
    /// Memory limit for pages. It follows the tenant's limit for one holder, as last passed to `set_capacity`.
    capacity_bytes: usize,
    /// Time of the next request, if the queue towards the home was full.
    resumes_at: Option<Time>,
    /// Deadline for the home's next response.
    deadline: Time,
    extension: Extension,
    /// Number of the last request.
    last_number: u64,
}

impl Reading {
    pub(super) fn add(&mut self, job: Job, subscriptions: &BTreeMap<Box<str>, u32>, rereads: bool) {
        self.rereads = rereads;
        // A client that subscribes repeatedly leaves obsolete jobs behind, so remove them once they are the majority.
        if self.due.len() > 2 * subscriptions.len() {
            let ended = self.due.iter().filter(|job| !job.is_wanted(subscriptions));
            self.job_bytes -= ended.map(Job::held_bytes).sum::<usize>();
            self.due.retain(|job| job.is_wanted(subscriptions));
        }
        if self.paused.len() > 2 * subscriptions.len() {
            let ended = self.paused.values().filter(|job| !job.is_wanted(subscriptions));
            self.job_bytes -= ended.map(Job::held_bytes).sum::<usize>();
            self.paused.retain(|_, job| job.is_wanted(subscriptions));
        }
        self.job_bytes += job.held_bytes();
        self.due.push_back(job);
    }

    pub(super) fn set_capacity(&mut self, bytes: usize) {
        self.capacity_bytes = bytes.min(MQTT_PAGES_BYTES_MAX);
    }

    /// Returns true if [`Self::request`] has work without waiting.
    pub(super) fn is_due(&self) -> bool {
        let has_capacity = || {
            let expected = (self.requested.len() + 1) * self.expected_bytes.max(MQTT_PAGE_EXPECTED_BYTES_MIN);
            (self.requested.is_empty() && self.pages.is_empty()) || self.page_bytes + expected <= self.capacity_bytes
        };
        !self.due.is_empty() && self.resumes_at.is_none() && has_capacity()
    }

    pub(super) fn wakes_at(&self) -> Option<Time> {
        let mut waits_until = self.resumes_at;
        if waits_until.is_none() && !self.requested.is_empty() {
            waits_until = Some(self.deadline);
        }
        let next_reread = self.paused.keys().next().map(|(time, _)| *time);
        waits_until.into_iter().chain(next_reread).min()
    }

    /// Returns true if no subscription reads, or will read again.
    pub(super) const fn is_idle(&self) -> bool {
        self.job_bytes == 0
    }

    /// Handles the timers that have expired. Returns the number of first reads that timed out.
    pub(super) fn expire(&mut self, now: Time, is_home_delayed: impl FnOnce() -> bool) -> usize {
        self.resumes_at.take_if(|time| *time <= now);
        while let Some(first) = self.paused.first_entry()
            && first.key().0 <= now
        {
            self.due.push_back(first.remove());
        }
        if self.requested.is_empty() || now < self.deadline {
            return 0;
        }
        if is_home_delayed() && self.extension.grant(now) {
            self.deadline = self.extension.until;
            return 0;
        }
        let timed_out = std::mem::take(&mut self.requested);
        for job in timed_out.values() {
            self.end(job);
        }
        timed_out.values().filter(|job| job.reads == 0).count()
    }

    /// Returns the number and payload of the next request that is due, and records the request as pending.
    pub(super) fn request(&mut self, subscriptions: &BTreeMap<Box<str>, u32>, now: Time) -> Option<(u64, Vec<u8>)> {
        while self.is_due() {
            let job = self.due.pop_front()?;
            if !job.is_wanted(subscriptions) {
                self.end(&job);
                continue;
            }
            if self.requested.is_empty() {
                self.deadline = now.plus_millis(MQTT_COMMIT_MS_MAX);
            }
            let request = job.request();
            self.last_number += 1;
            self.requested.insert(self.last_number, job);
            return Some((self.last_number, request));
        }
        None
    }

    /// Requeues the job of a request that could not be sent because a queue was full.
    pub(super) fn pause(&mut self, number: u64, now: Time) {
        if let Some(job) = self.requested.remove(&number) {
            self.due.push_front(job);
        }
        self.resumes_at = Some(now.plus_millis(RELIABLE_TICK_MS));
    }

    /// Cancels the job of a request. Returns true if the job was in its first read.
    pub(super) fn give_up(&mut self, number: u64) -> bool {
        let Some(job) = self.requested.remove(&number) else { return false };
        self.end(&job);
        job.reads == 0
    }

    /// Releases the memory of a job that the caller has removed from its collection.
    fn end(&mut self, job: &Job) {
        self.job_bytes -= job.held_bytes();
        if self.job_bytes == 0 {
            *self = Self { last_number: self.last_number, capacity_bytes: self.capacity_bytes, ..Self::default() };
        }
    }

    /// Handles the response to a request. A response that is not a page cancels the job. Returns false if a first read
    /// has failed.
    pub(super) fn on_answer(&mut self, number: u64, payload: &Bytes, now: Time) -> bool {
        if !self.pages.is_empty() && self.page_bytes >= self.capacity_bytes {
            self.on_discarded(number, payload.len(), now);
            return true;
        }
        let Some(mut job) = self.take_answered(number, payload.len(), now) else { return true };
        let Some(page) = Page::decode(payload) else {
            self.end(&job);
            return job.reads > 0;
        };
        job.unread = page.unread;
        if page.messages.is_empty() {
            self.advance(job, now);
        } else {
            self.page_bytes += payload.len();
            self.pages.push_back(ReceivedPage {
                job,
                messages: payload.slice_ref(page.messages),
                bytes: payload.len(),
                at: now,
            });
        }
        true
    }

    /// Requeues the job of a request whose response was discarded for lack of memory.
    pub(super) fn on_discarded(&mut self, number: u64, bytes: usize, now: Time) {
        if let Some(job) = self.take_answered(number, bytes, now) {
            self.due.push_front(job);
        }
    }

    fn take_answered(&mut self, number: u64, bytes: usize, now: Time) -> Option<Job> {
        let job = self.requested.remove(&number)?;
        // The estimate rises at once with a large response, and decays slowly.
        self.expected_bytes = bytes.max(self.expected_bytes - self.expected_bytes / ESTIMATE_DECAY_DIVISOR);
        self.extension.note_response();
        self.deadline = now.plus_millis(MQTT_COMMIT_MS_MAX);
        Some(job)
    }

    /// Advances a job whose current page has been delivered.
    fn advance(&mut self, mut job: Job, now: Time) {
        if job.unread.is_empty() {
            job.finish_filters();
        }
        if job.done < job.filters.len() {
            return self.due.push_front(job);
        }
        match REREAD_PAUSES_MS.get(job.reads) {
            Some(pause_ms) if self.rereads => {
                job.reads += 1;
                job.seek(0);
                self.paused.insert((now.plus_millis(*pause_ms), job.sid), job);
            }
            _ => self.end(&job),
        }
    }

    pub(super) fn has_page(&self) -> bool {
        !self.pages.is_empty()
    }

    /// Returns the undelivered part of the first page, the tag of its subscription, and its arrival time. The part is
    /// empty if the subscription no longer exists.
    pub(super) fn page(&self, subscriptions: &BTreeMap<Box<str>, u32>) -> Option<(Bytes, Tag, Time)> {
        let ReceivedPage { job, messages, at, .. } = self.pages.front()?;
        Some((if job.is_wanted(subscriptions) { messages.clone() } else { Bytes::new() }, job.tag, *at))
    }

    /// Replaces the undelivered messages of the first page. If none remain, the page's job advances.
    pub(super) fn set_page(&mut self, messages: Bytes, now: Time) {
        let Some(page) = self.pages.pop_front() else { return };
        if messages.is_empty() {
            self.page_bytes -= page.bytes;
            self.advance(page.job, now);
        } else {
            self.pages.push_front(ReceivedPage { messages, ..page });
        }
    }

    /// Returns true if the first page's message for `name` must be skipped: either a newer retained message has arrived
    /// since the subscription began, or the subscription already has the message.
    pub(super) fn is_superseded(&self, name: &str, recent: &RecentRetained) -> bool {
        let Some(ReceivedPage { job, .. }) = self.pages.front() else { return false };
        let may_be_known = job.reads > 0 && !recent.lacks(name.as_bytes(), Time(0));
        job.has_sent(name) || may_be_known || recent.has_changed(name.as_bytes(), job.began)
    }

    pub(super) const fn held_bytes(&self) -> usize {
        self.job_bytes + self.page_bytes
    }
}
