//! Parses the *rules by purpose* of a tenant's file. Such a rule names a stream with its consumers, or a bucket, in
//! place of a filter. The caller expands it to plain rules, because only the tenant's home knows the subjects.

use glocal_core::access::bundle::{AgentRule, PlaceholderError};
use glocal_core::name::{Label, RawFilter};
use glocal_settings::{At, Problem, RawValue, Reader};

use super::rules::{Clients, read_filters};
use super::values::keyword;

/// Settings that only a rule by purpose has.
const KEYS: [&str; 3] = ["stream", "consumer", "bucket"];

/// An allow rule by purpose.
#[derive(Debug)]
pub struct Purpose {
    clients: Clients,
    /// True for `access = "write"`.
    pub write: bool,
    /// The stream or bucket that the clients may use.
    pub target: Target,
    /// Subjects of the stream, or keys of the bucket, to which the rule is narrowed. Empty if it covers all.
    pub filters: Vec<RawFilter>,
    /// Problem without a text that has the position of the table in the file, for later errors.
    pub position: Problem,
}

/// The stream or bucket that a rule by purpose names.
#[derive(Debug)]
pub enum Target {
    /// A stream.
    Stream {
        /// Name of the stream.
        name: String,
        /// Names of consumers, or placeholders. A rule for writing has none.
        consumers: Vec<String>,
    },
    /// A bucket.
    Bucket {
        /// Name of the bucket.
        name: String,
        /// True for an object bucket, and false for a key-value bucket. `None` if the rule does not specify the kind.
        has_objects: Option<bool>,
    },
}

impl Purpose {
    /// Returns a plain allow rule for the same clients. Returns `None` if the filter is malformed or too long.
    #[must_use]
    pub fn rule(&self, write: bool, filter: &str) -> Option<AgentRule> {
        let filter = RawFilter::parse(filter.as_bytes()).ok()?;
        let rule = self.clients.rule(false, write, filter);
        if rule.encoded().is_some() { Some(rule) } else { None }
    }

    /// Returns the subject tokens `<region>.<name>` for the rule's clients. A part that the rule does not fix is a
    /// placeholder.
    #[must_use]
    pub fn owner(&self) -> String {
        let Clients { region, agent, is_prefix } = &self.clients;
        let agent = if *is_prefix { None } else { agent.as_ref() };
        format!("{}.{}", region.as_ref().map_or("{region}", Label::as_str), agent.map_or("{agent}", Label::as_str))
    }
}

/// Returns true if a table `[[rule]]` is a rule by purpose.
pub(super) fn is_purpose(table: &Reader<'_>) -> bool {
    // Look up every setting without short-circuiting, so that the reader can suggest each one for a misspelt name.
    KEYS.map(|key| table.value(key)).iter().any(Option::is_some)
}

/// Reads a rule by purpose for agents of this region, or of all regions.
pub(super) fn read_purpose(table: &Reader<'_>, region: Option<&Label>) -> Option<Purpose> {
    let clients = Clients::read(table, region);
    if keyword(table, "effect", &[("allow", false), ("deny", true)]) == Some(true) {
        table
            .at_key("effect")
            .report("a rule for a stream or a bucket can only allow; a deny rule has only a filter or a topic");
    }
    let write = keyword(table, "access", &[("read", false), ("write", true)]);
    let part = read_optional_filters(table);
    let target = read_target(table, write)?;
    Some(Purpose { clients, write: write?, target, filters: part?, position: table.at.problem("") })
}

/// Reads the optional setting `filter` or `topic`.
fn read_optional_filters(table: &Reader<'_>) -> Option<Vec<RawFilter>> {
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
        let has_objects = table.value("kind").and_then(|_| keyword(table, "kind", &[("kv", false), ("object", true)]));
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

/// Checks the name of a consumer. Wildcards are refused, because they would also allow other clients' consumers.
fn consumer_name(text: &str) -> Result<String, &'static str> {
    let has_separator_or_wildcard = text.contains(['.', '*', '>', '/', '\\']);
    let is_name = !has_separator_or_wildcard
        && RawFilter::parse(text.as_bytes()).is_ok_and(|token| PlaceholderError::check_rule(&token, false).is_ok());
    if is_name {
        Ok(text.to_owned())
    } else {
        Err("must be {agent}, {region}, or one word without '.', '*', '>' and slashes")
    }
}
