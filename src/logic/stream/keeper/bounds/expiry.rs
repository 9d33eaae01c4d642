//! Deletes stored messages that have expired, by the `max_age` of their stream or by their own `Nats-TTL`.
//!
//! A message with a time to live has its expiry time in [`Entry::due_ns`], and a schedule row with the value
//! [`EXPIRES`]. If the last message of a subject expires, a *marker* can replace it, so that watchers of a bucket are
//! notified.

use bytes::Bytes;
use glocal_core::jetstream::ApiError;
use glocal_core::jetstream::duration_ns;
use glocal_core::limits::HEADERS_BYTES_MAX;

use crate::config::StreamConfig;
use crate::keeper::gate::Admission;
use crate::keeper::publishing::directives::{Directives, Header};
use crate::keeper::publishing::headers::raw_value;
use crate::keeper::publishing::messages::DeletedBy;
use crate::keeper::publishing::messages::READ_AHEAD;
use crate::keeper::publishing::room::Allowance;
use crate::keeper::requests::answers::rewrite_headers;
use crate::keeper::{Keeper, StepError, StreamId};
use crate::key::{Key, Kind};
use crate::limits::{DEAD_LETTER_RESERVE_BYTES, TTL_NS_MIN};
use crate::rows::Entry;

/// Header that makes a message a marker.
const MARKER_REASON: &str = "Nats-Marker-Reason";
/// Value of a schedule row that deletes its message.
const EXPIRES: &[u8] = &[1];
/// Expiry time of a message that not even `max_age` deletes.
pub(in crate::keeper) const NEVER_NS: u64 = u64::MAX;
const SECOND_NS: u64 = 1_000_000_000;

/// Time to live of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::keeper) enum Ttl {
    Seconds(u64),
    Never,
}

impl Ttl {
    /// Parses `never`, a number of seconds, or a duration such as `1m30s`. Fractions of a second are truncated.
    fn parse(text: &str) -> Option<Self> {
        if text.eq_ignore_ascii_case("never") {
            return Some(Self::Never);
        }
        let ns = match text.parse::<u64>() {
            Ok(seconds) => seconds.saturating_mul(SECOND_NS),
            Err(_) => duration_ns(text)?,
        };
        if ns >= TTL_NS_MIN { Some(Self::Seconds(ns / SECOND_NS)) } else { None }
    }

    /// Returns the time to live in a header, if a message has one.
    ///
    /// # Errors
    /// The value is malformed, or the stream allows none.
    pub(in crate::keeper) fn read(
        directives: &Directives<'_>,
        header: Header,
        config: &StreamConfig,
    ) -> Result<Option<Self>, ApiError> {
        let Some(text) = directives.text(header) else { return Ok(None) };
        let ttl = Self::parse(text).ok_or_else(ApiError::invalid_ttl)?;
        if config.allow_msg_ttl { Ok(Some(ttl)) } else { Err(ApiError::no_ttl()) }
    }

    /// Returns the time to live of a replicated message. A stream that allows no time to live ignores the header.
    pub(in crate::keeper) fn of_replicated(directives: &Directives<'_>, config: &StreamConfig) -> Option<Self> {
        if !config.allow_msg_ttl {
            return None;
        }
        Self::parse(directives.text(Header::Ttl)?)
    }

    /// Returns the effective time to live, and rewrites the header if it differs from the requested one.
    ///
    /// In a subject with history, a message lives at least as long as a marker. Otherwise an older marker could outlive
    /// the message, and its expiry would produce no marker.
    pub(in crate::keeper) fn raise_to_marker_ttl(self, config: &StreamConfig, headers: &mut Bytes) -> Self {
        /// Upper limit for the size of the rewritten header line.
        const LINE_BYTES: usize = 32;
        let marker_seconds = marker_seconds(config);
        let keeps_history = config.max_msgs_per_subject != 1;
        let is_shorter = matches!(self, Self::Seconds(seconds) if seconds < marker_seconds);
        if !(keeps_history && is_shorter) {
            return self;
        }
        // If a longer line did not fit, `rewrite_headers` would drop the publisher's headers.
        if headers.len() + LINE_BYTES <= HEADERS_BYTES_MAX {
            *headers = rewrite_headers(headers, &[(Header::Ttl.name(), &marker_seconds.to_string())], &[]);
        }
        Self::Seconds(marker_seconds)
    }

