//! Settings of streams and consumers as users give them, by flags or in the tenant's file. Those that a user leaves out keep their values.

use std::time::Duration;

use glocal_client::{ConsumerConfig, Discard, Retention, Source, StreamConfig};
use glocal_core::home::subjects_collide;
use glocal_core::jetstream::{ORDER_KEY, SYNC_KEY};
use glocal_core::name::RawFilter;
use glocal_core::sender::SENDER_KEY;

use super::at_sites;
use super::copies::{kept, origin};
use super::home::name;
use super::put::schedules_of;
use super::units::{duration, size};
use crate::topic::{self, Topics};

#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Copies")]
pub(crate) struct Origins {
    /// Stream to collect, as NAME@SITE or NAME@SITE=FILTER; repeat for more. The site may be 'home', or '*' for all sites. With --update,
    /// these replace the present sources.
    #[arg(long, value_name = "ORIGIN", value_parser = origin)]
    pub(crate) source: Vec<Source>,
    /// With --update: ends all sources. The collected messages stay.
    #[arg(long, requires = "update", conflicts_with = "source")]
    pub(crate) no_sources: bool,
    /// Stream to repeat with its sequences, as NAME@SITE or NAME@SITE=FILTER. A mirror takes no other messages.
    #[arg(long, value_name = "ORIGIN", value_parser = origin, conflicts_with_all = ["source", "no_sources", "subject", "topic"])]
    pub(crate) mirror: Option<Source>,
}

#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct Limits {
    /// Maximum age of a message, such as 7d.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) max_age: Option<u64>,
    /// Maximum number of messages.
    #[arg(long, value_name = "N")]
    pub(crate) max_messages: Option<u64>,
    /// Maximum size of all messages, such as 100MiB.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub(crate) max_bytes: Option<u64>,
    /// Time in which a repeated message id is recognised; 2m by default.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) duplicate_window: Option<u64>,
}

#[derive(Debug, Default, PartialEq, clap::Args)]
#[command(next_help_heading = "Consumer")]
pub(crate) struct Reader {
    /// Name of the consumer; 'workers' by default.
    #[arg(short, long, value_name = "NAME", value_parser = name)]
    pub(crate) consumer: Option<String>,
    /// Subjects that the consumer reads; repeat for more. The default is all.
    #[arg(long, value_name = "FILTER")]
    pub(crate) filter: Vec<String>,
    /// Topics that the consumer reads, as a filter of MQTT; repeat for more.
    #[arg(long, value_name = "FILTER", value_parser = topic::filter)]
    pub(crate) filter_topic: Vec<Topics>,
    /// Time for a worker to acknowledge a message; 30s by default. A list has one time per delivery.
    #[arg(long, value_name = "DURATION", value_delimiter = ',', value_parser = lease)]
    pub(crate) lease: Vec<u64>,
    /// Number of deliveries after which a message is a dead letter; 5 by default.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) deliveries: Option<u32>,
    /// Delivers a message only when the one before it on its subject is done.
    #[arg(long)]
    pub(crate) ordered: bool,
    /// Answers that wait for the disk: 'all' by default, only those to 'acks', or 'none'. After a crash, the last two can repeat the
    /// deliveries of 100 ms, and 'none' also finished jobs.
    #[arg(long, value_name = "ANSWERS", value_parser = ["all", "acks", "none"], hide_possible_values = true)]
    pub(crate) sync: Option<String>,
}

/// Parses a lease. The home would take 0 for its default.
fn lease(text: &str) -> Result<u64, String> {
    match duration(text)? {
        0 => Err("a lease must be longer than 0; without --lease, it is 30s".to_owned()),
        ns => Ok(ns),
    }
}

/// Returns the subjects for filters of MQTT. No stream can have the subject `>`, so `#` becomes two.
pub(crate) fn subjects_of(topics: &[Topics]) -> Vec<String> {
    let filters = topics.iter().flat_map(|Topics(filters)| filters).map(RawFilter::as_str);
    filters.flat_map(|filter| if filter == ">" { vec!["*", "*.>"] } else { vec![filter] }).map(str::to_owned).collect()
}

/// Returns true if two texts are subjects that take a common name.
pub(crate) fn collide(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|text| RawFilter::parse(text.as_bytes()).ok());
    one.zip(other).is_some_and(|(one, other)| subjects_collide(&one, &other))
}

/// Settings of a stream that the user has given. All others keep their values.
#[derive(Debug, Default)]
pub(crate) struct Given {
    pub(crate) subjects: Option<Vec<String>>,
    pub(crate) origins: Origins,
    pub(crate) is_queue: bool,
    /// True if the user has said that it is no queue.
    pub(crate) is_log: bool,
    pub(crate) stores_sender: Option<bool>,
    /// True for a stream that exists at every site, and false for one that does not.
    pub(crate) at_sites: Option<bool>,
    pub(crate) limits: Limits,
}

