//! Settings and state of replicated streams. A *source* collects the messages of another stream. A *mirror* replicates
//! a whole stream, and keeps its sequences.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use glocal_core::jetstream::{ErrorKind, is_valid_name};
use glocal_core::site::{ALL_SITES, api_prefix, store_of_api};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::json::{is_default, is_unset, positive, timestamp};
use super::site;

/// The *origin* of a source or a mirror: the stream from which it replicates.
///
/// As a string, an origin is `NAME` for the same store, `NAME@SITE`, `NAME@home`, or `NAME@*` for all sites.
///
/// ```
/// use glocal_client::{Source, StreamConfig};
///
/// let all = StreamConfig::new("readings").source(Source::new("readings").all_sites());
/// assert_eq!(all.sources, ["readings@*".parse().unwrap()]);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Source {
    /// Name of the stream, or of the bucket for [`crate::Streams::create_bucket_mirror`].
    pub name: String,
    /// Filter for the subjects to replicate. If it is empty, all subjects are replicated.
    #[serde(skip_serializing_if = "is_default")]
    pub filter_subject: String,
    /// First sequence to replicate.
    #[serde(deserialize_with = "positive", skip_serializing_if = "is_unset")]
    pub opt_start_seq: Option<u64>,
    /// Time of the first message to replicate.
    #[serde(with = "timestamp", skip_serializing_if = "Option::is_none")]
    pub opt_start_time: Option<SystemTime>,
    #[serde(skip_serializing_if = "Option::is_none")]
    external: Option<External>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

/// Store of an origin, as the JetStream API names it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct External {
    api: String,
}

/// Error of parsing a [`Source`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SourceError(String);

/// Replication state of a source or a mirror. A source that collects from all sites has one state for each site.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "Reported")]
#[non_exhaustive]
pub struct CopyInfo {
    /// Name of the origin's stream.
    pub name: String,
    /// Site of the origin, or `home`. It is `None` if the response names no site, as for an origin in the same store.
    pub site: Option<String>,
    /// Name of the state, such as `current`, `copying` or `unreachable`. Later releases may add states.
    pub state: String,
    /// Reason why no messages are being replicated.
    pub cause: Option<String>,
    /// Error kind of `cause`.
    pub cause_kind: Option<ErrorKind>,
    /// False before the first contact with the origin, and while the replica is known to lack messages. During an
    /// outage, the origin may have newer messages even if this field is true.
    pub is_complete: bool,
    /// Name of the consumer that the replication uses at the origin.
    pub consumer: Option<String>,
    /// Number of messages that were waiting at the origin at the last contact.
    pub lag: u64,
    /// Time since the origin's last response. It is `None` if the origin has not responded since the store was opened.
    pub last_contact: Option<Duration>,
    /// Time since the store was opened, if the last contact was before the opening.
    pub last_contact_before: Option<Duration>,
    /// Number of messages that the origin deleted before they were replicated.
    pub missed: u64,
    /// Number of further deleted messages that may have been missed. The origin could not tell whether they matched the
    /// filters.
    pub maybe_missed: u64,
    /// Number of times that replication has started over, because the origin was restored or replaced.
    pub restarts: u64,
}

/// JSON of a [`CopyInfo`].
#[derive(Default, Deserialize)]
#[serde(default)]
struct Reported {
    name: String,
    external: Option<External>,
    site: Option<String>,
    state: String,
    error: Option<Cause>,
    lag: u64,
    /// Time since the last contact in nanoseconds, or -1 if there was none.
    active: Option<i64>,
    active_before: Option<u64>,
    complete: Option<bool>,
    consumer: Option<String>,
    missed: u64,
    maybe_missed: u64,
    restarts: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Cause {
    code: u16,
    err_code: u64,
    description: String,
}

impl Source {
    /// Returns an origin with this name, in the same store as the replicating stream.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Sets the site of the origin. The name `home` selects the home.
    #[must_use]
    pub fn site(self, site: &str) -> Self {
        Self { external: Some(External { api: api_prefix(site) }), ..self }
    }

