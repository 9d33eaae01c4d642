//! Parses the *rules by purpose* of a tenant's file. Such a rule names a stream with its consumers, or a bucket, in
//! place of a filter. The caller expands it to plain rules, because only the tenant's home knows the subjects.

use glocal_core::access::bundle::{AgentRule, PlaceholderError};
use glocal_core::name::{Label, RawFilter};
use glocal_settings::{At, Problem, RawValue, Reader};

use super::rules::{Clients, read_filters};
use super::values::word;

/// Keys that only a rule by purpose has.
const KEYS: [&str; 3] = ["stream", "consumer", "bucket"];

/// An allow rule by purpose.
#[derive(Debug)]
pub struct Purpose {
    clients: Clients,
    /// True for `access = "write"`.
    pub write: bool,
    /// Thing that the clients may use.
    pub target: Target,
    /// Subjects of the stream, or keys of the bucket, to which the rule is narrowed. Empty if it covers all.
    pub part: Vec<RawFilter>,
    /// Place of the table, for later errors.
    pub place: Problem,
}

/// Thing that a rule by purpose names.
#[derive(Debug)]
pub enum Target {
    /// A stream.
    Stream {
        /// Its name.
        name: String,
        /// Names of consumers, or placeholders. A rule for writing has none.
        consumers: Vec<String>,
    },
    /// A bucket.
    Bucket {
        /// Its name.
        name: String,
        /// True for objects, and false for keys. `None` if the rule leaves it open.
        has_objects: Option<bool>,
    },
}

impl Purpose {
    /// Returns a plain allow rule for the same clients. Returns `None` if the filter is malformed or too long.
    #[must_use]
    pub fn rule(&self, write: bool, filter: &str) -> Option<AgentRule> {
        let filter = RawFilter::parse(filter.as_bytes()).ok()?;
        Some(self.clients.rule(false, write, filter)).filter(|rule| rule.encoded().is_some())
    }

    /// Returns the tokens for the region and the name of its clients: those that the rule has, or else placeholders.
    #[must_use]
    pub fn owner(&self) -> String {
        let Clients { region, agent, is_prefix } = &self.clients;
        let agent = agent.as_ref().filter(|_| !is_prefix);
        format!("{}.{}", region.as_ref().map_or("{region}", Label::as_str), agent.map_or("{agent}", Label::as_str))
    }
}

/// Returns true if a table `[[rule]]` is a rule by purpose.
pub(super) fn is_purpose(table: &Reader<'_>) -> bool {
    // The reader must learn of each key, to suggest it for a misspelt one.
    KEYS.map(|key| table.value(key)).iter().any(Option::is_some)
}

/// Reads a rule by purpose for agents of this region, or of all regions.
pub(super) fn read_purpose(table: &Reader<'_>, region: Option<&Label>) -> Option<Purpose> {
    let clients = Clients::read(table, region);
    if word(table, "effect", &[("allow", false), ("deny", true)]) == Some(true) {
        table
            .at_key("effect")
            .report("a rule for a stream or a bucket can only allow; a deny rule has only a filter or a topic");
    }
    let write = word(table, "access", &[("read", false), ("write", true)]);
    let part = read_part(table);
    let target = read_target(table, write)?;
    Some(Purpose { clients, write: write?, target, part: part?, place: table.at.problem("") })
}

/// Reads the optional key `filter` or `topic`.
fn read_part(table: &Reader<'_>) -> Option<Vec<RawFilter>> {
    if table.value("filter").is_none() && table.value("topic").is_none() {
        return Some(Vec::new());
    }
    let filters = read_filters(table)?;
    if let Err(error) = PlaceholderError::check_rule(filters.value.last()?, false) {
        filters.report(error.to_string());
    }
    Some(filters.value)
}

fn read_target(table: &Reader<'_>, write: Option<bool>) -> Option<Target> {
    let [stream, consumer, bucket] = KEYS.map(|key| table.value(key));
    if let Some(bucket) = bucket {
        for other in [stream, consumer].into_iter().flatten() {
            other.report("a rule for a bucket names no stream and no consumer");
        }
        let has_objects = table.value("kind").and_then(|_| word(table, "kind", &[("kv", false), ("object", true)]));
        return Some(Target::Bucket { name: bucket.string()?.value, has_objects });
    }
    let consumers = match consumer {
        Some(consumer) if write == Some(true) => {
            consumer.report("a consumer is for reading; set access = \"read\", or leave this key out");
            Vec::new()
        }
        Some(consumer) => read_consumers(consumer)?,
        None if write == Some(false) => {
            table.at_key("consumer").report("is missing; a reader keeps its position in a consumer, so give it a name");
            Vec::new()
        }
        None => Vec::new(),
    };
    Some(Target::Stream { name: table.required("stream")?.value, consumers })
}

/// Reads one name, or a list of them.
fn read_consumers<'a>(value: At<'a, &'a RawValue>) -> Option<Vec<String>> {
    if matches!(value.value, RawValue::List(names) if names.is_empty()) {
        value.report("the list is empty");
    }
    let names = if matches!(value.value, RawValue::List(_)) { value.list("a list of names")? } else { vec![value] };
    let read = |name: At<'a, &'a RawValue>| Some(name.string()?.parse(|name| consumer_name(name))?.value);
    Some(names.into_iter().filter_map(read).collect())
}

/// A wildcard would give the consumers of others, too.
fn consumer_name(text: &str) -> Result<String, &'static str> {
    let token = RawFilter::parse(text.as_bytes()).ok().filter(|_| !text.contains(['.', '*', '>', '/', '\\']));
    let is_name = token.is_some_and(|token| PlaceholderError::check_rule(&token, false).is_ok());
    if is_name {
        Ok(text.to_owned())
    } else {
        Err("must be {agent}, {region}, or one word without '.', '*', '>' and slashes")
    }
}
