//! Authorisation of requests that search or filter a stream by subject.
//!
//! These checks use only the request, the stream's subjects and the rules, so a refusal never reveals whether a message
//! exists.

use glocal_core::access::bundle::Extent;
use glocal_core::home::subject_overlaps;
use glocal_core::jetstream::ApiError;
use glocal_core::mqtt::{RETAINED_STREAM, retained_names};
use glocal_core::name::RawFilter;

use super::state::catalog::Stream;
use super::{Keeper, Permissions, StreamId};
use crate::config::parse_literal_subject;

impl Keeper {
    /// Checks that an agent may search a stream with some filters.
    ///
    /// A search without a filter, or with `>`, names no particular subject. It is allowed if the agent may read a part
    /// of the stream. The caller must check the subject of each message that it returns.
    pub(super) fn check_search(
        &mut self,
        stream: StreamId,
        filters: &[RawFilter],
        permissions: &dyn Permissions,
    ) -> Result<(), ApiError> {
        self.copies_view().check_bucket_name(stream, filters)?;
        let is_unfiltered = filters.is_empty() || filters.iter().any(is_everything);
        if is_unfiltered {
            let subjects = &self.catalog.stream(stream)?.filters;
            self.cache.visit(subjects.len());
            if let Some(first) = subjects.first()
                && subjects.iter().all(|subject| permissions.readable(subject) == Extent::Nothing)
            {
                return Err(refusal(self.catalog.stream(stream)?, permissions, first));
            }
        }
        filters
            .iter()
            .filter(|filter| !is_everything(filter))
            .try_for_each(|one| self.check_filter(stream, one, permissions))
    }

    /// Checks that a sender may learn about all messages of a stream that a filter matches.
    pub(super) fn check_filter(
        &mut self,
        stream: StreamId,
        filter: &RawFilter,
        permissions: &dyn Permissions,
    ) -> Result<(), ApiError> {
        if self.reads_all(stream, filter, permissions)? {
            return Ok(());
        }
        Err(refusal(self.catalog.stream(stream)?, permissions, filter))
    }

    /// Returns true if a sender may read all messages of a stream that a filter matches. The filter may be wider than
    /// the stream.
    pub(super) fn reads_all(
        &mut self,
        stream: StreamId,
        filter: &RawFilter,
        permissions: &dyn Permissions,
    ) -> Result<bool, ApiError> {
        self.cache.visit(1);
        let stream = self.catalog.stream(stream)?;
        let may_read_all = |filter: &RawFilter| permissions.readable(filter) == Extent::All;
        let may_read_in_stream = |filter: &RawFilter| {
            may_read_all(filter) && retained_in(stream, filter).is_none_or(|names| may_read_all(&names))
        };
        if may_read_in_stream(filter) {
            return Ok(true);
        }
        if parse_literal_subject(filter.as_str()).is_some() {
            return Ok(false);
        }
        let subjects = &stream.filters;
        // A wider filter is allowed if the sender may read each part that it has in common with the stream's subjects.
        const CHECK_VISITS: usize = 4;
        self.cache.visit(CHECK_VISITS * subjects.len());
        let mut parts = subjects.iter().filter(|subject| subject_overlaps(subject, filter)).peekable();
        let is_readable =
            |subject: &RawFilter| subject.intersection(filter).is_some_and(|part| may_read_in_stream(&part));
        // A filter outside the stream's subjects is refused, because it can match messages of former subjects.
        Ok(parts.peek().is_some() && parts.all(is_readable))
    }
}

/// Checks that an agent may read all messages that these filters match in a stream.
pub(super) fn check_filters_in(
    stream: &Stream,
    permissions: &dyn Permissions,
    filters: &[RawFilter],
) -> Result<(), ApiError> {
    let may_read = |filter| {
        permissions.may_read(filter) && retained_in(stream, filter).is_none_or(|names| permissions.may_read(&names))
    };
    if filters.iter().all(may_read) { Ok(()) } else { Err(ApiError::not_permitted()) }
}

/// Returns the MQTT topics whose retained messages a filter matches in a stream. Rules apply to these topics without
/// their prefix, so a filter such as `*.*.a` also needs permission to read `a`.
fn retained_in(stream: &Stream, filter: &RawFilter) -> Option<RawFilter> {
    let config = &stream.row.config;
    let has_retained = config.name == RETAINED_STREAM || config.origins().any(|origin| origin.name == RETAINED_STREAM);
    if has_retained { retained_names(filter) } else { None }
}

fn is_everything(filter: &RawFilter) -> bool {
    filter.as_str() == ">"
}

/// Returns the error for a denied filter. The check is run only so that the denial is counted and logged.
fn refusal(stream: &Stream, permissions: &dyn Permissions, filter: &RawFilter) -> ApiError {
    let _ = check_filters_in(stream, permissions, std::slice::from_ref(filter));
    ApiError::not_permitted()
}
