//! Checks the permissions of the client on whose behalf a source or mirror replicates a stream. Rules are the same in
//! all stores, so the sending end can check the permissions for both ends.

use std::sync::Arc;

use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::RawFilter;

use super::unreadable_request;
use crate::config::parse_literal_subject;
use crate::keeper::copies::host::{Copies, Parts};
use crate::keeper::reach::check_filters_in;
use crate::keeper::{Permissions, StreamId};
use crate::protocol::Request;

/// Estimated memory of a filter besides its text, in bytes.
const FILTER_BYTES: usize = 48;
/// Cost of one permission check, in visited items.
const CHECK_VISITS: usize = 4;
/// Number of API subjects that the creator must be allowed to write: consumer creation and acknowledgement.
const API_CHECKS: usize = 2;

/// Agent on whose behalf a replication request is made.
pub(super) struct Creator {
    name: String,
    /// Subjects under which the copy stores the messages, if it renames them.
    renamed: Vec<RawFilter>,
    /// Permissions of the store that has sent the request.
    sender: Arc<dyn Permissions>,
}

impl Creator {
    pub(super) fn of(request: &Request, sender: &Arc<dyn Permissions>) -> Result<Self, ApiError> {
        let renamed =
            request.renamed.iter().map(|text| RawFilter::parse(text.as_bytes()).map_err(|_| unreadable_request()));
        let renamed = renamed.collect::<Result<_, _>>()?;
        Ok(Self { name: request.creator.clone(), renamed, sender: Arc::clone(sender) })
    }

    /// Returns the estimated memory in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.name.len() + self.renamed.iter().map(|filter| filter.as_str().len() + FILTER_BYTES).sum::<usize>()
    }

    /// Returns the refusal of a copy whose creator lacks a permission.
    pub(super) fn forbidden(&self, action: &str) -> ApiError {
        /// Maximum length of the creator's name in the error message, in characters.
        const NAME_CHARS_MAX: usize = 256;
        let name: String = self.name.chars().take(NAME_CHARS_MAX).collect();
        let reason = format!(
            "permission denied: '{name}' has created this copy, and may not {action}; \
             grant that right, or let another client update the stream"
        );
        ApiError::new(ErrorKind::NotPermitted, reason)
    }
}

impl Copies<'_> {
    /// Returns the current permissions of a copy's creator, if it may use the consumer `name`, read its messages and
    /// store them.
    pub(super) fn creator_permissions(
        &mut self,
        stream: StreamId,
        name: &str,
        filters: &[RawFilter],
        creator: &Creator,
    ) -> Result<Arc<dyn Permissions>, ApiError> {
        if !creator.sender.is_store() {
            return Err(ApiError::not_permitted());
        }
        let Parts { catalog, cache, sites, .. } = self.parts();
        let stream = catalog.stream(stream)?;
        let origin = &stream.row.config.name;
        let read = if filters.is_empty() { &*stream.filters } else { filters };
        let written = if creator.renamed.is_empty() { read } else { &creator.renamed };
        cache.visit(CHECK_VISITS * (API_CHECKS + read.len() + written.len()));

        let permissions = creator.sender.of_agent(&creator.name).ok_or_else(|| creator.forbidden("use this tenant"))?;
        check_filters_in(stream, &*permissions, read)
            .map_err(|_| creator.forbidden("read all subjects that it copies"))?;
        // The subject is checked in its site form, so that rules that exclude an agent from this site also apply.
        let creation = sites.to_own_form(format!("$JS.API.CONSUMER.CREATE.{origin}.{name}"));
        // The numbers are arbitrary: they only give the subject the shape of an acknowledgement.
        let acknowledgement = format!("$JS.ACK.{origin}.{name}.1.1.1.1.0");
        for (action, subject) in [("create a consumer", creation), ("acknowledge messages", acknowledgement)] {
            if !parse_literal_subject(&subject).is_some_and(|subject| permissions.may_write(subject)) {
                return Err(creator.forbidden(&format!("{action} of the stream '{origin}'")));
            }
        }
        match written.iter().find(|filter| !permissions.writes_all(filter)) {
            Some(filter) => Err(creator.forbidden(&format!("write '{filter}'"))),
            None => Ok(permissions),
        }
    }

    /// Returns the current permissions of a mirror's client, if it could purge the stream `origin` itself.
    pub(super) fn purger_permissions(&self, origin: &str, client: &Creator) -> Result<Arc<dyn Permissions>, ApiError> {
        let purge = self.sites().to_own_form(format!("$JS.API.STREAM.PURGE.{origin}"));
        if let Some(permissions) = client.sender.of_agent(&client.name)
            && let Some(subject) = parse_literal_subject(&purge)
            && permissions.may_write(subject)
        {
            return Ok(permissions);
        }
        let reason = format!("permission denied: a purge through a mirror needs the right to write '{purge}'");
        Err(ApiError::new(ErrorKind::NotPermitted, reason))
    }
}