    /// Returns the expiry time of a message that is stored at the time `ns`.
    fn expiry_ns(self, ns: u64) -> u64 {
        match self {
            Self::Seconds(seconds) => ns.saturating_add(seconds.saturating_mul(SECOND_NS)).min(NEVER_NS - 1),
            Self::Never => NEVER_NS,
        }
    }
}

impl Keeper {
    /// Stores a message like [`Self::append`], and schedules its expiry if it has a time to live.
    ///
    /// `template` supplies the fields of the index entry that the message lacks, such as [`Entry::is_rollup`].
    pub(in crate::keeper) fn append_expiring(
        &mut self,
        admission: &Admission,
        template: Entry,
        ttl: Option<Ttl>,
    ) -> Result<u64, StepError> {
        let Some(ttl) = ttl else { return self.append(admission, template) };
        let expiry_ns = ttl.expiry_ns(admission.message().ns);
        let seq = self.append(admission, Entry { due_ns: expiry_ns, ..template })?;
        self.mark_expiring(admission.stream().key(Kind::Schedule, expiry_ns, seq));
        Ok(seq)
    }

    fn mark_expiring(&mut self, key: Key) {
        self.cache.put(key, Some(EXPIRES.to_vec()));
    }

    /// Returns true if a message waits for its schedule, and false if it has none or has a time to live.
    pub(in crate::keeper) fn is_schedule(&self, stream: StreamId, entry: &Entry) -> Result<bool, StepError> {
        let config = &self.catalog.stream(stream)?.row.config;
        if entry.due_ns == 0 || !config.allow_msg_schedules {
            return Ok(false);
        }
        // Neither setting can be turned off, so only a stream with both needs the row to tell them apart.
        if !config.allow_msg_ttl {
            return Ok(true);
        }
        let key = stream.key(Kind::Schedule, entry.due_ns, entry.seq);
        match self.cache.value(key, key.next()) {
            Ok(value) => Ok(value.is_none_or(|value| value != EXPIRES)),
            // If the row is damaged, assume a schedule, so that the message is not deleted.
            Err(StepError::Refused(_)) => Ok(true),
            Err(missing) => Err(missing),
        }
    }

    /// Returns the time at which the next message of a stream reaches the maximum age.
    pub(in crate::keeper) fn next_expiry_ns(&self, stream_id: StreamId) -> Result<Option<u64>, StepError> {
        let stream = self.catalog.stream(stream_id)?;
        let max_age = stream.row.config.max_age;
        if max_age == 0 || stream.limited_messages() == 0 || stream.row.is_closed() {
            return Ok(None);
        }
        let oldest_ns = if stream.spared.aging_from() <= stream.state.first {
            Some(stream.state.first_ns)
        } else {
            self.oldest_aging(stream_id)?.map(|entry| entry.ns)
        };
        let Some(oldest_ns) = oldest_ns else { return Ok(None) };
        let born_ns = stream.age_start_ns(&self.clock, oldest_ns);
        Ok(Some(born_ns.saturating_add(max_age).saturating_add(stream.lead_ns(&self.clock))))
    }

    /// Returns the oldest message that expiry by `max_age` has not skipped.
    fn oldest_aging(&self, stream: StreamId) -> Result<Option<&Entry>, StepError> {
        let from = self.catalog.stream(stream)?.spared.aging_from();
        Ok(self.entries(stream, from)?.first())
    }

    /// Deletes the message that has reached the maximum age. A schedule, or a message that never expires, stays in the
    /// stream, and expiry by `max_age` continues after it.
    pub(in crate::keeper) fn expire_oldest(&mut self, stream: StreamId) -> Result<(), StepError> {
        let entry = self.oldest_aging(stream)?.ok_or_else(ApiError::damaged)?.clone();
        let is_schedule = self.is_schedule(stream, &entry)?;
        if !is_schedule && entry.due_ns != NEVER_NS {
            return self.expire(stream, &entry);
        }
        // `trim` does not delete a schedule. It skips it, and exempts it from the stream's other limits as well.
        if is_schedule && self.oldest_limited(stream)?.seq == entry.seq {
            return self.trim(stream);
        }
        self.catalog.stream_mut(stream)?.spared.ageless_end = entry.seq + 1;
        Ok(())
    }

