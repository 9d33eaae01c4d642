//! Compares the streams, buckets and consumers of a tenant file with those at the home, and returns the requests that
//! make the home match the file. This module does no I/O. It leaves the home's own checks to [`crate::rehearsal`].

use std::collections::{BTreeMap, BTreeSet};

use glocal_client::{BucketConfig, BucketInfo, ConsumerConfig, Retention, StreamConfig};
use glocal_fabric::words::join_first_few;
use glocal_settings::Problem;
use serde_json::{Value, json};

use crate::bucket_settings::{BucketSettings, updated};
use crate::declared::{Consumer, Declared, Entry};
use crate::stream_settings::{
    ConsumerSettings, StreamSettings, consumer_defaults, covers, dead_letter_stream, explain_outside, filters_overlap,
    is_unlimited_collector, own_subjects,
};
use crate::table::{Keys, Settings};
use crate::{quota, site_mark};

/// The current streams, buckets, consumers and usage at the home.
#[derive(Debug, Default)]
pub struct HomeState {
    /// Streams by name.
    pub streams: BTreeMap<String, StreamConfig>,
    /// Buckets by the names of their streams.
    pub buckets: BTreeMap<String, BucketInfo>,
    /// Consumers by stream and name.
    pub consumers: BTreeMap<(String, String), ConsumerConfig>,
    /// Response to `USAGE`.
    pub usage: Value,
}

/// One request of the JetStream API.
#[derive(Debug)]
pub struct Step {
    /// Subject of the request, after `$JS.API.`.
    pub request: String,
    /// Payload of the request.
    pub body: Value,
    /// Kind and name of the stream, bucket or consumer that the request changes.
    pub title: String,
    /// Location of the corresponding table in the file.
    pub place: Problem,
    /// Differences, in the form of `glocal tenant diff`.
    pub lines: Vec<String>,
    /// Changes that can delete messages, or stop some messages from being stored.
    pub losses: Vec<String>,
}

/// The steps of a file.
#[derive(Debug, Default)]
pub struct Steps {
    /// The requests, in the order of the file.
    pub steps: Vec<Step>,
    /// Streams of the file that are at every site afterwards.
    pub marked: Vec<String>,
    /// Streams that get new sources or a new mirror origin.
    pub with_new_origins: Vec<String>,
    /// Stores that the origins of the changed streams name.
    pub stores: BTreeSet<String>,
    /// Effects that the author may not expect.
    pub warnings: Vec<String>,
    /// Errors in tables that cannot be converted to a request.
    pub mistakes: Vec<Problem>,
    /// All streams afterwards.
    pub streams: BTreeMap<String, StreamConfig>,
    /// All consumers afterwards, by stream and name.
    pub consumers: BTreeMap<(String, String), ConsumerConfig>,
}

impl Steps {
    /// Computes the steps from the state of the home to that of the file.
    pub fn between(held: &HomeState, declared: &Declared) -> Self {
        let mut steps = Self { streams: held.streams.clone(), consumers: held.consumers.clone(), ..Self::default() };
        declared.streams.iter().for_each(|entry| steps.add_stream(held, entry));
        declared.buckets.iter().for_each(|entry| steps.add_bucket(held, entry));
        declared.consumers.iter().for_each(|entry| steps.add_consumer(held, entry));
        declared.streams.iter().for_each(|entry| steps.warn_of_unread(held, declared, &entry.name));
        if !declared.is_empty() {
            steps.warnings.extend(quota::warning(&held.usage, steps.streams.values()));
        }
        steps
    }

    fn add_stream(&mut self, held: &HomeState, Entry { name, settings, place }: &Entry<StreamSettings>) {
        let old = held.streams.get(name);
        let mut config = old.cloned().unwrap_or_else(|| settings.defaults(name));
        settings.apply(&mut config, true);
        // A replicated stream that now accepts publishes gets the default subjects of a new stream.
        let is_replicated = config.mirror.is_some() || !(config.sources.is_empty() || site_mark::is_marked(&config));
        if config.subjects.is_empty() && !is_replicated {
            config = config.subjects(StreamSettings::default().defaults(name).subjects).allow_msg_schedules(true);
        }
        settings.limits.follow_age(old, &mut config);

        let title = format!("stream {name}");
        let lines = differences(&title, old.map(StreamSettings::keys), &StreamSettings::keys(&config));
        if !lines.is_empty() && is_unlimited_collector(&config) {
            let risk = "has no limit, and at the tenant's quota all streams and buckets refuse messages";
            self.warnings.push(format!("{title} {risk}; set max_bytes"));
        }
        if settings.has_origins()
            && old.is_none_or(|old| (&old.sources, &old.mirror) != (&config.sources, &config.mirror))
        {
            self.with_new_origins.push(name.clone());
        }
        let losses = old.map(|old| stream_losses(old, &config)).unwrap_or_default();
        self.put_stream(config, title, place, lines, losses);
    }

