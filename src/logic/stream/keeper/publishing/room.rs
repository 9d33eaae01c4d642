//! Checks that a new message fits the limits of its stream, the tenant's quota and the disk. At a site, it also divides
//! the quota between the mirrors and the site's own streams.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::RawName;

use crate::config::{Discard, limit};
use crate::keeper::copies::path::without_stamps;
use crate::keeper::gate::may_request;
use crate::keeper::state::audit::Findings;
use crate::keeper::state::catalog::{Catalog, Stream};
use crate::keeper::{Keeper, Permissions, StepError, StreamId};
use crate::rows::Stored;

/// Exceptions from the limits for one message.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::keeper) struct Allowance {
    /// Size by which the tenant may exceed its quota.
    pub(in crate::keeper) credit_bytes: u64,
    /// True if the message replaces its schedule or an expired message, so that it fits into a full stream.
    pub(in crate::keeper) replaces_message: bool,
    /// True if the message deletes the others of its subject, so that it fits into a full subject.
    pub(in crate::keeper) is_rollup: bool,
    /// Earlier messages of the same atomic batch. They are not stored yet, but already count towards the limits.
    pub(in crate::keeper) ahead: BatchPrefix,
}

/// Totals of the earlier messages of an atomic batch, see [`Allowance::ahead`].
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::keeper) struct BatchPrefix {
    pub(in crate::keeper) messages: u64,
    pub(in crate::keeper) bytes: u64,
    /// Number of these messages that have the same subject as the new message.
    pub(in crate::keeper) of_subject: u64,
}

impl Allowance {
    pub(in crate::keeper) fn credit(credit_bytes: u64) -> Self {
        Self { credit_bytes, ..Self::default() }
    }
}

/// Subject and sizes of a message, which are all that the capacity checks need.
#[derive(Clone, Debug)]
pub(in crate::keeper) struct Shape {
    pub(in crate::keeper) subject: Arc<str>,
    /// Size that counts towards the stream's limit and the quota, see [`Stored::size`].
    pub(in crate::keeper) bytes: u64,
    /// Size of the headers and the payload, which counts towards the maximum message size.
    pub(in crate::keeper) content_bytes: u64,
}

impl Shape {
    pub(in crate::keeper) fn of(message: &Stored) -> Self {
        let content_bytes = (message.headers.len() + message.payload.len()) as u64;
        Self { subject: Arc::clone(&message.subject), bytes: message.size(), content_bytes }
    }

    /// Returns the shape of a replicated message that had the headers `original` at its origin. The headers that
    /// sources add do not count towards the maximum message size. Otherwise, replication would stall at a message that
    /// the origin has accepted.
    pub(in crate::keeper) fn of_copied(message: &Stored, original: &Bytes) -> Self {
        let content_bytes = (without_stamps(original).len() + message.payload.len()) as u64;
        Self { content_bytes, ..Self::of(message) }
    }
}

/// Division of a site's quota between its mirrors and its own streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::keeper) struct Shares {
    quota_bytes: u64,
    /// Capacity that is reserved for the site's own streams.
    kept_bytes: u64,
    /// Size of the messages of all mirrors.
    mirrored_bytes: u64,
}

impl Shares {
    /// Computes the division by the rules that [`Keeper::check_mirrors_share`] describes.
    fn of(catalog: &Catalog, quota_bytes: u64) -> Self {
        let quarter = quota_bytes / 4;
        let half = 2 * quarter;
        let mut mirrored_bytes = 0;
        // Sums of `max_bytes`, of the streams that have stored a message and of those that never have.
        let mut used_limits_bytes = 0_u64;
        let mut unused_limits_bytes = 0_u64;
        let mut kept_bytes_min = 0;
        for stream in catalog.streams.values().filter(|stream| stream.row.is_visible()) {
            match (&stream.row.config.mirror, limit(stream.row.config.max_bytes)) {
                (Some(_), _) => mirrored_bytes += stream.state.bytes,
                (None, Some(max_bytes)) if stream.state.last_ns != 0 => {
                    used_limits_bytes = used_limits_bytes.saturating_add(max_bytes);
                }
                (None, Some(max_bytes)) if max_bytes <= half => {
                    unused_limits_bytes = unused_limits_bytes.saturating_add(max_bytes);
                }
                (None, _) => kept_bytes_min = quarter,
            }
        }
        let wanted_bytes = used_limits_bytes.saturating_add(unused_limits_bytes.min(half));
        let kept_bytes = wanted_bytes.clamp(kept_bytes_min, 3 * quarter);
        Self { quota_bytes, kept_bytes, mirrored_bytes }
    }
}

