//! Tracks the pending requests to delete stored MQTT sessions. It passes each store's response to the requester, and
//! writes the deletion to the audit log.

use std::collections::BTreeMap;

use glocal_core::mqtt::stored::{End, Ended};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::audit;

/// Requests that wait for a commit. Each belongs to a running inquiry, so the limits on inquiries limit their number.
#[derive(Debug, Default)]
pub(crate) struct PendingEndRequests(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    last_ticket: u64,
    requesters: BTreeMap<u64, oneshot::Sender<Ended>>,
}

impl PendingEndRequests {
    /// Returns the ticket for a new request, and the receiver of its response.
    pub(crate) fn begin(&self) -> (u64, oneshot::Receiver<Ended>) {
        let Waiting { last_ticket, requesters } = &mut *self.0.lock();
        requesters.retain(|_, asker| !asker.is_closed());
        *last_ticket += 1;
        let (requester, response) = oneshot::channel();
        requesters.insert(*last_ticket, requester);
        (*last_ticket, response)
    }

    /// Handles the response of a store. The deletion is logged even if the requester no longer waits.
    pub(crate) fn finish(&self, end: &End, ended: Ended) {
        if ended.sessions > 0 {
            let which = match &end.client_id {
                Some(id) => format!("the stored session '{id}'"),
                None => format!("{} stored sessions", ended.sessions),
            };
            audit::log_now(&end.by, format!("ended {which} of {} with {} messages", end.owner, ended.messages));
        }
        if let Some(asker) = self.0.lock().requesters.remove(&end.ticket) {
            _ = asker.send(ended);
        }
    }
}
