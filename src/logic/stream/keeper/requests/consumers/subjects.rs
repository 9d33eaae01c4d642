//! Checks the subjects that a consumer reads and writes, and explains a refusal.

use glocal_core::access::bundle::Extent;
use glocal_core::home::explain_miss;
use glocal_core::jetstream::ApiError;
use glocal_core::name::RawFilter;

use crate::config::{ConsumerConfig, parse_literal_subject};
use crate::keeper::reach::check_filters_in;
use crate::keeper::state::catalog::Stream;
use crate::keeper::{Keeper, Operation, Permissions, StreamId};

impl Keeper {
    /// Checks the subjects that a consumer reads and writes, against its stream and the sender's permissions.
    pub(in crate::keeper) fn check_reach(
        &mut self,
        stream: StreamId,
        config: &ConsumerConfig,
        filters: &[RawFilter],
        operation: &Operation,
    ) -> Result<(), ApiError> {
        self.copies_view().check_bucket_name(stream, filters)?;
        let stream = self.catalog.stream(stream)?;
        self.cache.visit(filters.len() * (filters.len() + stream.filters.len()));
        check_reach(stream, config, filters, &[], operation)
    }
}

/// Checks the subjects that a consumer reads and writes. The filters in `kept` are accepted even if they match no
/// subject of the stream.
pub(in crate::keeper::requests) fn check_reach(
    stream: &Stream,
    config: &ConsumerConfig,
    filters: &[RawFilter],
    kept: &[RawFilter],
    operation: &Operation,
) -> Result<(), ApiError> {
    let is_inside = |filter| kept.contains(filter) || stream.filters.iter().any(|subject| subject.overlaps(filter));
    if let Some(filter) = filters.iter().find(|filter| !is_inside(*filter)) {
        let explanation = stream.filters.iter().find_map(|subject| explain_miss(filter.as_str(), subject.as_str()));
        let explanation = explanation.unwrap_or_else(|| format!("'{filter}' matches no subject of the stream"));
        return Err(explained(ApiError::filter_outside(), &explanation));
    }
    let read = if filters.is_empty() { stream.read_filters() } else { filters };
    check_filters_in(stream, &*operation.permissions, read)
        .map_err(|error| explain_refusal(error, read, &*operation.permissions))?;

    // The gate checks each dead letter again, but only this check can report an error to the agent.
    if let Some(subject) = config.dead_letter().and_then(parse_literal_subject)
        && !operation.permissions.may_write(subject)
    {
        return Err(ApiError::not_permitted());
    }
    if parse_literal_subject(&config.deliver_subject)
        .is_some_and(|subject| !operation.permissions.may_deliver_to(subject))
    {
        return Err(ApiError::not_permitted());
    }
    Ok(())
}

/// Adds an explanation to a refusal if the sender may read `<filter>.>`, but not the filter itself.
fn explain_refusal(error: ApiError, filters: &[RawFilter], permissions: &dyn Permissions) -> ApiError {
    let is_readable = |filter: &RawFilter| permissions.readable(filter) == Extent::All;
    let explanation = filters.iter().find(|filter| !is_readable(filter)).and_then(|filter| {
        let below = RawFilter::parse(format!("{filter}.>").as_bytes()).ok().filter(is_readable)?;
        explain_miss(below.as_str(), filter.as_str())
    });
    match explanation {
        Some(text) => explained(error, &format!("the allowed filter {text}, which the consumer reads, too")),
        None => error,
    }
}

fn explained(error: ApiError, explanation: &str) -> ApiError {
    ApiError { description: format!("{}: {explanation}", error.description), ..error }
}
