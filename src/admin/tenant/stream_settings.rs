//! Defines the settings of streams and consumers, which users give as flags or in the tenant file. An omitted setting
//! keeps its current value.

use std::time::Duration;

use glocal_client::{ConsumerConfig, Discard, Retention, Source, StreamConfig};
use glocal_core::home::{explain_miss, subjects_collide};
use glocal_core::jetstream::{ORDER_KEY, QUARANTINE_KEY, SCHEDULES_KEY, SYNC_KEY};
use glocal_core::limits::DUPLICATE_WINDOW_NS_DEFAULT;
use glocal_core::name::RawFilter;
use glocal_core::sender::SENDER_KEY;
use glocal_fabric::words::{join_first_few, quoted};
use glocal_wire::mqtt::names::topic_warning;
use serde_json::json;

use crate::names::schedules_prefix;
use crate::origins::{existing_or_given, show_origin};
use crate::site_mark;
use crate::table::{API_LIMIT_MAX, Flag, Form, Row, Settings, UNLIMITED, show};

/// Settings of a stream.
#[derive(Clone, Debug, Default)]
pub struct StreamSettings {
    /// Subjects that the stream stores.
    pub subjects: Option<Vec<String>>,
    /// Streams whose messages are replicated into this stream.
    pub sources: Option<Vec<Source>>,
    /// Stream that this stream mirrors.
    pub mirror: Option<Source>,
    /// True for a work queue, and false for a log.
    pub is_queue: Option<bool>,
    /// True if the stream stores each message's verified sender.
    pub stores_sender: Option<bool>,
    /// False if the stream refuses scheduled messages.
    pub takes_schedules: Option<bool>,
    /// Limit of the quarantine for each site. 0 turns it off.
    pub quarantine_bytes: Option<u64>,
    /// True for a stream that exists at every site, and false for one that does not.
    pub at_sites: Option<bool>,
    /// Retention limits.
    pub limits: Limits,
}

/// Limits of a stream.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    max_age: Option<Duration>,
    max_messages: Option<u64>,
    max_bytes: Option<u64>,
    duplicate_window: Option<Duration>,
}

/// Settings of a consumer.
#[derive(Debug, Default, PartialEq)]
pub struct ConsumerSettings {
    /// Name of the consumer.
    pub consumer: Option<String>,
    /// Subjects that the consumer reads. If the list is empty, the consumer reads all subjects.
    pub filter: Vec<String>,
    lease: Vec<Duration>,
    deliveries: Option<u64>,
    is_ordered: Option<bool>,
    sync: Option<String>,
}

impl Settings for StreamSettings {
    type Config = StreamConfig;

