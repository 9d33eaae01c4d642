//! Limits, durations and times in the JSON of the JetStream API.
//!
//! The API writes "no limit" and "default" as 0 or -1. Both become `None`, which is left out of a request.

/// Returns true for the default value of a type.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Returns true for `None` and for zero, which mean the same to the home.
pub(super) fn is_unset<T: Default + PartialEq>(value: &Option<T>) -> bool {
    value.as_ref().is_none_or(is_default)
}

/// Reads a positive number.
pub(super) fn positive<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    let number: Option<serde_json::Number> = serde::Deserialize::deserialize(from)?;
    Ok(number.and_then(|number| number.as_u64()).filter(|number| *number > 0))
}

/// Reads the JetStream domain in a response as a site name. Both a missing domain and `home` become `None`.
pub(super) fn site<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    let domain: Option<String> = serde::Deserialize::deserialize(from)?;
    Ok(domain.filter(|domain| !domain.is_empty() && domain != glocal_core::name::SiteName::HOME))
}

/// Reads a list that may be null.
pub(super) fn list<'de, D: serde::Deserializer<'de>, T: serde::Deserialize<'de>>(from: D) -> Result<Vec<T>, D::Error> {
    let items: Option<Vec<T>> = serde::Deserialize::deserialize(from)?;
    Ok(items.unwrap_or_default())
}

/// A duration in nanoseconds.
pub(super) mod duration {
    use std::time::Duration;

    use serde::{Deserializer, Serialize as _, Serializer};

    use crate::streams::nanos;

    pub(crate) fn serialize<S: Serializer>(duration: &Option<Duration>, to: S) -> Result<S::Ok, S::Error> {
        duration.map(nanos).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
        Ok(super::positive(from)?.map(Duration::from_nanos))
    }
}

/// A list of durations in nanoseconds.
pub(super) mod durations {
    use std::time::Duration;

    use serde::{Deserialize as _, Deserializer, Serializer};

    use crate::streams::nanos;

    pub(crate) fn serialize<S: Serializer>(durations: &[Duration], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(durations.iter().copied().map(nanos))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Duration>, D::Error> {
        Ok(Vec::<u64>::deserialize(from)?.into_iter().map(Duration::from_nanos).collect())
    }
}

/// A time in RFC 3339. The API writes "never" as the year 1.
pub(super) mod timestamp {
    use std::time::SystemTime;

    use serde::de::Error as _;
    use serde::ser::Error as _;
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};
    use time::OffsetDateTime;
    use time::format_description::well_known::Rfc3339;

    use crate::streams::nanos;
    use crate::streams::parse_time;

    /// Formats a time, clamped to the years 1970 to 2262, which the API can store.
    pub(crate) fn format(time: SystemTime) -> Result<String, time::error::Format> {
        let ns = nanos(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default());
        (OffsetDateTime::UNIX_EPOCH + time::Duration::nanoseconds(ns)).format(&Rfc3339)
    }

    pub(crate) fn serialize<S: Serializer>(time: &Option<SystemTime>, to: S) -> Result<S::Ok, S::Error> {
        time.map(format).transpose().map_err(S::Error::custom)?.serialize(to)
    }

    /// Reads a time, and returns `None` if it is malformed. The home does not validate an unused `opt_start_time`, and
    /// one bad value must not make a whole list fail.
    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SystemTime>, D::Error> {
        let time = Option::<String>::deserialize(from)?.and_then(|text| parse_time(&text).ok());
        Ok(time.filter(|time| *time >= SystemTime::UNIX_EPOCH))
    }

    pub(crate) fn required<'de, D: Deserializer<'de>>(from: D) -> Result<SystemTime, D::Error> {
        parse_time(&String::deserialize(from)?).map_err(D::Error::custom)
    }
}
