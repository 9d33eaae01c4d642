//! Expands the *rules by purpose* of a tenant file, which name a stream or a bucket, to plain rules. The result is the
//! narrowest set of permissions with which unmodified NATS libraries and the commands work. This module does no I/O.
//!
//! The result depends only on the file and on the streams and consumers after its apply, so a second apply changes
//! nothing.

use glocal_client::{BucketKind, StreamConfig};
use glocal_core::access::bundle::AgentRule;
use glocal_core::home::explain_miss;
use glocal_core::name::{REPLY_TOKEN, RawFilter};
use glocal_fabric::plan::{PartFile, Purpose, Target};
use glocal_fabric::words::join_first_few;
use glocal_settings::{ConfigErrors, Problem};
use serde_json::json;

use crate::declared::{Declared, is_bucket_stream};
use crate::site_mark;
use crate::steps::{HomeState, Steps};
use crate::stream_settings::{covers, filters_overlap, own_subjects};

const RECIPE: &str = "see 'Give each client its own part' in docs/reference/tenant-file.md";

/// The streams, buckets and consumers that a rule by purpose may name.
pub struct PurposeScope<'k> {
    /// State of the home before the apply.
    pub home: &'k HomeState,
    /// Tables of the file.
    pub declared: &'k Declared,
    /// State of the home after the apply.
    pub steps: &'k Steps,
}

/// Filters that the clients of one rule get.
#[derive(Default)]
struct Permissions {
    read: Vec<String>,
    write: Vec<String>,
}

