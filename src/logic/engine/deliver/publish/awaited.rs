//! Tracks the acknowledgement and the replies that a publisher waits for, while its message goes to other brokers in
//! several parts.
//!
//! Other brokers may respond to the first part of a message before the last part is sent. The receipts and the count of
//! possible replies therefore work like reference counts: the publish holds one reference until [`Awaited::close`]. So
//! the publisher never gets a result that covers only some parts.
//!
//! The home gets its copy in a class of its own. If the publisher waits for that copy too, the message has a receipt in
//! each class.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use glocal_core::delivery::reliable::outgoing::Receipt;
use glocal_core::name::Class;

use super::Publisher;
use super::choose::TargetBroker;
use crate::deliver::batch::Batch;
use crate::deliver::reliable;
use crate::message::Message;
use crate::message::queued::Queued;
use crate::shared::flows::{CompositeAck, Flow, Requester, Waiting};

/// Acknowledgement and replies of one publish.
#[derive(Debug, Default)]
pub(super) struct Awaited {
    /// Receipts in `ctrl` and in `bulk`.
    receipts: [Option<OpenReceipt>; 2],
    /// Sum of the receipts, if the acknowledgement waits for more than the class of the publish.
    composite: Option<Arc<CompositeAck>>,
    /// State of the request, if the message is one.
    requester: Option<Requester>,
    /// True if a session store has queued the message, so that a reply is possible at any later time.
    is_queued: bool,
}

/// Receipt to which more parts may be added.
#[derive(Debug)]
struct OpenReceipt {
    flow: Arc<Flow>,
    receipt: Receipt,
}

impl OpenReceipt {
    /// Adds the last `targets`. Returns true if all copies under this receipt are acknowledged already.
    fn close(&mut self, targets: u32) -> bool {
        // Taken, so that the drop does not release it again.
        let receipt = std::mem::take(&mut self.receipt);
        let mut outgoing = self.flow.outgoing.lock();
        outgoing.add_targets(receipt, targets);
        let Some(finished) = outgoing.release(receipt) else { return false };
        // The caller acknowledges the publish itself, so this only ends the receipt's part of a joint one.
        let _ = finished.to.finish(finished.targets);
        true
    }
}

impl Drop for OpenReceipt {
    fn drop(&mut self) {
        // The receipt is still open if its session ended before the message was complete.
        let _ = self.flow.outgoing.lock().release(self.receipt);
    }
}

impl Awaited {
    /// Adds the possible replies of `brokers`, if the message is a request. Observers do not reply.
    #[inline]
    pub(super) fn expect_answers(
        &mut self,
        publisher: &Publisher<'_>,
        message: &Message<'_>,
        brokers: &[TargetBroker<'_>],
    ) {
        // Under a grant, the sender must not learn whether the other tenant has responders.
        if message.reply.is_empty() || publisher.is_granted {
            return;
        }
        let answering = brokers.iter().filter(|broker| !broker.has_only_observers);
        let answers: usize =
            answering.map(|broker| usize::from(broker.has_plain_subscribers) + broker.target.groups.len()).sum();
        if answers > 0 {
            let requester = self.requester.get_or_insert_with(|| Requester::new(publisher.session, publisher.number));
            requester.possible_replies.fetch_add(answers, Ordering::Relaxed);
        }
    }

    /// Notes that a session store has queued the message. Its sender is then never told that there are no responders.
    pub(super) const fn expect_late_answer(&mut self) {
        self.is_queued = true;
    }

    /// Returns the state of the request, if other brokers may reply to it.
    pub(super) const fn requester(&self) -> Option<&Requester> {
        self.requester.as_ref()
    }

    /// Makes the acknowledgement wait for copies in any class. Must be called before the first receipt is opened.
    pub(super) fn span_classes(&mut self, queued: Queued) {
        self.composite.get_or_insert_with(|| Arc::new(CompositeAck::new(queued)));
    }

    /// Returns a further part of the acknowledgement, after [`Self::span_classes`].
    pub(super) fn add_part(&self, publisher: &Publisher<'_>) -> Option<Waiting> {
        let number = publisher.number?;
        let composite = Some(CompositeAck::add_part(self.composite.as_ref()?));
        Some(Waiting { session: Arc::clone(publisher.session), number, reported_targets: None, composite })
    }

    /// Returns the receipt of the message in the class of `flow`. Opens it if the client wants an acknowledgement.
    pub(super) fn receipt(&mut self, flow: &Arc<Flow>, publisher: &Publisher<'_>) -> Receipt {
        let [ctrl, bulk] = &mut self.receipts;
        let slot = if flow.class == Class::Ctrl { ctrl } else { bulk };
        if let Some(open) = slot {
            return open.receipt;
        }
        let Some(number) = publisher.number else { return Receipt::default() };

        // Under a grant, the sender must not learn how many subscribers the other tenant has.
        let reported_targets = publisher.is_granted.then_some(1);
        let composite = self.composite.as_ref().map(CompositeAck::add_part);
        let waiting = Waiting { session: Arc::clone(publisher.session), number, reported_targets, composite };
        let receipt = flow.outgoing.lock().open_receipt(waiting, 0);
        *slot = Some(OpenReceipt { flow: Arc::clone(flow), receipt });
        receipt
    }

    /// Completes the message after `sessions` sessions here got copies. Returns true if all other targets have already
    /// acknowledged it.
    pub(super) fn close(&mut self, message: &Message<'_>, sessions: usize, batch: &mut Batch) -> bool {
        // A requester begins with one possible reply, which now stands for the sessions here and the stored ones.
        if let Some(requester) = self.requester.take()
            && sessions == 0
            && !self.is_queued
            && requester.lose(1)
        {
            reliable::no_responders(&requester, message, batch);
        }

        let mut sessions = u32::try_from(sessions).unwrap_or(u32::MAX);
        let mut is_acknowledged = false;
        for open in self.receipts.iter_mut().flatten() {
            is_acknowledged = open.close(sessions);
            // The sessions count only once, in the first receipt.
            sessions = 0;
        }
        match &self.composite {
            Some(composite) => composite.finish_part(sessions).is_some(),
            None => is_acknowledged,
        }
    }
}
