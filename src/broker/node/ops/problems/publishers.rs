//! Finds the problems of clients whose publishes are all refused, or reach no receiver. These problems are only
//! warnings, because any client can cause them.

use std::collections::BTreeMap;

use glocal_core::deny::Escaped;
use glocal_core::outcome::{ClientNames, FailingPublisher};
use glocal_protocol::health::Reason;
use glocal_protocol::problems::builder::Step;
use glocal_protocol::problems::{Level, Problem};
use glocal_wire::mqtt::names::topic_into;

use super::facts::{Facts, Publishers};

/// Maximum number of topics that one problem quotes.
const EXAMPLES_MAX: usize = 3;
/// Maximum length of a quoted topic, in characters. A report must keep space for the clients.
const EXAMPLE_CHARS_MAX: usize = 60;

pub(super) fn find(facts: &Facts) -> Vec<Problem> {
    let mut found = Vec::new();
    for Publishers { tenant, unreceived, refused } in &facts.publishers {
        if !unreceived.is_empty() {
            let title = format!("Nobody stores or receives acknowledged messages of {tenant}");
            found.push(describe(Reason::MessagesUnreceived, title, tenant, unreceived, "the streams"));
        }
        if !refused.is_empty() {
            let title = format!("All publishes of some clients of {tenant} are refused");
            found.push(describe(Reason::PublishesRefused, title, tenant, refused, "the write rules"));
        }
    }
    found
}

fn describe(reason: Reason, title: String, tenant: &str, publishers: &[FailingPublisher], settings: &str) -> Problem {
    let clients: ClientNames = publishers.iter().map(|publisher| publisher.client.clone()).collect();
    let cause = format!("Topics such as {} come from {clients}. Compare them with {settings}.", examples(publishers));
    let step = Step::at("glocal tenant show", format!("as an administrator of {tenant}"));
    Problem::new(Level::Warning, reason, title, cause, step).tenant(tenant).clients(&clients)
}

/// Quotes one topic for each first topic level, beginning with the most common level. A single client thus cannot hide
/// a mistake that a whole fleet makes.
fn examples(publishers: &[FailingPublisher]) -> String {
    let mut groups = BTreeMap::<_, Vec<&[u8]>>::new();
    for FailingPublisher { subject, .. } in publishers {
        groups.entry(subject.split(|byte| *byte == b'.').next()).or_default().push(subject);
    }
    let mut groups = Vec::from_iter(groups.into_values());
    groups.sort_by_key(|subjects| std::cmp::Reverse(subjects.len()));
    let chosen = groups.into_iter().take(EXAMPLES_MAX).filter_map(|subjects| subjects.into_iter().min());
    Vec::from_iter(chosen.map(quoted)).join(", ")
}

fn quoted(subject: &[u8]) -> String {
    let mut topic = Vec::new();
    let is_topic = topic_into(subject, &mut topic);
    let whole = Escaped(if is_topic { &topic } else { subject }).to_string();
    let shown: String = whole.chars().take(EXAMPLE_CHARS_MAX).collect();
    let ellipsis = if shown.len() < whole.len() { "…" } else { "" };
    format!("'{shown}{ellipsis}'")
}
