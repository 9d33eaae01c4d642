//! Passes a broker's notices about unreached subscribers to the requests, publishes and events that they concern.

use crate::Client;
use crate::backlog::End;
use crate::state::{Event, Inner};
use crate::sync::lock;
use crate::unreached::{Unreached, UnreachedTotals};
use glocal_wire::control;

impl Client {
    /// Returns the counts of publishes that missed an unreachable broker. The counts are complete after
    /// [`Client::flush`] and [`Client::acknowledged`].
    #[must_use]
    pub fn unreached(&self) -> UnreachedTotals {
        lock(&self.inner().state).unreached.clone()
    }

    /// Returns the outage that caused this client's last [`crate::RequestError::NoResponders`], if an outage was the
    /// cause. Each outage report is returned only once.
    #[must_use]
    pub fn take_cut_of_last_request(&self) -> Option<Unreached> {
        lock(&self.inner().state).outage_of_last_request.take()
    }
}

impl Inner {
    /// Processes a notice from the broker. A notice with a sequence number precedes the response to that publish or
    /// request. A notice with the number 0 summarises publishes without numbers.
    pub(crate) fn on_unreached(&self, notice: control::Unreached) {
        let (number, messages) = (notice.seq, notice.messages);
        let unreached = Unreached::new(notice);
        let is_summary = number == 0;
        if is_summary {
            return self.report_unreached(&unreached, messages);
        }
        let mut state = lock(&self.state);
        if let Some(request) = state.requests.get_mut(&number) {
            // The broker does not report "no responders" while any subscriber is reachable. Only the home can respond
            // to this request, so fail it if it has missed the home.
            let has_missed_home = request.is_for_home && unreached.stream && !unreached.sent;
            request.unreached = Some(unreached);
            if has_missed_home {
                state.fail_without_responders(number);
            }
        } else if let Some(pending) = state.pending.get_mut(&number)
            && !pending.is_request
        {
            // One publish can get several notices. They are combined until its acknowledgement arrives.
            pending.unreached = Some(match pending.unreached.take() {
                Some(earlier) => Box::new(earlier.merge(unreached)),
                None => Box::new(unreached),
            });
        }
    }

    /// Adds `messages` publishes to the totals of unreached publishes, and emits an event for them.
    pub(crate) fn report_unreached(&self, unreached: &Unreached, messages: u64) {
        let mut state = lock(&self.state);
        let totals = &mut state.unreached;
        totals.brokers = totals.brokers.max(unreached.brokers);
        let count = if unreached.is_failure() { &mut totals.failed } else { &mut totals.partial };
        *count = count.saturating_add(messages);
        // Keep the report of a failure in preference to that of a partial delivery.
        if unreached.is_failure() || totals.failed == 0 {
            totals.last = Some(unreached.clone());
        }
        drop(state);

        if unreached.is_failure() {
            self.counters.denied.fetch_add(messages, std::sync::atomic::Ordering::Relaxed);
            // The client does not keep the subjects of its publishes.
            self.emit(Event::Denied(unreached.denied("")));
        } else {
            self.emit(Event::Unreached(unreached.clone()));
        }
    }
}

impl crate::state::State {
    /// Fails a request that has no responders.
    pub(crate) fn fail_without_responders(&mut self, number: u64) {
        if let Some(request) = self.requests.remove(&number) {
            self.outage_of_last_request = request.unreached;
            request.queue.close(End::NoResponders);
        }
    }
}
