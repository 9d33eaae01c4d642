//! Warns of subject filters that are probably mistaken. The store's response does not distinguish a filter that can
//! never match from one that currently has no messages.

use glocal_core::home::explain_miss;
use glocal_tenant::stream_settings::explain_outside;
use serde_json::json;

use crate::shared::streams::home::Home;
use crate::shared::terminal::output::{complain, escape};

/// Warns of each filter that matches none of a stream's subjects. Returns true if there was such a filter.
pub(super) async fn warn_of_filters_outside_stream(home: &Home, stream: &str, filters: &[String]) -> bool {
    if filters.is_empty() {
        return false;
    }
    let Some(info) = home.optional_stream_info(stream).await else { return false };
    let texts: Vec<_> = filters.iter().filter_map(|filter| explain_outside(&info.config, filter)).collect();
    for text in &texts {
        complain("warning", &escape(text.as_bytes()));
    }
    !texts.is_empty()
}

/// Warns if a filter has found nothing because it cannot match, or because the messages are one level above or below
/// it.
pub(super) async fn warn_of_no_match(home: &Home, stream: &str, filter: &str) {
    if filter == ">" || warn_of_filters_outside_stream(home, stream, &[filter.to_owned()]).await {
        return;
    }
    let other = match filter.strip_suffix(".>") {
        Some(parent) => parent.to_owned(),
        None => format!("{filter}.>"),
    };
    let has_message =
        async |filter: &str| home.streams.message(stream, json!({ "last_by_subj": filter })).await.is_ok();
    if let Some(text) = explain_miss(filter, &other)
        && !has_message(filter).await
        && has_message(&other).await
    {
        complain("warning", &escape(format!("{text}; the stream has such messages").as_bytes()));
    }
}
