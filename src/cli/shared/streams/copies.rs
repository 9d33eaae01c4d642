//! Parses the flags for sources and mirrors, with which a stream copies another one, and shows their state.

use std::collections::BTreeSet;
use std::time::Duration;

use glocal_client::{CopyInfo, ErrorKind, StreamInfo};
use glocal_core::text::shell_word;
use glocal_settings::human::show_period;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout_at};

use super::home::Home;
use super::site_data::{Data, SiteData};
use crate::shared::terminal::fields;
use crate::shared::terminal::output::{Out, complain, escape, further_table};

/// Longest wait for the first answer of a new copy's origin.
const FIRST_CONTACT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Waits a moment for the origins of a stream, and warns of each that is not being copied.
pub(crate) async fn warn_of_origins(home: &Home, stream: &str) {
    let ends_at = Instant::now() + FIRST_CONTACT;
    let is_undecided = |copy: &CopyInfo| copy.cause.is_none() && copy.last_contact.is_none();
    let mut latest = None;
    // The stream exists already, so the command succeeds even if this request fails.
    while let Ok(Ok(info)) = timeout_at(ends_at, home.streams.stream_info(stream)).await {
        if !latest.insert(info).copies().any(is_undecided) {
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

/// Warns of the consumers that ended copies may have left at origins that are out of reach.
pub(crate) fn warn_of_consumers<'c>(ended: impl IntoIterator<Item = &'c CopyInfo>) {
    let is_away = |copy: &&CopyInfo| matches!(copy.cause_kind, Some(ErrorKind::Unavailable | ErrorKind::NotEnabled));
    for copy in ended.into_iter().filter(is_away) {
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

/// Warns of the consequences of an update for the sources that it has ended.
pub(crate) fn warn_of_ended(old: &StreamInfo, new: &StreamInfo) {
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

/// Returns the command that deletes a consumer at the origin of a copy.
fn consumer_deletion(copy: &CopyInfo, consumer: &str) -> String {
    let site = copy.site.as_ref().map(|site| format!(" --site {}", shell_word(site))).unwrap_or_default();
    format!("glocal stream delete {} --consumer {}{site}", shell_word(&copy.name), shell_word(consumer))
}

/// Prints a table with the copies of one stream or bucket, if it has any.
pub(crate) fn print<'c>(
    out: &mut Out,
    copies: impl IntoIterator<Item = &'c CopyInfo>,
    data: &SiteData,
) -> anyhow::Result<()> {
    let row = |copy: &CopyInfo| row(copy, copy.site.as_ref().and_then(|site| data.at(site, &copy.name)));
    further_table(out, &HEADER, &copies.into_iter().map(row).collect::<Vec<_>>())
}

/// Prints a table with the copies of several streams, if they have any.
pub(crate) fn print_all(out: &mut Out, streams: &[StreamInfo]) -> anyhow::Result<()> {
    let rows = streams.iter().flat_map(|info| {
        info.copies().map(|copy| [vec![escape(info.config.name.as_bytes())], row(copy, None)].concat())
    });
    further_table(out, &[&["STREAM"][..], &HEADER[..]].concat(), &rows.collect::<Vec<_>>())
}

/// Returns a copy as a JSON object, with the names that the information about a stream has.
pub(crate) fn members(copy: &CopyInfo) -> Value {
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

/// `origin` is the state that the origin has told.
fn row(copy: &CopyInfo, origin: Option<&Data>) -> Vec<String> {
    let (state, cause) = origin.map_or((&copy.state, &copy.cause), |data| (&data.state, &data.cause));
    // In a cut, the origin may have more than at the last contact.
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
