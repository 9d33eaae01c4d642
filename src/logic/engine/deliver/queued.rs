//! Hands published messages to this broker's store of persistent MQTT sessions, which queues them for sessions here and
//! at other stores.
//!
//! A session that gets a message from a store must ignore its live copy. At this broker, the delivery knows these
//! sessions. For other brokers, the live copy has a [mark](glocal_core::mqtt::message::marked). This module decides
//! once for each message which sessions those are.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::access::identity::{Credential, Principal, Role};
use glocal_core::count::Drop as DropReason;
use glocal_core::home_broker::HomeBroker;
use glocal_core::limits::HEADERS_BYTES_MAX;
use glocal_core::mqtt::message::{self, Writer};
use glocal_core::mqtt::share::{ShareId, without_store_headers};
use glocal_core::mqtt::stored::{Interest, OpenId, Publish, Request, StoreState, StoredReceivers};
use glocal_core::queue::session::{Dialect, SessionHandle};
use glocal_core::table::Match;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::mqtt::headers::Facts;
use glocal_wire::mqtt::{Qos, names};

use crate::deliver::health::responds;
use crate::message::asked::PendingRequest;
use crate::message::queued::{Queued, marked_receivers};
use crate::message::{Full, Message};
use crate::shared::Shared;
use crate::shared::caller::Caller;

/// Space for the mark in a header block, in bytes.
const MARK_BYTES: usize = 80;

/// Facts about the publish of an MQTT client that only its session knows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MqttFacts<'m> {
    pub(crate) key: &'m Arc<str>,
    pub(crate) qos: Qos,
    pub(crate) is_will: bool,
    /// Number that distinguishes the connection from others of its client.
    pub(crate) connection: u32,
    pub(crate) is_greeting: bool,
    /// Present if the session store must retain the message.
    pub(crate) writer: Option<Writer>,
    /// True if a message with QoS 0 must keep its order with the connection's will and retained messages.
    pub(crate) is_ordered: bool,
    /// True if clean sessions here get the message from the store, too.
    pub(crate) is_for_all: bool,
    /// True if the store has queued the message in an earlier attempt, and must only retain it.
    pub(crate) is_value_only: bool,
    /// Packet id by which the store recognises a duplicate.
    pub(crate) packet_id: Option<OpenId>,
    /// Present if an earlier attempt has sent the live copy: the sessions that have ignored it.
    pub(crate) earlier_receivers: Option<Queued>,
    /// See [`Publish::follows_since`].
    pub(crate) follows_since: Option<Time>,
}

/// Decision about the copy for the session store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// The store gets no copy.
    Live,
    /// The store has not read its sessions yet, or its state has just changed. The publisher must try again.
    Undecided,
    /// The store gets a copy for these sessions.
    Queue(Queued),
}

/// Message that enters at this broker, with its publisher.
#[derive(Clone, Copy)]
pub(crate) struct Ingress<'e> {
    pub(crate) shared: &'e Shared,
    pub(crate) session: &'e Arc<SessionHandle>,
    pub(crate) principal: &'e Principal,
    pub(crate) mqtt: Option<&'e MqttFacts<'e>>,
    /// Number of a publish whose acknowledgement waits for the commit.
    pub(crate) number: Option<u64>,
}

impl Plan {
    pub(crate) const fn queued(self) -> Option<Queued> {
        if let Self::Queue(queued) = self { Some(queued) } else { None }
    }
}

