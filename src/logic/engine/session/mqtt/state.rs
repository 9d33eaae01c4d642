//! State of one MQTT session. It passes to the next connection when the client resumes the session.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use glocal_core::count::{Counter, Drop as DropReason};
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{Class, RawFilter};
use glocal_core::queue::sched::Drops;
use glocal_core::queue::session::SessionHandle;
use glocal_core::quota::memory::Charge;
use glocal_core::time::Time;
use glocal_wire::mqtt::PropertyWriter;

use super::answers::Answers;
use super::attachment::Stored;
use super::end::MqttEnd;
use super::farewell::WillProgress;
use super::message::Will;
use super::outbox::Outbox;
use super::overtaken::Overtaken;
use super::site_states::SiteStates;
use super::terms::ConnectOptions;
use crate::message::record::Tag;
use crate::message::sender::Sender;
use crate::session::client::{Client, Identity};
use crate::shared::Shared;
use crate::shared::devices::SessionKey;

#[derive(Debug)]
pub(super) struct State {
    pub(super) identity: Identity,
    pub(super) client: Client,
    pub(super) client_id: Box<str>,
    /// Agent and client id, in the form that a session store uses as its key.
    pub(super) key: Arc<str>,
    /// `None` when the session has ended.
    pub(super) registration: Option<Registration>,
    pub(super) options: ConnectOptions,
    pub(super) phase: Phase,
    /// Reason to close the connection at the next opportunity.
    pub(super) end: Option<MqttEnd>,
    /// True if the session ends with its connection, even if the client requested a persistent session.
    pub(super) is_discarded: bool,
    /// Broker of the session that has taken this one over, and waits for its end.
    pub(super) successor: Option<BrokerIndex>,
    pub(super) will: Option<Box<Will>>,
    pub(super) will_progress: WillProgress,
    pub(super) store: Stored,
    pub(super) overtaken: Overtaken,

    /// Name of the current publish.
    pub(super) name: Vec<u8>,
    /// Topics by their aliases.
    pub(super) aliases: BTreeMap<u32, Box<str>>,
    pub(super) answers: Answers,
    /// Present for a client of MQTT 3.1.1.
    pub(super) returning: Option<Returning>,

    /// Filters, each with the first of its subscription numbers.
    pub(super) subscriptions: BTreeMap<Box<str>, u32>,
    /// For each subscription number, its tag and the filters that the rules have allowed.
    pub(super) tags: BTreeMap<u32, (Tag, Arc<[RawFilter]>)>,
    pub(super) last_sid: u32,
    /// Number of parts to which filters may still be narrowed in this turn.
    pub(super) narrowing_capacity: usize,
    /// Present once the rules have narrowed a subscription.
    pub(super) widening: Option<Box<Widening>>,
    /// Present once the session has had a shared subscription whose jobs are not stored.
    pub(super) handover: Option<Box<Handover>>,
    /// Number of filters of the current packet that have been charged to the rate limit.
    pub(super) paid_filters: usize,
    /// `SUBACK` or `UNSUBACK` that is held back until its commands have taken effect.
    pub(super) deferred: Option<Box<Deferred>>,

    pub(super) outbox: Outbox,
    /// Present while a subscription may match the state of a site.
    pub(super) site_states: Option<Box<SiteStates>>,
    /// Time of the next check of the lanes, while the client is not draining them.
    pub(super) next_lane_check: Option<Time>,
    /// Memory of `outbox`, `answers`, `site_states` and `overtaken`.
    charge: Charge,
}

#[derive(Debug)]
pub(super) enum Phase {
    /// `CONNECT` is accepted, and `CONNACK` not sent yet.
    Greeting(Box<Greeting>),
    Connected,
    /// The session has no connection.
    Away {
        since: Time,
        /// Time of the next attempt for pending work, such as publishing the will. [`Time::IMMEDIATELY`] means that
        /// work is due now.
        retries_at: Option<Time>,
    },
}

#[derive(Debug)]
pub(super) struct Greeting {
    pub(super) is_present: bool,
    pub(super) properties: PropertyWriter,
    pub(super) will: Option<Box<Will>>,
    pub(super) takeover: Takeover,
    /// The Clean Start flag, until it has been sent to the session store.
    pub(super) opens_clean: Option<bool>,
}

/// Progress of the takeover of the client's older sessions at other brokers.
#[derive(Debug)]
pub(super) enum Takeover {
    Unasked,
    /// The takeover request has been sent, and `brokers` have not responded yet.
    Asked {
        brokers: Vec<BrokerIndex>,
        until: Time,
    },
    Done,
}