    fn rows() -> Vec<Row<Self>> {
        let add_subjects = |given: &mut Self, subjects| given.subjects.get_or_insert_default().extend(subjects);
        vec![
            Row::<Self>::new(Form::Subjects(add_subjects))
                .key("subjects")
                .flag(
                    "subject",
                    "Subjects to store; repeat for more. The default is the stream's name and all subjects below it, and none for \
                     a mirror or a stream with sources",
                )
                .shown(|config| show::list(own_subjects(config))),
            Row::<Self>::new(Form::Topics(add_subjects))
                .key("topics")
                .flag("topic", "MQTT topic filter to store; repeat for more"),
            Row::<Self>::new(Form::Origins(|given, sources| given.sources = Some(sources)))
                .key("sources")
                .flag(
                    "source",
                    "Stream to collect, as NAME@SITE or NAME@SITE=FILTER; repeat for more. The site may be 'home', or '*' for all \
                     sites. With --update, these replace the current sources",
                )
                .off_flag("no-sources", "With --update: removes all sources. The collected messages stay")
                .heading("Replication")
                .shown(|config| show::list(site_mark::own_sources(config).map(show_origin))),
            Row::<Self>::new(Form::Origin(|given, origin| given.mirror = Some(origin)))
                .key("mirror")
                .flag(
                    "mirror",
                    "Stream to mirror with its sequence numbers, as NAME@SITE or NAME@SITE=FILTER. A mirror accepts no other messages",
                )
                .edit_flag(|flag| Flag { conflicts: &["source", "no-sources", "subject", "topic", "sender"], ..flag })
                .heading("Replication")
                .shown(|config| config.mirror.as_ref().map(|origin| quoted(&show_origin(origin)))),
            Row::<Self>::new(Form::Switch(|given, is_on| given.is_queue = Some(is_on)))
                .key("queue")
                .flag("queue", "Makes a work queue instead of a log")
                .edit_flag(|flag| Flag { short: Some('q'), ..flag })
                .shown(|config| show::switch(config.retention == Retention::WorkQueue)),
            // Streams and buckets share the flags for this setting, see `at_sites::Args`.
            Row::<Self>::new(Form::Switch(|given, is_on| given.at_sites = Some(is_on)))
                .key("at_sites")
                .shown(|config| show::switch(site_mark::is_marked(config))),
            Row::<Self>::new(Form::Switch(|given, is_on| given.stores_sender = Some(is_on)))
                .key("sender")
                .flag(
                    "sender",
                    "Stores the verified tenant, region and name of each new message's sender, as its header Glocal-Sender",
                )
                .off_flag("no-sender", "With --update: stops storing senders. Stored messages keep theirs")
                .shown(|config| show::switch(config.metadata.get(SENDER_KEY).is_some_and(|value| value == "true"))),
            Row::<Self>::new(Form::Switch(|given, is_on| given.takes_schedules = Some(is_on)))
                .key("schedules")
.shown(|config| if refuses_schedules(config) { Some(false.to_string()) } else { None }),
            Row::<Self>::new(Form::Period(|given, age| given.limits.max_age = Some(age)))
                .key("max_age")
                .flag("max-age", "Maximum age of a message, such as 7d")
                .shown(|config| show::period(config.max_age)),
            Row::<Self>::new(Form::Size(|given, bytes| given.limits.max_bytes = Some(bytes)))
                .key("max_bytes")
                .flag("max-bytes", "Maximum size of all messages, such as 100MiB")
                .shown(|config| show::size(config.max_bytes)),
            Row::<Self>::new(Form::Count(0..=API_LIMIT_MAX, |given, count| given.limits.max_messages = Some(count)))
                .key("max_messages")
                .flag("max-messages", "Maximum number of messages")
                .shown(|config| config.max_msgs.filter(|max| *max > 0).map(|max| max.to_string())),
            Row::<Self>::new(Form::Period(|given, window| given.limits.duplicate_window = Some(window)))
                .key("duplicate_window")
                .flag("duplicate-window", "Time in which a duplicate message id is detected; 2m by default")
                .shown(|config| show::period(config.duplicate_window.filter(|window| *window != usual_window(config)))),
            Row::<Self>::new(Form::Size(|given, bytes| given.quarantine_bytes = Some(bytes)))
                .key("quarantine")
                .flag(
                    "quarantine",
                    "Quarantines replicated messages that the stream refuses, up to this size for each site. With 0, the \
                     default, such a message stops the replication from its site",
                )
                .heading("Replication")
                .shown(|config| show::size(quarantine_bytes(config))),
        ]
    }
}

impl Settings for ConsumerSettings {
    type Config = ConsumerConfig;

