//! Tells whether a stream refuses publishes for lack of room.
//!
//! The copy of a full stream is `current`, because a refused message never waits for it. So only the origin can say
//! that messages are lost.

use glocal_core::jetstream::ErrorKind;

use crate::keeper::publishing::room::{Allowance, Shape};
use crate::keeper::{Keeper, StepError, StreamId};
use crate::rows::Stored;

impl Keeper {
    /// Notes a publish that has found no room.
    #[cold]
    pub(in crate::keeper) fn note_without_capacity(&mut self, id: StreamId, message: &Stored) {
        if let Some(stream) = self.catalog.streams.get_mut(&id) {
            stream.last_refused = Some(Box::new((Shape::of(message), stream.state.last)));
        }
    }

    /// Returns the reason for which a stream would now refuse its last publish again. If that one was stored, it tries
    /// the smallest message.
    pub(in crate::keeper) fn refusal_for_capacity(&self, id: StreamId) -> Option<String> {
        let stream = self.catalog.stream(id).ok().filter(|stream| !stream.subjects().is_empty())?;
        let smallest = Shape { subject: "".into(), bytes: 1, content_bytes: 0 };
        let refused = stream.last_refused.as_deref().filter(|(_, last)| *last == stream.state.last);
        match self.check_limits(id, refused.map_or(&smallest, |(shape, _)| shape), Allowance::default()) {
            // A message that is too large says nothing about the others.
            Err(StepError::Refused(error)) if !error.is(ErrorKind::MessageTooLarge) => Some(error.description),
            _ => None,
        }
    }
}