impl Catalog {
    /// Updates the division of a site's quota. It must be called before the size of a stream changes to `bytes`.
    pub(in crate::keeper) fn resize(&mut self, id: StreamId, bytes: u64) {
        let (Some(shares), Some(stream)) = (&mut self.shares, self.streams.get(&id)) else { return };
        if stream.row.config.mirror.is_some() {
            shares.mirrored_bytes = (shares.mirrored_bytes + bytes).saturating_sub(stream.state.bytes);
        } else if stream.state.last_ns == 0 {
            // The first message of a stream changes its reserve, so the division is computed again when it is needed.
            self.shares = None;
        }
    }

    pub(in crate::keeper) fn audit_shares(&self, findings: &mut Findings) {
        let recounted = self.shares.map(|shares| Shares::of(self, shares.quota_bytes));
        findings.compare("division of the site's quota", self.shares, recounted);
    }
}

fn exceeds(value: u64, max: i64) -> bool {
    limit(max).is_some_and(|max| value > max)
}

impl Keeper {
    /// Checks all limits that refuse a new message.
    pub(in crate::keeper) fn check_capacity(
        &mut self,
        stream: StreamId,
        message: &Stored,
        allowance: Allowance,
    ) -> Result<(), StepError> {
        self.check_writer(stream, message)?;
        self.check_shape(stream, &Shape::of(message), allowance)
    }

    /// Checks all limits for a message that becomes a dead letter, or returns from one. See [`Shape::of_copied`].
    pub(in crate::keeper) fn check_capacity_of_moved(
        &mut self,
        stream: StreamId,
        message: &Stored,
        allowance: Allowance,
    ) -> Result<(), StepError> {
        self.check_writer(stream, message)?;
        self.check_shape(stream, &Shape::of_copied(message, &message.headers), allowance)
    }

    /// Checks the limits of the stream, of the tenant and of the disk. Notes a refusal for the operator.
    pub(in crate::keeper) fn check_shape(
        &mut self,
        stream_id: StreamId,
        message: &Shape,
        allowance: Allowance,
    ) -> Result<(), StepError> {
        let result = self.check_limits(stream_id, message, allowance);
        if let Err(StepError::Refused(error)) = &result {
            self.note_no_capacity(stream_id, allowance.ahead.bytes + message.bytes, error);
        }
        result
    }

    /// Checks the same limits as [`Self::check_shape`], without recording a refusal.
    #[inline]
    pub(in crate::keeper) fn check_limits(
        &self,
        stream_id: StreamId,
        message: &Shape,
        allowance: Allowance,
    ) -> Result<(), StepError> {
        let stream = self.catalog.stream(stream_id)?;
        let config = &stream.row.config;
        let content = message.content_bytes;
        if config.sealed {
            return Err(ApiError::sealed().into());
        }
        if exceeds(content, config.max_msg_size) || content > self.quota.payload_bytes.into() {
            return Err(ApiError::message_too_large().into());
        }
        if config.discard == Discard::New {
            self.check_not_full(stream_id, message, allowance)?;
        }
        // No deletion can free enough space for a message that is larger than the stream's limit.
        if exceeds(message.bytes, config.max_bytes) {
            return Err(ApiError::bytes_full().into());
        }

        let used_bytes = self.used_bytes() + allowance.ahead.bytes;
        let quota_bytes = self.quota.bytes.saturating_add(allowance.credit_bytes);
        if used_bytes + message.bytes > quota_bytes {
            // Quarantines grow with the number of sites, so no reservation covers them. They must not stop a stream
            // whose `max_bytes` fits the quota.
            let excused_bytes = if config.reserved_bytes() > 0 { self.catalog.quarantined_bytes() } else { 0 };
            let used_bytes = used_bytes.saturating_sub(excused_bytes);
            // A stream at its own limit deletes old messages next, so it may exceed the quota by this message.
            if used_bytes + message.bytes > quota_bytes
                && (used_bytes > quota_bytes || !self.displaces(stream_id, message)?)
            {
                return Err(ApiError::resource_limits().into());
            }
        }
        if self.is_full { Err(ApiError::no_storage().into()) } else { Ok(()) }
    }

    /// Returns the error of the limit that refuses a replicated message, if there is one.
    pub(in crate::keeper) fn capacity_error(
        &mut self,
        stream: StreamId,
        shape: &Shape,
        allowance: Allowance,
    ) -> Result<Option<ApiError>, StepError> {
        match self.check_shape(stream, shape, allowance).and_then(|()| self.check_mirrors_share(stream, shape)) {
            Ok(()) => Ok(None),
            Err(StepError::Refused(error)) if !error.is(ErrorKind::Damaged) => Ok(Some(error)),
            Err(error) => Err(error),
        }
    }

