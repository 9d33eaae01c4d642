//! Authorises the messages that the store itself puts into a stream: dead letters and their redrives, scheduled and
//! replicated messages, expiry markers, and advisories.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::home::may_be_stored;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::sender::{self, SENDER_HEADER};
use glocal_core::time::UnixTime;

use super::joins::is_joined;
use super::{Admission, Locked, Payment, Stop, check_move, check_write, headers, may_request, may_write_all, name_of};
use crate::clock::NANOS_PER_MILLI;
use crate::config::{Transform, parse_literal_subject};
use crate::keeper::bounds::budget::Work;
use crate::keeper::bounds::ledger::AccountId;
use crate::keeper::publishing::directives::{Directives, Header};
use crate::keeper::publishing::headers::without_sender;
use crate::keeper::reading::search::check_subject;
use crate::keeper::{ConsumerId, Keeper, Owner, Permissions, SourceId, StreamId};
use crate::key::Kind;
use crate::rows::{Entry, Stored};

impl Keeper {
    /// Makes the sender of a request the agent on whose behalf a consumer writes dead letters. [`Self::check_reach`]
    /// must have checked its permissions.
    ///
    /// A request that changes nothing replaces the previous agent only if that agent has lost the necessary
    /// permissions.
    pub(in crate::keeper) fn set_dead_letter_agent(
        &mut self,
        id: ConsumerId,
        permissions: &dyn Permissions,
        is_changed: bool,
    ) -> Result<(), ApiError> {
        let row = &self.catalog.consumer(id)?.row;
        let former = match row.letters_by.as_deref() {
            Some(name) if !is_changed => self.gate.agent(name).ok(),
            _ => None,
        };
        let subject = row.config.dead_letter();
        let agent = subject.map(|_| Box::from(name_of(permissions)));
        if row.letters_by == agent {
            return Ok(());
        }
        if let (Some(former), Some(subject)) = (former, subject)
            && check_write(&*former, subject).is_ok()
            && self.consumers().check_permissions(id, &*former).is_ok()
        {
            return Ok(());
        }
        let consumer = self.catalog.consumer_mut(id)?;
        consumer.row.letters_by = agent;
        consumer.touch(Kind::Consumer, 0, &mut self.cache);
        Ok(())
    }

    /// Admits a message that a consumer has given up delivering, as a dead letter with these `facts` in its headers.
    /// `stays` is true if the original stream also keeps the message.
    pub(in crate::keeper) fn admit_letter(
        &mut self,
        id: ConsumerId,
        Locked(message): Locked,
        facts: &[(&str, &str)],
        stays: bool,
    ) -> Result<Admission, ApiError> {
        let row = &self.catalog.consumer(id)?.row;
        let subject: Arc<str> = row.config.dead_letter().unwrap_or_default().into();
        // An old row lacks the name of the consumer's creator, who was checked only once.
        let agent = row.letters_by.as_deref().map(|name| self.gate.agent(name)).transpose()?;
        if let Some(agent) = &agent {
            check_subject(&**agent, &message.subject)?;
            check_move(&**agent, &subject, &message.headers)?;
        }
        // A dead letter in its original stream could fail again, in an endless loop.
        let stream = self.stream_of_publish(&subject).filter(|stream| *stream != id.stream);
        let stream = stream.ok_or_else(ApiError::stream_not_found)?;

        let mut facts = facts.to_vec();
        // Another agent's redrive would store the message a second time, which would let a reader replay messages that
        // it may not write.
        if stays && agent.as_ref().is_some_and(|agent| !may_write_all(&**agent, &message.subject)) {
            facts.push((Header::DeadRedrive.name(), "denied"));
        }
        let headers = if self.catalog.stream(stream)?.row.config.stores_sender() {
            // Readers of this stream trust that the named sender wrote to the message's subject. The original publisher
            // did not, so the consumer's agent is named instead.
            let mover = agent.as_ref().and_then(|agent| agent.sender());
            facts.extend(mover.as_deref().map(|mover| (SENDER_HEADER, mover)));
            facts.push((Header::DeadSender.name(), sender::read(&message.headers).unwrap_or_default()));
            headers::of_letter(&without_sender(message.headers.clone()), &facts)
        } else {
            headers::of_letter(&message.headers, &facts)
        };
        let message = Stored { subject, ns: self.clock.ns, headers, payload: message.payload };
        let message = match agent.or_else(|| self.gate.store.clone()) {
            Some(writer) => self.with_writer(stream, message, &*writer)?,
            None => message,
        };
        Ok(Admission::new(stream, message, Payment::Afterwards(Work::Failure, Some(id))))
    }

