//! Authorises every message that enters a stream or leaves the store, and charges it to the tenant's rate limits. The
//! code calls this module *the gate*. This file has the proofs and the checks that its submodules share, and each
//! submodule has one kind of operation.
//!
//! A stream appends only an [`Admission`], and a stored message is read only as [`Locked`], without access to its
//! payload. Only this module can create an `Admission` or open a `Locked`. The table shows whose permissions apply,
//! which of them are checked, and when the rate limit is charged:
//!
//! - *At its broker:* when the client sends the message.
//! - *In turns:* before the work, which waits until the rate allows it.
//! - *Afterwards:* the tenant goes into debt. The table shows which work pauses until the debt is repaid.
//!
//! | operation | on behalf of | checks that this agent may | rate is charged |
//! | --- | --- | --- | --- |
//! | publish, batch, retained value | its sender | cause the effect of each header; write a subject that has waited | at its broker |
//! | migration | the administrator | write the subject and a schedule's target | at its broker |
//! | dead letter | the creator of the consumer | read the message, and write the letter | afterwards; the consumer pauses |
//! | redrive | the sender of the request | read the letter, and write the message | in turns |
//! | schedule | its publisher, until it is revoked | write the target | afterwards; periods are skipped |
//! | source, mirror | its creator | read the message, and write the copy | in turns, where it is stored |
//! | quarantine | the store | | in turns |
//! | release from it | the sender of the request | read and write the message | in turns |
//! | republishing | the agent that has set it | read the message, and write the new subject | in turns, when it leaves |
//! | delivery, get | the reader | read the message | as [`super::bounds::budget`] says |
//! | queue of an MQTT session | its publisher, and its reader | still write the message, and read it | at its broker |
//! | retained values for a subscription | its subscriber | read the message | afterwards; that client's scans pause |
//! | marker | the store | | with the message that it replaces |
//! | stored advisory | the store | | afterwards; the consumer pauses |
//!
//! The current rules apply, not those of the time at which a setting was made. A message that is moved loses the
//! headers that would take effect at its destination. All work is also charged to the tenant's turns, see
//! [`Keeper::take_cost`].
//!
//! `claims` guards the other path to messages: it decides which subjects a stream may capture. `joins` guards the
//! subjects under which a transform stores the messages of several subjects. `own` keeps a reader from using the
//! consumers of other clients.

mod claims;
mod headers;
mod joins;
mod moves;
mod own;
mod publishes;
mod quarantine;
mod reads;
mod sessions;

use std::fmt;
use std::sync::Arc;

use glocal_core::access::bundle::Extent;
use glocal_core::home::may_be_stored;
use glocal_core::jetstream::ApiError;
use glocal_core::limits::HEADERS_BYTES_MAX;
use glocal_core::mqtt::{RETAINED_PREFIX, name_for_rules};
use glocal_core::name::{RawFilter, RawName};
use glocal_core::time::Time;

pub(super) use self::claims::{Claim, ClaimCheck, check_direct_mirror};
pub(super) use self::own::listed_for;
pub(super) use self::publishes::{Acknowledgements, Publish};
pub(super) use self::quarantine::QuarantineTurn;
use super::bounds::budget::{Amount, Work};
use super::bounds::ledger::AccountId;
use super::publishing::directives::{Directives, Header};
use super::requests::answers::rewrite_headers;
use super::writers::WRITER_HEADER;
use super::{Author, ConsumerId, Keeper, Owner, Permissions, StreamId};
use crate::config::parse_literal_subject;
use crate::limits::OUTBOX_POLL_MS;
use crate::rows::Stored;

/// Proof that a message may enter a stream.
#[derive(Debug)]
pub(super) struct Admission {
    stream: StreamId,
    message: Stored,
    payment: Payment,
    /// Client that has published the message at this store, or `NOBODY` for the store's own work.
    writer: AccountId,
}

/// Stored message whose payload only the gate can reach.
#[derive(Debug)]
pub(super) struct Locked(Stored);

/// Reason why a message cannot pass the gate now.
#[derive(Debug)]
pub(super) enum Stop {
    Refused(ApiError),
    /// The tenant's rate limit delays the message until this time.
    Waits(Time),
}