    /// Deletes an expired message, and stores its marker. The stream must be within its limits, see [`Self::settle`].
    pub(in crate::keeper) fn expire(&mut self, stream: StreamId, entry: &Entry) -> Result<(), StepError> {
        let seconds = marker_seconds(&self.catalog.stream(stream)?.row.config);
        self.copies().note_expired(stream, entry)?;
        if seconds == 0 || !self.needs_marker(stream, entry)? {
            return self.remove_by(stream, entry.seq, DeletedBy::Retention).map(drop);
        }

        let ttl = duration_text(seconds);
        let headers = [(MARKER_REASON, "MaxAge"), (Header::Ttl.name(), &ttl), (Header::Rollup.name(), "sub")];
        let marker = self.admit_marker(stream, entry, rewrite_headers(&[], &headers, &[]));
        // The marker takes the place of its message, but can be larger.
        let credit_bytes = DEAD_LETTER_RESERVE_BYTES + entry.bytes;
        let allowance = Allowance { replaces_message: true, is_rollup: true, ..Allowance::credit(credit_bytes) };
        let has_capacity = match self.check_capacity(stream, marker.message(), allowance) {
            Ok(()) => true,
            Err(StepError::Refused(_)) => false,
            Err(missing) => return Err(missing),
        };

        // Load the marker's index block now, because the step must not stop for a missing row after the removal.
        self.cache.block(stream, self.state(stream)?.last)?;
        self.remove_by(stream, entry.seq, DeletedBy::Retention)?;
        if has_capacity {
            self.append_expiring(&marker, Entry::default(), Some(Ttl::Seconds(seconds)))?;
        } else {
            self.lost.refused += 1;
        }
        Ok(())
    }

    /// Returns true if the message is the only one of its subject, and is not itself a marker or a purge.
    fn needs_marker(&mut self, stream: StreamId, entry: &Entry) -> Result<bool, StepError> {
        if self.subject_in_sequence(stream, entry)?.messages != 1 {
            return Ok(false);
        }
        let headers = match self.message(stream, entry.seq, READ_AHEAD) {
            // If the message is damaged, assume that it is no marker, so that watchers are still notified.
            Err(StepError::Refused(_)) => return Ok(true),
            result => result?.headers().clone(),
        };
        Ok(raw_value(&headers, MARKER_REASON).is_none() && raw_value(&headers, "KV-Operation") != Some(b"PURGE"))
    }

    /// Restarts a time to live after the clock has jumped back, if the message would otherwise live longer than that.
    pub(in crate::keeper) fn restart_ttl(
        &mut self,
        key: Key,
        entry: Entry,
        directives: &Directives<'_>,
    ) -> Result<(), StepError> {
        let stream = StreamId::of(key);
        let Some(ttl) = directives.text(Header::Ttl).and_then(Ttl::parse) else { return Ok(()) };
        let expiry_ns = ttl.expiry_ns(self.clock.ns);
        if expiry_ns < entry.due_ns {
            self.cache.put(key, None);
            self.index(stream, Entry { due_ns: expiry_ns, ..entry })?;
            self.mark_expiring(Key { a: expiry_ns, ..key });
        }
        Ok(())
    }
}

/// Returns the time to live of a stream's markers, or 0 if it has none.
const fn marker_seconds(config: &StreamConfig) -> u64 {
    config.subject_delete_marker_ttl.unsigned_abs() / SECOND_NS
}

/// Formats a duration as Go does.
fn duration_text(seconds: u64) -> String {
    match (seconds / 3600, seconds / 60 % 60, seconds % 60) {
        (0, 0, seconds) => format!("{seconds}s"),
        (0, minutes, seconds) => format!("{minutes}m{seconds}s"),
        (hours, minutes, seconds) => format!("{hours}h{minutes}m{seconds}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_to_live_has_whole_seconds_and_at_least_one() {
        for (text, seconds) in [("1", 1), ("90", 90), ("1.9s", 1), ("1500ms", 1), ("1m30s", 90), ("2h", 7200)] {
            assert_eq!(Ttl::parse(text), Some(Ttl::Seconds(seconds)), "{text}");
        }
        assert_eq!(Ttl::parse("Never"), Some(Ttl::Never));
        for text in ["0", "-1", "-1s", "999ms", "1.5", "1d", "soon"] {
            assert_eq!(Ttl::parse(text), None, "{text}");
        }
        assert_eq!([5, 60, 3601].map(duration_text), ["5s", "1m0s", "1h0m1s"]);
    }
}
