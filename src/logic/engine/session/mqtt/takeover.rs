//! Session takeover across brokers: a new MQTT connection closes the older sessions with its client id.
//!
//! Each session subscribes to a subject below its agent's inbox, derived from its client id. A new session sends a
//! claim to each broker with such a subscription. The older session there publishes its will, closes, and confirms. The
//! new session sends `CONNACK` after all confirmations, or after the round-trip time plus [`MQTT_TAKEOVER_MS_MAX`].
//! During a partition, both sessions can exist.

use glocal_core::deny::Deny;
use glocal_core::mesh::routes::{BrokerIndex, Hop};
use glocal_core::mqtt::session_name;
use glocal_core::name::RawName;
use glocal_core::queue::notes::Note;
use glocal_core::time::Time;
use glocal_wire::mqtt::{Code, encode};

use super::end::MqttEnd;
use super::state::{Phase, State, Takeover};
use crate::limits::{MQTT_TAKEOVER_MS_MAX, MQTT_TAKEOVER_ROUND_TRIP_MS_MAX, WORK_DECISION};
use crate::session::client::Effects;

/// First byte of a claim. The client id follows.
const CLAIM: u8 = b'c';
/// First byte of the confirmation that the older session has closed. The client id follows.
const GONE: u8 = b'g';

impl State {
    /// Returns the subject for this session's takeover messages, or `None` if its certificate names no agent.
    fn takeover_subject(&self) -> Option<String> {
        self.identity.principal.named().map(|(region, agent)| session_name(region, agent, &self.client_id))
    }

    /// Subscribes a new session to its takeover subject.
    pub(super) fn subscribe_to_takeovers(&self, effects: &mut Effects) -> Result<(), Deny> {
        let Some(name) = self.takeover_subject() else { return Ok(()) };
        self.client.subscribe_to_takeovers(&self.identity, &name, effects)
    }

    /// Requests the subscriptions of other brokers. Returns false if no other broker can have an older session.
    pub(super) fn prepare_takeover(&mut self, effects: &mut Effects) -> bool {
        let may_have_older_session =
            self.identity.principal.named().is_some() && !self.identity.shared.links().is_empty();
        if may_have_older_session {
            self.client.announce(effects);
        }
        may_have_older_session
    }

    /// Sends `CONNACK` when the older sessions have ended, and a stored session is open. Returns false until then.
    pub(super) fn greet(&mut self, now: Time, effects: &mut Effects) -> bool {
        let is_unasked =
            matches!(&self.phase, Phase::Greeting(greeting) if matches!(greeting.takeover, Takeover::Unasked));
        let asked = if is_unasked { Some(self.claim(now, effects)) } else { None };
        let Phase::Greeting(greeting) = &mut self.phase else { return true };
        if let Some(asked) = asked {
            greeting.takeover = asked;
        }
        if let Takeover::Asked { brokers, until } = &greeting.takeover
            && !brokers.is_empty()
            && now < *until
        {
            effects.wait(Some(*until));
            return false;
        }
        if !self.open_stored(now, effects) {
            return false;
        }
        let Phase::Greeting(greeting) = &mut self.phase else { return true };
        let properties = greeting.properties.bytes();
        // MQTT 3.1 reserves the byte with this flag.
        let is_present = greeting.is_present && !self.options.is_v31;
        encode::connack(&mut effects.replies, self.options.version, is_present, Code::Success, properties);
        self.will = greeting.will.take();
        self.phase = Phase::Connected;
        if self.store.attached.is_some() {
            // A claim may have been waiting for this connection to be established.
            self.handle().push_note(Note::Claimed);
        }
        true
    }

    /// Sends the claim to each broker with an older session. Returns the state that waits for their confirmations.
    fn claim(&self, now: Time, effects: &mut Effects) -> Takeover {
        effects.batch.work.add(WORK_DECISION);
        let name = self.takeover_subject().unwrap_or_default();
        let Ok(name) = RawName::parse(name.as_bytes()) else { return Takeover::Done };
        let device = self.client.device(&self.identity);
        let mut brokers = device.brokers_with_session(name);
        brokers.retain(|broker| {
            device.send_takeover(*broker, name, &self.takeover_message(CLAIM), now, &mut effects.batch)
        });

        // The deadline includes the round trip, because the will of a distant session must also arrive before the first
        // message of this session.
        let table = self.client.tenant().table();
        let hops = brokers.iter().filter_map(|broker| table.routes().hop(*broker));
        let round_trip_ms = hops.map(Hop::round_trip_ms_max).max().unwrap_or(0).min(MQTT_TAKEOVER_ROUND_TRIP_MS_MAX);
        Takeover::Asked { brokers, until: now.plus_millis(round_trip_ms + MQTT_TAKEOVER_MS_MAX) }
    }

    /// Confirms to the successor session that this session has closed.
    pub(super) fn confirm_takeover(&self, now: Time, effects: &mut Effects) {
        if let (Some(broker), Some(name)) = (self.successor, self.takeover_subject())
            && let Ok(name) = RawName::parse(name.as_bytes())
        {
            // Without this message, the successor only waits longer.
            let _ = self.client.device(&self.identity).send_takeover(
                broker,
                name,
                &self.takeover_message(GONE),
                now,
                &mut effects.batch,
            );
        }
    }

    fn takeover_message(&self, kind: u8) -> Vec<u8> {
        [&[kind][..], self.client_id.as_bytes()].concat()
    }

    /// Handles a takeover message of the same agent.
    pub(super) fn on_takeover(&mut self, broker: BrokerIndex, payload: &[u8]) {
        let Some((kind, client_id)) = payload.split_first() else { return };
        // Two client ids may have the same hash. Also, a claim returns to its sender if the older session has closed in
        // the meantime.
        if client_id != self.client_id.as_bytes() || broker == self.identity.shared.own {
            return;
        }
        match (*kind, &mut self.phase) {
            (CLAIM, _) => {
                self.successor = Some(broker);
                self.discard(MqttEnd::TakenOver);
            }
            (GONE, Phase::Greeting(greeting)) => {
                if let Takeover::Asked { brokers, .. } = &mut greeting.takeover {
                    brokers.retain(|asked| *asked != broker);
                }
            }
            _ => {}
        }
    }
}
