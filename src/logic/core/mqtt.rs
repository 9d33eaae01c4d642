//! Internal subjects and headers that MQTT sessions use besides their topics.
//!
//! The retained message of the name `a.b` is stored as `$MQTT.retained.a.b`. A tenant's rules see such a name without
//! the prefix, in every protocol. Otherwise a denied name could be read or forged through the stream.

use std::borrow::Cow;
use std::sync::LazyLock;

use crate::hash::fnv1a;
use crate::name::{Class, INBOX_TOKEN, Label, QueueGroup, RawFilter};

pub mod expiry;
pub mod message;
pub mod share;
pub mod stored;

/// Name of the stream with a tenant's retained messages.
pub const RETAINED_STREAM: &str = "MQTT_retained";

/// Prefix of the subjects in [`RETAINED_STREAM`].
pub const RETAINED_PREFIX: &str = "$MQTT.retained.";

/// Prefix of the reply subjects on which a store responds to an MQTT session. They need no subscription.
pub const REPLY_PREFIX: &str = "$MQTT.answer.";

/// Header of a retained message with the name of its response topic. Streams do not store reply subjects.
pub const RESPONSE_HEADER: &str = "Glocal-Mqtt-Response";

/// Header with the QoS of a message.
pub const QOS_HEADER: &str = "Glocal-Mqtt-Qos";

/// Header of a message that was published with the retain flag.
pub const RETAIN_HEADER: &str = "Glocal-Mqtt-Retain";

/// Header with the Message Expiry Interval, in seconds.
pub const EXPIRY_HEADER: &str = "Glocal-Mqtt-Expiry";

/// Prefix of the subject for a topic that begins with `$`. In MQTT, a filter that begins with a wildcard does not match
/// such a topic.
pub const ESCAPED_DOLLAR: &str = "%24";

/// First token of MQTT's internal subjects. It is also the token below an agent's inbox in a [`session_name`].
const MQTT_TOKEN: &str = "$MQTT";

/// Returns the class in which a delivery with this QoS is counted.
#[must_use]
pub const fn class_of(qos: u8) -> Class {
    if qos == 0 { Class::Live } else { Class::Ctrl }
}

/// Returns the name against which access rules are matched: without `RETAINED_PREFIX`.
#[inline]
#[must_use]
pub fn name_for_rules(name: &str) -> &str {
    name.strip_prefix(RETAINED_PREFIX).unwrap_or(name)
}

/// Returns the filter against which access rules are matched. A filter for retained messages loses its prefix, unless
/// the rest begins with `$`, which the subject of a topic never does.
#[must_use]
pub fn filter_for_rules(filter: &RawFilter) -> Cow<'_, RawFilter> {
    if filter.tokens().next() == Some(MQTT_TOKEN)
        && let Some(names) = retained_names(filter)
        && !names.as_str().starts_with('$')
    {
        return Cow::Owned(names);
    }
    Cow::Borrowed(filter)
}

/// Returns a filter for all names whose retained messages `filter` matches, or `None` if it matches none.
#[must_use]
pub fn retained_names(filter: &RawFilter) -> Option<RawFilter> {
    let mut tokens = filter.as_str().splitn(3, '.');
    let rest = match (tokens.next()?, tokens.next(), tokens.next()) {
        (">", ..) | (MQTT_TOKEN | "*", Some(">"), _) => ">",
        (MQTT_TOKEN | "*", Some("retained" | "*"), Some(rest)) => rest,
        _ => return None,
    };
    // A rest that begins with the token `T` is not a valid raw filter. The reader then needs permission for all
    // subjects.
    RawFilter::parse(rest.as_bytes()).or_else(|_| RawFilter::parse(b">")).ok()
}

/// Returns the name on which the sessions of one agent and client id find each other across brokers.
#[must_use]
pub fn session_name(region: &Label, agent: &Label, client_id: &str) -> String {
    format!("{INBOX_TOKEN}.{region}.{agent}.{MQTT_TOKEN}.{:016x}", fnv1a(client_id.bytes()))
}

/// Returns true for a [`session_name`]. Its owner may read it regardless of the tenant's rules.
#[must_use]
pub fn is_session_name(name: &str) -> bool {
    let mut tokens = name.split('.');
    let is_literal = |token: Option<&str>| token.is_some_and(|token| token != "*" && token != ">");
    tokens.next() == Some(INBOX_TOKEN)
        && is_literal(tokens.next())
        && is_literal(tokens.next())
        && tokens.next() == Some(MQTT_TOKEN)
        && is_literal(tokens.next())
        && tokens.next().is_none()
}

/// Returns the queue group in which a session subscribes to its [`session_name`]. Clients cannot join it.
pub fn session_group() -> &'static QueueGroup {
    static GROUP: LazyLock<QueueGroup> = LazyLock::new(|| QueueGroup::reserved("$MQTT.SESSION"));
    &GROUP
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::name::RawName;

    proptest! {
        #[test]
        fn a_filter_reaches_a_retained_message_only_if_rules_see_its_name(
            filter in r"((\$MQTT|retained|a|\*)\.){0,3}(retained|a|b|\*|>)",
            name in r"([ab]\.){0,2}[ab]",
        ) {
            let filter = RawFilter::parse(filter.as_bytes()).unwrap();
            let stored = format!("{RETAINED_PREFIX}{name}");
            let [name, stored] = [&name, &stored].map(|text| RawName::parse(text.as_bytes()).unwrap());
            prop_assert_eq!(retained_names(&filter).is_some_and(|seen| seen.matches(name)), filter.matches(stored));
        }
    }
}
