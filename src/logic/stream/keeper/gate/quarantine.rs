//! Authorises the messages that enter or leave a quarantine.

use std::sync::Arc;

use glocal_core::jetstream::{ApiError, ErrorKind};

use super::{Admission, Locked, Payment, Stop, check_move, headers};
use crate::keeper::bounds::budget::Work;
use crate::keeper::publishing::directives::Header;
use crate::keeper::reading::search::check_subject;
use crate::keeper::{Keeper, Owner, Permissions, SourceId, StreamId};
use crate::rows::Stored;

/// Proof that the tenant's rate limit allows a source to quarantine one message. No permission is needed, because no
/// reader gets the message.
#[derive(Debug)]
pub(in crate::keeper) struct QuarantineTurn(Payment);

impl QuarantineTurn {
    pub(in crate::keeper) const fn admit(self, quarantine: StreamId, message: Stored) -> Admission {
        Admission::new(quarantine, message, self.0)
    }
}

impl Keeper {
    pub(in crate::keeper) fn await_quarantine_turn(
        &mut self,
        id: SourceId,
        message: &Stored,
    ) -> Result<QuarantineTurn, Stop> {
        self.await_turn(Work::Copy, Owner::Source(id), id.stream, message.size()).map(QuarantineTurn)
    }

    /// Admits a quarantined message to a stream. It keeps its sender and identity, and loses the headers that would
    /// take effect there or in a mirror.
    pub(in crate::keeper) fn admit_released(
        &mut self,
        stream: StreamId,
        subject: Arc<str>,
        Locked(message): Locked,
        permissions: &dyn Permissions,
    ) -> Result<Admission, Stop> {
        check_subject(permissions, &message.subject)
            .and_then(|()| check_move(permissions, &subject, &message.headers))
            .map_err(|_| ApiError::new(ErrorKind::NotPermitted, "this client may not read and write the subject"))?;
        let headers = headers::without_prefixes(&headers::of_sourced(&message.headers), &[Header::Ttl.name()]);
        let message = Stored { subject, ns: self.clock.ns, headers, payload: message.payload };
        let payment = self.await_turn(Work::Failure, Owner::LongRequests, stream, message.size())?;
        Ok(Admission::new(stream, message, payment))
    }
}
