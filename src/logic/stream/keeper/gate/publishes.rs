//! Authorises incoming messages and their headers before they enter a stream: publishes of clients, republished
//! messages, and those of a migration.

use std::sync::Arc;

use glocal_core::home::{ACK_PREFIX, ACKS_HEADER, EVENT_PREFIX, may_be_stored};
use glocal_core::jetstream::{ApiError, ErrorKind, SCHEDULES_SUFFIX};
use glocal_core::limits::PUBLISH_ACKS_MAX;
use glocal_core::mqtt::RETAINED_PREFIX;
use glocal_core::name::RawFilter;

use super::{Admission, Payment, check_retained, check_write, headers, may_read_all, may_request};
use crate::config::parse_literal_subject;
use crate::keeper::bounds::ledger::AccountId;
use crate::keeper::publishing::directives::{Directives, Header};
use crate::keeper::publishing::headers::{check_lines, with_sender};
use crate::keeper::reading::search::check_subject;
use crate::keeper::{Keeper, Operation, Permissions, StreamId};
use crate::rows::Stored;

/// Publish whose sender may cause the effects of all its headers.
#[derive(Debug)]
pub(in crate::keeper) struct Publish<'o> {
    stream: StreamId,
    operation: &'o Operation,
    directives: &'o Directives<'o>,
    /// Subject that `subject_transform` has given the message.
    renamed: Option<Arc<str>>,
}

/// Subjects in `Glocal-Acks`. The sender may write them, and may read all messages of their consumers.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Acknowledgements(Vec<String>);

impl<'o> Publish<'o> {
    pub(in crate::keeper) const fn stream(&self) -> StreamId {
        self.stream
    }

    /// Returns the subject that the sender has used.
    pub(in crate::keeper) fn name(&self) -> &str {
        &self.operation.subject
    }

    /// Returns the subject under which the message is stored.
    pub(in crate::keeper) fn subject(&self) -> &Arc<str> {
        self.renamed.as_ref().unwrap_or(&self.operation.subject)
    }

    pub(in crate::keeper) const fn directives(&self) -> &'o Directives<'o> {
        self.directives
    }

    pub(in crate::keeper) fn permissions(&self) -> &'o dyn Permissions {
        &*self.operation.permissions
    }

    pub(in crate::keeper) fn has_payload(&self) -> bool {
        !self.operation.payload.is_empty()
    }

    /// Returns true if responses may depend on the stored messages of the subject. The permission to write a subject
    /// does not imply the permission to read it.
    pub(in crate::keeper) fn sender_may_read(&self) -> bool {
        may_read_all(self.permissions(), self.subject())
    }

    /// Returns the message as its sender has written it.
    pub(in crate::keeper) fn message(&self, ns: u64) -> Stored {
        let Operation { headers, payload, .. } = self.operation;
        Stored { subject: Arc::clone(self.subject()), ns, headers: headers.clone(), payload: payload.clone() }
    }
}

impl Acknowledgements {
    pub(in crate::keeper) fn into_subjects(self) -> Vec<String> {
        self.0
    }
}

/// Checks a publish, if it is a retained message of MQTT.
fn check_retained_publish(operation: &Operation, directives: &Directives<'_>) -> Result<(), ApiError> {
    if !operation.subject.starts_with(RETAINED_PREFIX) {
        return Ok(());
    }
    check_retained(&*operation.permissions, &operation.subject, directives)
}