    fn rows() -> Vec<Row<Self>> {
        let rows = [
            Row::<Self>::new(Form::Name(|given, name| given.consumer = Some(name)))
                .flag("consumer", "Name of the consumer; 'workers' by default")
                .edit_flag(|flag| Flag { short: Some('c'), ..flag }),
            Row::<Self>::new(Form::Subjects(|given, filters| given.filter.extend(filters)))
                .key("subjects")
                .flag("filter", "Subjects that the consumer reads; repeat for more. The default is all")
                .shown(|config| show::list(config.filters())),
            Row::<Self>::new(Form::Topics(|given, filters| given.filter.extend(filters)))
                .key("topics")
                .flag("filter-topic", "MQTT topic filter that the consumer reads; repeat for more"),
            Row::<Self>::new(Form::Leases(|given, leases| given.lease = leases))
                .key("lease")
                .flag("lease", "Time for a worker to acknowledge a message; 30s by default. A list has one time per delivery")
                .shown(|config| {
                    let leases = Vec::from_iter(config.backoff.iter().filter_map(|lease| show::period(Some(*lease))));
                    if leases.len() > 1 { Some(format!("[{}]", leases.join(", "))) } else { show::period(config.ack_wait) }
                }),
            Row::<Self>::new(Form::Limit(u32::MAX.into(), |given, count| given.deliveries = Some(count)))
                .key("deliveries")
                .flag("deliveries", "Number of deliveries after which a message is a dead letter, or 'unlimited'; 5 by default")
                .shown(|config| Some(config.max_deliver.map_or_else(|| quoted(UNLIMITED), |max| max.to_string()))),
            Row::<Self>::new(Form::Switch(|given, is_on| given.is_ordered = Some(is_on)))
                .key("ordered")
                .flag("ordered", "Delivers a message only when the one before it on its subject is done")
                .shown(|config| show::switch(config.max_ack_pending_per_subject == Some(1))),
            Row::<Self>::new(Form::Word(&["all", "acks", "none"], |given, word| given.sync = Some(word)))
                .key("sync")
                .flag(
                    "sync",
                    "Responses that wait for a disk sync: 'all' by default, only those to 'acks', or 'none'. After a crash, \
                     'acks' and 'none' can repeat the last 100 ms of deliveries, and 'none' can also repeat finished jobs",
                )
                .edit_flag(|flag| Flag { value_name: Some("ANSWERS"), ..flag })
                .shown(|config| config.metadata.get(SYNC_KEY).filter(|sync| *sync != "all").map(|sync| quoted(sync))),
        ];
        rows.into_iter().map(|row| row.heading("Consumer")).collect()
    }
}

impl StreamSettings {
    /// Returns true if the user has named an origin.
    pub fn has_origins(&self) -> bool {
        self.sources.as_ref().is_some_and(|sources| !sources.is_empty()) || self.mirror.is_some()
    }

    /// Returns the configuration of a new stream before these settings.
    pub fn defaults(&self, stream: &str) -> StreamConfig {
        let discard = if self.is_queue == Some(true) { Discard::New } else { Discard::Old };
        let defaults = StreamConfig::new(stream).discard(discard);
        if self.has_origins() && self.at_sites != Some(true) {
            return defaults;
        }
        let subjects = [stream.to_owned(), format!("{stream}.>"), schedule_subject(stream)];
        defaults.subjects(subjects).allow_msg_schedules(true)
    }

    /// Changes a stream's configuration by the given settings. At the home, a marked stream also gets the source that
    /// collects the sites' streams, unless the user has removed all sources.
    pub fn apply(&self, config: &mut StreamConfig, is_at_home: bool) {
        if let Some(sources) = &self.sources {
            config.sources = sources.iter().map(|given| existing_or_given(given, &config.sources)).collect();
        }
        if let Some(given) = &self.mirror {
            config.mirror = Some(existing_or_given(given, &config.mirror));
        }
        if let Some(subjects) = &self.subjects {
            config.subjects.clone_from(subjects);
            let schedules = schedule_subject(&config.name);
            // A subject with a leading wildcard can overlap the subject for schedules, which is then left out.
            let overlaps_schedules = subjects.iter().any(|subject| filters_overlap(subject, &schedules));
            if !overlaps_schedules && (config.sources.is_empty() || config.allow_msg_schedules) {
                config.subjects.push(schedules);
            }
        }
        match self.is_queue {
            Some(true) => config.retention = Retention::WorkQueue,
            Some(false) if config.retention == Retention::WorkQueue => config.retention = Retention::Limits,
            Some(false) | None => {}
        }
        match self.stores_sender {
            Some(true) => config.metadata.insert(SENDER_KEY.to_owned(), "true".to_owned()),
            Some(false) => config.metadata.remove(SENDER_KEY),
            None => None,
        };
        match self.quarantine_bytes {
            Some(0) => config.metadata.remove(QUARANTINE_KEY),
            Some(bytes) => config.metadata.insert(QUARANTINE_KEY.to_owned(), bytes.to_string()),
            None => None,
        };
        self.apply_schedules(config);
        self.limits.apply(config);
        if let Some(is_marked) = self.at_sites {
            site_mark::set_mark(config, is_marked);
        }
        if is_at_home && site_mark::is_marked(config) && !self.sources.as_ref().is_some_and(Vec::is_empty) {
            site_mark::add_collector(config);
        }
    }

