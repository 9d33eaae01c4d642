//! Compares the streams, buckets and consumers of a tenant's file with those of the home, and returns the steps between them. It does no
//! I/O, so a dry run shows the very steps that an apply takes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use glocal_client::{BucketConfig, BucketInfo, BucketKind, ConsumerConfig, Retention, StreamConfig};
use glocal_core::jetstream::ORDER_KEY;
use glocal_core::limits::DUPLICATE_WINDOW_NS_MAX;
use glocal_core::name::RawFilter;
use glocal_settings::Problem;
use glocal_settings::units::exact_size;

use super::declared::{Bucket, Consumer, Declared, Entry};
use super::keys::{self, Keys};
use crate::stream::at_sites;
use crate::stream::settings::{Given, collide, consumer_defaults, dead_letter_stream};

/// What the home has.
#[derive(Debug, Default)]
pub(super) struct Held {
    pub(super) streams: BTreeMap<String, StreamConfig>,
    /// Buckets by the names of their streams.
    pub(super) buckets: BTreeMap<String, BucketInfo>,
    /// Consumers by stream and name.
    pub(super) consumers: BTreeMap<(String, String), ConsumerConfig>,
    pub(super) quota_bytes: u64,
    pub(super) streams_max: u64,
}

/// One request, or two for a bucket.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) action: Action,
    pub(super) exists: bool,
    /// Differences, in the form of `glocal tenant diff`.
    pub(super) lines: Vec<String>,
    /// Changes that can delete messages, or leave some unstored.
    pub(super) losses: Vec<String>,
}

#[derive(Debug)]
pub(super) enum Action {
    Stream(Box<StreamConfig>),
    Bucket { kind: BucketKind, name: String, config: BucketConfig, mark: Option<bool> },
    Consumer { stream: String, config: Box<ConsumerConfig> },
}

/// The steps of a file.
#[derive(Debug, Default)]
pub(super) struct Steps {
    pub(super) steps: Vec<Step>,
    /// Streams of the file that are at every site afterwards.
    pub(super) marked: Vec<String>,
    pub(super) mistakes: Vec<Problem>,
}

impl Steps {
    pub(super) fn between(held: &Held, declared: &Declared) -> Self {
        let mut steps = Self::default();
        let mut streams = held.streams.clone();
        for entry in &declared.streams {
            let config = steps.add_stream(held, entry);
            streams.insert(entry.name.clone(), config);
        }
        // A subject can move from one stream to another.
        steps.steps.sort_by_key(|step| step.losses.is_empty());
        for entry in &declared.streams {
            steps.check_overlaps(&streams, entry);
        }
        for entry in &declared.buckets {
            steps.add_bucket(held, entry);
        }
        for entry in &declared.consumers {
            steps.add_consumer(held, &mut streams, entry);
        }
        let is_new_stream = |step: &&Step| !step.exists && !matches!(step.action, Action::Consumer { .. });
        let added = steps.steps.iter().filter(is_new_stream).count();
        let last =
            declared.streams.last().map(|entry| &entry.place).or(declared.buckets.last().map(|entry| &entry.place));
        if let Some(place) = last.filter(|_| added > 0 && (held.streams.len() + added) as u64 > held.streams_max) {
            steps.refuse(place, format!("the tenant may have only {} streams and buckets", held.streams_max));
        }
        steps
    }

    fn refuse(&mut self, place: &Problem, text: impl Into<String>) {
        self.mistakes.push(Problem::new(place.place.clone(), place.path.clone(), text));
    }

    fn push(&mut self, title: &str, old: Option<&Keys>, new: &Keys, action: Action, losses: Vec<String>) {
        let lines = keys::differences(title, old, new);
        if !lines.is_empty() {
            let losses = losses.into_iter().map(|loss| format!("{title}: {loss}")).collect();
            self.steps.push(Step { action, exists: old.is_some(), lines, losses });
        }
    }

    /// Returns the configuration afterwards.
    fn add_stream(&mut self, held: &Held, Entry { name, settings, place }: &Entry<Given>) -> StreamConfig {
        let old = held.streams.get(name);
        let mut config = old.cloned().unwrap_or_else(|| settings.defaults(name));
        settings.apply(&mut config, true);
        settings.limits.fit_window(&mut config);
        if name.starts_with("KV_") || name.starts_with("OBJ_") {
            self.refuse(place, "this is the name of a bucket's stream; write a [[bucket]]");
        }
        if let Some(mistake) = stream_mistake(old, &config) {
            self.refuse(place, mistake);
        }
        self.check_quota(held, place, old.and_then(|old| old.max_bytes), config.max_bytes);
        self.marked.extend(at_sites::is_marked(&config).then(|| name.clone()));
        let losses = old.map(|old| stream_losses(old, &config)).unwrap_or_default();
        let (before, after) = (old.map(keys::of_stream), keys::of_stream(&config));
        self.push(&format!("stream {name}"), before.as_ref(), &after, Action::Stream(Box::new(config.clone())), losses);
        config
    }