    /// Admits the message in a dead letter of the stream `from` to its original subject. Returns `None` if the message
    /// is not a dead letter that may be redriven.
    pub(in crate::keeper) fn admit_redriven(
        &mut self,
        from: StreamId,
        seq: u64,
        Locked(letter): Locked,
        permissions: &dyn Permissions,
    ) -> Result<Option<Admission>, Stop> {
        let row = &self.catalog.stream(from)?.row;
        // Migrated messages come from another server, which let any client write these headers.
        let is_migrated = seq <= row.foreign_seq();
        let directives = Directives::parse(&letter.headers);
        if is_migrated || directives.has_line(Header::DeadRedrive) {
            return Ok(None);
        }
        let Some(subject) =
            directives.text(Header::DeadSubject).filter(|subject| parse_literal_subject(subject).is_some())
        else {
            return Ok(None);
        };
        // The message returns to the stream that its header names, or else goes where a publish to its subject would.
        let named = directives.text(Header::DeadStream).and_then(|name| self.catalog.stream_id(name).ok());
        let direct = named.filter(|named| self.accepts_redrive(*named, subject, from, permissions));
        let Some(stream) = direct.or_else(|| self.stream_of_publish(subject)).filter(|stream| *stream != from) else {
            return Ok(None);
        };
        check_subject(permissions, &letter.subject)?;
        check_move(permissions, subject, &letter.headers)?;

        let mut subject = Arc::from(subject);
        let headers = if named != Some(stream) {
            subject = self.transformed_subject(stream, &subject)?.unwrap_or(subject);
            headers::of_redirected(&letter.headers)
        } else if directives.has_line(Header::DeadSender) {
            // The dead letter names the consumer's agent as its sender, so restore the original one.
            let author = directives.text(Header::DeadSender).map(|author| (SENDER_HEADER, author));
            headers::of_letter(&without_sender(headers::of_redriven(&letter.headers)), author.as_slice())
        } else {
            headers::of_letter(&headers::of_redriven(&letter.headers), &[])
        };
        let message = Stored { subject, ns: self.clock.ns, headers, payload: letter.payload.clone() };
        let message = self.with_writer(stream, message, permissions)?;
        let payment = self.await_turn(Work::Failure, Owner::LongRequests, stream, message.size())?;
        Ok(Some(Admission::new(stream, message, payment)))
    }

    /// Returns true if a stream accepts a redriven message although a publish to `subject` would not store it there
    /// unchanged.
    fn accepts_redrive(&mut self, id: StreamId, subject: &str, from: StreamId, permissions: &dyn Permissions) -> bool {
        let Ok(stream) = self.catalog.stream(id) else { return false };
        let config = &stream.row.config;
        let has_sources = config.is_replica() && config.mirror.is_none();
        let renames = stream.subject_transform().is_some();
        let is_advisory = parse_literal_subject(subject).is_some_and(|name| !may_be_stored(name));
        if !(has_sources || renames || is_advisory) || !self.accepts_moved_messages(id) {
            return false;
        }
        // In an old stored message, any client may have set the header with the stream's name. The dead letter must
        // therefore be in a stream to which that stream's consumers send dead letters.
        /// Cost of looking up the stream for one consumer's dead letters, in visited items.
        const LOOKUP_VISITS: usize = 4;
        let sends_letters = self.catalog.consumers_of(id).any(|consumer| {
            self.cache.visit(LOOKUP_VISITS);
            let target = consumer.row.config.dead_letter().and_then(parse_literal_subject);
            target.is_some_and(|target| self.catalog.look_up(target).stream == Some(from))
        });
        sends_letters || may_request(permissions, "UPDATE", &config.name)
    }

    /// Returns the stream that would store a client's publish, if the store may move messages there.
    fn stream_of_publish(&mut self, subject: &str) -> Option<StreamId> {
        if !may_be_stored(parse_literal_subject(subject)?) {
            return None;
        }
        self.stream_for(subject).filter(|stream| self.accepts_moved_messages(*stream))
    }

