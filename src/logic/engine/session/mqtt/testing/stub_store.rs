//! Test helper: a session store that confirms every request, and queues nothing. Sessions therefore get live copies.

use std::collections::BTreeSet;
use std::sync::Arc;

use glocal_core::mqtt::stored::{Enqueued, Event, Opened, Request, StoreState};

use crate::shared::home_queues::Arrival;
use crate::testing::Node;

#[derive(Default)]
pub(crate) struct StubStore {
    /// Keys of the persistent sessions.
    sessions: BTreeSet<Arc<str>>,
    /// Arrivals for the streams, which the test takes.
    pub(crate) for_streams: Vec<Arrival>,
}

impl Node {
    /// Gives tenantA a stub as its session store.
    pub(crate) fn open_stub_store(&self) {
        self.tenant("tenantA").set_session_store(StoreState::Open);
        *self.stub_store.lock() = Some(StubStore::default());
    }

    /// Lets the stub respond to its requests.
    pub(super) fn run_stub_store(&self) {
        let Some(stub) = &mut *self.stub_store.lock() else { return };
        for arrival in self.shared.reliable.home.take(self.tenant("tenantA").key()).arrivals {
            let (request, reply) = match &arrival {
                Arrival::Request(request) if request.mqtt.is_some() => {
                    (request.mqtt.as_deref().unwrap(), &request.reply)
                }
                _ => {
                    stub.for_streams.push(arrival);
                    continue;
                }
            };
            let notify = |attachment, event| self.shared.devices.notify(attachment, event);
            match (request, reply) {
                (Request::Open(attachment, open), _) => {
                    let is_present = stub.sessions.remove(&open.key) && !open.is_clean;
                    let is_persistent = open.expiry_seconds > 0;
                    stub.sessions.extend(is_persistent.then(|| Arc::clone(&open.key)));
                    notify(
                        *attachment,
                        Event::Opened(Box::new(Opened { is_present, is_persistent, ..Opened::default() })),
                    );
                }
                (Request::Subscribe(attachment, _) | Request::Unsubscribe { attachment, .. }, _) => {
                    notify(*attachment, Event::Subscribed(Vec::new()));
                }
                (Request::Release { packet_id, attachment: Some(attachment), .. }, _) => {
                    notify(*attachment, Event::Released(*packet_id));
                }
                (Request::Publish(_) | Request::Will { .. }, Some(reply)) => {
                    self.shared.notify_publisher(reply, Enqueued::default());
                }
                _ => {}
            }
        }
    }
}