impl Keeper {
    /// Checks the permissions for a publish that has just arrived. The sender's broker has checked the subject.
    pub(in crate::keeper) fn authorise_publish<'o>(
        &mut self,
        stream: StreamId,
        operation: &'o Operation,
        directives: &'o Directives<'o>,
    ) -> Result<Publish<'o>, ApiError> {
        check_lines(&operation.headers)?;
        check_retained_publish(operation, directives)?;
        let publish =
            Publish { stream, operation, directives, renamed: self.transformed_subject(stream, &operation.subject)? };
        directives.present().try_for_each(|header| self.check_header(&publish, header))?;
        if self.is_outbox_full(stream) {
            let description = "the stream republishes faster than the tenant's rate allows: try again later".into();
            return Err(ApiError { description, ..ApiError::above_rate() });
        }
        Ok(publish)
    }

    /// Checks the permissions for a message that has waited for the end of its batch, because the rules may have
    /// changed in the meantime.
    pub(in crate::keeper) fn authorise_staged<'o>(
        &mut self,
        stream: StreamId,
        operation: &'o Operation,
        directives: &'o Directives<'o>,
    ) -> Result<Publish<'o>, ApiError> {
        check_write(&*operation.permissions, &operation.subject)?;
        self.authorise_publish(stream, operation, directives)
    }

    /// Checks the permission for the effect of one header. A refusal depends only on the rules, never on the stored
    /// data.
    fn check_header(&mut self, publish: &Publish<'_>, header: Header) -> Result<(), ApiError> {
        let Publish { stream, directives, .. } = *publish;
        let permissions = publish.permissions();
        let value = directives.text(header);
        match header {
            // Even a condition that holds reveals information about its subject.
            Header::ExpectedSubject => match value.filter(|other| **other != **publish.subject()) {
                Some(other) => {
                    let filter = RawFilter::parse(other.as_bytes()).map_err(|_| ApiError::bad_request())?;
                    self.check_filter(stream, &filter, permissions)
                }
                None => Ok(()),
            },
            // The permission to write some subjects does not allow deleting the other subjects.
            Header::Rollup if value == Some("all") => check_purge(permissions, &self.catalog.stream(stream)?.row.config.name),
            Header::Rollup | Header::Schedule if value.is_some() && self.deletes_history(publish, header)? => {
                let name = &self.catalog.stream(stream)?.row.config.name;
                check_purge(permissions, name).map_err(|_| {
                    let reason = format!(
                        "permission denied: '{}' deletes the earlier messages of its subject, so outside \
                         '{name}{SCHEDULES_SUFFIX}.>' it needs the right to purge the stream",
                        header.name()
                    );
                    ApiError::new(ErrorKind::NotPermitted, reason)
                })
            }
            // With `subject_transform`, the message's own subject can also hold messages that were published under
            // other subjects.
            Header::Rollup if value.is_some() && self.catalog.stream(stream)?.subject_transform().is_some() => {
                let may_purge = may_request(permissions, "PURGE", &self.catalog.stream(stream)?.row.config.name);
                if may_purge { Ok(()) } else { self.check_joined(publish, header.name(), "purge the stream") }
            }
            Header::ExpectedSubjectSequence if value.is_some() && self.catalog.stream(stream)?.subject_transform().is_some() => {
let is_about_own_subject = directives.text(Header::ExpectedSubject).is_none_or(|other| *other == **publish.subject());
                // The result of the condition would reveal a sequence to a sender that may not read the subject.
let reveals_sequence = is_about_own_subject && !publish.sender_may_read();
if reveals_sequence { self.check_joined(publish, header.name(), "read that subject") } else { Ok(()) }
            }
            // A schedule would outlive the grant of its sender. A value that is not a subject gets a specific error
            // later.
            Header::ScheduleTarget | Header::Scheduler => match value.filter(|subject| parse_literal_subject(subject).is_some()) {
                Some(subject) => check_own_tenant(permissions).and_then(|()| check_write(permissions, subject)),
                None => Ok(()),
            },
            // Another agent's redrive would publish a forged dead letter there.
            Header::DeadSubject => {
                let mut subjects = directives.texts(header).filter(|subject| parse_literal_subject(subject).is_some());
                subjects.try_for_each(|subject| check_write(permissions, subject))
            }
            // These headers affect only the message's own subject. For the scope of an id, see `duplicates`.
            Header::MessageId
            | Header::ExpectedStream
            | Header::ExpectedSequence
            | Header::ExpectedId
            | Header::ExpectedSubjectSequence
            | Header::Rollup
            | Header::Ttl
            | Header::Increment
            | Header::DeadRedrive
            // These have no effect without a header that is checked above.
            | Header::Schedule
            | Header::ScheduleTtl
            | Header::ScheduleZone
            | Header::ScheduleNext
            // A batch belongs to one agent of the tenant, see `batch_key`.
            | Header::BatchId
            | Header::BatchSequence
            | Header::BatchCommit
            // See `authorise_acknowledgements` and `check_retained`.
            | Header::Acks
            | Header::Response
            // See `admit_publish`, which removes them.
            | Header::DeadStream
            | Header::DeadSender
            | Header::Path => Ok(()),
        }
    }

    /// Returns true if a roll-up or a schedule would delete messages that the stream protects from its writers.
    fn deletes_history(&self, publish: &Publish<'_>, header: Header) -> Result<bool, ApiError> {
        let config = &self.catalog.stream(publish.stream)?.row.config;
        // A stream without schedules refuses them later, with a specific error.
        let has_effect = header == Header::Rollup || config.accepts_schedules();
        Ok(has_effect && config.needs_purge_permission(publish.subject()))
    }

    /// Checks the permissions for the header `Glocal-Acks`.
    pub(in crate::keeper) fn authorise_acknowledgements(
        &mut self,
        operation: &Operation,
        directives: &Directives<'_>,
    ) -> Result<Acknowledgements, ApiError> {
        if !directives.has_line(Header::Acks) {
            return Ok(Acknowledgements::default());
        }
        let subjects = acknowledged_subjects(directives)?;
        for subject in &subjects {
            check_own_tenant(&*operation.permissions)?;
            if parse_literal_subject(subject).is_none() || !subject.starts_with(ACK_PREFIX) {
                return Err(ApiError::no_acknowledgement());
            }
            check_write(&*operation.permissions, subject)?;
            if let Some(delivery) = self.catalog.delivery(subject, &self.sites) {
                self.consumers().check_reader(delivery.consumer, operation)?;
            }
        }
        Ok(Acknowledgements(subjects))
    }

    /// Admits a publish. `message` is [`Publish::message`], with the changes that its stream makes.
    pub(in crate::keeper) fn admit_publish(
        &self,
        publish: &Publish<'_>,
        mut message: Stored,
    ) -> Result<Admission, ApiError> {
        debug_assert_eq!(message.subject, *publish.subject());
        let Publish { stream, directives, .. } = *publish;
        let permissions = publish.permissions();
        // The subjects of acknowledgements mean nothing to later readers.
        if directives.has_line(Header::Acks) {
            message.headers = headers::without_prefixes(&message.headers, &[ACKS_HEADER]);
        }
        // A redrive can put a dead letter into the named stream even if no publish could. The header is therefore kept
        // only for an agent that may update that stream, and so has this power anyway.
        let may_enter = |name: &str| may_request(permissions, "UPDATE", name);
        if directives.has_line(Header::DeadStream) && !directives.texts(Header::DeadStream).all(may_enter) {
            message.headers = headers::without_prefixes(&message.headers, &[Header::DeadStream.name()]);
        }
        message.headers = headers::of_client(&message.headers);
        if self.catalog.stream(stream)?.row.config.stores_sender() {
            message.headers = with_sender(&message.headers, permissions)?;
        }
        let message = self.with_writer(stream, message, permissions)?;
        Ok(Admission {
            writer: AccountId::of_sender(permissions),
            ..Admission::new(stream, message, Payment::ByOperation)
        })
    }

    /// Admits a message that a store has republished. It was checked and charged when it was sent, see
    /// [`Self::unlock_republished`].
    pub(in crate::keeper) fn admit_republished(
        &mut self,
        stream: StreamId,
        message: Stored,
        sender: &dyn Permissions,
    ) -> Result<Admission, ApiError> {
        if !sender.comes_from_store() {
            return Err(ApiError::not_permitted());
        }
        let subject = self.transformed_subject(stream, &message.subject)?.unwrap_or(message.subject);
        let message = Stored { subject, headers: headers::of_republished(&message.headers), ..message };
        let message = self.with_writer(stream, message, sender)?;
        Ok(Admission::new(stream, message, Payment::ByOperation))
    }

    /// Admits a message that is migrated from another server. `target` is the target of its schedule, if it has one.
    pub(in crate::keeper) fn admit_migrated(
        &self,
        stream: StreamId,
        message: Stored,
        target: Option<&str>,
        administrator: &dyn Permissions,
    ) -> Result<Admission, ApiError> {
        if !parse_literal_subject(&message.subject)
            .is_some_and(|name| may_be_stored(name) || name.as_str().starts_with(EVENT_PREFIX))
        {
            return Err(ApiError::new(ErrorKind::BadRequest, "no stream can store its subject"));
        }
        check_write(administrator, &message.subject)?;
        if let Some(target) = target {
            check_write(administrator, target)?;
        }
        let is_import = self.catalog.stream(stream)?.row.migration.as_ref().is_some_and(|moved| moved.import.is_some());
        let importer = if is_import { administrator.sender() } else { None };
        let headers = match importer.as_deref().and_then(|name| name.split_once('/')) {
            Some((tenant, _)) => headers::of_imported(&message.headers, tenant),
            None => headers::of_migrated(&message.headers),
        };
        Ok(Admission::new(stream, Stored { headers, ..message }, Payment::ByOperation))
    }

    /// Checks a retained value of an export.
    pub(in crate::keeper) fn check_imported_value(
        value: &Stored,
        administrator: &dyn Permissions,
    ) -> Result<(), ApiError> {
        if !value.subject.starts_with(RETAINED_PREFIX) {
            return Err(ApiError::new(ErrorKind::BadRequest, "its subject is not that of a retained value"));
        }
        check_lines(&value.headers)?;
        check_write(administrator, &value.subject)
    }

    /// Returns the subject that `subject_transform` gives a message, or `None` if the subject stays.
    pub(super) fn transformed_subject(
        &mut self,
        stream: StreamId,
        subject: &Arc<str>,
    ) -> Result<Option<Arc<str>>, ApiError> {
        let stream = self.catalog.stream(stream)?;
        let Some(transform) = stream.subject_transform() else { return Ok(None) };
        if !transform.matches(subject) {
            return Ok(None);
        }
        let Some(renamed) = transform.apply(subject) else {
            return Err(ApiError::new(
                ErrorKind::BadRequest,
                "'subject_transform' gives no subject that can be stored",
            ));
        };

        let may_move = self
            .gate
            .agent(stream.row.mapped_by.as_deref().unwrap_or_default())
            .is_ok_and(|agent| check_subject(&*agent, subject).is_ok() && check_write(&*agent, &renamed).is_ok());
        if !may_move {
            let reason = "permission denied: the client that has set 'subject_transform' has lost a right; \
                          update the stream as a client that has it";
            return Err(ApiError::new(ErrorKind::NotPermitted, reason));
        }
        Ok(Some(renamed))
    }
}