    /// Returns true if the author of a schedule is revoked. For a schedule without a stored credential, this is the case
    /// if the author's name was revoked after the time `created_ns`.
    pub(in crate::keeper) fn is_author_revoked(
        &mut self,
        author: Option<&str>,
        credential: Option<&[u8]>,
        created_ns: u64,
    ) -> bool {
        let named = match author {
            Some(name) if credential.is_none() => self.gate.agent(name).ok(),
            _ => None,
        };
        let credential = credential.or_else(|| named.as_deref().map(Permissions::credential)).unwrap_or_default();
        let created = UnixTime::of_millis(created_ns / NANOS_PER_MILLI);
        !credential.is_empty()
            && self.gate.store.as_ref().is_some_and(|store| store.has_revocation(credential, created))
    }

    /// Admits the message of a schedule that is due. Old schedules have no `author`, and were checked only once.
    pub(in crate::keeper) fn admit_scheduled(
        &mut self,
        stream: StreamId,
        Locked(schedule): Locked,
        author: Option<&str>,
        target: &str,
        headers: Bytes,
        repeats: bool,
    ) -> Result<Admission, ApiError> {
        if let Some(author) = author {
            check_write(&*self.gate.agent(author)?, target)?;
        }
        if self.is_outbox_full(stream) {
            return Err(ApiError::above_rate());
        }
        let message = Stored { subject: target.into(), ns: self.clock.ns, headers, payload: schedule.payload };
        let payment = if repeats { Payment::Afterwards(Work::Schedule, None) } else { Payment::Included };
        let writer = author.map_or(AccountId::NOBODY, AccountId::of);
        Ok(Admission { writer, ..Admission::new(stream, message, payment) })
    }

    /// Admits a message that a source or mirror has received. Its origin has checked the permission to read it.
    pub(in crate::keeper) fn admit_copy(&mut self, id: SourceId, message: Stored) -> Result<Admission, Stop> {
        let creator = &self.sources.source(id)?.row.creator;
        if self.gate.agent(creator).and_then(|agent| check_write(&*agent, &message.subject)).is_err() {
            let reason = format!(
                "permission denied: '{creator}' has created this copy, and may not write all its subjects; \
                 grant that right, or let another client update the stream"
            );
            return Err(ApiError::new(ErrorKind::NotPermitted, reason).into());
        }
        let transforms: &[Transform] = match &self.sources.source(id)?.plan {
            Some(plan) => &plan.transforms,
            None => &[],
        };
        let rolls_up = || Directives::parse(&message.headers).text(Header::Rollup) == Some("sub");
        let headers = if self.catalog.stream(id.stream)?.row.config.mirror.is_none() {
            headers::of_sourced(&message.headers)
        } else if transforms.iter().any(Transform::renames) && rolls_up() && is_joined(transforms, &message.subject) {
            // Without the header, a mirror of this mirror deletes nothing either.
            headers::without_prefixes(&headers::of_mirrored(&message.headers), &[Header::Rollup.name()])
        } else {
            headers::of_mirrored(&message.headers)
        };
        let message = Stored { headers, ..message };
        let payment = self.await_turn(Work::Copy, Owner::Source(id), id.stream, message.size())?;
        Ok(Admission::new(id.stream, message, payment))
    }

    /// Admits the marker that replaces an expired message.
    pub(in crate::keeper) fn admit_marker(&self, stream: StreamId, expired: &Entry, headers: Bytes) -> Admission {
        let message =
            Stored { subject: Arc::clone(&expired.subject), ns: self.clock.ns, headers, payload: Bytes::new() };
        Admission::new(stream, message, Payment::Included)
    }

    /// Admits an advisory, if a stream stores its subject. For an advisory about a failed delivery, `failed` is the
    /// consumer that is charged. Any other advisory is covered by the charge for a request.
    pub(in crate::keeper) fn admit_advisory(
        &mut self,
        subject: &str,
        payload: &Bytes,
        failed: Option<ConsumerId>,
    ) -> Option<Admission> {
        let stream = self.stream_for(subject).filter(|stream| self.accepts_moved_messages(*stream))?;
        let message = Stored { subject: subject.into(), ns: 0, headers: Bytes::new(), payload: payload.clone() };
        let payment = if failed.is_some() { Payment::Afterwards(Work::Failure, failed) } else { Payment::Included };
        Some(Admission::new(stream, message, payment))
    }

    /// Returns false for a stream of counters. A message that the store moves there would replace a sum.
    fn accepts_moved_messages(&self, stream: StreamId) -> bool {
        self.catalog.stream(stream).is_ok_and(|stream| !stream.row.config.allow_msg_counter)
    }
}
