//! Writes the headers that a source adds to a message: its identity, its place at the origin, and its path.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::jetstream::ApiError;
use glocal_core::name::RawName;
use glocal_core::origin::Stamp;

use super::{Outcome, Plan, Source};
use crate::config::Transform;
use crate::keeper::copies::host::CopiesView;
use crate::keeper::copies::path::{Path, PathVerdict};
use crate::keeper::{Sites, SourceId};
use crate::protocol::{Message, Start};

impl CopiesView<'_> {
    /// Returns the name of a source's origin in the form that NATS headers use.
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
        let path = Path::of(&message.headers).with_origin(&source.upstream, source.origin_name(self.sites));
        match path.verdict(&self.full_name(id.stream)?) {
            PathVerdict::Open => {}
            PathVerdict::Loop => return Ok(ControlFlow::Break(Outcome::Looped)),
            PathVerdict::TooLong => return Ok(ControlFlow::Break(Outcome::Missed)),
        }
        let (filter, destination) = match transform {
            Some(transform) if transform.renames() => (transform.from.as_str(), transform.to.as_str()),
            Some(transform) => (transform.from.as_str(), ">"),
            None => (">", ">"),
        };
        let place = format!("{name} {} {filter} {destination} {}", message.seq, message.subject);
        let origin = Stamp::from_block(&message.headers).or_else(|| first_stamp(message, &path, source, self.sites));
        let origin = origin.ok_or_else(ApiError::bad_request)?;
        if self.arrives_directly(id, origin, transform, message)? {
            return Ok(ControlFlow::Break(Outcome::Looped));
        }
        Ok(ControlFlow::Continue(path.stamp(&message.headers, &place, origin)))
    }

    /// Returns true if another source of the stream gets the same message straight from its first stream, and stores it
    /// under the same subject. This is split horizon: only that source stores it.
    fn arrives_directly(
        &self,
        id: SourceId,
        origin: Stamp<'_>,
        transform: Option<&Transform>,
        message: &Message,
    ) -> Result<bool, ApiError> {
        let is_direct =
            |source: &Source| source.row.origin.stream == origin.stream && source.store(self.sites) == origin.store;
        // The message of a counter carries the total of its last stream, so it never duplicates another message.
        if is_direct(self.sources.source(id)?) || self.catalog.stream(id.stream)?.row.config.allow_msg_counter {
            return Ok(false);
        }
        let Some(subject) = transform.and_then(|transform| transform.apply(&message.subject)) else { return Ok(false) };
        let direct = self.sources.of(id.stream).map(|(_, source)| source).filter(|source| is_direct(source));
        let mut plans = direct.filter_map(|source| source.plan.as_deref());
        Ok(plans.any(|plan| plan.subject_for(origin).as_ref() == Some(&subject)))
    }
}

impl Plan {
    /// Returns the subject under which a message of the origin is stored, if the start and the filters select it.
    fn subject_for(&self, message: Stamp<'_>) -> Option<Arc<str>> {
        let has_started = match self.origin.start() {
            Start::First => true,
            Start::Sequence(seq) => message.seq >= seq,
            Start::Time(ns) => message.ns >= ns,
        };
        if !has_started {
            return None;
        }
        let name = RawName::parse(message.subject.as_bytes()).ok()?;
        let transform = self.transforms.iter().find(|transform| transform.from.matches(name))?;
        transform.apply(&Arc::from(message.subject))
    }
}

/// Returns the stamp for the first copy of a message. `path` ends with the source's origin.
fn first_stamp<'a>(message: &'a Message, path: &'a Path, source: &Source, sites: &Sites) -> Option<Stamp<'a>> {
    // Mirrors keep the sequences and times of the stream at the start of their chain.
    let (stream, _) = path.first_place(source.upstream.len() + 1, sites)?;
    // An old message of a source has no stamp, but its path still names the first site.
    let (_, store) = path.first_place(usize::MAX, sites)?;
    Some(Stamp { ns: message.ns, seq: message.seq, stream, store, subject: &message.subject })
}