impl Ingress<'_> {
    /// Decides about the copy for the session store.
    #[inline]
    pub(crate) fn plan(&self, message: &Message<'_>, found: &Match) -> Plan {
        let is_ordered = message.destination.class().is_reliable() || self.mqtt.is_some_and(|mqtt| mqtt.is_ordered);
        if !is_ordered {
            return Plan::Live;
        }
        match message.tenant.session_store() {
            state if self.is_prepared_for_other(state) => Plan::Undecided,
            StoreState::Off => Plan::Live,
            _ if !has_topic(message) => Plan::Live,
            // The store has queued a will that it publishes itself, except for shared subscriptions.
            _ if marked_receivers(message) != StoredReceivers::None && found.has_jobs() => {
                Plan::Queue(Queued { has_jobs: true, ..Queued::NOBODY })
            }
            _ if marked_receivers(message) != StoredReceivers::None => Plan::Live,
            state => self.plan_at_store(state, message, found),
        }
    }

    /// Returns true if the store has been turned on or off since an MQTT session prepared this publish. The session
    /// must prepare it again, because it would wait for the wrong responses.
    fn is_prepared_for_other(&self, state: StoreState) -> bool {
        self.session.dialect() == Dialect::Mqtt && self.mqtt.is_some() == (state == StoreState::Off)
    }

    fn plan_at_store(&self, state: StoreState, message: &Message<'_>, found: &Match) -> Plan {
        let interest = found.queued;
        let here = receivers_if(interest.has(Interest::HERE), StoredReceivers::Persistent);
        let mut queued = Queued { here, has_jobs: found.has_jobs(), ..Queued::NOBODY };
        let is_awaited = self.number.is_some() && self.mqtt.is_some();
        match (state, self.mqtt) {
            // The store's own messages cannot wait for it.
            (StoreState::Opening, _) if self.principal.role() == Role::Internal => {
                queued.here = StoredReceivers::Persistent;
            }
            // Neither can a will, which nobody would publish again.
            (StoreState::Opening, Some(mqtt)) if mqtt.is_will => {
                queued = Queued {
                    here: StoredReceivers::Persistent,
                    elsewhere: receivers_if(self.is_retained_at_other_stores(mqtt, message), StoredReceivers::All),
                    ..queued
                };
            }
            (StoreState::Opening, _) => return Plan::Undecided,
            // Other stores get an MQTT client's message for all their sessions, and any other message only for their
            // persistent ones.
            (StoreState::Open, Some(mqtt)) => {
                let is_wanted_elsewhere =
                    self.is_retained_at_other_stores(mqtt, message) || interest.has(Interest::PEER);
                queued.elsewhere = receivers_if(is_wanted_elsewhere, StoredReceivers::All);
            }
            (StoreState::Open, None) => {
                queued.elsewhere =
                    receivers_if(interest.has(Interest::PERSISTENT_AT_PEER), StoredReceivers::Persistent);
            }
            // In the remaining cases, the store is degraded. Connected subscribers get a retained will now. The others
            // get it as the topic's value when the store works again.
            (_, Some(mqtt)) if mqtt.is_will && mqtt.writer.is_some() => return Plan::Queue(Queued::default()),
            // The store refuses the message, and its publisher repeats it. It keeps a will.
            (_, Some(MqttFacts { writer: Some(_), .. })) if !is_awaited => {
                message.counters().dropped(DropReason::NotRetained, 1);
                queued = Queued::default();
            }
            _ if is_awaited => {
                if self.mqtt.is_some_and(|mqtt| mqtt.writer.is_some()) {
                    queued.here = StoredReceivers::Persistent;
                }
                queued.elsewhere = receivers_if(interest.has(Interest::PERSISTENT_AT_PEER), StoredReceivers::All);
            }
            _ => {
                count_unqueued(
                    message,
                    queued.has_jobs || interest.has(Interest::HERE.with(Interest::PERSISTENT_AT_PEER)),
                );
                queued = Queued::default();
            }
        }

        self.adjust_plan(queued, message)
    }

    /// Returns true if the message is retained, and the tenant has further stores whose tables must get it.
    fn is_retained_at_other_stores(&self, mqtt: &MqttFacts<'_>, message: &Message<'_>) -> bool {
        if mqtt.writer.is_none() {
            return false;
        }
        let section = message.tenant.section();
        match section.session_store_at(&self.shared.node) {
            Some(own) => !own.is_isolated,
            None => section.all_stores().any(|store| store.site.is_some()),
        }
    }

    /// Adapts the planned receivers to the order of the connection, to an earlier attempt, and to the limit for
    /// headers.
    fn adjust_plan(&self, mut queued: Queued, message: &Message<'_>) -> Plan {
        if self.mqtt.is_some_and(|mqtt| mqtt.is_for_all) {
            queued.here = StoredReceivers::All;
        }
        if let Some(&MqttFacts { earlier_receivers: Some(earlier), writer, .. }) = self.mqtt {
            queued = receivers_of_duplicate(queued, earlier, writer.is_some());
        }
        // Without a mark, sessions at other stores would get both the live copy and the stored one.
        if message.headers.len() + MARK_BYTES > HEADERS_BYTES_MAX {
            count_unqueued(message, queued.elsewhere != StoredReceivers::None);
            queued.elsewhere = StoredReceivers::None;
        }

        let has_id = self.mqtt.is_some_and(|mqtt| mqtt.packet_id.is_some());
        if queued.is_wanted() || has_id { Plan::Queue(queued) } else { Plan::Live }
    }

    /// Gives the session store its copy. A publish of another protocol gets the response if it has a `ticket`.
    ///
    /// # Errors
    /// [`Full`]. Then the session is woken when there may be capacity.
    pub(crate) fn queue(
        &self,
        message: &Message<'_>,
        queued: Queued,
        jobs: &[ShareId],
        ticket: Option<u64>,
        now: Time,
    ) -> Result<(), Full> {
        let author =
            if self.principal.role() == Role::Internal { Vec::new() } else { Credential::encode(self.principal) };
        let mut copy = message::Message { id: queued.id, ..copy_of(message, &author) };
        let mut pending = ticket.map(PendingRequest::Ticket);
        if let Some(&MqttFacts { qos, is_will, is_greeting, writer, .. }) = self.mqtt {
            copy = message::Message { qos: qos as u8, is_will, is_greeting, writer, ..copy };
            pending = if queued.here == StoredReceivers::All {
                Some(PendingRequest::Ordered(self.number.unwrap_or(0)))
            } else {
                self.number.map(PendingRequest::Queued)
            };
        }
        let receivers = if self.mqtt.is_some_and(|mqtt| mqtt.is_value_only) { Queued::NOBODY } else { queued };
        let publish = Publish {
            message: encoded(copy),
            here: receivers.here,
            elsewhere: receivers.elsewhere,
            jobs: if receivers.has_jobs { jobs.into() } else { Box::default() },
            key: self.mqtt.map(|mqtt| Arc::clone(mqtt.key)),
            packet_id: self.mqtt.and_then(|mqtt| mqtt.packet_id),
            sent_at: now,
            follows_since: self.mqtt.and_then(|mqtt| mqtt.follows_since),
        };
        let home = &self.shared.reliable.home;
        if let Some(will) = self.mqtt.filter(|mqtt| mqtt.is_will) {
            let caller = Caller::new(Arc::clone(message.sender), Arc::clone(message.tenant));
            let request = Request::Will { publish, connection: will.connection };
            home.push_session_control(self.shared, &caller, request, pending, now);
            return Ok(());
        }
        home.push_for_sessions(message, Request::Publish(publish), pending, Some(self.session), now)
    }
}

