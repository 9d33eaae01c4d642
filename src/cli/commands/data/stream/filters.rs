//! Explains a filter that finds nothing in a stream. The store answers such a filter like any other without messages.

use glocal_core::home::explain_miss;
use glocal_tenant::stream_settings::explain_outside;
use serde_json::json;

use crate::shared::streams::home::Home;
use crate::shared::terminal::output::{complain, escape};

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
