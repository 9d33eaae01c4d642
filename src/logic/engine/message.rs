//! The protocol-independent form of a message that passes through this broker. Submodules identify its sender, look up
//! its subscribers, and encode it.
//!
//! A [`Message`] only borrows its parts, so a variant with other headers or another sequence number copies no payload.
//! A message that must wait for an acknowledgement becomes a [`StoredMessage`](crate::shared::flows::StoredMessage).

pub(crate) mod asked;
pub(crate) mod cache;
pub(crate) mod encoder;
pub(crate) mod matches;
pub(crate) mod queued;
pub(crate) mod record;
pub(crate) mod seal;
pub(crate) mod sender;

use std::sync::Arc;

use glocal_core::count::ClassCounters;
use glocal_core::delivery::reliable::outgoing::{Groups, Step};
use glocal_core::hash::mix;
use glocal_core::home::{EVENT_PREFIX, may_be_stored};
use glocal_core::limits::QUEUED_FRAME_OVERHEAD_BYTES;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{ADVISORY_TOKEN, Class, Destination, INBOX_TOKEN, QueueGroup, REPLY_TOKEN};
use glocal_core::tenant::Tenant;
use glocal_core::usage::is_counted;
use smallvec::SmallVec;

use crate::message::sender::Sender;

/// Backpressure: a send window or a lane is full. The publisher must wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Full;

/// One message, with all fields that are the same for every target.
#[derive(Debug)]
pub(crate) struct Message<'m> {
    /// Tenant that the message belongs to.
    pub(crate) tenant: &'m Arc<Tenant>,
    /// Destination within the tenant.
    pub(crate) destination: Destination<'m>,
    /// Reply subject, empty for none.
    pub(crate) reply: &'m [u8],
    /// Header block, verbatim.
    pub(crate) headers: &'m [u8],
    /// Payload.
    pub(crate) payload: &'m [u8],
    /// Time to live in milliseconds.
    pub(crate) ttl_ms: Option<u32>,
    /// Publisher of the message.
    pub(crate) sender: &'m Arc<Sender>,
    /// Incarnation of the broker at which the message entered.
    pub(crate) incarnation: u64,
    /// Sequence number among the sender's messages of this class.
    pub(crate) seq: u64,
    /// Token of the requester at its broker, for requests and replies.
    pub(crate) reply_token: Option<u64>,
    /// Broker of the first requester, if the message is a forwarded request.
    pub(crate) inherited: Option<BrokerIndex>,
    /// Number of brokers passed before this one.
    pub(crate) hops: u8,
    /// True if the message was sent to another target before, which may have received it.
    pub(crate) redelivered: bool,
    /// True if this copy is only for members of queue groups. Plain subscribers get their own copy.
    pub(crate) groups_only: bool,
    /// Present in the responses of a home: the subject that the client sees, or empty if that is the destination.
    pub(crate) shown: Option<&'m str>,
    /// Seal of a relayed frame. Headers and payload are then encrypted, and the message is only passed on.
    pub(crate) seal: Option<&'m [u8]>,
}

impl<'m> Message<'m> {
    /// Returns a number that differs between all messages of the mesh. It selects the members of queue groups.
    pub(crate) fn seed(&self) -> u64 {
        let publisher = mix(self.incarnation ^ mix(u64::from(self.sender.origin().0))) ^ self.sender.info.session;
        mix(publisher).wrapping_add(self.seq)
    }

    /// Returns a message with the fields that all plain messages of one sender to one destination share.
    pub(crate) const fn template(
        tenant: &'m Arc<Tenant>,
        destination: Destination<'m>,
        sender: &'m Arc<Sender>,
        incarnation: u64,
    ) -> Self {
        Self {
            tenant,
            destination,
            reply: b"",
            headers: b"",
            payload: b"",
            ttl_ms: None,
            sender,
            incarnation,
            seq: 0,
            reply_token: None,
            inherited: None,
            hops: 1,
            redelivered: false,
            groups_only: false,
            shown: None,
            seal: None,
        }
    }

    /// Returns the counters of the message's tenant and class.
    pub(crate) fn counters(&self) -> &ClassCounters {
        self.tenant.counters().class(self.destination.class())
    }

    /// Returns true if the message counts in the usage. Of a store's responses, only stored messages do.
    pub(crate) fn counts_as_usage(&self) -> bool {
        let name = self.destination.raw().as_str();
        match self.shown {
            Some(subject) => !subject.is_empty(),
            None => is_counted(name) && !self.is_broker_generated(),
        }
    }

    /// Returns true for an advisory, and for a broker's response to an inquiry or to an administrator.
    fn is_broker_generated(&self) -> bool {
        if !self.sender.is_nameless() {
            return false;
        }
        let name = self.destination.raw();
        match name.tokens().next() {
            Some(REPLY_TOKEN | INBOX_TOKEN) => true,
            Some(ADVISORY_TOKEN) => self.destination.class() == Class::Ctrl,
            _ => name.as_str().starts_with(EVENT_PREFIX),
        }
    }

    /// Returns true if the header `Glocal-Sender` stays as a store has sent it: with the original publisher, or absent.
    pub(crate) fn keeps_stored_sender(&self) -> bool {
        match self.shown {
            // Any reader can push a message to the subject of a service, to which its author has never written.
            Some(subject) => subject.is_empty() || !may_be_stored(self.destination.raw()),
            None => self.sender.is_nameless() && self.sender.info.tenant == self.tenant.id().as_str(),
        }
    }

    /// Returns the size in bytes that counts against windows and budgets while the message is stored.
    pub(crate) fn stored_bytes(&self) -> usize {
        let names = self.destination.raw().as_str().len() + self.reply.len() + self.shown.map_or(0, str::len);
        names + self.headers.len() + self.payload.len() + QUEUED_FRAME_OVERHEAD_BYTES
    }
}

/// One target broker with its queue groups.
#[derive(Clone, Debug)]
pub(crate) struct TargetGroups<'g> {
    /// The broker.
    pub(crate) broker: BrokerIndex,
    /// Queue groups that the broker serves.
    pub(crate) groups: SmallVec<[&'g QueueGroup; 1]>,
    /// Position in the target's sequence, in a reliable class.
    pub(crate) step: Step,
    /// True if the target counts as reached. Observers do not count.
    pub(crate) counts: bool,
}

impl TargetGroups<'_> {
    /// Returns a target without groups.
    pub(crate) fn plain(broker: BrokerIndex) -> Self {
        Self { broker, groups: SmallVec::new(), step: Step { back: 0, incarnation: 0 }, counts: true }
    }

    /// Returns a copy of the groups, for a stored message.
    pub(crate) fn owned_groups(&self) -> Groups {
        self.groups.iter().copied().cloned().collect()
    }
}

/// Message for prepared copies: small, without reply subject and time to live.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plain<'m> {
    pub(crate) tenant: &'m Arc<Tenant>,
    pub(crate) class: Class,
    pub(crate) seq: u64,
    pub(crate) body: Body<'m>,
}

/// Headers and payload of a plain message.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Body<'m> {
    pub(crate) headers: &'m [u8],
    pub(crate) payload: &'m [u8],
    /// Last part of the encoded NATS message, if the publisher speaks NATS. It is the same for all NATS messages with
    /// this payload and without headers. Otherwise empty.
    pub(crate) nats_tail: &'m [u8],
}