    fn add_bucket(&mut self, held: &HomeState, Entry { name, settings, place }: &Entry<BucketSettings>) {
        let BucketSettings { kind, config: given, at_sites: mark } = settings;
        let stream = held.streams.get(&kind.stream(name));
        let old = held.buckets.get(&kind.stream(name)).map(|info| &info.config);
        if old.is_none() && stream.is_some() {
            return self.refuse(place, format!("the stream {} exists, and is no bucket", kind.stream(name)));
        }
        let mut config = match given.stream_config(*kind, name, stream) {
            Ok(config) => config,
            Err(error) => return self.refuse(place, error.to_string()),
        };
        let was_marked = stream.is_some_and(site_mark::is_marked);
        let is_marked = mark.unwrap_or(was_marked);
        site_mark::set_mark(&mut config, is_marked);

        let after = updated(&old.cloned().unwrap_or_default(), given);
        let losses = old.map(|old| bucket_losses(old, given));
        let keys = |config, is_marked| {
            BucketSettings::keys(&BucketSettings { kind: *kind, config, at_sites: Some(is_marked) })
        };
        let title = format!("bucket {name}");
        let lines = differences(&title, old.map(|old| keys(old.clone(), was_marked)), &keys(after, is_marked));
        self.put_stream(config, title, place, lines, losses.unwrap_or_default());
    }

    /// Records whether the stream is marked. If `lines` has differences, also adds the step that creates or updates the
    /// stream.
    fn put_stream(
        &mut self,
        config: StreamConfig,
        title: String,
        place: &Problem,
        lines: Vec<String>,
        losses: Vec<String>,
    ) {
        let name = config.name.clone();
        if site_mark::is_marked(&config) {
            self.marked.push(name.clone());
        }
        if lines.is_empty() {
            return;
        }
        let origins = config.sources.iter().chain(&config.mirror);
        self.stores.extend(origins.filter_map(|origin| origin.site_name()).map(str::to_owned));
        let body = json!(config);
        let action = if self.streams.insert(name.clone(), config).is_some() { "UPDATE" } else { "CREATE" };
        self.push(Step {
            request: format!("STREAM.{action}.{name}"),
            body,
            title,
            place: place.clone(),
            lines,
            losses,
        });
    }

    fn add_consumer(&mut self, held: &HomeState, entry: &Entry<Consumer>) {
        let Entry { name, settings: Consumer { stream, settings: reader }, place } = entry;
        let Some(stream_config) = self.streams.get(stream).cloned() else {
            return self.refuse(place, format!("there is no stream '{stream}', neither in this file nor at the home"));
        };
        let old = held.consumers.get(&(stream.clone(), name.clone()));
        if let Some(mistake) = new_filter_mistake(&stream_config, reader, old) {
            if old.is_none() {
                return self.refuse(place, mistake);
            }
            self.warnings.push(mistake);
        }

        let mut defaults = consumer_defaults(&stream_config, name);
        if let Some(dead) = dead_letter_stream(&stream_config, old) {
            self.ensure_dead_letter_stream(&dead, place);
            defaults = defaults.dead_letter(dead);
        }
        let config = match old {
            Some(old) if reader.filter.is_empty() => reader.apply(with_stream_subjects(old, &stream_config)),
            Some(old) => reader.apply(old.clone()),
            None => reader.apply(defaults),
        };

        let title = format!("consumer {stream}/{name}");
        let lines = differences(&title, old.map(ConsumerSettings::keys), &ConsumerSettings::keys(&config));
        let losses = Vec::from_iter(old.and_then(|old| consumer_loss(&stream_config, old, &config)));
        let action = if old.is_some() { "update" } else { "create" };
        let body = json!({ "stream_name": stream, "config": config, "action": action });
        self.consumers.insert((stream.clone(), name.clone()), config);
        if !lines.is_empty() {
            let request = format!("CONSUMER.CREATE.{stream}.{name}");
            self.push(Step { request, body, title, place: place.clone(), lines, losses });
        }
    }