/// Client that may retransmit the publishes of an earlier session.
#[derive(Debug)]
pub(super) struct Returning {
    /// The client's agent and the client id that it sent, which may be empty.
    pub(super) key: SessionKey,
    /// True if the broker had records of unacknowledged publishes when the client connected.
    pub(super) has_records: bool,
}

/// Progress of a shared subscription's member that is passing its messages to other members.
#[derive(Debug, Default)]
pub(super) struct Handover {
    /// Position of the next message in the outbox.
    pub(super) position: usize,
    /// Anonymous sender of the messages, created on first use.
    pub(super) sender: OnceLock<Arc<Sender>>,
    /// Number of messages passed on so far, used to distribute them over the members.
    pub(super) turn: Counter,
}

/// `SUBACK` or `UNSUBACK`.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    pub(super) is_subscribe: bool,
    pub(super) id: u16,
    pub(super) codes: Vec<u8>,
    /// Text of the first refusal.
    pub(super) problem: String,
    /// New subscriptions by their first number, each with the position of its code and its filter.
    pub(super) added: BTreeMap<u32, (usize, Box<str>)>,
    /// New subscriptions that need the retained messages.
    pub(super) need_retained: BTreeSet<u32>,
    /// Filters of an `UNSUBSCRIBE`.
    pub(super) removed: Vec<Box<str>>,
    /// True once a session store has been given the change, or needs none.
    pub(super) is_registered: bool,
}

/// Guard of a session's entry in the table of client ids. Dropping it frees the id.
#[derive(Debug)]
pub(super) struct Registration {
    pub(super) shared: Arc<Shared>,
    pub(super) key: SessionKey,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.devices.leave(&self.key);
    }
}

/// Progress of the comparison of a session's narrowed subscriptions with the rules.
#[derive(Debug)]
pub(super) struct Widening {
    /// Epoch of the policy for which the last comparison began.
    pub(super) policy_epoch: u64,
    /// Topic filters that this comparison has not reached yet.
    pub(super) unchecked: Vec<Box<str>>,
}

impl State {
    pub(super) fn new(
        identity: Identity,
        client: Client,
        client_id: &str,
        registration: Registration,
        options: ConnectOptions,
    ) -> Self {
        Self {
            charge: Charge::new(Arc::clone(client.tenant().memory())),
            identity,
            client,
            client_id: client_id.into(),
            key: registration.key.text(),
            registration: Some(registration),
            options,
            phase: Phase::Connected,
            end: None,
            is_discarded: false,
            successor: None,
            will: None,
            will_progress: WillProgress::default(),
            store: Stored::default(),
            overtaken: Overtaken::default(),
            name: Vec::new(),
            aliases: BTreeMap::new(),
            answers: Answers::default(),
            returning: None,
            subscriptions: BTreeMap::new(),
            tags: BTreeMap::new(),
            last_sid: 0,
            narrowing_capacity: 0,
            widening: None,
            handover: None,
            paid_filters: 0,
            deferred: None,
            outbox: Outbox::default(),
            site_states: None,
            next_lane_check: None,
        }
    }

    pub(super) const fn handle(&self) -> &Arc<SessionHandle> {
        self.client.handle()
    }

    /// Ends the session together with its connection.
    pub(super) fn discard(&mut self, end: MqttEnd) {
        self.is_discarded = true;
        self.end.get_or_insert(end);
    }

    /// Charges the memory that the session holds beside its lanes.
    pub(super) fn charge_memory(&mut self) {
        let states_bytes = self.site_states.as_ref().map_or(0, |states| states.held_bytes());
        let messages_bytes = self.outbox.held_bytes() + self.answers.held_bytes();
        self.charge.set_held(messages_bytes + self.overtaken.held_bytes() + states_bytes);
    }

    /// Counts messages that the client will not get.
    pub(super) fn count_lost(&self, class: Class, reason: DropReason, messages: u64) {
        self.client.tenant().counters().class(class).dropped(reason, messages);
        match reason {
            // These drops are reported to the tenant, like the messages that a full lane refuses.
            DropReason::Memory => self.handle().lost.add(messages),
            _ => self.handle().meter().expired.add(messages),
        }
    }

    pub(super) fn count_drops(&self, drops: &mut Drops) {
        for record in drops.drain() {
            self.count_lost(record.class, record.reason, record.frames);
        }
    }

    /// Counts a message that was not retained.
    pub(super) fn count_not_retained(&self) {
        self.client.tenant().counters().class(Class::Ctrl).dropped(DropReason::NotRetained, 1);
    }
}
