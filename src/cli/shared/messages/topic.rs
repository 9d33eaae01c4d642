//! Parses MQTT topics and filters in flags, and maps them to subjects as the broker does.

use glocal_core::name::{RawFilter, RawName};
use glocal_wire::mqtt::names::{TopicError, filters_of, name_into, topic_into, topic_warning};

use crate::shared::terminal::output::complain;

/// Filter of MQTT, as one or two filters of names: `a/#` also matches `a`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Topics(pub(crate) Vec<RawFilter>);

/// Parses a filter of MQTT.
pub(crate) fn filter(text: &str) -> Result<Topics, TopicError> {
    filters_of(text).map(Topics)
}

/// Parses a topic, and returns its name.
pub(crate) fn name(topic: &str) -> Result<String, TopicError> {
    let mut name = Vec::new();
    name_into(topic, &mut name)?;
    RawName::parse(&name).map(|name| name.as_str().to_owned()).map_err(|_| TopicError::TooLong)
}

/// Returns the topic of a name, if it has one.
pub(crate) fn of_name(name: &str) -> Option<String> {
    let mut topic = Vec::new();
    topic_into(name.as_bytes(), &mut topic).then(|| String::from_utf8_lossy(&topic).into_owned())
}

/// Warns of names and filters that look like those of MQTT. `flag` would take them as they are.
pub(crate) fn warn_of<'t>(texts: impl IntoIterator<Item = &'t String>, flag: &str) {
    for warning in texts.into_iter().filter_map(|text| topic_warning(text)) {
        complain("warning", &format!("{warning}, or use {flag}"));
    }
}