    fn apply_schedules(&self, config: &mut StreamConfig) {
        match self.takes_schedules {
            Some(false) => config.metadata.insert(SCHEDULES_KEY.to_owned(), "false".to_owned()),
            Some(true) => config.metadata.remove(SCHEDULES_KEY),
            None => None,
        };
        // A store recognises a stream that the command line has created by its subject for schedules. If that subject
        // is missing, the metadata must say so instead, or writers could delete the stream's history.
        let is_stated = self.subjects.is_some() || self.takes_schedules.is_some();
        if is_stated && config.allow_msg_schedules && !config.subjects.contains(&schedule_subject(&config.name)) {
            config.metadata.entry(SCHEDULES_KEY.to_owned()).or_insert_with(|| "true".to_owned());
        }
    }
}

impl Limits {
    /// Changes a stream's configuration by the given limits.
    pub fn apply(&self, config: &mut StreamConfig) {
        config.max_age = self.max_age.or(config.max_age);
        config.max_msgs = self.max_messages.or(config.max_msgs);
        config.max_bytes = self.max_bytes.or(config.max_bytes);
        config.duplicate_window = self.duplicate_window.or(config.duplicate_window);
    }

    /// Lowers the duplicate window to the maximum age unless the user has given one, as the home does for a new stream.
    pub fn fit_window(&self, config: &mut StreamConfig) {
        if let (None, Some(age)) = (self.duplicate_window, config.max_age.filter(|age| !age.is_zero())) {
            config.duplicate_window = config.duplicate_window.map(|window| window.min(age));
        }
    }

    /// Works like [`Self::fit_window`], but also raises a window that a former maximum age had lowered. A tenant file
    /// must produce the same stream regardless of the previous settings.
    pub(crate) fn follow_age(&self, old: Option<&StreamConfig>, config: &mut StreamConfig) {
        if self.duplicate_window.is_none() && old.is_some_and(|old| old.duplicate_window == Some(usual_window(old))) {
            config.duplicate_window = Some(usual_window(config));
        }
        self.fit_window(config);
    }
}

impl ConsumerSettings {
    /// Returns a consumer's configuration with the given settings.
    pub fn apply(&self, mut config: ConsumerConfig) -> ConsumerConfig {
        if !self.filter.is_empty() {
            config = config.filter_subjects(&self.filter);
        }
        if let Some(&first) = self.lease.first() {
            config.ack_wait = Some(first);
            config.backoff = if self.lease.len() > 1 { self.lease.clone() } else { Vec::new() };
        }
        config.max_deliver = self.deliveries.or(config.max_deliver).filter(|max| *max > 0);
        match self.is_ordered {
            // NATS clients that read the configuration and write it back keep only the metadata.
            Some(true) if config.max_ack_pending_per_subject != Some(1) => {
                config = config.max_ack_pending_per_subject(1).metadata(ORDER_KEY, "1");
            }
            Some(false) => {
                config.max_ack_pending_per_subject = None;
                config.metadata.remove(ORDER_KEY);
            }
            Some(true) | None => {}
        }
        if let Some(sync) = &self.sync {
            config = config.metadata(SYNC_KEY, sync);
        }
        config
    }
}

/// Returns the duplicate window that the home chooses for a stream with subjects.
fn usual_window(config: &StreamConfig) -> Duration {
    let longest = config.max_age.filter(|age| !age.is_zero()).unwrap_or(Duration::MAX);
    longest.min(Duration::from_nanos(DUPLICATE_WINDOW_NS_DEFAULT))
}

