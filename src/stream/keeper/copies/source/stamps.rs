//! Writes the headers that a source adds to a message: its identity, its place at the origin, and its path.

use std::ops::ControlFlow;

use bytes::Bytes;
use glocal_core::jetstream::ApiError;
use glocal_core::origin::Stamp;

use super::{Outcome, Plan, Source};
use crate::config::Transform;
use crate::keeper::copies::host::CopiesView;
use crate::keeper::copies::path::{Path, PathVerdict};
use crate::keeper::{Sites, SourceId};
use crate::protocol::Message;

impl CopiesView<'_> {
    /// Returns the name of a source's origin as the headers of NATS have it.
    pub(super) fn name_in_headers(&self, id: SourceId, plan: &Plan) -> Result<String, ApiError> {
        Ok(match &plan.origin.external {
            Some(_) => format!("{}:{}", plan.origin.name, self.sources.source(id)?.store(self.sites)),
            None => plan.origin.name.clone(),
        })
    }

    /// Returns the new headers of a message from the origin `name`. Breaks if the message is skipped for its path.
    pub(super) fn stamp(
        &self,
        id: SourceId,
        name: &str,
        transform: Option<&Transform>,
        message: &Message,
    ) -> Result<ControlFlow<Outcome, Bytes>, ApiError> {
        let source = self.sources.source(id)?;
        let path = Path::of(&message.headers).through(&source.upstream, source.origin_name(self.sites));
        match path.passage(&self.full_name(id.stream)?) {
            PathVerdict::Open => {}
            PathVerdict::Loop => return Ok(ControlFlow::Break(Outcome::Looped)),
            PathVerdict::TooLong => return Ok(ControlFlow::Break(Outcome::Missed)),
        }
        let filter = transform.map_or(">", |transform| transform.from.as_str());
        let destination =
            transform.filter(|transform| transform.renames()).map_or(">", |transform| transform.to.as_str());
        let place = format!("{name} {} {filter} {destination} {}", message.seq, message.subject);
        let origin = Stamp::of(&message.headers).or_else(|| first_stamp(message, &path, source, self.sites));
        Ok(ControlFlow::Continue(path.stamp(&message.headers, &place, origin.ok_or_else(ApiError::bad_request)?)))
    }
}

/// Returns the stamp for the first copy of a message. `path` ends with the source's origin.
fn first_stamp<'a>(message: &'a Message, path: &'a Path, source: &Source, sites: &Sites) -> Option<Stamp<'a>> {
    // Mirrors keep the sequences and times of the stream at their beginning.
    let (stream, _) = path.beginning(source.upstream.len() + 1, sites)?;
    // A source of release 0.8.0 has kept neither, but its path still names the first site.
    let (_, store) = path.beginning(usize::MAX, sites)?;
    Some(Stamp { ns: message.ns, seq: message.seq, stream, store, subject: &message.subject })
}
