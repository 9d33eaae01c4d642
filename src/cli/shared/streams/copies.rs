//! Shows the replication state of a stream's sources and mirrors, and warns about their problems. Like [`CopyInfo`],
//! this module calls a source or a mirror a *copy*.

use std::collections::BTreeSet;
use std::time::Duration;

use glocal_client::{CopyInfo, ErrorKind, StreamInfo};
use glocal_core::text::shell_word;
use glocal_settings::human::show_period;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout_at};

use super::home::Home;
use super::site_data::{ReplicationState, SiteData};
use crate::shared::terminal::fields;
use crate::shared::terminal::output::{Out, complain, escape, print_further_table};

/// Maximum wait for the first response from the origin of a new source or mirror.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Waits briefly for the origins of a stream, and warns about each origin that is not being replicated.
pub(crate) async fn warn_of_origins(home: &Home, stream: &str) {
    let ends_at = Instant::now() + FIRST_CONTACT_TIMEOUT;
    let is_undecided = |copy: &CopyInfo| copy.cause.is_none() && copy.last_contact.is_none();
    let mut latest = None;
    // The stream exists already, so the command succeeds even if this request fails.
    while let Ok(Ok(info)) = timeout_at(ends_at, home.streams.stream_info(stream)).await {
        let has_undecided = info.copies().any(is_undecided);
        latest = Some(info);
        if !has_undecided {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    let Some(info) = latest else { return };
    for copy in info.copies() {
        let origin = copy.origin();
        if let Some(cause) = &copy.cause {
            complain(
                "warning",
                &format!("{origin} is not being copied ({}): {cause}; the copy keeps trying", copy.state),
            );
            if matches!(copy.cause_kind, Some(ErrorKind::QueueNotUnique | ErrorKind::QueueFilterNotUnique)) {
                let hint = format!(
                    "'{}' frees the jobs; 'glocal stream create --queue --no-consumer' makes a queue without 'workers'",
                    consumer_deletion(copy, "NAME")
                );
                complain("hint", &hint);
            }
        } else if is_undecided(copy) {
            complain("warning", &format!("{origin} has not answered yet; the copy keeps trying"));
        }
    }
    if info.copies().next().is_none() {
        complain("warning", "there is nothing to copy yet: the tenant has no other site");
    }
}

/// Warns about the consumers that removed sources or mirrors may have left at unreachable origins.
pub(crate) fn warn_of_consumers<'c>(ended: impl IntoIterator<Item = &'c CopyInfo>) {
    for copy in ended {
        if !matches!(copy.cause_kind, Some(ErrorKind::Unavailable | ErrorKind::NotEnabled)) {
            continue;
        }
        let Some(consumer) = &copy.consumer else { continue };
        let warning = format!(
            "{} is out of reach, so the copy's consumer may stay there, and keep the messages of a work queue; when the link is \
             up, run: {}",
            copy.origin(),
            consumer_deletion(copy, consumer)
        );
        complain("warning", &warning);
    }
}

/// Warns about the sources that an update has removed, or has restarted with another filter.
pub(crate) fn warn_of_changed_sources(old: &StreamInfo, new: &StreamInfo) {
    let consumers: BTreeSet<_> = new.sources.iter().map(|copy| (copy.origin(), &copy.consumer)).collect();
    let ended: Vec<_> =
        old.sources.iter().filter(|copy| !consumers.contains(&(copy.origin(), &copy.consumer))).collect();
    warn_of_consumers(ended.iter().copied());

    let known: BTreeSet<_> = old.sources.iter().map(|copy| (copy.origin(), &copy.consumer)).collect();
    let changed: BTreeSet<_> = consumers.difference(&known).map(|(origin, _)| origin).collect();
    for origin in ended.iter().map(|copy| copy.origin()).filter(|origin| changed.contains(origin)) {
        complain("warning", &format!("{origin} has another filter, so it is copied from its first message again"));
    }
}

/// Returns the command that deletes a consumer at the origin of a source or mirror.
fn consumer_deletion(copy: &CopyInfo, consumer: &str) -> String {
    let site = copy.site.as_ref().map(|site| format!(" --site {}", shell_word(site))).unwrap_or_default();
    format!("glocal stream delete {} --consumer {}{site}", shell_word(&copy.name), shell_word(consumer))
}

/// Prints a table with the sources and the mirror of one stream or bucket, if it has any.
pub(crate) fn print<'c>(
    out: &mut Out,
    copies: impl IntoIterator<Item = &'c CopyInfo>,
    data: &SiteData,
) -> anyhow::Result<()> {
    let row = |copy: &CopyInfo| row(copy, copy.site.as_ref().and_then(|site| data.at(site, &copy.name)));
    print_further_table(out, &HEADER, &copies.into_iter().map(row).collect::<Vec<_>>())
}

/// Prints a table with the sources and mirrors of several streams, if they have any.
pub(crate) fn print_all(out: &mut Out, streams: &[StreamInfo]) -> anyhow::Result<()> {
    let rows = streams.iter().flat_map(|info| {
        info.copies().map(|copy| [vec![escape(info.config.name.as_bytes())], row(copy, None)].concat())
    });
    print_further_table(out, &[&["STREAM"][..], &HEADER[..]].concat(), &rows.collect::<Vec<_>>())
}

/// Returns a source or mirror as a JSON object, with the same field names as in a stream's information.
pub(crate) fn to_json(copy: &CopyInfo) -> Value {
    let nanos = |since: Duration| i64::try_from(since.as_nanos()).unwrap_or(i64::MAX);
    fields::without_nulls(json!({
        "name": copy.name,
        "site": copy.site,
        "state": copy.state,
        "error": copy.cause.as_ref().map(|cause| json!({ "description": cause })),
        "lag": copy.lag,
        "active": copy.last_contact.map_or(-1, nanos),
        "active_before": copy.last_contact_before.map(nanos),
        "complete": copy.is_complete,
        "consumer": copy.consumer,
        "missed": copy.missed,
        "maybe_missed": copy.maybe_missed,
        "restarts": copy.restarts,
    }))
}

const HEADER: [&str; 7] = ["ORIGIN", "STATE", "LAG", "CONTACT", "MISSED", "RESTARTS", "CAUSE"];

/// Returns the table row for a source or mirror. `origin` is the state that the origin has reported, which takes
/// precedence over the local state.
fn row(copy: &CopyInfo, origin: Option<&ReplicationState>) -> Vec<String> {
    let (state, cause) = origin.map_or((&copy.state, &copy.cause), |data| (&data.state, &data.cause));
    // During an outage the lag is only a lower limit, because the origin may have stored more since the last contact.
    let lag = match (state.as_str(), copy.lag) {
        ("unreachable" | "unknown", 0) => "unknown".to_owned(),
        ("unreachable" | "unknown", lag) => format!("{lag}+"),
        (_, lag) => lag.to_string(),
    };
    let contact = match (copy.last_contact, copy.last_contact_before) {
        (Some(since), _) => format!("{} ago", show_period(since)),
        (None, Some(since)) => format!("over {} ago", show_period(since)),
        (None, None) => "never".to_owned(),
    };
    let missed = match copy.maybe_missed {
        0 => copy.missed.to_string(),
        more => format!("{}..{}", copy.missed, copy.missed.saturating_add(more)),
    };
    vec![
        escape(copy.origin().as_bytes()),
        escape(state.as_bytes()),
        lag,
        contact,
        missed,
        copy.restarts.to_string(),
        cause.as_ref().map_or_else(|| "-".to_owned(), |cause| escape(cause.as_bytes())),
    ]
}