    fn check_quota(&mut self, held: &Held, place: &Problem, old_bytes: Option<u64>, bytes: Option<u64>) {
        if bytes > Some(held.quota_bytes).max(old_bytes) {
            let quota = exact_size(held.quota_bytes);
            self.refuse(
                place,
                format!("max_bytes is above the tenant's quota of {quota}; lower it, or ask the operator"),
            );
        }
    }

    fn check_overlaps(&mut self, streams: &BTreeMap<String, StreamConfig>, entry: &Entry<Given>) {
        let own = streams.get(&entry.name).map_or(&[][..], |config| &config.subjects);
        for (index, subject) in own.iter().enumerate() {
            let beside = own.iter().take(index).map(|other| (&entry.name, other));
            let others = streams.iter().filter(|(name, _)| **name != entry.name);
            let mut all =
                beside.chain(others.flat_map(|(name, config)| config.subjects.iter().map(move |one| (name, one))));
            if let Some((name, other)) = all.find(|(_, other)| collide(subject, other)) {
                return self.refuse(&entry.place, format!("'{subject}' overlaps '{other}' of the stream {name}"));
            }
        }
    }

    fn add_bucket(&mut self, held: &Held, Entry { name, settings, place }: &Entry<Bucket>) {
        let Bucket { kind, config, at_sites: mark } = settings;
        let stream = format!("{}_{name}", if *kind == BucketKind::KeyValue { "KV" } else { "OBJ" });
        let old = held.buckets.get(&stream).map(|info| &info.config);
        if old.is_none() && held.streams.contains_key(&stream) {
            self.refuse(place, format!("the stream {stream} exists, and is no bucket"));
        }
        if [config.ttl].iter().flatten().any(is_too_short) {
            self.refuse(place, "ttl needs at least 100ms");
        }
        self.check_quota(held, place, old.and_then(|old| old.max_bytes), config.max_bytes);
        let was_marked = held.streams.get(&stream).is_some_and(at_sites::is_marked);
        let is_marked = mark.unwrap_or(was_marked);
        self.marked.extend(is_marked.then_some(stream));

        let before = old.cloned().unwrap_or_default();
        let after = BucketConfig {
            description: config.description.clone().or(before.description.clone()),
            ttl: config.ttl.or(before.ttl),
            max_bytes: config.max_bytes.or(before.max_bytes),
            history: config.history.or(before.history),
            max_value_bytes: config.max_value_bytes.or(before.max_value_bytes),
            marker_ttl: config.marker_ttl.or(before.marker_ttl),
        };
        let lowered = [
            ("ttl", is_lowered(before.ttl, after.ttl)),
            ("max_bytes", is_lowered(before.max_bytes, after.max_bytes)),
            ("history", is_lowered(before.history, after.history)),
        ];
        let losses = old.map(|_| lower_limits(lowered)).unwrap_or_default();
        let mark = (is_marked != was_marked).then_some(is_marked);
        let action = Action::Bucket { kind: *kind, name: name.clone(), config: config.clone(), mark };
        let before = old.map(|old| keys::of_bucket(*kind, old, was_marked));
        self.push(
            &format!("bucket {name}"),
            before.as_ref(),
            &keys::of_bucket(*kind, &after, is_marked),
            action,
            losses,
        );
    }

