//! Fast path for a message of a reliable class that enters at this broker, and whose publisher awaits no
//! acknowledgement.
//!
//! The general path checks the send windows and stores the message in separate steps, because it may have to pause
//! between them. Here all receivers are known, so one critical section does both. If any receiver lacks capacity, the
//! general path takes the message: it alone knows how to wait, defer or refuse.

use std::sync::Arc;

use glocal_core::delivery::reliable::outgoing::{Accepted, Groups, MessageTarget, Receipt};
use glocal_core::mesh::routes::Routes;
use glocal_core::queue::session::SessionHandle;
use glocal_core::time::Time;
use smallvec::SmallVec;

use super::Retransmitter;
use crate::deliver::batch::{Batch, Prepared};
use crate::deliver::forward::relay_to;
use crate::limits::WORK_KEPT;
use crate::message::{Full, Message, Plain, TargetGroups};
use crate::shared::Shared;
use crate::shared::flows::StoredMessage;

/// Session that publishes to a name with prepared copies.
#[derive(Clone, Copy)]
pub(crate) struct PreparedPublisher<'p> {
    pub(crate) shared: &'p Shared,
    pub(crate) session: &'p Arc<SessionHandle>,
    pub(crate) prepared: &'p Prepared,
    /// Routes from which the copies were prepared.
    pub(crate) routes: &'p Routes,
}

impl PreparedPublisher<'_> {
    /// Collects all copies of a message. `plain` and `message` are two forms of it. Returns true if it has a
    /// subscriber.
    ///
    /// # Errors
    /// [`Full`]. No receiver has a copy then.
    pub(crate) fn publish(
        self,
        plain: &Plain<'_>,
        message: &Message<'_>,
        now: Time,
        batch: &mut Batch,
    ) -> Result<bool, Full> {
        if !batch.has_capacity_for(self.prepared, message, now) {
            return Err(Full);
        }
        batch.begin();
        if self.prepared.is_wanted_elsewhere() {
            let accepted = self.accept(message, now, batch)?;
            self.send(accepted, plain, message, now, batch);
        }
        let is_wanted_here = batch.send_to_sessions(self.prepared, plain, || Message { ..*message });
        Ok(is_wanted_here || self.prepared.is_wanted_elsewhere())
    }

    /// Numbers and stores a message if the windows of all target brokers have capacity for it.
    fn accept(self, message: &Message<'_>, now: Time, batch: &mut Batch) -> Result<Accepted<Arc<StoredMessage>>, Full> {
        let mut wanted: SmallVec<[MessageTarget; 4]> = SmallVec::new();
        for (broker, first_hop, _) in self.prepared.brokers() {
            let incarnation = self.shared.reliable.incarnation(broker);
            let first_hop = Some(first_hop);
            wanted.push(MessageTarget {
                broker,
                groups: Groups::new(),
                has_plain_subscribers: true,
                counts_for_receipt: true,
                incarnation,
                first_hop,
            });
        }
        let brokers = wanted.iter().map(|target| target.broker);
        let flows = self.shared.reliable.flows(message.tenant.key());
        let flow = flows.of(message.destination.class());

        // A message must not overtake its session's deferred ones. Only this session could add another one.
        if flow.deferred.lock().ahead_of(self.session, brokers.clone()).is_some() {
            return Err(Full);
        }

        // The copy is made outside the lock, which the bridge's thread needs for each acknowledgement.
        let stored = Arc::new(StoredMessage::of(message, &mut batch.scratch));
        let bytes = message.stored_bytes();
        batch.work.add(WORK_KEPT);
        let mut outgoing = flow.outgoing.lock();
        let has_memory = outgoing.may_keep(bytes) && flow.budget.fits(bytes);
        if !has_memory || !outgoing.take_turn(self.session.id(), brokers, bytes, now) {
            return Err(Full);
        }
        Ok(outgoing.accept(stored, bytes, &wanted, Receipt::default(), &flow.budget, now))
    }

    /// Collects the copies of an accepted message that may leave now. An acknowledgement or a tick sends the others.
    fn send(
        self,
        accepted: Accepted<Arc<StoredMessage>>,
        plain: &Plain<'_>,
        message: &Message<'_>,
        now: Time,
        batch: &mut Batch,
    ) {
        let Self { shared, prepared, routes, .. } = self;
        let Accepted { seq, steps, earlier } = accepted;
        if !earlier.is_empty() {
            Retransmitter { shared, tenant: message.tenant, now, batch }.send(plain.class, &earlier);
            batch.begin();
        }

        // The templates fit a message that directly follows an unacknowledged one, as most do in a burst.
        if prepared.brokers().zip(&steps).all(|((_, _, in_template), step)| *step == Some(in_template)) {
            return batch.send_to_edges(prepared, &Plain { seq, ..*plain });
        }
        let mut targets = SmallVec::new();
        for ((broker, ..), step) in prepared.brokers().zip(steps) {
            if let Some(step) = step {
                targets.push(TargetGroups { step, ..TargetGroups::plain(broker) });
            }
        }
        relay_to(shared, routes, targets, &Message { seq, ..*message }, now, batch);
    }
}