/// Method by which storing a message is charged to the tenant's rate limits.
#[derive(Clone, Copy, Debug)]
enum Payment {
    /// The message came with an operation, and was charged at the sender's broker.
    ByOperation,
    /// The message replaces one that was already charged.
    Included,
    /// The owner has waited for its turn, see [`super::bounds::budget::Budget::await_turn`].
    InTurn(Work, Owner),
    /// The message cannot wait. The consumer that has caused it pauses until the debt is repaid.
    Afterwards(Work, Option<ConsumerId>),
}

/// Looks up the permissions of agents on whose behalf the store works without an operation.
#[derive(Default)]
pub(super) struct Gate {
    /// Permissions of the store itself. Without them, the store does nothing on behalf of an agent.
    store: Option<Arc<dyn Permissions>>,
    /// Cache of the most recently used agent: its name and permissions.
    last_agent: Option<(Box<str>, Arc<dyn Permissions>)>,
}

impl Admission {
    const fn new(stream: StreamId, message: Stored, payment: Payment) -> Self {
        Self { stream, message, payment, writer: AccountId::NOBODY }
    }

    pub(super) const fn writer(&self) -> AccountId {
        self.writer
    }

    pub(super) const fn stream(&self) -> StreamId {
        self.stream
    }

    pub(super) const fn message(&self) -> &Stored {
        &self.message
    }

    /// Sets the timestamp of a message that has waited to the time at which it is stored.
    pub(super) const fn set_time(&mut self, ns: u64) {
        self.message.ns = ns;
    }
}

impl From<ApiError> for Stop {
    fn from(error: ApiError) -> Self {
        Self::Refused(error)
    }
}

impl Gate {
    /// Returns the current permissions of an agent of the tenant.
    fn agent(&mut self, name: &str) -> Result<Arc<dyn Permissions>, ApiError> {
        if let Some((last, permissions)) = &self.last_agent
            && **last == *name
        {
            return Ok(Arc::clone(permissions));
        }
        let permissions =
            self.store.as_ref().and_then(|store| store.of_agent(name)).ok_or_else(ApiError::not_permitted)?;
        self.last_agent = Some((name.into(), Arc::clone(&permissions)));
        Ok(permissions)
    }

    pub(super) fn free_memory(&mut self) {
        self.last_agent = None;
    }
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("gate")
    }
}

impl Keeper {
    /// Sets the permissions of the keeper's store, through which it looks up those of the tenant's agents.
    pub(crate) fn set_permissions(&mut self, store: Arc<dyn Permissions>) {
        self.gate = Gate { store: Some(store), last_agent: None };
    }

    /// Returns the name of the tenant.
    pub(super) fn tenant_name(&self) -> &str {
        self.gate.store.as_ref().map_or("", |store| store.author().name())
    }

    /// Returns the last known subjects of the home's streams.
    pub(super) fn subjects_of_home(&self) -> Arc<[RawFilter]> {
        self.gate.store.as_ref().map(|store| store.subjects_of_home()).unwrap_or_default()
    }

    /// Adds the writer header to a retained message that was not published over MQTT. It replaces any writer header
    /// that the client has set.
    fn with_writer(
        &self,
        stream: StreamId,
        message: Stored,
        permissions: &dyn Permissions,
    ) -> Result<Stored, ApiError> {
        /// Size of the first line of a header block, and of the line ends.
        const FRAME_BYTES: usize = 16;
        if !self.has_writers(stream, &message.subject) {
            return Ok(message);
        }
        let AccountId(writer) = AccountId::of_sender(permissions);
        // A message that was not published over MQTT has only an account, so the other fields of the header are zero.
        let value = format!("{writer:016x} 0 0 0");
        if message.headers.len() + WRITER_HEADER.len() + value.len() + FRAME_BYTES > HEADERS_BYTES_MAX {
            return Err(ApiError::message_too_large());
        }
        Ok(Stored { headers: rewrite_headers(&message.headers, &[(WRITER_HEADER, &value)], &[]), ..message })
    }