impl Given {
    /// Returns the configuration of a new stream before these settings.
    pub(crate) fn defaults(&self, stream: &str) -> StreamConfig {
        let defaults = StreamConfig::new(stream).discard(if self.is_queue { Discard::New } else { Discard::Old });
        if self.origins.copies() && self.at_sites != Some(true) {
            return defaults;
        }
        let subjects = [stream.to_owned(), format!("{stream}.>"), format!("{}.>", schedules_of(stream))];
        defaults.subjects(subjects).allow_msg_schedules(true)
    }

    pub(crate) fn apply(&self, config: &mut StreamConfig, is_at_home: bool) {
        self.origins.apply(config);
        if let Some(subjects) = &self.subjects {
            config.subjects.clone_from(subjects);
            let schedules = format!("{}.>", schedules_of(&config.name));
            // A subject with a leading wildcard can overlap the subject for schedules, which is then left out.
            let has_room = !subjects.iter().any(|subject| collide(subject, &schedules));
            if has_room && (config.sources.is_empty() || config.allow_msg_schedules) {
                config.subjects.push(schedules);
            }
        }
        if self.is_queue {
            config.retention = Retention::WorkQueue;
        } else if self.is_log && config.retention == Retention::WorkQueue {
            config.retention = Retention::Limits;
        }
        match self.stores_sender {
            Some(true) => config.metadata.insert(SENDER_KEY.to_owned(), "true".to_owned()),
            Some(false) => config.metadata.remove(SENDER_KEY),
            None => None,
        };
        self.limits.apply(config);
        if let Some(is_marked) = self.at_sites {
            at_sites::set_mark(config, is_marked);
        }
        if is_at_home && at_sites::is_marked(config) && !self.origins.no_sources {
            at_sites::collect(config);
        }
    }
}

impl Origins {
    /// Returns true if the user has named an origin.
    pub(crate) const fn copies(&self) -> bool {
        !self.source.is_empty() || self.mirror.is_some()
    }

    pub(crate) fn apply(&self, config: &mut StreamConfig) {
        if !self.source.is_empty() || self.no_sources {
            config.sources = self.source.iter().map(|given| kept(given, &config.sources)).collect();
        }
        if let Some(given) = &self.mirror {
            config.mirror = Some(kept(given, &config.mirror));
        }
    }
}

impl Limits {
    pub(crate) fn apply(&self, config: &mut StreamConfig) {
        config.max_age = self.max_age.map(Duration::from_nanos).or(config.max_age);
        config.max_msgs = self.max_messages.or(config.max_msgs);
        config.max_bytes = self.max_bytes.or(config.max_bytes);
        config.duplicate_window = self.duplicate_window.map(Duration::from_nanos).or(config.duplicate_window);
    }

    /// Lowers the duplicate window to the maximum age unless the user has given one, as the home does for a new stream.
    pub(crate) fn fit_window(&self, config: &mut StreamConfig) {
        if let (None, Some(age)) = (self.duplicate_window, config.max_age.filter(|age| !age.is_zero())) {
            config.duplicate_window = config.duplicate_window.map(|window| window.min(age));
        }
    }
}

impl Reader {
    pub(crate) fn apply(&self, mut config: ConsumerConfig) -> ConsumerConfig {
        if !self.filter.is_empty() {
            config = config.filter_subjects(&self.filter);
        }
        let leases: Vec<_> = self.lease.iter().copied().map(Duration::from_nanos).collect();
        if let Some(&first) = leases.first() {
            config.ack_wait = Some(first);
            config.backoff = if leases.len() > 1 { leases } else { Vec::new() };
        }
        config.max_deliver = self.deliveries.map(u64::from).or(config.max_deliver);
        if self.ordered && config.max_ack_pending_per_subject != Some(1) {
            // NATS clients that read the configuration and write it back keep only the metadata.
            config = config.max_ack_pending_per_subject(1).metadata(ORDER_KEY, "1");
        }
        if let Some(sync) = &self.sync {
            config = config.metadata(SYNC_KEY, sync);
        }
        config
    }
}

/// Returns the configuration of a new consumer before the user's settings.
pub(crate) fn consumer_defaults(stream: &StreamConfig, name: &str) -> ConsumerConfig {
    let defaults = ConsumerConfig::durable(name).max_deliver(5);
    // Collected messages keep the subjects of their origins.
    if at_sites::own_sources(stream).next().is_some() {
        return defaults;
    }
    let schedules = format!("{}.>", schedules_of(&stream.name));
    defaults.filter_subjects(stream.subjects.iter().filter(|one| **one != schedules))
}

/// Returns the stream that takes the dead letters of a consumer. A log keeps them in place, because a redriven copy would reach its other
/// consumers twice.
pub(crate) fn dead_letter_stream(stream: &StreamConfig, old: Option<&ConsumerConfig>) -> Option<String> {
    let dead = format!("{}-dead", stream.name);
    let is_used = old.is_none_or(|old| old.dead_letter_subject() == Some(&dead));
    (stream.retention == Retention::WorkQueue && is_used).then_some(dead)
}
