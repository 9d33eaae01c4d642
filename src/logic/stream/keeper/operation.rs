//! Defines the input and output of a *keeper*, the state machine of one tenant's streams: the operations that it
//! receives, the permissions of their senders, and the messages that it sends.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::access::bundle::Extent;
use glocal_core::delivery::replies::Address;
use glocal_core::home::{ACK_PREFIX, FLOW_PREFIX, LISTEN_SUBJECT, PULL_PREFIX};
use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::stored::{Enqueued, Notice, Request};
use glocal_core::name::{RawFilter, RawName, SiteName};
use glocal_core::site::COPY_PREFIX;
use glocal_core::time::UnixTime;

/// Sender of a message, at the granularity that the keeper distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Author<'r> {
    /// Agent of the tenant, with its name.
    Agent(&'r str),
    /// Agent of another tenant, with the name of that tenant.
    Guest(&'r str),
}

impl<'r> Author<'r> {
    /// Returns the name of the agent, or of the guest's tenant.
    pub(super) const fn name(self) -> &'r str {
        let (Self::Agent(name) | Self::Guest(name)) = self;
        name
    }
}

/// Permissions of the agent that sent a message.
///
/// If `is_own`, `is_store`, `is_administrator` or a method that begins with `may` returns false, that counts as a
/// refusal, and is logged. The other methods are queries without side effects.
pub trait Permissions: Send + Sync {
    /// Returns true if the agent belongs to the tenant. Agents of other tenants can only publish.
    fn is_own(&self) -> bool;

    /// Returns true if the agent may read all subjects that a filter matches.
    fn may_read(&self, filter: &RawFilter) -> bool;

    /// Returns true if the agent may write a subject.
    fn may_write(&self, name: RawName<'_>) -> bool;

    /// Returns true if the agent may have a consumer deliver to a subject. The rules for reply subjects apply.
    fn may_deliver_to(&self, name: RawName<'_>) -> bool {
        self.may_write(name)
    }

    /// Returns true if the sender is the home or a site of the tenant. A refusal is counted and logged.
    fn is_store(&self) -> bool {
        false
    }

    /// Same as [`Self::is_store`], but a negative result is neither counted nor logged.
    fn comes_from_store(&self) -> bool {
        false
    }

    /// Returns true if the sender is a store of the tenant that has only MQTT sessions.
    fn is_session_store(&self) -> bool {
        false
    }

    /// Returns true if the sender is the tenant's home.
    fn is_home(&self) -> bool {
        false
    }

    /// Returns the site or session store at whose broker the message entered the mesh. Unlike a name in the payload,
    /// the sender cannot forge it.
    fn site(&self) -> Option<glocal_core::name::SiteName> {
        None
    }

    /// Returns true if the receiving store may have lost its streams, and the operator has not yet confirmed or
    /// imported them.
    fn store_awaits_import(&self) -> bool {
        false
    }

    /// Returns true if the agent is an administrator of the tenant. A refusal is counted and logged.
    fn is_administrator(&self) -> bool {
        false
    }

    /// Returns the permissions of an agent on whose behalf the store works, or `None` if the tenant cannot have such an
    /// agent.
    ///
    /// The gate caches the result, so the result must reflect later changes of the rules.
    fn of_agent(&self, _creator: &str) -> Option<Arc<dyn Permissions>> {
        None
    }

    /// Returns the tenant's usage counters, for billing.
    fn usage(&self) -> Option<&glocal_core::usage::Tally> {
        None
    }

    /// Returns true if the author of a queued message is not revoked for a theft, and its rules still allow the
    /// message. Only the store's own permissions implement this.
    fn may_have_published(&self, _message: &Message<'_>, _published: UnixTime) -> bool {
        false
    }

    /// Returns true if the author of a queued message is revoked for a theft.
    fn is_from_thief(&self, _message: &Message<'_>, _published: UnixTime) -> bool {
        false
    }

    /// Returns true if the client with this credential may read a subject. A refusal is counted as a withheld message.
    fn may_receive(&self, _credential: &[u8], _name: &str) -> bool {
        false
    }

    /// Returns true if the certificate of a credential is revoked.
    fn is_revoked(&self, _credential: &[u8]) -> bool {
        false
    }

    /// Returns true if the certificate of a credential is revoked only because another device takes its name.
    fn is_replaced(&self, _credential: &[u8]) -> bool {
        false
    }

    /// Returns true if any revocation covers a credential that was in use at the time `used_at`. If the credential has
    /// only a name, that time stands in for the start of its certificate.
    fn has_revocation(&self, _credential: &[u8], _used_at: UnixTime) -> bool {
        false
    }

    /// Returns the encoded credential of the sender. It is empty for the broker's own messages.
    fn credential(&self) -> &[u8] {
        &[]
    }

    /// Returns the subjects of the home's streams, as last known to the broker of this store.
    fn subjects_of_home(&self) -> Arc<[RawFilter]> {
        Arc::default()
    }

    /// Returns the sender.
    fn author(&self) -> Author<'_> {
        if self.is_own() { Author::Agent("") } else { Author::Guest("") }
    }

    /// Returns the verified name of the sender for the header `Glocal-Sender`, or `None` if it has none.
    fn sender(&self) -> Option<String> {
        None
    }

    /// Returns how much of a filter the agent may subscribe to, by the tenant's rules or under a grant.
    fn readable(&self, filter: &RawFilter) -> Extent {
        if self.may_read(filter) { Extent::All } else { Extent::Part }
    }

    /// Returns true if a rule by purpose restricts the agent to its own consumers and streams.
    fn keeps_to_own(&self) -> bool {
        false
    }

