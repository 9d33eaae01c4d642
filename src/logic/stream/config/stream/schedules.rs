//! Validates the settings that restrict schedules and roll-ups.
//!
//! `allow_msg_schedules` implies `allow_rollup_hdrs`, because a schedule replaces the earlier messages of its subject.
//! The command line enables schedules on every stream that it creates, so for those streams the flag does not mean that
//! publishers may delete messages. Such a stream is recognised by its subject for schedules, or by its metadata.

use glocal_core::jetstream::{ApiError, SCHEDULES_KEY, SCHEDULES_SUFFIX};

use super::StreamConfig;

impl StreamConfig {
    /// Returns true if the stream accepts new schedules.
    pub(crate) fn accepts_schedules(&self) -> bool {
        self.allow_msg_schedules && self.schedules_setting() != Some("false")
    }

    /// Returns true if a roll-up or a schedule under this subject requires the permission to purge.
    pub(crate) fn needs_purge_permission(&self, subject: &str) -> bool {
        if !self.allow_msg_schedules {
            return false;
        }
        let is_guarded = self.schedules_setting().is_some()
            || self.subjects.iter().any(|filter| self.strip_schedules_prefix(filter) == Some(">"));
        is_guarded && self.strip_schedules_prefix(subject).is_none()
    }

    /// Strips the token of the stream's schedules from the start of a subject. Returns `None` for any other subject.
    fn strip_schedules_prefix<'s>(&self, subject: &'s str) -> Option<&'s str> {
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