/// Decision about a message of a reliable class from another broker.
#[derive(Clone, Copy)]
pub(crate) struct ArrivalPlan {
    /// Sessions that get the message from a store.
    pub(crate) receivers: StoredReceivers,
    /// True if a persistent session here wants the message, and no other store has queued it.
    is_wanted: bool,
    is_degraded: bool,
}

impl ArrivalPlan {
    #[inline]
    pub(crate) fn of(shared: &Shared, message: &Message<'_>, found: &Match) -> Self {
        let state = message.tenant.session_store();
        let is_wanted = (state == StoreState::Opening
            || (state != StoreState::Off && found.queued.has(Interest::HERE)))
            && !message.groups_only
            && has_topic(message)
            && marked_receivers(message) == StoredReceivers::None;
        let is_degraded = state == StoreState::Degraded;
        let receivers =
            if is_wanted && !is_degraded { StoredReceivers::Persistent } else { ignoring_receivers(shared, message) };
        Self { receivers, is_wanted, is_degraded }
    }

    /// Gives the session store its copy, if it needs one. `jobs` are the shares that the sender has chosen it for.
    ///
    /// # Errors
    /// [`Full`].
    #[inline]
    pub(crate) fn queue(self, shared: &Shared, message: &Message<'_>, jobs: &[ShareId], now: Time) -> Result<(), Full> {
        if !self.is_wanted && (jobs.is_empty() || !has_topic(message)) {
            return Ok(());
        }
        if self.is_degraded {
            count_unqueued(message, true);
            return Ok(());
        }
        queue_unawaited(shared, message, receivers_if(self.is_wanted, self.receivers), jobs, now)
    }
}

