//! Publishes the will of an MQTT connection, after the messages of that connection and before those of the client's
//! next one.
//!
//! Messages with QoS 0 and those with QoS 1 and 2 wait in different lanes of an edge, so a small message can overtake a
//! large one. Two waits preserve the order of a will:
//!
//! 1. The will waits until the edges have sent what its connection has left in the other lane.
//! 2. The session keeps its client id until the edges have sent the will, and the brokers that acknowledge it have done
//!    so.
//!
//! Both waits are short, because an edge may be down. A relay has its own lanes, and can still reorder the messages.
//!
//! A session store never refuses a will, so the session ends without waiting for free disk space.

use glocal_core::limits::RELIABLE_TICK_MS;
use glocal_core::mqtt::stored::{Publish, Request, StoreState, StoredReceivers};
use glocal_core::name::{Class, RawName};
use glocal_core::time::Time;
use glocal_wire::mqtt::names::is_reserved;
use glocal_wire::mqtt::{Code, Qos};

use super::farewell::UnderWay;
use super::message::Will;
use super::publish::Attempt;
use super::state::State;
use crate::limits::{
    MQTT_TAKEOVER_MS_MAX, MQTT_WILL_CONFIRM_MS_MAX, MQTT_WILL_POLL_MS, MQTT_WILL_WAIT_MS_MAX, WORK_EDGE_COPY,
};
use crate::message::queued::Queued;
use crate::session::client::{Effects, Published};

impl State {
    /// Publishes the will of a connection that closed at `since`, under the current permissions and rate limits.
    /// Returns the time of the next attempt if the will must wait.
    pub(super) fn publish_will(&mut self, since: Time, now: Time, effects: &mut Effects) -> Option<Time> {
        let qos = self.will.as_ref()?.message().qos;
        effects.batch.work.begin();
        if self.would_overtake(qos, since, now, effects) {
            return Some(now.plus_millis(MQTT_WILL_POLL_MS));
        }
        let will = self.will.take()?;
        let attempt = self.attempt(&will.message(), None, now, effects);
        self.client.finish_input(effects);
        effects.more = false;
        let retries_at = match attempt {
            Attempt::Published(published) => {
                self.note_will_published(&published, now, effects);
                return None;
            }
            Attempt::Refused(refusal) => {
                // This code covers the transient causes: rate limits, memory and congestion.
                if refusal.code == Code::QuotaExceeded {
                    self.pass_will_to_store(&will, now);
                }
                return None;
            }
            Attempt::Waits(until) => until.unwrap_or(now.plus_millis(RELIABLE_TICK_MS)),
            Attempt::Later => Time::IMMEDIATELY,
        };
        self.will = Some(will);
        Some(retries_at)
    }

    /// Returns the time of the next check, while the client's next connection must wait for the published will.
    pub(super) fn await_will(&mut self, now: Time, effects: &mut Effects) -> Option<Time> {
        let UnderWay { class, published_at, awaits_brokers } = self.will_progress.under_way?;
        let until = published_at.plus_millis(MQTT_WILL_CONFIRM_MS_MAX);
        if now < until && !self.will_progress.is_shutting_down {
            // The confirmation wakes the session.
            if awaits_brokers {
                return Some(until);
            }
            if self.is_on_edges(class, published_at, effects) {
                return Some(until.min(now.plus_millis(MQTT_WILL_POLL_MS)));
            }
        }
        self.will_progress.under_way = None;
        None
    }

    /// Returns true while a will with this QoS must wait for the messages of its connection.
    fn would_overtake(&self, qos: Qos, since: Time, now: Time, effects: &mut Effects) -> bool {
        // A successor at another broker waits only for a limited time, and the will must precede its messages.
        let wait_ms = if self.successor.is_some() { MQTT_TAKEOVER_MS_MAX / 2 } else { MQTT_WILL_WAIT_MS_MAX };
        let other = if qos == Qos::Zero { Class::Ctrl } else { Class::Live };
        now < since.plus_millis(wait_ms)
            && !self.will_progress.is_shutting_down
            && self.client.has_published(other)
            && self.is_on_edges(other, since, effects)
    }

    /// Returns true if a working edge still has an unsent frame that the tenant queued in this class at or before
    /// `until`.
    fn is_on_edges(&self, class: Class, until: Time, effects: &mut Effects) -> bool {
        let tenant = self.client.tenant().key();
        let links = self.identity.shared.links();
        effects.batch.work.add_many(links.len(), WORK_EDGE_COPY);
        let working = links.iter().filter(|link| !link.is_silent());
        let mut oldest = working.filter_map(|link| link.inbox().with(|lanes| lanes.sched().lane_since(tenant, class)));
        oldest.any(|queued| queued <= until) || self.identity.shared.reliable.holds_back(tenant, class, until)
    }

    fn note_will_published(&mut self, published: &Published, now: Time, effects: &mut Effects) {
        // The store deletes its copy in the commit that queues the will.
        self.store.has_will &= published.copies.queued.is_none();
        if published.copies.queued.is_some_and(Queued::is_for_other_stores) {
            self.identity.shared.devices.recent_wills.add(&self.key, now);
        }
        // Flush, so that the next check of the edges finds the will in their lanes.
        effects.flush(&self.identity.shared, now);
        let under_way = UnderWay { class: published.class, published_at: now, awaits_brokers: published.pending };
        self.will_progress.under_way = if published.targets > 0 { Some(under_way) } else { None };
    }

    /// Passes a will that could not be published live to the session store, which retains it and queues it for the
    /// sessions of all stores.
    fn pass_will_to_store(&mut self, will: &Will, now: Time) {
        let message = will.message();
        let has_store = self.client.tenant().session_store() != StoreState::Off;
        if !has_store || is_reserved(message.name) || self.identity.check_publish(&message.outgoing(None)).is_err() {
            return;
        }
        let tenant = self.client.tenant();
        let jobs_of = |name| tenant.table().find(Class::Ctrl, name, &tenant.section()).jobs(None);
        let publish = Publish {
            jobs: RawName::parse(message.name)
                .ok()
                .filter(|_| message.qos != Qos::Zero)
                .map(jobs_of)
                .unwrap_or_default(),
            message: self.stored_will(will, now).message,
            here: StoredReceivers::All,
            elsewhere: StoredReceivers::All,
            key: Some(self.key()),
            packet_id: None,
            sent_at: now,
            follows_since: None,
        };
        self.send_to_store(Request::Will { publish, connection: self.store.connection }, now);
        self.store.has_will = false;
    }
}
