//! Queries the sites for their replication state, for `stream info`, `kv info` and `object info`.
//!
//! The home tracks only whether a site has the settings, and which messages it has replicated from the site. Only the
//! site can report that it refuses messages, or how far its mirror has got. A site that does not respond is shown as
//! unknown, and never as current.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use glocal_client::{CopyInfo, RequestError, StreamError, StreamInfo, Streams};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::home::{Home, at, number};

/// Timeout for each site. It is long enough for a satellite link.
const TIMEOUT: Duration = Duration::from_secs(3);
const CURRENT: &str = "current";

/// State of the messages of one stream at one site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplicationState {
    /// The state of the source or mirror, or `refusing`, or `unknown`.
    pub(crate) state: String,
    /// Number of messages that have not been replicated yet, if it is known.
    pub(crate) lag: Option<u64>,
    pub(crate) cause: Option<String>,
}

/// Replication state of a stream's origins in other stores and of its mirrors at the sites, by site and stream name.
#[derive(Debug, Default)]
pub(crate) struct SiteData(BTreeMap<(String, String), ReplicationState>);

impl ReplicationState {
    fn of_copy(copy: &CopyInfo) -> Self {
        let is_known =
            copy.last_contact.is_some() && !matches!(copy.state.as_str(), "unreachable" | "connecting" | "missing");
        let lag = if is_known { Some(copy.lag) } else { None };
        Self { state: copy.state.clone(), lag, cause: copy.cause.clone() }
    }

    fn unknown(cause: impl Into<String>) -> Self {
        Self { state: "unknown".to_owned(), lag: None, cause: Some(cause.into()) }
    }

    /// Returns the state of a site whose query has failed.
    fn of_failure(error: &StreamError) -> Self {
        match error {
            StreamError::Request(RequestError::NoResponders(_)) => {
                Self { state: "unreachable".to_owned(), ..Self::unknown("it is out of reach") }
            }
            StreamError::Request(RequestError::Timeout) => Self::unknown("it has not answered in time"),
            _ => Self::unknown(format!("it does not tell: {error}")),
        }
    }

    /// Returns the state as a JSON object.
    pub(crate) fn to_json(&self) -> Value {
        json!({ "state": self.state, "lag": self.lag, "cause": self.cause })
    }
}

impl SiteData {
    /// Queries all sites concurrently.
    pub(crate) async fn of(home: &Home, info: &StreamInfo) -> Self {
        let name = &info.config.name;
        let origins = info.sources.iter().filter_map(|copy| {
            let site = copy.site.as_deref().filter(|site| *site != home.site().unwrap_or("home") && *site != "*")?;
            Some(async move { ((site.to_owned(), copy.name.clone()), of_origin(home, site, copy).await) })
        });
        let is_collected =
            |site: &str| info.sources.iter().any(|copy| copy.name == *name && copy.site.as_deref() == Some(site));
        let sites =
            at(info.json(), "/sites").as_array().into_iter().flatten().filter_map(|one| one.get("site")?.as_str());
        let mirrors = sites
            .filter(|site| !is_collected(site))
            .map(async |site| ((site.to_owned(), name.clone()), of_mirror(home, site, info).await));
        let (origins, mirrors) = tokio::join!(join_all(origins), join_all(mirrors));
        Self(origins.into_iter().chain(mirrors).collect())
    }

    pub(crate) fn at(&self, site: &str, stream: &str) -> Option<&ReplicationState> {
        self.0.get(&(site.to_owned(), stream.to_owned()))
    }

    /// Returns the list `sites` or `sources` of a stream's information. Each entry that was queried gets a `data`
    /// field.
    pub(crate) fn added_to(&self, info: &StreamInfo, list: &str) -> Option<Value> {
        let mut entries = info.json().get(list)?.clone();
        for entry in entries.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
            let text = |key| entry.get(key).and_then(Value::as_str);
            let data = text("site").and_then(|site| self.at(site, text("name").unwrap_or(&info.config.name)));
            if let Some(data) = data {
                entry.insert("data".to_owned(), data.to_json());
            }
        }
        Some(entries)
    }
}

fn streams_at(home: &Home, site: &str) -> Result<Streams, StreamError> {
    home.client.streams(home.timeout.min(TIMEOUT)).at_site(site)
}

async fn ask(home: &Home, site: &str, stream: &str) -> Result<Value, StreamError> {
    streams_at(home, site)?.api(&format!("STREAM.INFO.{stream}"), json!({ "glocal_refusal": true })).await
}

async fn of_origin(home: &Home, site: &str, copy: &CopyInfo) -> ReplicationState {
    let known = ReplicationState::of_copy(copy);
    if matches!(copy.state.as_str(), "unreachable" | "missing") {
        return known;
    }
    match ask(home, site, &copy.name).await {
        Ok(response) => match at(&response, "/state/glocal_refusal").as_str() {
            Some(reason) => {
                let also =
                    known.cause.map(|cause| format!("; the copy is {}: {cause}", known.state)).unwrap_or_default();
                let cause = Some(format!("it refuses new messages: {reason}{also}"));
                ReplicationState { state: "refusing".to_owned(), lag: known.lag, cause }
            }
            None => known,
        },
        // A known replication fault is more informative than the failed query.
        Err(_) if known.cause.is_some() => known,
        Err(error) => ReplicationState::of_failure(&error),
    }
}

async fn of_mirror(home: &Home, site: &str, origin: &StreamInfo) -> ReplicationState {
    let name = &origin.config.name;
    let response = match ask(home, site, name).await {
        Ok(response) => response,
        Err(error) => return ReplicationState::of_failure(&error),
    };
    let Ok(mirror) = CopyInfo::deserialize(at(&response, "/mirror")) else {
        return ReplicationState::unknown("its stream is no mirror of this one, and is not collected");
    };
    // The lag that the mirror reports dates from its last contact, so compute the current lag from the sequences.
    let mut lag = origin.state.last_seq.saturating_sub(number(&response, "/state/last_seq"));
    if lag > 0
        && let Some(consumer) = mirror.consumer.as_deref()
        && let Ok(consumer) = home.streams.consumer_info(name, consumer).await
    {
        // The origin may have deleted some of these messages before they were replicated.
        lag = lag.min(consumer.num_pending + consumer.num_ack_pending);
    }
    let lag = lag.max(mirror.lag);
    let is_behind = lag > 0 && matches!(mirror.state.as_str(), CURRENT | "quiet");
    ReplicationState {
        state: if is_behind { "copying".to_owned() } else { mirror.state },
        lag: Some(lag),
        cause: mirror.cause,
    }
}