    /// Charges a message that is being appended.
    pub(super) fn pay(&mut self, admission: &Admission) {
        if matches!(admission.payment, Payment::ByOperation) {
            return;
        }
        let bytes = admission.message.size();
        self.cache.cost += bytes;
        match admission.payment {
            Payment::ByOperation | Payment::Included => {}
            Payment::InTurn(work, owner) => self.budget.use_turn(work, owner, bytes, self.now),
            Payment::Afterwards(work, consumer) => {
                let paid_at = self.budget.charge(work, None, Amount::message(bytes), self.now);
                if let Some(consumer) = consumer.and_then(|id| self.catalog.consumers.get_mut(&id)) {
                    consumer.failures_paid_at = paid_at;
                }
            }
        }
    }

    /// Makes the store's own work wait for the tenant's rate limit.
    fn await_turn(&mut self, work: Work, owner: Owner, stream: StreamId, bytes: u64) -> Result<Payment, Stop> {
        if self.is_outbox_full(stream) {
            return Err(Stop::Waits(self.now.plus_millis(OUTBOX_POLL_MS)));
        }
        self.budget.await_turn(work, owner, bytes, self.now).map_err(Stop::Waits)?;
        Ok(Payment::InTurn(work, owner))
    }

    /// Returns true if a stream republishes, and too many such messages wait for the tenant's rate.
    fn is_outbox_full(&self, stream: StreamId) -> bool {
        self.outbox.bytes() >= self.outbox_bytes_max()
            && self.catalog.stream(stream).is_ok_and(|stream| stream.row.config.republish.is_some())
    }
}

/// Returns the name under which the store records an agent. For a guest it is empty, and matches no agent.
pub(super) fn name_of(permissions: &dyn Permissions) -> &str {
    match permissions.author() {
        Author::Agent(name) => name,
        Author::Guest(_) => "",
    }
}

/// Returns true if an agent may send `$JS.API.STREAM.<action>.<stream>`. A denial is not logged.
pub(super) fn may_request(permissions: &dyn Permissions, action: &str, stream: &str) -> bool {
    matches!(permissions.author(), Author::Agent(_))
        && may_write_all(permissions, &format!("$JS.API.STREAM.{action}.{stream}"))
}

/// Returns true if an agent may write all subjects of a filter. A denial is not logged.
fn may_write_all(permissions: &dyn Permissions, filter: &str) -> bool {
    RawFilter::parse(filter.as_bytes()).is_ok_and(|filter| permissions.writes_all(&filter))
}

/// Returns true if a sender may read the messages of a subject. A denial is not logged.
fn may_read_all(permissions: &dyn Permissions, subject: &str) -> bool {
    RawFilter::parse(subject.as_bytes()).is_ok_and(|filter| permissions.readable(&filter) == Extent::All)
}

/// Checks that a sender may write a subject.
fn check_write(permissions: &dyn Permissions, subject: &str) -> Result<(), ApiError> {
    if parse_literal_subject(subject).is_some_and(|name| permissions.may_write(name)) {
        Ok(())
    } else {
        Err(ApiError::not_permitted())
    }
}

/// Checks that an agent could have published a message itself, under a subject to which the store moves it.
fn check_move(permissions: &dyn Permissions, subject: &str, headers: &[u8]) -> Result<(), ApiError> {
    if subject.starts_with(RETAINED_PREFIX) {
        return check_retained(permissions, subject, &Directives::parse(headers));
    }
    check_write(permissions, subject)
}

/// Checks a retained message of MQTT. The home does not rely on the checks of the publisher's broker.
fn check_retained(permissions: &dyn Permissions, subject: &str, directives: &Directives<'_>) -> Result<(), ApiError> {
    check_write(permissions, subject)?;
    // Inbox subjects must not be stored, because readers of stored messages are not checked for inbox ownership.
    let is_storable = parse_literal_subject(name_for_rules(subject)).is_some_and(may_be_stored);
    let may_respond_to =
        |text: &str| RawName::parse(text.as_bytes()).is_ok_and(|name| permissions.may_deliver_to(name));
    if is_storable && directives.texts(Header::Response).all(may_respond_to) {
        Ok(())
    } else {
        Err(ApiError::not_permitted())
    }
}
