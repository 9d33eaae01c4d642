//! Holds the streams and consumers as they will be after a set of changes, see [`super::changes`].
//!
//! Each check that compares a stream or consumer with others sees the catalog through a *draft*. A single request has
//! an empty draft, so both kinds of requests use the same code.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::jetstream::ApiError;
use glocal_core::name::RawFilter;

use crate::keeper::state::catalog::Stream;
use crate::keeper::{Catalog, StreamId};

/// Pending changes that overlay the catalog.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Draft {
    /// New and updated streams by name.
    pub(super) streams: BTreeMap<String, Stream>,
    /// Ids of the updated streams.
    pub(super) replaced: BTreeSet<StreamId>,
    /// Filters of new and updated consumers, by stream and name.
    pub(super) consumers: BTreeMap<String, BTreeMap<String, Vec<RawFilter>>>,
    /// Number of the new streams that have passed their checks.
    pub(super) added_streams: usize,
    /// Number of the new consumers that have passed their checks.
    pub(super) added_consumers: usize,
    /// Part of the quota that the lowered or removed `max_bytes` of all drafted streams release, in bytes.
    pub(in crate::keeper) released_bytes: u64,
    /// Part of the quota that new or raised `max_bytes` reserve, once they have passed their checks, in bytes.
    pub(in crate::keeper) reserved_bytes: u64,
    /// True if a consumer may keep a filter that no longer matches its stream's subjects. The stream may still hold
    /// undelivered messages for that filter.
    pub(super) keeps_filters: bool,
}

impl Draft {
    /// Returns a stream as it will be after the changes. The stream may be closed to clients.
    pub(in crate::keeper) fn stream<'s>(&'s self, catalog: &'s Catalog, name: &str) -> Result<&'s Stream, ApiError> {
        match self.streams.get(name) {
            Some(stream) => Ok(stream),
            None => catalog.stream(catalog.any_id(name).ok_or_else(ApiError::stream_not_found)?),
        }
    }

    /// Same as [`Self::stream`] for a stream that clients can use.
    pub(in crate::keeper) fn usable_stream<'s>(
        &'s self,
        catalog: &'s Catalog,
        name: &str,
    ) -> Result<&'s Stream, ApiError> {
        match self.streams.get(name) {
            Some(stream) => Ok(stream),
            None => catalog.stream(catalog.stream_id(name)?),
        }
    }

    /// Returns the subjects that the streams of the draft will have, except those of the stream `name`.
    pub(super) fn subjects_except<'s>(&'s self, name: &'s str) -> impl Iterator<Item = &'s RawFilter> {
        self.streams.iter().filter(move |(other, _)| *other != name).flat_map(|(_, stream)| stream.subjects())
    }

    /// Returns the filters that each consumer of a stream will have, except the one with the name `own`.
    pub(super) fn siblings<'s>(
        &'s self,
        catalog: &'s Catalog,
        stream: &str,
        own: Option<&str>,
    ) -> Vec<&'s [RawFilter]> {
        let drafted = self.consumers.get(stream);
        let existing = catalog.any_id(stream).into_iter().flat_map(|id| catalog.consumers_of(id));
        let existing = existing.map(|consumer| (&consumer.row.config.name, &*consumer.filters));
        let unchanged = existing.filter(|(name, _)| drafted.is_none_or(|drafted| !drafted.contains_key(*name)));
        let changed = drafted.into_iter().flatten().map(|(name, filters)| (name, filters.as_slice()));
        let others = unchanged.chain(changed).filter(|(name, _)| Some(name.as_str()) != own);
        others.map(|(_, filters)| filters).collect()
    }
}
