//! The settings that confine schedules and roll-ups.
//!
//! `allow_msg_schedules` forces `allow_rollup_hdrs`, because a schedule replaces the earlier messages of its subject.
//! The command line gives it to each stream, so there it does not mean that the owner wants writers to delete. Such a
//! stream is known by its subject for schedules, or by the metadata.

use glocal_core::jetstream::{ApiError, SCHEDULES_KEY, SCHEDULES_SUFFIX};

use super::StreamConfig;

impl StreamConfig {
    /// Returns true if the stream takes new schedules.
    pub(crate) fn takes_schedules(&self) -> bool {
        self.allow_msg_schedules && self.schedules_setting() != Some("false")
    }

    /// Returns true if a roll-up or a schedule under this subject needs the right to purge.
    pub(crate) fn guards_history_of(&self, subject: &str) -> bool {
        let has_subject = || self.subjects.iter().any(|own| self.below_schedules(own) == Some(">"));
        let is_guarded = self.allow_msg_schedules && (self.schedules_setting().is_some() || has_subject());
        is_guarded && self.below_schedules(subject).is_none()
    }

    /// Returns the rest of a subject whose first token is that of the stream's schedules.
    fn below_schedules<'s>(&self, subject: &'s str) -> Option<&'s str> {
        subject.strip_prefix(&self.name)?.strip_prefix(SCHEDULES_SUFFIX)?.strip_prefix('.')
    }

    pub(super) fn schedules_setting(&self) -> Option<&str> {
        self.metadata.0.as_ref()?.get(SCHEDULES_KEY).map(String::as_str)
    }

    pub(super) fn check_schedules_setting(&self) -> Result<(), ApiError> {
        match self.schedules_setting() {
            None | Some("true" | "false") => Ok(()),
            Some(_) => Err(ApiError::stream_config(format!("the metadata '{SCHEDULES_KEY}' is \"true\" or \"false\""))),
        }
    }
}
