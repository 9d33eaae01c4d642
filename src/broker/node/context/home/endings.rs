//! Passes the answers of the stores of MQTT sessions to those who have asked them to end sessions, and records these
//! changes.

use std::collections::BTreeMap;

use glocal_core::mqtt::stored::{End, Ended};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::audit;

/// Askers that wait for a commit. Each is a running inquiry, so the limits of inquiries bound their number.
#[derive(Debug, Default)]
pub(crate) struct PendingEndRequests(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    last_ticket: u64,
    askers: BTreeMap<u64, oneshot::Sender<Ended>>,
}

impl PendingEndRequests {
    /// Returns the ticket for a new request, and the receiver of its answer.
    pub(crate) fn begin(&self) -> (u64, oneshot::Receiver<Ended>) {
        let Waiting { last_ticket, askers } = &mut *self.0.lock();
        askers.retain(|_, asker| !asker.is_closed());
        *last_ticket += 1;
        let (asker, answer) = oneshot::channel();
        askers.insert(*last_ticket, asker);
        (*last_ticket, answer)
    }

    /// Takes the answer of a store. The change is logged even if its asker has given up.
    pub(crate) fn finish(&self, end: &End, ended: Ended) {
        if ended.sessions > 0 {
            let which = match &end.client_id {
                Some(id) => format!("the stored session '{id}'"),
                None => format!("{} stored sessions", ended.sessions),
            };
            audit::log_now(&end.by, format!("ended {which} of {} with {} messages", end.owner, ended.messages));
        }
        if let Some(asker) = self.0.lock().askers.remove(&end.ticket) {
            _ = asker.send(ended);
        }
    }
}