fn check_purge(permissions: &dyn Permissions, stream: &str) -> Result<(), ApiError> {
    check_own_tenant(permissions)?;
    check_write(permissions, &format!("$JS.API.STREAM.PURGE.{stream}"))
}

fn check_own_tenant(permissions: &dyn Permissions) -> Result<(), ApiError> {
    if permissions.is_own() { Ok(()) } else { Err(ApiError::not_permitted()) }
}

/// Returns the subjects in all values of `Glocal-Acks`. Spaces or commas separate them.
fn acknowledged_subjects(directives: &Directives<'_>) -> Result<Vec<String>, ApiError> {
    let mut subjects = Vec::new();
    for value in directives.texts(Header::Acks) {
        // A consumer's name may contain commas, so only a comma before the next subject is a separator.
        let spaced = value.replace(&format!(",{ACK_PREFIX}"), &format!(" {ACK_PREFIX}"));
        let words = spaced.split_whitespace().map(|word| word.trim_end_matches(','));
        // One more than the limit is enough to detect an excess.
        let named = words.filter(|word| !word.is_empty()).take(PUBLISH_ACKS_MAX + 1);
        subjects.extend(named.map(str::to_owned));
        if subjects.len() > PUBLISH_ACKS_MAX {
            return Err(ApiError::too_many_acks());
        }
    }
    Ok(subjects)
}