    fn add_consumer(&mut self, held: &Held, streams: &mut BTreeMap<String, StreamConfig>, entry: &Entry<Consumer>) {
        let Entry { name, settings: Consumer { stream, reader, is_unordered }, place } = entry;
        let Some(of) = streams.get(stream).cloned() else {
            return self.refuse(place, format!("there is no stream '{stream}', neither in this file nor at the home"));
        };
        let old = held.consumers.get(&(stream.clone(), name.clone()));
        let mut defaults = consumer_defaults(&of, name);
        if let Some(dead) = dead_letter_stream(&of, old) {
            if !streams.contains_key(&dead) {
                let config = StreamConfig::new(&dead).subjects([&dead]);
                let after = keys::of_stream(&config);
                self.push(
                    &format!("stream {dead}"),
                    None,
                    &after,
                    Action::Stream(Box::new(config.clone())),
                    Vec::new(),
                );
                streams.insert(dead.clone(), config);
            }
            defaults = defaults.dead_letter(dead);
        }
        let mut config = reader.apply(old.cloned().unwrap_or(defaults));
        if *is_unordered {
            config.max_ack_pending_per_subject = None;
            config.metadata.remove(ORDER_KEY);
        }
        if config.max_deliver.is_some_and(|max| max < config.backoff.len() as u64) {
            self.refuse(place, "deliveries must be at least the number of leases");
        }
        let has_other_inputs = at_sites::own_sources(&of).next().is_some() || of.mirror.is_some() || old.is_some();
        let is_outside =
            |filter: &&String| !has_other_inputs && !of.subjects.iter().any(|subject| collide(subject, filter));
        if let Some(filter) = reader.filter.iter().find(is_outside) {
            self.refuse(place, format!("'{filter}' matches no subject of the stream {stream}"));
        }
        // Such a stream deletes the messages that no consumer wants any more.
        let narrows = of.retention == Retention::Interest && old.is_some_and(|old| !old.filters().eq(config.filters()));
        let losses =
            Vec::from_iter(narrows.then(|| "other subjects can delete the messages that wait for it".to_owned()));
        let (before, after) = (old.map(keys::of_consumer), keys::of_consumer(&config));
        let action = Action::Consumer { stream: stream.clone(), config: Box::new(config) };
        self.push(&format!("consumer {stream}/{name}"), before.as_ref(), &after, action, losses);
    }
}

fn is_too_short(period: &Duration) -> bool {
    !period.is_zero() && *period < Duration::from_millis(100)
}

/// Returns the reason for which the home would refuse a stream.
fn stream_mistake(old: Option<&StreamConfig>, new: &StreamConfig) -> Option<&'static str> {
    let is_queue = |config: &StreamConfig| config.retention == Retention::WorkQueue;
    let age = new.max_age.filter(|age| !age.is_zero()).unwrap_or(Duration::MAX);
    Some(if old.is_some_and(|old| is_queue(old) != is_queue(new)) {
        "a stream cannot become a queue, or stop being one; choose another name"
    } else if old.is_some_and(|old| new.mirror.is_some() && old.mirror != new.mirror) {
        "a mirror keeps its origin; choose another name"
    } else if new.max_age.iter().chain(&new.duplicate_window).any(is_too_short) {
        "max_age and duplicate_window need at least 100ms"
    } else if new.duplicate_window > Some(age.min(Duration::from_nanos(DUPLICATE_WINDOW_NS_MAX))) {
        "duplicate_window may exceed neither max_age nor 24h"
    } else if at_sites::is_marked(new) && (new.subjects.is_empty() || new.sources.is_empty()) {
        "a stream at every site needs subjects or topics, and cannot have 'sources = []'"
    } else if new.subjects.iter().any(|subject| subject == ">") {
        "'>' cannot be stored; '*' and '*.>' take all names"
    } else {
        return None;
    })
}

/// Returns true if a limit is new or lower. Zero stands for none.
fn is_lowered<T: Copy + Default + Ord>(old: Option<T>, new: Option<T>) -> bool {
    let [old, new] = [old, new].map(|limit| limit.filter(|limit| *limit != T::default()));
    new.is_some_and(|new| old.is_none_or(|old| new < old))
}

fn lower_limits(limits: [(&str, bool); 3]) -> Vec<String> {
    limits
        .into_iter()
        .filter(|(_, is_lowered)| *is_lowered)
        .map(|(key, _)| format!("a lower {key} can delete messages"))
        .collect()
}

fn stream_losses(old: &StreamConfig, new: &StreamConfig) -> Vec<String> {
    let mut losses = lower_limits([
        ("max_age", is_lowered(old.max_age, new.max_age)),
        ("max_bytes", is_lowered(old.max_bytes, new.max_bytes)),
        ("max_messages", is_lowered(old.max_msgs, new.max_msgs)),
    ]);
    let filter = |text: &String| RawFilter::parse(text.as_bytes()).ok();
    let kept: Vec<_> = new.subjects.iter().filter_map(filter).collect();
    let removed = old.subjects.iter().filter_map(filter).filter(|subject| !kept.iter().any(|one| one.covers(subject)));
    losses.extend(removed.map(|subject| format!("'{subject}' is no longer stored")));
    let sources: BTreeSet<_> = new.sources.iter().map(ToString::to_string).collect();
    let ended = old.sources.iter().filter(|source| !sources.contains(&source.to_string()));
    losses.extend(ended.map(|source| format!("{source} is no longer collected")));
    losses
}

#[cfg(test)]
mod tests;
