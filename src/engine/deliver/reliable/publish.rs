//! Publishing in a reliable class: reserves room, then sends the copies.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::reliable::outgoing::{Receipt, Wanted};
use glocal_core::limits::QUEUED_FRAME_OVERHEAD_BYTES;
use glocal_core::mesh::routes::Routes;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use smallvec::SmallVec;

use super::retransmit::no_responders;
use super::way;
use crate::deliver::batch::Batch;
use crate::deliver::forward::relay_to;
use crate::message::{Full, Message, TargetGroups};
use crate::shared::Shared;
use crate::shared::flows::{Flow, Requester, StoredMessage, Waiting};
use glocal_core::queue::port::SessionHandle;

/// One target broker of a publish.
#[derive(Clone, Debug)]
pub(crate) struct Chosen<'g> {
    pub(crate) target: TargetGroups<'g>,
    /// True if the broker has plain subscribers.
    pub(crate) plain: bool,
    /// True if the broker has only observers.
    pub(crate) observes: bool,
    /// True if an earlier part of the message went to the same broker, which is already counted.
    pub(crate) is_counted: bool,
}

impl Chosen<'_> {
    /// Returns true if the target counts in the acknowledgement to the publisher.
    pub(crate) const fn counts(&self) -> bool {
        !self.observes && !self.is_counted
    }
}

/// Target brokers of one message. The type is large, so it is filled in place and not moved.
pub(crate) type Targets<'g> = SmallVec<[Chosen<'g>; 4]>;

pub(crate) struct Publisher<'p> {
    pub(crate) port: &'p Arc<SessionHandle>,
    /// Number that the client gave to the publish.
    pub(crate) number: Option<u64>,
}

/// Returns the size of a message that counts against the windows, in bytes.
pub(super) fn cost(message: &Message<'_>) -> usize {
    let parts = message.payload.len() + message.headers.len() + message.reply.len() + message.shown.map_or(0, str::len);
    parts + message.destination.raw().as_str().len() + QUEUED_FRAME_OVERHEAD_BYTES
}

/// Checks that the windows of all targets have room for the message. If not, `port` is woken when there may be room.
///
/// # Errors
/// [`Full`].
pub(crate) fn take_room(
    shared: &Shared,
    message: &Message<'_>,
    chosen: &[Chosen<'_>],
    port: &Arc<SessionHandle>,
) -> Result<(), Full> {
    let flows = shared.reliable.flows(message.tenant.key());
    let flow = flows.of(message.destination.class());
    let waited_for = chosen.iter().filter(|chosen| !chosen.observes).map(|chosen| chosen.target.broker);
    let outgoing = flow.outgoing.lock();
    if outgoing.room(waited_for, cost(message), &flow.budget) {
        return Ok(());
    }
    if port.wait() {
        // Registered under the lock of the windows, so that no wake-up is missed.
        flow.waiters.lock().push(Arc::clone(port));
    }
    Err(Full)
}

/// Acknowledgement and replies that a publisher waits for, while its message is sent in parts.
#[derive(Debug, Default)]
pub(crate) struct Awaited {
    /// Open receipt for the acknowledgement.
    receipt: Option<OpenReceipt>,
    /// State of the request, if the message is one.
    pub(super) requester: Option<Requester>,
}

/// Receipt to which more parts may be added.
#[derive(Debug)]
struct OpenReceipt {
    flow: Arc<Flow>,
    receipt: Receipt,
}

impl Drop for OpenReceipt {
    fn drop(&mut self) {
        // The receipt is still open if its session ended before the message was complete.
        let _ = self.flow.outgoing.lock().release(self.receipt);
    }
}

impl Awaited {
    /// Adds the possible answers of `chosen`. Observers do not answer.
    pub(crate) fn ask(&mut self, own: &Publisher<'_>, chosen: &[Chosen<'_>]) {
        let answering = chosen.iter().filter(|one| !one.observes);
        let ways: usize = answering.map(|one| usize::from(one.plain) + one.target.groups.len()).sum();
        if ways > 0 {
            let requester = self.requester.get_or_insert_with(|| Requester::new(own.port, own.number));
            requester.left.fetch_add(ways, Ordering::Relaxed);
        }
    }

    /// Returns the receipt of the message. Opens it if the client wants an acknowledgement. `reported_targets` replaces the number
    /// of targets in the acknowledgement.
    fn receipt(&mut self, flow: &Arc<Flow>, own: &Publisher<'_>, reported_targets: Option<u32>) -> Receipt {
        if let (None, Some(number)) = (&self.receipt, own.number) {
            let waiting = Waiting { port: Arc::clone(own.port), number, reported_targets };
            let receipt = flow.outgoing.lock().receipt(waiting, 0);
            self.receipt = Some(OpenReceipt { flow: Arc::clone(flow), receipt });
        }
        self.receipt.as_ref().map_or(Receipt::default(), |open| open.receipt)
    }

    /// Completes the message after `here` local sessions got copies. Returns true if all other targets have already
    /// acknowledged it.
    pub(crate) fn close(&mut self, message: &Message<'_>, here: usize, batch: &mut Batch) -> bool {
        if let Some(requester) = self.requester.take().filter(|requester| here == 0 && requester.lose(1)) {
            no_responders(&requester, message, batch);
        }
        let Some(OpenReceipt { flow, receipt }) = self.receipt.as_mut() else { return false };
        let receipt = std::mem::take(receipt);
        let mut outgoing = flow.outgoing.lock();
        outgoing.reaches(receipt, u32::try_from(here).unwrap_or(u32::MAX));
        outgoing.release(receipt).is_some()
    }
}

