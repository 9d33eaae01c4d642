//! Authorises effects on a *joined* subject: a subject under which a transform stores the messages of several published
//! subjects (*names*).
//!
//! With the rule `in.*` to `joined`, a header that acts on "the message's own subject" affects the messages of all
//! writers of `in.*`. Such a header therefore needs the permission to write all these names.
//!
//! | effect on a joined subject | without that permission |
//! | --- | --- |
//! | roll-up, which is also the purge of a key | refused, unless the sender may purge the stream |
//! | expected sequence of the subject | refused, unless the sender may read the subject |
//! | message id | counts only for the name that the sender has used, see [`crate::keeper::publishing::duplicates`] |
//! | roll-up in a mirror, including that of a marker | removed, because a mirror cannot identify the sender |
//!
//! An increment, a time to live and a batch affect only their own messages. Limits per subject are the choice of the
//! stream's owner. A stream with a transform has no schedules and no sources. Sourced and republished messages and dead
//! letters lose their roll-ups, and their agents may write the new subjects, like any other publisher there.

use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::RawFilter;

use super::Publish;
use crate::config::{Transform, parse_literal_subject};
use crate::keeper::Keeper;

impl Keeper {
    /// Returns true if the subject of a publish also stores names that its sender may not write.
    pub(in crate::keeper) fn joins_others(&self, publish: &Publish<'_>) -> Result<bool, ApiError> {
        let stream = self.catalog.stream(publish.stream())?;
        let Some(transform) = stream.subject_transform() else { return Ok(false) };
        let stored = publish.subject();
        let direct = if transform.matches(stored) { None } else { RawFilter::parse(stored.as_bytes()).ok() };
        let origins = transform.original_subjects(stored).into_iter().chain(direct);
        let mut names =
            origins.flat_map(|names| stream.subjects().iter().filter_map(move |subject| intersect(&names, subject)));
        Ok(names.any(|names| names.as_str() != publish.name() && !publish.permissions().writes_all(&names)))
    }

    /// Checks that the sender of a publish may write all names that are stored under its subject. `other_right`
    /// describes the alternative permission in the error message.
    pub(super) fn check_joined(&self, publish: &Publish<'_>, header: &str, other_right: &str) -> Result<(), ApiError> {
        if !self.joins_others(publish)? {
            return Ok(());
        }
        // The error omits the names, because the sender may not be allowed to see the stream's configuration.
        let reason = format!(
            "permission denied: the stream stores several names under one subject, so '{header}' needs the right \
             to write them all, or to {other_right}"
        );
        Err(ApiError::new(ErrorKind::NotPermitted, reason))
    }
}

/// Returns true if the rules of a mirror can store the messages of several names under a subject.
pub(super) fn is_joined(transforms: &[Transform], subject: &str) -> bool {
    let mut origins = transforms.iter().filter_map(|transform| transform.original_subjects(subject));
    let Some(first) = origins.next() else { return false };
    let has_wildcard = parse_literal_subject(first.as_str()).is_none();
    has_wildcard || origins.any(|other| other != first)
}

/// Returns the intersection of two filters. `names` must not contain `>`.
fn intersect(names: &RawFilter, subject: &RawFilter) -> Option<RawFilter> {
    if !names.overlaps(subject) {
        return None;
    }
    let limits = subject.tokens().map(|token| if token == ">" { "*" } else { token }).chain(std::iter::repeat("*"));
    let tokens: Vec<_> = names.tokens().zip(limits).map(|(own, limit)| if own == "*" { limit } else { own }).collect();
    // Names that are too long for a filter are too long for a publish.
    RawFilter::parse(tokens.join(".").as_bytes()).ok()
}
