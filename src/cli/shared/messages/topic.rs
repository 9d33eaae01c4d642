//! Parses MQTT topics and filters in flags, and maps them to subjects as the broker does.

use glocal_core::name::{RawFilter, RawName};
use glocal_wire::mqtt::names::{TopicError, filters_of, name_into, topic_into, topic_warning};

use crate::shared::terminal::output::complain;

/// An MQTT topic filter as one or two subject filters. `a/#` needs two, because it also matches `a`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Topics(pub(crate) Vec<RawFilter>);

/// Parses an MQTT topic filter.
pub(crate) fn filter(text: &str) -> Result<Topics, TopicError> {
    filters_of(text).map(Topics)
}

/// Parses an MQTT topic, and returns the corresponding subject.
pub(crate) fn name(topic: &str) -> Result<String, TopicError> {
    let mut name = Vec::new();
    name_into(topic, &mut name)?;
    RawName::parse(&name).map(|name| name.as_str().to_owned()).map_err(|_| TopicError::TooLong)
}

/// Returns the MQTT topic of a subject, or `None` if the subject has no corresponding topic.
pub(crate) fn of_name(name: &str) -> Option<String> {
    let mut topic = Vec::new();
    if !topic_into(name.as_bytes(), &mut topic) {
        return None;
    }
    Some(String::from_utf8_lossy(&topic).into_owned())
}

/// Warns about subjects and filters that look like MQTT topics. `flag` is the flag that accepts topics instead.
pub(crate) fn warn_of<'t>(texts: impl IntoIterator<Item = &'t String>, flag: &str) {
    for warning in texts.into_iter().filter_map(|text| topic_warning(text)) {
        complain("warning", &format!("{warning}, or use {flag}"));
    }
}
