//! Explains a filter that finds nothing in a stream. The store answers such a filter like any other without messages.

use glocal_client::StreamConfig;
use glocal_core::home::explain_miss;
use glocal_core::name::RawFilter;
use glocal_fabric::words::some;
use glocal_wire::mqtt::names::topic_warning;
use serde_json::json;

use super::at_sites;
use super::home::Home;
use super::settings::own_subjects;
use crate::output::{complain, escape};

/// Explains a filter that matches none of a stream's subjects. Returns `None` for a stream that can get others from
/// origins or transforms.
pub(crate) fn explain_outside(stream: &StreamConfig, filter: &str) -> Option<String> {
    let parse = |text: &str| RawFilter::parse(text.as_bytes()).ok();
    let wanted = parse(filter)?;
    let has_others = at_sites::own_sources(stream).chain(&stream.mirror).next().is_some()
        || json!(stream).get("subject_transform").is_some_and(|transform| !transform.is_null());
    let mut subjects = stream.subjects.iter().filter_map(|subject| parse(subject));
    if has_others || stream.subjects.is_empty() || subjects.any(|subject| subject.overlaps(&wanted)) {
        return None;
    }
    let cause =
        own_subjects(stream).find_map(|subject| explain_miss(filter, subject)).or_else(|| topic_warning(filter));
    let cause = cause.unwrap_or_else(|| format!("it has {}", some(own_subjects(stream))));
    Some(format!("'{filter}' matches no subject of the stream {}: {cause}", stream.name))
}

/// Warns of the filters that match none of a stream's subjects. Returns true if there is one.
pub(super) async fn warn_of_outside(home: &Home, stream: &str, filters: &[String]) -> bool {
    if filters.is_empty() {
        return false;
    }
    let Some(info) = home.info_if_told(stream).await else { return false };
    let texts: Vec<_> = filters.iter().filter_map(|filter| explain_outside(&info.config, filter)).collect();
    for text in &texts {
        complain("warning", &escape(text.as_bytes()));
    }
    !texts.is_empty()
}

/// Warns if a filter has found nothing because it cannot match, or because the messages are one level above or below
/// it.
pub(super) async fn warn_of_no_match(home: &Home, stream: &str, filter: &str) {
    if filter == ">" || warn_of_outside(home, stream, &[filter.to_owned()]).await {
        return;
    }
    let other = filter.strip_suffix(".>").map_or_else(|| format!("{filter}.>"), str::to_owned);
    let has_message =
        async |filter: &str| home.streams.message(stream, json!({ "last_by_subj": filter })).await.is_ok();
    if let Some(text) = explain_miss(filter, &other)
        && !has_message(filter).await
        && has_message(&other).await
    {
        complain("warning", &escape(format!("{text}; the stream has such messages").as_bytes()));
    }
}