    /// Adds a step that creates the stream for dead letters, unless the home or the file already has that stream.
    fn ensure_dead_letter_stream(&mut self, name: &str, place: &Problem) {
        if self.streams.contains_key(name) {
            return;
        }
        let config = StreamConfig::new(name).subjects([name]);
        let title = format!("stream {name}");
        let lines = differences(&title, None, &StreamSettings::keys(&config));
        self.put_stream(config, title, place, lines, Vec::new());
    }

    /// Warns of the subjects of a queue that no worker gets, and of the consumers that miss the new subjects of a log.
    fn warn_of_unread(&mut self, held: &HomeState, declared: &Declared, stream: &str) {
        let Some(config) = self.streams.get(stream) else { return };
        let consumers = || self.consumers.iter().filter(|((of, _), _)| of == stream).map(|(_, consumer)| consumer);
        if config.retention == Retention::WorkQueue {
            let is_unread = |subject: &&String| consumers().all(|consumer| misses(consumer, subject));
            let unread = join_first_few(own_subjects(config).filter(is_unread));
            if !unread.is_empty() && consumers().next().is_some() {
                self.warnings.push(format!("no consumer of the queue {stream} takes the jobs of {unread}"));
            }
            return;
        }
        let Some(old) = held.streams.get(stream) else { return };
        let added = || own_subjects(config).filter(|subject| !old.subjects.contains(subject));
        let is_declared =
            |name: &str| declared.consumers.iter().any(|entry| entry.settings.stream == stream && entry.name == name);
        let others = consumers().filter(|consumer| !consumer.durable_name.is_empty() && !is_declared(&consumer.name));
        let behind = others.filter(|consumer| added().any(|subject| misses(consumer, subject)));
        let behind = join_first_few(behind.map(|consumer| &consumer.name));
        if !behind.is_empty() {
            self.warnings.push(format!(
                "these consumers of {stream} are not in the file, and keep their own subjects: {behind}"
            ));
        }
    }

    /// Adds a step, and prefixes each of its losses with its title.
    fn push(&mut self, step: Step) {
        let losses = step.losses.iter().map(|loss| format!("{}: {loss}", step.title)).collect();
        self.steps.push(Step { losses, ..step });
    }

    fn refuse(&mut self, place: &Problem, text: String) {
        self.mistakes.push(Problem::new(place.location.clone(), place.path.clone(), text));
    }
}

/// Explains the first new filter of a consumer that matches no subject of its marked stream. The home accepts any
/// filter for a stream with sources, but sites deliver only the stream's own subjects.
fn new_filter_mistake(stream: &StreamConfig, given: &ConsumerSettings, old: Option<&ConsumerConfig>) -> Option<String> {
    if !site_mark::is_marked(stream) {
        return None;
    }
    let is_new = |filter: &&String| old.is_none_or(|old| old.filters().all(|kept| kept != *filter));
    given.filter.iter().filter(is_new).find_map(|filter| explain_outside(stream, filter))
}

/// Returns `old` with filters for all subjects of its stream, like a new consumer without filters. The consumer
/// also keeps the subjects that the stream has lost, because their messages may still be pending.
fn with_stream_subjects(old: &ConsumerConfig, stream: &StreamConfig) -> ConsumerConfig {
    // The source that remains from a former `at_sites` setting delivers no other subjects.
    let is_namesake = |source: &glocal_client::Source| source.name == stream.name && source.site_name() == Some("*");
    if stream.subjects.is_empty() || !stream.sources.iter().all(is_namesake) {
        return old.clone().filter_subjects(Vec::<String>::new());
    }
    let wanted = || own_subjects(stream).map(String::as_str);
    if reads_all(old, wanted()) {
        return old.clone();
    }
    let former = old.filters().filter(|filter| !stream.subjects.iter().any(|subject| filters_overlap(subject, filter)));
    old.clone().filter_subjects(wanted().chain(former))
}