    /// Stops the mirrors of a site from using the capacity that is reserved for the site's own streams. A mirror can
    /// fetch a message from its origin later, but a refused publish, such as a sensor's reading, is lost.
    ///
    /// The reserve is the sum of the streams' `max_bytes`, and at least a quarter of the quota if a stream has no
    /// limit. Mirrors always get at least a quarter. Streams that have never stored a message reserve at most half of
    /// the quota together. An unused stream with a limit above half counts as unlimited.
    fn check_mirrors_share(&mut self, stream_id: StreamId, message: &Shape) -> Result<(), StepError> {
        let is_mirror = self.catalog.stream(stream_id)?.row.config.mirror.is_some();
        if !is_mirror || self.site().is_none() || self.catalog.tenant.bytes + message.bytes <= self.quota.bytes / 4 {
            return Ok(());
        }
        let known = self.catalog.shares.filter(|shares| shares.quota_bytes == self.quota.bytes);
        let shares = known.unwrap_or_else(|| {
            self.cache.visit(self.catalog.streams.len());
            Shares::of(&self.catalog, self.quota.bytes)
        });
        self.catalog.shares = Some(shares);
        let kept = shares.kept_bytes;
        let mirrored = shares.mirrored_bytes + message.bytes;
        if kept == 0 || mirrored <= self.quota.bytes - kept || self.displaces(stream_id, message)? {
            return Ok(());
        }
        let error = ApiError::resource_limits();
        let description = format!(
            "{}: {kept} of the site's {} bytes are for its own streams; raise its quota, or lower their max_bytes",
            error.description, self.quota.bytes
        );
        Err(ApiError { description, ..error }.into())
    }

    /// Checks the limits of a stream with `discard: new`. A full subject still evicts its oldest message.
    fn check_not_full(&self, stream_id: StreamId, message: &Shape, allowance: Allowance) -> Result<(), StepError> {
        let stream = self.catalog.stream(stream_id)?;
        let config = &stream.row.config;
        let ahead = allowance.ahead;
        let is_subject_full = self.is_subject_full(stream_id, &message.subject, ahead.of_subject)?;
        if is_subject_full && config.discard_new_per_subject && !allowance.is_rollup {
            return Err(ApiError::subject_full().into());
        }
        if allowance.replaces_message {
            return Ok(());
        }
        if !is_subject_full && exceeds(stream.limited_messages() + ahead.messages + 1, config.max_msgs) {
            return Err(ApiError::messages_full().into());
        }
        if exceeds(stream.limited_bytes() + ahead.bytes + message.bytes, config.max_bytes) {
            // The stream does not grow if the subject evicts a message that is at least as large.
            let is_first_replacement = is_subject_full && ahead.of_subject == 0;
            let oldest = if is_first_replacement { self.oldest_of(stream_id, &message.subject)? } else { None };
            if oldest.is_none_or(|oldest| oldest.bytes < message.bytes) {
                return Err(ApiError::bytes_full().into());
            }
        }
        Ok(())
    }

    fn is_subject_full(&self, stream_id: StreamId, subject: &str, ahead: u64) -> Result<bool, StepError> {
        let max = self.catalog.stream(stream_id)?.row.config.max_msgs_per_subject;
        Ok(max > 0 && exceeds(self.subject(stream_id, subject)?.messages + ahead + 1, max))
    }

    /// Returns true if a limit of the stream deletes an older message for this one.
    fn displaces(&self, stream_id: StreamId, message: &Shape) -> Result<bool, StepError> {
        let stream = self.catalog.stream(stream_id)?;
        Ok(stream.exceeds_limits(1, message.bytes) || self.is_subject_full(stream_id, &message.subject, 0)?)
    }

    /// Returns the error for a publish above the quota. It names the largest stream if the agent may request that
    /// stream's info. The largest stream is often a forgotten stream of dead letters.
    pub(in crate::keeper) fn quota_refusal(&mut self, permissions: &dyn Permissions, refused: StreamId) -> ApiError {
        let mut error = ApiError::resource_limits();
        let catalog = &self.catalog;
        let largest = catalog
            .streams
            .iter()
            .filter(|(_, stream)| stream.row.is_visible())
            .max_by_key(|(_, stream)| stream.state.bytes);
        self.cache.visit(catalog.streams.len());
        let is_shown =
            |stream: &Stream| stream.state.bytes > 0 && may_request(permissions, "INFO", &stream.row.config.name);
        let Some((&stream_id, largest)) = largest.filter(|(_, stream)| is_shown(stream)) else {
            return error;
        };

        /// Cost of looking up the stream for one consumer's dead letters, in visited items.
        const LOOKUP_VISITS: usize = 4;
        let has_letters = catalog.consumers_of(refused).any(|consumer| {
            self.cache.visit(LOOKUP_VISITS);
            let Some(subject) = consumer.row.config.dead_letter() else { return false };
            RawName::parse(subject.as_bytes()).is_ok_and(|subject| catalog.look_up(subject).stream == Some(stream_id))
        });
        error.description = format!(
            "{}: the {} '{}' uses {} of {} bytes",
            error.description,
            if has_letters { "stream of dead letters" } else { "largest stream" },
            largest.row.config.name,
            largest.state.bytes,
            self.quota.bytes
        );
        error
    }
}