/// Stores a message for its targets and collects the copies that may be sent now. Returns true unless all targets are
/// observers.
pub(crate) fn publish(
    shared: &Shared,
    routes: &Routes,
    message: &Message<'_>,
    mut chosen: Targets<'_>,
    (awaited, own, reported_targets): (&mut Awaited, &Publisher<'_>, Option<u32>),
    now: Time,
    batch: &mut Batch,
) -> bool {
    let flows = shared.reliable.flows(message.tenant.key());
    let flow = flows.of(message.destination.class());
    let bytes = cost(message);
    let receipt = awaited.receipt(flow, own, reported_targets);
    let stored = Arc::new(StoredMessage {
        requester: awaited.requester.clone(),
        ..StoredMessage::of(message, &mut batch.scratch)
    });
    let wanted = wanted(shared, routes, message.tenant, &mut chosen, flow, bytes);
    let counts = chosen.iter().any(|one| !one.observes);
    let counted = chosen.iter().filter(|one| one.counts()).count();
    let mut outgoing = flow.outgoing.lock();
    outgoing.reaches(receipt, u32::try_from(counted).unwrap_or(u32::MAX));
    let (seq, steps) = outgoing.accept(stored, bytes, &wanted, receipt, &flow.budget, now);
    drop(outgoing);
    let sent =
        chosen.into_iter().zip(steps).filter_map(|(chosen, step)| Some(TargetGroups { step: step?, ..chosen.target }));
    relay_to(shared, routes, sent.collect(), &Message { seq, ..*message }, batch);
    counts
}

/// Converts the targets for the flow. An observer's copy without room is dropped and counted.
fn wanted(
    shared: &Shared,
    routes: &Routes,
    tenant: &Tenant,
    chosen: &mut Targets<'_>,
    flow: &Flow,
    bytes: usize,
) -> SmallVec<[Wanted; 4]> {
    chosen.retain(|one| {
        let fits = !one.observes || flow.outgoing.lock().room([one.target.broker], bytes, &flow.budget);
        if !fits {
            tenant.counters().class(flow.class).dropped(DropReason::Congested, 1);
        }
        fits
    });
    let wanted = |one: &Chosen<'_>| Wanted {
        broker: one.target.broker,
        groups: one.target.groups.iter().map(|group| (*group).clone()).collect(),
        plain: one.plain,
        counts: !one.observes,
        incarnation: shared.reliable.incarnation(one.target.broker),
        way: way(shared, routes, tenant.key(), one.target.broker),
    };
    chosen.iter().map(wanted).collect()
}