    /// Collects the stream with this name from every site, including sites that are added later. Only a source can
    /// collect from all sites, and a mirror cannot.
    #[must_use]
    pub fn all_sites(self) -> Self {
        self.site(ALL_SITES)
    }

    setters! {
        filter_subject: impl Into<String>,
        opt_start_seq: u64,
        opt_start_time: SystemTime,
    }

    /// Sets any setting of the JetStream API, such as `subject_transforms`.
    #[must_use]
    pub fn setting(mut self, key: impl Into<String>, value: impl Into<Value>) -> Self {
        self.other.insert(key.into(), value.into());
        self
    }

    /// Returns the site of the origin, `home` or `*`. Returns `None` if the origin is in the same store as the
    /// replicating stream.
    #[must_use]
    pub fn site_name(&self) -> Option<&str> {
        if let Some(external) = &self.external
            && let Some(site) = external.site()
        {
            return Some(site);
        }
        self.other.get("domain")?.as_str().filter(|domain| !domain.is_empty())
    }
}

impl FromStr for Source {
    type Err = SourceError;

    fn from_str(text: &str) -> Result<Self, SourceError> {
        // Split at the last '@', because a stream's name may contain one and a site's name may not.
        let (name, site) = match text.rsplit_once('@') {
            Some((name, site)) => (name, Some(site)),
            None => (text, None),
        };
        if !is_valid_name(name) {
            let rule = "an origin is NAME or NAME@SITE; its name is one word without '.', '*', '>' and slashes";
            return Err(SourceError(rule.to_owned()));
        }
        let Some(site) = site else { return Ok(Self::new(name)) };
        if site != ALL_SITES {
            site::check(site).map_err(SourceError)?;
        }
        Ok(Self::new(name).site(site))
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&site::title(&self.name, self.site_name()))
    }
}

impl External {
    fn site(&self) -> Option<&str> {
        store_of_api(&self.api)
    }
}

impl CopyInfo {
    /// Returns the origin as `NAME` or `NAME@SITE`.
    #[must_use]
    pub fn origin(&self) -> String {
        site::title(&self.name, self.site.as_deref())
    }
}

impl From<Reported> for CopyInfo {
    fn from(copy: Reported) -> Self {
        let external = copy.external.as_ref().and_then(External::site).map(str::to_owned);
        Self {
            name: copy.name,
            site: copy.site.filter(|site| !site.is_empty()).or(external),
            state: copy.state,
            cause_kind: copy.error.as_ref().and_then(|cause| ErrorKind::of(cause.code, cause.err_code)),
            cause: copy.error.map(|cause| cause.description),
            is_complete: copy.complete.unwrap_or(copy.lag == 0),
            consumer: copy.consumer,
            last_contact_before: copy.active_before.map(Duration::from_nanos),
            lag: copy.lag,
            last_contact: copy.active.and_then(|ns| ns.try_into().ok()).map(Duration::from_nanos),
            missed: copy.missed,
            maybe_missed: copy.maybe_missed,
            restarts: copy.restarts,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_origin_has_one_text_and_the_json_of_nats_clients() {
        for (text, expected) in [
            ("a", json!({ "name": "a" })),
            ("a@home", json!({ "name": "a", "external": { "api": "$JS.home.API" } })),
            ("a@b@plant", json!({ "name": "a@b", "external": { "api": "$JS.plant.API" } })),
            ("a@*", json!({ "name": "a", "external": { "api": "$JS.*.API" } })),
        ] {
            let source: Source = text.parse().unwrap();
            assert_eq!((json!(source), source.to_string().as_str()), (expected, text));
        }
        for text in ["", "@plant", "a@", "a.b@plant", "a@b.c", "a@API", "a@>"] {
            assert!(text.parse::<Source>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_copy_without_contact_has_no_time() {
        let read = |active: i64| CopyInfo::deserialize(json!({ "name": "a", "active": active })).unwrap().last_contact;
        assert_eq!((read(-1), read(0)), (None, Some(Duration::ZERO)));
    }
}