impl PurposeScope<'_> {
    /// Adds the plain rules for the file's rules by purpose. Returns the warnings about all its rules.
    pub fn expand(&self, file: &mut PartFile) -> Result<Vec<String>, ConfigErrors> {
        let mut mistakes = Vec::new();
        let mut expanded = Vec::new();
        for purpose in &file.purposes {
            match self.rules_of(purpose) {
                Ok(rules) => expanded.extend(rules),
                Err(text) => {
                    mistakes.push(Problem::new(purpose.position.location.clone(), purpose.position.path.clone(), text));
                }
            }
        }
        if !mistakes.is_empty() {
            return Err(ConfigErrors::sorted(mistakes));
        }
        let all: Vec<_> = file.part.rules.iter().chain(&expanded).collect();
        let mut warnings: Vec<_> =
            file.part.rules.iter().filter_map(|rule| self.missed_subject_warning(rule, &all)).collect();
        warnings.extend(file.purposes.iter().filter_map(|purpose| self.former_subjects_warning(purpose)));
        // Several rules by purpose can expand to the same plain rule.
        expanded.sort_unstable();
        expanded.dedup();
        file.part.rules.extend(expanded);
        Ok(warnings)
    }

    /// Returns the plain rules for one rule by purpose. Its `part` holds the filters that restrict it to some subjects
    /// or keys, and is empty for the whole stream or bucket.
    fn rules_of(&self, purpose: &Purpose) -> Result<Vec<AgentRule>, String> {
        let part = &purpose.filters;
        let mut permissions = match &purpose.target {
            Target::Stream { name, .. } if purpose.write => Permissions::for_publishing(self.stream(name)?, part)?,
            Target::Stream { name, consumers } => self.consume_permissions(self.stream(name)?, consumers, part)?,
            Target::Bucket { name, has_objects } => {
                let kind = self.bucket_kind(name, *has_objects)?;
                Permissions::for_bucket(kind, name, bucket_subjects(kind, name, part)?, purpose.write)
            }
        };
        permissions.read.extend([format!("{REPLY_TOKEN}.{}.>", purpose.owner()), AgentRule::OWN_MARK.to_owned()]);
        let reads = permissions.read.iter().map(|filter| (false, filter));
        let filters = reads.chain(permissions.write.iter().map(|filter| (true, filter)));
        let too_long = |filter| format!("'{filter}' is too long for a rule; choose shorter names");
        filters.map(|(write, filter)| purpose.rule(write, filter).ok_or_else(|| too_long(filter))).collect()
    }

    fn stream(&self, name: &str) -> Result<&StreamConfig, String> {
        if is_bucket_stream(name) {
            return Err(format!("'{name}' is the name of a bucket's stream; use the key 'bucket'"));
        }
        let missing = || format!("there is no stream '{name}', neither in this file nor at the home");
        self.steps.streams.get(name).ok_or_else(missing)
    }

    /// Finds the kind of the bucket `name`. `has_objects` is the kind that the rule states, if it states one.
    fn bucket_kind(&self, name: &str, has_objects: Option<bool>) -> Result<BucketKind, String> {
        let is_meant = |kind: &BucketKind| has_objects.is_none_or(|wanted| wanted == (*kind == BucketKind::Objects));
        let kinds = [BucketKind::KeyValue, BucketKind::Objects].into_iter().filter(is_meant);
        match *kinds.filter(|kind| self.steps.streams.contains_key(&kind.stream(name))).collect::<Vec<_>>() {
            [kind] => Ok(kind),
            [] => Err(format!("there is no bucket '{name}', neither in this file nor at the home")),
            _ => Err(format!("two buckets are called '{name}'; add kind = \"kv\" or kind = \"object\"")),
        }
    }

    /// Returns the permissions that a client needs to read a stream through the named consumers.
    fn consume_permissions(
        &self,
        config: &StreamConfig,
        consumers: &[String],
        part: &[RawFilter],
    ) -> Result<Permissions, String> {
        let stream = &config.name;
        let mut permissions = Permissions::default();
        permissions.allow_reading(stream);
        for name in consumers {
            let consumer = format!("{stream}.{name}");
            permissions.allow_requests(&["CONSUMER.INFO", "CONSUMER.MSG.NEXT", "CONSUMER.RESET"], &consumer);
            permissions.write.push(format!("$JS.ACK.{consumer}.*.*.*.*.*"));
            let filters = self.declared_filters(stream, name);
            if filters.is_some() && !part.is_empty() {
                return Err(format!(
                    "the [[consumer]] '{name}' already decides what its readers get; remove it, so that each reader creates its own, \
                     or remove this rule's filter or topic; {RECIPE}"
                ));
            }
            if filters.is_none() {
                // The file does not declare this consumer, so its readers manage it. Libraries append the consumer's
                // filter to its name in the request subject.
                permissions
                    .allow_requests(&["CONSUMER.CREATE", "CONSUMER.DURABLE.CREATE", "CONSUMER.DELETE"], &consumer);
                permissions
                    .write
                    .extend([format!("$JS.API.CONSUMER.CREATE.{consumer}.>"), format!("$JS.FC.{consumer}.*")]);
            }
            match filters.filter(|filters| !filters.is_empty()) {
                Some(filters) => permissions.read.extend(filters),
                None if part.is_empty() => permissions.read.extend(all_subjects(config)?),
                None => {
                    // A stream that replicates an origin without a filter can have any subject.
                    let subjects = all_subjects(config).unwrap_or_else(|_| vec![">".to_owned()]);
                    permissions.read.extend(narrowed(stream, subjects, part)?);
                }
            }
        }
        Ok(permissions)
    }

    /// Returns the filters of a consumer, if the file declares it. The readers of an undeclared consumer choose its
    /// filters themselves, so those filters must grant no permission.
    fn declared_filters(&self, stream: &str, name: &str) -> Option<Vec<String>> {
        self.declared.consumers.iter().find(|entry| entry.settings.stream == stream && entry.name == name)?;
        let config = self.steps.consumers.get(&(stream.to_owned(), name.to_owned()))?;
        Some(config.filters().map(str::to_owned).collect())
    }

    /// Warns about an allow rule that misses a stream's subject only because of a trailing `.>`. The warning is given
    /// if the rule matches nothing in the stream, or if its clients cannot use a consumer of the whole stream.
    fn missed_subject_warning(&self, rule: &AgentRule, all: &[&AgentRule]) -> Option<String> {
        if rule.deny {
            return None;
        }
        let filter = rule.filter.as_str();
        let (config, subject, explanation) = self.steps.streams.values().find_map(|config| {
            own_subjects(config).find_map(|subject| Some((config, subject, explain_miss(filter, subject)?)))
        })?;
        let region = rule.region.as_ref().map(|region| region.as_str());
        let agent = rule.agent.as_ref().map(|agent| agent.as_str());
        let of_clients =
            |write| all.iter().filter(move |other| !other.deny && other.write == write && other.selects(region, agent));
        if of_clients(rule.write).any(|other| covers(other.filter.as_str(), subject)) {
            return None;
        }
        let pulls = RawFilter::parse(format!("$JS.API.CONSUMER.MSG.NEXT.{}.*", config.name).as_bytes()).ok()?;
        let effect = if !config.subjects.iter().any(|subject| filters_overlap(subject, filter)) {
            "matches nothing"
        } else if !rule.write && of_clients(true).any(|other| other.filter.overlaps(&pulls)) {
            "is not enough for a consumer"
        } else {
            return None;
        };
        Some(format!(
            "the rule '{rule}' {effect} of the stream {0}: {explanation}; allow '{subject}', too, or write stream = \"{0}\" in place of the filter",
            config.name
        ))
    }

    /// Warns if a stream loses subjects whose stored messages would block a reader. A consumer that the file declares
    /// is not affected, because both the consumer and its rule keep those subjects.
    fn former_subjects_warning(&self, purpose: &Purpose) -> Option<String> {
        let Target::Stream { name, consumers } = &purpose.target else { return None };
        let (old, new) = self.home.streams.get(name).zip(self.steps.streams.get(name))?;
        let lost =
            join_first_few(own_subjects(old).filter(|subject| !new.subjects.iter().any(|kept| covers(kept, subject))));
        let stopped =
            join_first_few(consumers.iter().filter(|consumer| self.declared_filters(name, consumer).is_none()));
        if lost.is_empty() || stopped.is_empty() {
            return None;
        }
        Some(format!(
            "the readers of {stopped} lose the right to read {lost}, and stop at such a message of {name}; let them finish first"
        ))
    }
}

