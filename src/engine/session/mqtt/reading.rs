//! Retained messages that new subscriptions have yet to get.
//!
//! The session asks the home for one page at a time, and for the next one when the client has it. Live messages do not wait for
//! that. So the session remembers their topics, and skips the retained messages of those, which could be older.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use glocal_core::hash::fnv1a;
use glocal_core::limits::{MQTT_COMMIT_MS_MAX, MQTT_LIVE_TOPICS_MAX, QUEUED_FRAME_OVERHEAD_BYTES, RELIABLE_TICK_MS};
use glocal_core::mqtt::{Page, PageRequest, Unread};
use glocal_core::time::Time;

use crate::message::record::Tag;

/// Subscription that gets retained messages.
#[derive(Debug)]
pub(super) struct Job {
    /// Filter of the client, and the number of its subscription.
    text: Box<str>,
    sid: u32,
    /// Filters for the home.
    filters: Box<str>,
    tag: Tag,
    began: Time,
    unread: Unread,
}

impl Job {
    pub(super) fn new(text: &str, sid: u32, filters: String, tag: Tag, now: Time) -> Self {
        Self { text: text.into(), sid, filters: filters.into(), tag, began: now, unread: Unread::ALL }
    }

    fn is_wanted(&self, subscriptions: &BTreeMap<Box<str>, u32>) -> bool {
        subscriptions.get(&self.text) == Some(&self.sid)
    }

    fn held_bytes(&self) -> usize {
        self.text.len() + self.filters.len() + QUEUED_FRAME_OVERHEAD_BYTES
    }
}

/// State of the first job.
#[derive(Debug, Default)]
enum Stage {
    /// The next page must be asked for.
    #[default]
    Due,
    /// The way to the home had no room. The next attempt is at this time.
    Paused(Time),
    /// The home must answer by this time.
    Asked(Time),
    /// Messages of a page that the client has not got.
    Sending(Bytes),
}

#[derive(Debug, Default)]
pub(super) struct Reading {
    jobs: VecDeque<Job>,
    job_bytes: usize,
    stage: Stage,
    /// Number of the last request.
    asked: u64,
    /// Hashes of the names of live messages, each with the time of its last one.
    live: BTreeMap<u64, Time>,
}

impl Reading {
    pub(super) fn add(&mut self, job: Job, subscriptions: &BTreeMap<Box<str>, u32>) {
        // A client that subscribes again and again leaves jobs behind. The first one may be under way.
        if self.jobs.len() > 2 * subscriptions.len() {
            let mut is_first = true;
            self.jobs.retain(|job| std::mem::take(&mut is_first) || job.is_wanted(subscriptions));
            self.job_bytes = self.jobs.iter().map(Job::held_bytes).sum();
        }
        self.job_bytes += job.held_bytes();
        self.jobs.push_back(job);
    }

    /// Returns true if [`Self::request`] has work without waiting.
    pub(super) fn is_due(&self) -> bool {
        !self.jobs.is_empty() && matches!(self.stage, Stage::Due)
    }

    pub(super) const fn wakes_at(&self) -> Option<Time> {
        match self.stage {
            Stage::Paused(time) | Stage::Asked(time) => Some(time),
            Stage::Due | Stage::Sending(_) => None,
        }
    }

    /// Ends a wait whose time has come. Returns true if a job was given up.
    pub(super) fn expire(&mut self, now: Time) -> bool {
        match self.stage {
            Stage::Paused(time) if time <= now => self.stage = Stage::Due,
            Stage::Asked(time) if time <= now => {
                self.end_job();
                return true;
            }
            _ => {}
        }
        false
    }

    /// Returns the number and payload of the request that is due, and waits for its answer.
    pub(super) fn request(&mut self, subscriptions: &BTreeMap<Box<str>, u32>, now: Time) -> Option<(u64, Vec<u8>)> {
        while self.is_due() {
            let job = self.jobs.front()?;
            if job.unread.is_empty() || !job.is_wanted(subscriptions) {
                self.end_job();
                continue;
            }
            let request = PageRequest { unread: job.unread, filters: &job.filters }.encode();
            self.asked += 1;
            self.stage = Stage::Asked(now.plus_millis(MQTT_COMMIT_MS_MAX));
            return Some((self.asked, request));
        }
        None
    }

    /// Records that the last request has found no room.
    pub(super) fn pause(&mut self, now: Time) {
        self.stage = Stage::Paused(now.plus_millis(RELIABLE_TICK_MS));
    }

    /// Ends the first job.
    pub(super) fn end_job(&mut self) {
        self.job_bytes -= self.jobs.pop_front().map_or(0, |job| job.held_bytes());
        self.stage = Stage::Due;
        if self.jobs.is_empty() {
            *self = Self { asked: self.asked, ..Self::default() };
        }
    }

    /// Takes the answer to a request. Returns false if it is no page, which ends the job.
    pub(super) fn on_answer(&mut self, number: u64, payload: &Bytes) -> bool {
        let is_awaited = number == self.asked && matches!(self.stage, Stage::Asked(_));
        let Some(job) = self.jobs.front_mut().filter(|_| is_awaited) else { return true };
        let Some(page) = Page::decode(payload) else {
            self.end_job();
            return false;
        };
        job.unread = page.unread;
        self.set_page(payload.slice_ref(page.messages));
        true
    }

    pub(super) const fn has_page(&self) -> bool {
        matches!(self.stage, Stage::Sending(_))
    }

    /// Returns the rest of the page, and the tag of its subscription. The rest is empty if that has ended.
    pub(super) fn page(&self, subscriptions: &BTreeMap<Box<str>, u32>) -> Option<(Bytes, Tag)> {
        let (Stage::Sending(messages), Some(job)) = (&self.stage, self.jobs.front()) else { return None };
        Some((if job.is_wanted(subscriptions) { messages.clone() } else { Bytes::new() }, job.tag))
    }

    /// Sets the messages of the page that the client has not got.
    pub(super) fn set_page(&mut self, messages: Bytes) {
        self.stage = if messages.is_empty() { Stage::Due } else { Stage::Sending(messages) };
    }

    /// Records a live message for the client.
    #[inline]
    pub(super) fn note_live(&mut self, name: &[u8], at: Time) {
        if !self.jobs.is_empty() && self.live.len() < MQTT_LIVE_TOPICS_MAX {
            self.live.insert(fnv1a(name.iter().copied()), at);
        }
    }

    /// Returns true if a live message of a name has come since the subscription of the page began.
    pub(super) fn is_superseded(&self, name: &str) -> bool {
        self.live.get(&fnv1a(name.bytes())).zip(self.jobs.front()).is_some_and(|(at, job)| *at > job.began)
    }

    pub(super) fn held_bytes(&self) -> usize {
        let page_bytes = if let Stage::Sending(messages) = &self.stage { messages.len() } else { 0 };
        self.job_bytes + page_bytes + self.live.len() * 2 * size_of::<(u64, Time)>()
    }
}