/// Returns true if a consumer gets all messages of these subjects.
pub fn reads_all<'s>(consumer: &ConsumerConfig, mut subjects: impl Iterator<Item = &'s str>) -> bool {
    consumer.filters().next().is_none()
        || subjects.all(|subject| consumer.filters().any(|filter| covers(filter, subject)))
}

/// Returns true if a consumer gets no message of a subject.
fn misses(consumer: &ConsumerConfig, subject: &str) -> bool {
    consumer.filters().next().is_some() && !consumer.filters().any(|filter| filters_overlap(filter, subject))
}

/// Returns a `key = value` line for each setting that has a value.
pub fn lines(keys: &Keys) -> impl Iterator<Item = String> {
    keys.iter().filter_map(|(key, value)| Some(format!("{key} = {}", value.as_ref()?)))
}

/// Returns one line for a new stream, bucket or consumer, or else one line for each setting that differs.
fn differences(title: &str, old: Option<Keys>, new: &Keys) -> Vec<String> {
    let Some(old) = old else {
        let settings = lines(new).collect::<Vec<_>>().join(", ");
        return vec![if settings.is_empty() { format!("+ {title}") } else { format!("+ {title}: {settings}") }];
    };
    let changed = old.iter().zip(new).filter(|(old, new)| old != new);
    let lines = changed.map(|((key, from), (_, to))| {
        let [from, to] = [from, to].map(|value| value.as_deref().unwrap_or("not set"));
        format!("~ {title}: {key}: {from} -> {to}")
    });
    lines.collect()
}

/// Returns true if a limit is new or lower. Zero means no limit.
fn is_lowered<T: Copy + Default + Ord>(old: Option<T>, new: Option<T>) -> bool {
    let [old, new] = [old, new].map(|limit| limit.filter(|limit| *limit != T::default()));
    new.is_some_and(|new| old.is_none_or(|old| new < old))
}

/// Describes a loss for each setting whose flag says that its limit was lowered.
fn lowered_limit_losses(limits: [(&str, bool); 3]) -> Vec<String> {
    limits
        .into_iter()
        .filter(|(_, is_lowered)| *is_lowered)
        .map(|(key, _)| format!("a lower {key} can delete messages"))
        .collect()
}

/// Describes the messages that a bucket can lose if it gets the `given` settings.
pub fn bucket_losses(old: &BucketConfig, given: &BucketConfig) -> Vec<String> {
    let new = updated(old, given);
    lowered_limit_losses([
        ("ttl", is_lowered(old.ttl, new.ttl)),
        ("max_bytes", is_lowered(old.max_bytes, new.max_bytes)),
        ("history", is_lowered(old.history, new.history)),
    ])
}

/// Describes the messages that a stream can lose by a change of its consumer. A stream with interest retention deletes
/// the messages that no consumer matches any more.
pub fn consumer_loss(stream: &StreamConfig, old: &ConsumerConfig, new: &ConsumerConfig) -> Option<String> {
    // A consumer without filters reads all subjects of its stream.
    let keeps_subjects = if old.filters().next().is_none() {
        reads_all(new, stream.subjects.iter().map(String::as_str))
    } else {
        reads_all(new, old.filters())
    };
    if keeps_subjects || stream.retention != Retention::Interest {
        return None;
    }
    Some("other subjects can delete the messages that wait for it".to_owned())
}

/// Describes the messages that a stream can lose by its new limits.
pub fn limit_losses(old: &StreamConfig, new: &StreamConfig) -> Vec<String> {
    lowered_limit_losses([
        ("max_age", is_lowered(old.max_age, new.max_age)),
        ("max_bytes", is_lowered(old.max_bytes, new.max_bytes)),
        ("max_messages", is_lowered(old.max_msgs, new.max_msgs)),
    ])
}

fn stream_losses(old: &StreamConfig, new: &StreamConfig) -> Vec<String> {
    let mut losses = limit_losses(old, new);
    let removed = old.subjects.iter().filter(|subject| !new.subjects.iter().any(|kept| covers(kept, subject)));
    losses.extend(removed.map(|subject| format!("'{subject}' is no longer stored in it")));
    let sources: BTreeSet<_> = new.sources.iter().map(ToString::to_string).collect();
    let ended = old.sources.iter().filter(|source| !sources.contains(&source.to_string()));
    losses.extend(ended.map(|source| format!("{source} is no longer collected")));
    losses
}

#[cfg(test)]
mod tests;