impl Permissions {
    fn for_publishing(config: &StreamConfig, part: &[RawFilter]) -> Result<Self, String> {
        let write: Vec<_> = own_subjects(config).cloned().collect();
        if write.is_empty() {
            return Err(format!("the stream '{}' only copies, and has no subjects to write", config.name));
        }
        Ok(Self { write: narrowed(&config.name, write, part)?, ..Self::default() })
    }

    fn for_bucket(kind: BucketKind, name: &str, subjects: Vec<String>, write: bool) -> Self {
        let stream = kind.stream(name);
        let has_objects = kind == BucketKind::Objects;
        let mut permissions = Self::default();
        // A library reads an object's description before it replaces the object.
        if !write || has_objects {
            permissions.read.clone_from(&subjects);
            permissions.allow_reading(&stream);
            permissions.allow_requests(&["DIRECT.GET", "CONSUMER.CREATE"], &stream);
            permissions.allow_requests(&["DIRECT.GET", "CONSUMER.CREATE"], &format!("{stream}.>"));
            permissions
                .allow_requests(&["CONSUMER.INFO", "CONSUMER.MSG.NEXT", "CONSUMER.DELETE"], &format!("{stream}.*"));
            permissions.write.push(format!("$JS.FC.{stream}.*.*"));
        }
        if write {
            permissions.write.extend(subjects);
            permissions.allow_requests(&["STREAM.INFO"], &stream);
        }
        if write && has_objects {
            permissions.allow_requests(&["STREAM.PURGE", "STREAM.MSG.DELETE"], &stream);
        }
        permissions
    }

    /// Allows the requests with which libraries find and open a stream, and get single messages.
    fn allow_reading(&mut self, stream: &str) {
        self.write.extend(["$JS.API.INFO", "$JS.API.STREAM.NAMES"].map(str::to_owned));
        self.allow_requests(&["STREAM.INFO", "STREAM.MSG.GET"], stream);
    }

    fn allow_requests(&mut self, requests: &[&str], names: &str) {
        self.write.extend(requests.iter().map(|request| format!("$JS.API.{request}.{names}")));
    }
}

/// Returns the filters of `part`, or all `subjects` if `part` is empty. A rule for a stream must grant no permission
/// outside that stream.
fn narrowed(stream: &str, subjects: Vec<String>, part: &[RawFilter]) -> Result<Vec<String>, String> {
    let Some(last) = part.last() else { return Ok(subjects) };
    let is_inside = |filter: &&RawFilter| subjects.iter().any(|subject| covers(subject, filter.as_str()));
    if !is_inside(&last) {
        let subjects = join_first_few(subjects.iter());
        return Err(format!(
            "'{last}' is not within the subjects of the stream '{stream}', which are {subjects}; {RECIPE}"
        ));
    }
    // The topic `a/#` also gives the filter `a`, which the stream may lack.
    Ok(part.iter().filter(is_inside).map(ToString::to_string).collect())
}

/// Returns the subjects of the keys in `part`, or the subjects of the whole bucket if `part` is empty.
fn bucket_subjects(kind: BucketKind, name: &str, part: &[RawFilter]) -> Result<Vec<String>, String> {
    let has_objects = kind == BucketKind::Objects;
    let prefix = format!("{}.{name}.", if has_objects { "$O" } else { "$KV" });
    if part.is_empty() {
        return Ok(vec![format!("{prefix}>")]);
    }
    if has_objects {
        return Err(
            "a rule cannot select some objects of a bucket; give these clients a bucket of their own".to_owned()
        );
    }
    let subject_of = |filter: &RawFilter| {
        let keys = filter.as_str().strip_prefix(&prefix).unwrap_or(filter.as_str());
        if keys.contains(['$', '%']) {
            return Err(format!("'{filter}' matches no key of the bucket '{name}'; {RECIPE}"));
        }
        Ok(format!("{prefix}{keys}"))
    };
    part.iter().map(subject_of).collect()
}

/// Returns the subjects that a consumer of a whole stream reads. Fails unless the stream's settings name them all.
fn all_subjects(config: &StreamConfig) -> Result<Vec<String>, String> {
    let origins = || site_mark::own_sources(config).chain(&config.mirror);
    let renames = json!(config).get("subject_transform").is_some_and(|transform| !transform.is_null());
    if renames || origins().any(|origin| origin.filter_subject.is_empty()) {
        return Err(format!(
            "the stream '{}' can get any subject from its origins or transforms; add a [[consumer]] with the subjects or topics to read",
            config.name
        ));
    }
    Ok(config.subjects.iter().chain(origins().map(|origin| &origin.filter_subject)).cloned().collect())
}

#[cfg(test)]
mod tests;