    /// Returns true if the tenant's rules let the agent write all subjects that a filter matches.
    fn writes_all(&self, filter: &RawFilter) -> bool {
        RawName::parse(filter.as_str().as_bytes()).is_ok_and(|name| self.may_write(name))
    }
}

/// Message for the home of a tenant: a publish, a request of the JetStream API, or an acknowledgement.
#[derive(Clone)]
pub struct Operation {
    /// Subject of the message.
    pub subject: Arc<str>,
    /// Header block, or empty.
    pub headers: Bytes,
    /// Payload.
    pub payload: Bytes,
    /// Requester, if the message has a reply subject.
    pub reply: Option<Address>,
    /// Permissions of the sender.
    pub permissions: Arc<dyn Permissions>,
    /// Request of an MQTT session at this broker. It takes the place of headers and payload.
    pub mqtt: Option<Arc<Request>>,
}

impl Operation {
    /// Returns the size with which the operation counts in its tenant's queue, in bytes.
    pub fn bytes(&self) -> u64 {
        /// Fixed size that each operation counts in addition to its contents, in bytes.
        const OVERHEAD_BYTES: usize = 64;
        (self.subject.len() + self.headers.len() + self.payload.len() + self.mqtt_bytes() + OVERHEAD_BYTES) as u64
    }

    fn mqtt_bytes(&self) -> usize {
        self.mqtt.as_deref().map_or(0, Request::bytes)
    }

    /// Returns true for a publish to a stream, or to the session store.
    pub(super) fn is_message(&self) -> bool {
        self.is_publish() || matches!(self.mqtt.as_deref(), Some(Request::Publish(_) | Request::Will { .. }))
    }

    /// Returns the cost of deciding and storing the operation, see [`super::Keeper::take_cost`].
    pub(super) fn cost(&self) -> u64 {
        // A migration batch and a set of changes are parsed and charged only once, although they take a step for each
        // item.
        let is_list = self.subject.starts_with("$JS.API.MIGRATE.STORE.") || self.is_change_set();
        let payload = if is_list { 0 } else { self.payload.len() as u64 };
        // A request is parsed. The payload of a publish is only copied and encrypted.
        let payload_cost = if self.is_publish() { stored_cost(payload) } else { payload };
        (self.subject.len() + self.headers.len()) as u64 + payload_cost
    }

    /// Returns true if the operation stores a message.
    pub fn is_publish(&self) -> bool {
        !self.subject.starts_with("$JS.")
    }

    /// Returns true if the operation requests deliveries.
    pub fn is_pull(&self) -> bool {
        self.subject.starts_with(PULL_PREFIX)
            || (self.subject.starts_with(ACK_PREFIX) && self.payload.trim_ascii_start().starts_with(b"+NXT"))
    }

    /// Returns true for the request of a source or mirror, see [`crate::protocol`].
    pub fn is_replication_request(&self) -> bool {
        self.subject.starts_with(COPY_PREFIX)
    }

    /// Returns true if a session's broker has sent the operation for a subscriber of a deliver subject.
    pub fn is_listen(&self) -> bool {
        *self.subject == *LISTEN_SUBJECT
    }

    /// Returns true if the operation concerns the pulls or listeners of a session, or is a flow control response.
    pub(crate) fn is_flow(&self) -> bool {
        self.subject.starts_with(FLOW_PREFIX)
    }

    /// Returns true for an API request. Pulls and replication requests do not count.
    pub(super) fn is_request(&self) -> bool {
        !self.is_publish() && !self.is_replication_request() && self.mqtt.is_none() && self.can_be_refused()
    }

    /// Returns true if clients understand an error as the response. For acknowledgements and pulls, they do not.
    pub fn can_be_refused(&self) -> bool {
        self.is_publish() || (self.subject.starts_with("$JS.API.") && !self.is_pull())
    }
}

/// Returns the cost of storing a payload. Large ones are appended to a file, which costs far less than a row in a tree.
const fn stored_cost(bytes: u64) -> u64 {
    const FULL_PRICE_BYTES: u64 = 512;
    const BYTES_PER_COST: u64 = 8;
    let discounted_bytes = bytes.saturating_sub(FULL_PRICE_BYTES);
    bytes - discounted_bytes + discounted_bytes / BYTES_PER_COST
}

impl fmt::Debug for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} bytes", self.subject, self.payload.len())
    }
}

/// Target of an outgoing message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// One requester, who sees the subject `shown` if there is one.
    Requester {
        /// Requester.
        to: Address,
        /// Subject that the client sees instead of its inbox.
        shown: Option<Arc<str>>,
    },
    /// The session at this broker whose publish the session store has queued.
    Publisher(Address, Enqueued),
    /// All subscribers of a subject.
    Subject(String),
    /// All subscribers of the subject under which a stream republishes a message.
    Republished(Arc<str>),
    /// The origin of a source or mirror. [`Answer::reply`] is the key under which [`crate::home::Home::copied`]
    /// receives the origin's responses.
    Store {
        /// Store of the origin, or `None` for the home.
        site: Option<SiteName>,
        /// Name of the origin.
        stream: String,
    },
    /// This broker itself.
    Broker(Notice),
    /// The log of this broker.
    Log(Box<super::Removal>),
}

/// Message that the home sends after the commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// Target.
    pub target: Target,
    /// Reply subject for the receiver's response, or empty.
    pub reply: String,
    /// Header block, or empty.
    pub headers: Bytes,
    /// Payload.
    pub payload: Bytes,
    /// True for messages and statuses of a consumer, which must stay in order.
    pub is_delivery: bool,
    /// True if the message must wait until other brokers have learned the home's new subjects.
    pub awaits_interest: bool,
}