/// Gives the session store a copy that nobody waits for, for its own sessions and for these shares.
///
/// # Errors
/// [`Full`].
pub(crate) fn queue_unawaited(
    shared: &Shared,
    message: &Message<'_>,
    here: StoredReceivers,
    jobs: &[ShareId],
    now: Time,
) -> Result<(), Full> {
    let publish = Publish {
        message: encoded(copy_of(message, message.sender.credential())),
        here,
        elsewhere: StoredReceivers::None,
        jobs: jobs.into(),
        key: None,
        packet_id: None,
        sent_at: now,
        follows_since: None,
    };
    shared.reliable.home.push_for_sessions(message, Request::Publish(publish), None, None, now)
}

/// Returns the sessions that ignore a message of another broker because of its mark.
///
/// Stores exchange messages through the home. While the home is unreachable, clean sessions therefore take the live
/// copy, and skip the queued one later. Persistent sessions wait, so that they miss nothing.
#[inline]
pub(crate) fn ignoring_receivers(shared: &Shared, message: &Message<'_>) -> StoredReceivers {
    match marked_receivers(message) {
        // A will that a store publishes has no id, so a session could not recognise its queued copy.
        StoredReceivers::All if !message.sender.is_nameless() && is_home_unreachable(shared, message.tenant) => {
            StoredReceivers::Persistent
        }
        receivers => receivers,
    }
}

fn is_home_unreachable(shared: &Shared, tenant: &Tenant) -> bool {
    let section = tenant.section();
    let Some(terms) = &section.streams else { return false };
    let home = HomeBroker::find(&terms.home, &shared.brokers(), tenant.table().routes());
    home.is_none_or(|home| home.is_standby() || (home.broker != shared.own && !responds(shared, tenant, home.broker)))
}

/// Returns `receivers` if they want the message, and no receivers otherwise.
const fn receivers_if(is_wanted: bool, receivers: StoredReceivers) -> StoredReceivers {
    if is_wanted { receivers } else { StoredReceivers::None }
}

/// Returns the receivers for a duplicate whose live copy was sent before: the sessions that have ignored that copy.
///
/// A persistent session here that has subscribed since has had no copy. A retained message must reach the tables of the
/// other stores.
fn receivers_of_duplicate(planned: Queued, earlier: Queued, is_retained: bool) -> Queued {
    let here = earlier.here.max(planned.here.min(StoredReceivers::Persistent));
    let elsewhere = if is_retained { earlier.elsewhere.max(planned.elsewhere) } else { earlier.elsewhere };
    Queued { here, elsewhere, has_jobs: planned.has_jobs, ..earlier }
}

fn has_topic(message: &Message<'_>) -> bool {
    !names::is_reserved(message.destination.raw().as_str().as_bytes())
}

fn copy_of<'m>(message: &Message<'m>, author: &'m [u8]) -> message::Message<'m> {
    let Message { destination, reply, headers, payload, .. } = *message;
    let qos = if Facts::read(headers).qos == Some(Qos::Two) { 2 } else { 1 };
    message::Message { qos, author, name: destination.raw().as_str(), reply, headers, payload, ..Default::default() }
}

fn encoded(copy: message::Message<'_>) -> Bytes {
    message::Message { headers: &without_store_headers(copy.headers), ..copy }.encode().into()
}

/// Counts a message that only its live copy can bring to a persistent session.
fn count_unqueued(message: &Message<'_>, is_wanted: bool) {
    message.counters().dropped(DropReason::NotQueued, is_wanted.into());
}
