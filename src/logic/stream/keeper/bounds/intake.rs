//! Reports whether a stream refuses publishes for lack of capacity.
//!
//! A source or mirror of a full stream has the state `current`, because refused messages never become part of its
//! backlog. Only the origin can therefore report that messages are being lost.

use glocal_core::jetstream::ErrorKind;

use crate::keeper::publishing::room::{Allowance, Shape};
use crate::keeper::{Keeper, StepError, StreamId};
use crate::rows::Stored;

impl Keeper {
    /// Records a publish that was refused for lack of capacity.
    #[cold]
    pub(in crate::keeper) fn remember_refused_publish(&mut self, id: StreamId, message: &Stored) {
        if let Some(stream) = self.catalog.streams.get_mut(&id) {
            stream.last_refused = Some(Box::new((Shape::of(message), stream.state.last)));
        }
    }

    /// Returns the reason for which a stream would now refuse its last publish again. If the last publish was stored,
    /// checks the smallest possible message instead.
    pub(in crate::keeper) fn refusal_for_capacity(&self, id: StreamId) -> Option<String> {
        let stream = self.catalog.stream(id).ok()?;
        if stream.subjects().is_empty() {
            return None;
        }
        let smallest = Shape { subject: "".into(), bytes: 1, content_bytes: 0 };
        let shape = match stream.last_refused.as_deref() {
            Some((shape, last)) if *last == stream.state.last => shape,
            _ => &smallest,
        };
        match self.check_limits(id, shape, Allowance::default()) {
            // The refusal of an oversized message does not mean that the stream is full.
            Err(StepError::Refused(error)) if !error.is(ErrorKind::MessageTooLarge) => Some(error.description),
            _ => None,
        }
    }
}
