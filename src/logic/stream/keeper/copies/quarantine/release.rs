//! Decides if a quarantined message may enter a stream now, and moves it there.
//!
//! The decision uses only the quarantine's row, the subject and the size. An attacker who controls the site can choose
//! all headers, so a release takes neither the stream nor the subject from them. The redrive of a dead letter, in
//! contrast, does.

use std::sync::Arc;

use glocal_core::jetstream::{ApiError, ErrorKind};

use crate::config::parse_literal_subject;
use crate::keeper::copies::host::{Copies, CopiesView};
use crate::keeper::copies::path::without_stamps;
use crate::keeper::gate::{Locked, Stop};
use crate::keeper::publishing::messages::READ_AHEAD;
use crate::keeper::publishing::room::{Allowance, Shape};
use crate::keeper::{Permissions, Progress, StepError, StreamId, done};
use crate::rows::{Entry, Quarantine};

impl Copies<'_> {
    /// Moves one message from a quarantine to the end of its stream.
    pub(super) fn release(
        &mut self,
        from: StreamId,
        seq: u64,
        permissions: &dyn Permissions,
    ) -> Result<Progress, StepError> {
        let message = self.message(from, seq, READ_AHEAD)?;
        let (stream, subject) = self.view().destination(from, &message)?;
        // The stream's limits must reflect the previously released message.
        done!(self.settle(stream)?);
        let admission = match self.admit_released(stream, subject, message, permissions) {
            Ok(admission) => admission,
            Err(Stop::Refused(error)) => return Err(error.into()),
            Err(Stop::Waits(until)) => return self.pause_until(until),
        };
        // The message already counts against the quota.
        self.check_capacity_of_moved(stream, admission.message(), Allowance::credit(u64::MAX))?;
        self.prepare_removal(from, seq)?;
        self.append_expiring(&admission, Entry::default(), None)?;
        self.remove(from, seq)?;
        Ok(Progress::Done(()))
    }
}

impl CopiesView<'_> {
    /// Returns the stream and the subject under which a message of the quarantine `from` would be stored, or the reason
    /// why it cannot be released.
    pub(super) fn destination(&self, from: StreamId, message: &Locked) -> Result<(StreamId, Arc<str>), ApiError> {
        let held = self.catalog.stream(from)?.row.quarantine.as_deref().ok_or_else(ApiError::stream_not_found)?;
        if !self.sites.has(&held.site) {
            return Err(refusal("the site was removed"));
        }
        // The message must come from the site's present broker. A revoked or replaced one may have been stolen.
        let is_same_sender = match (self.sites.brokers.get(&held.site), &held.broker) {
            (Some(present), Some(sender)) => present.still_trusts(sender),
            (present, sender) => present == sender.as_ref(),
        };
        if !is_same_sender {
            return Err(refusal("the site's broker was revoked or replaced"));
        }
        if !self.sites.may_store(&held.site, message.subject()) {
            return Err(refusal("the site's clients may not write the subject"));
        }
        let (stream, subject) = self
            .release_target(held, message.subject())
            .ok_or_else(|| refusal("the stream does not take the subject"))?;
        let content_bytes = (without_stamps(message.headers()).len() + message.payload_bytes()) as u64;
        if self.never_fits(stream, &Shape { subject: Arc::clone(&subject), bytes: message.size(), content_bytes }) {
            return Err(refusal("the message is too large for the stream"));
        }
        Ok((stream, subject))
    }

    /// Returns the stream and the subject under which this store would now collect a message of the site.
    fn release_target(&self, held: &Quarantine, subject: &Arc<str>) -> Option<(StreamId, Arc<str>)> {
        let name = parse_literal_subject(subject)?;
        let refusing = StreamId(held.stream);
        if self.catalog.stream(refusing).ok()?.row.config.defines_site_stream(&held.origin) {
            // The subject may have moved to another stream at every site.
            let stream = self.catalog.look_up(name).stream?;
            let config = &self.catalog.stream(stream).ok()?.row.config;
            if !config.is_at_sites() || config.is_bucket() {
                return None;
            }
            return Some((stream, Arc::clone(subject)));
        }
        let sources = self.sources.of(refusing).map(|(_, source)| source);
        let own =
            sources.filter(|source| source.row.origin.stream == held.origin && source.store(self.sites) == held.site);
        let mut transforms = own.filter_map(|source| source.plan.as_ref()).flat_map(|plan| &plan.transforms);
        let transform = transforms.find(|transform| transform.from.matches(name))?;
        Some((refusing, transform.apply(subject)?))
    }
}

fn refusal(reason: &str) -> ApiError {
    ApiError::new(ErrorKind::NotPermitted, reason)
}