/// Returns true if the metadata of a stream refuses new schedules.
pub(crate) fn refuses_schedules(config: &StreamConfig) -> bool {
    config.metadata.get(SCHEDULES_KEY).is_some_and(|value| value == "false")
}

/// Returns the limit of a stream's quarantine for each site, if it has one.
pub fn quarantine_bytes(config: &StreamConfig) -> Option<u64> {
    config.metadata.get(QUARANTINE_KEY)?.parse().ok().filter(|bytes| *bytes > 0)
}

fn schedule_subject(stream: &str) -> String {
    format!("{}.>", schedules_prefix(stream))
}

/// Returns the subjects of a stream, except the subject for schedules, which is added automatically.
pub fn own_subjects(stream: &StreamConfig) -> impl Iterator<Item = &String> {
    let schedules = schedule_subject(&stream.name);
    stream.subjects.iter().filter(move |subject| **subject != schedules)
}

/// Returns true if two texts are valid subject filters that can match the same subject.
pub fn filters_overlap(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|text| RawFilter::parse(text.as_bytes()).ok());
    one.zip(other).is_some_and(|(one, other)| subjects_collide(&one, &other))
}

/// Returns true if `filter` matches every subject that `subject` matches.
pub fn covers(filter: &str, subject: &str) -> bool {
    let [filter, subject] = [filter, subject].map(|text| RawFilter::parse(text.as_bytes()).ok());
    filter.zip(subject).is_some_and(|(filter, subject)| filter.covers(&subject))
}

/// Returns the configuration of a new consumer before the user's settings.
pub fn consumer_defaults(stream: &StreamConfig, name: &str) -> ConsumerConfig {
    const DELIVERIES_DEFAULT: u64 = 5;
    let defaults = ConsumerConfig::durable(name).max_deliver(DELIVERIES_DEFAULT);
    // Collected messages keep the subjects of their origins.
    if site_mark::own_sources(stream).next().is_some() {
        return defaults;
    }
    defaults.filter_subjects(own_subjects(stream))
}

/// Returns the stream that stores a consumer's dead letters. Returns `None` for a log, which keeps dead letters in
/// place, because a redriven copy would reach its other consumers twice.
pub fn dead_letter_stream(stream: &StreamConfig, old: Option<&ConsumerConfig>) -> Option<String> {
    let dead = format!("{}-dead", stream.name);
    let is_used = old.is_none_or(|old| old.dead_letter_subject() == Some(&dead));
    if stream.retention == Retention::WorkQueue && is_used { Some(dead) } else { None }
}

/// Explains a filter that matches none of a stream's subjects. Returns `None` for a stream that can get other subjects
/// from origins or transforms.
pub fn explain_outside(stream: &StreamConfig, filter: &str) -> Option<String> {
    let parse = |text: &str| RawFilter::parse(text.as_bytes()).ok();
    let wanted = parse(filter)?;
    let has_others = site_mark::own_sources(stream).chain(&stream.mirror).next().is_some()
        || json!(stream).get("subject_transform").is_some_and(|transform| !transform.is_null());
    let mut subjects = stream.subjects.iter().filter_map(|subject| parse(subject));
    if has_others || stream.subjects.is_empty() || subjects.any(|subject| subject.overlaps(&wanted)) {
        return None;
    }
    let cause =
        own_subjects(stream).find_map(|subject| explain_miss(filter, subject)).or_else(|| topic_warning(filter));
    let cause = cause.unwrap_or_else(|| format!("it has {}", join_first_few(own_subjects(stream))));
    Some(format!("'{filter}' matches no subject of the stream {}: {cause}", stream.name))
}

/// Returns true for a log that keeps all messages of its sources. No publisher notices when it has filled the quota.
pub fn is_unlimited_collector(config: &StreamConfig) -> bool {
    let has_age = config.max_age.is_some_and(|age| !age.is_zero());
    let has_limit =
        has_age || config.max_bytes.is_some() || config.max_msgs.is_some() || config.max_msgs_per_subject.is_some();
    !config.sources.is_empty() && config.retention == Retention::Limits && !has_limit
}
