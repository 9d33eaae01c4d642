//! The setting that lets a stream set aside the replicated messages that it refuses.

use glocal_core::jetstream::{ApiError, QUARANTINE_KEY};

use super::StreamConfig;

impl StreamConfig {
    /// Returns the configuration of the hidden stream that holds such messages. It has no subjects, and deletes
    /// nothing.
    pub(crate) fn of_quarantine(stream: &str, site: &str) -> Self {
        // No request can name a stream with spaces, not even in a release that does not hide it.
        let mut config = Self { name: format!("quarantine of {stream} for {site}"), ..Self::default() };
        config.fill();
        Self { subjects: [].into(), ..config }
    }

    /// Returns the limit for each site in bytes, or `None` if the stream sets nothing aside.
    pub(crate) fn quarantine_bytes(&self) -> Option<u64> {
        // Earlier releases have stored this metadata unchecked.
        let can_skip = self.mirror.is_none() && !self.allow_msg_counter;
        self.quarantine_setting()?.parse().ok().filter(|bytes| *bytes > 0 && can_skip)
    }

    pub(super) fn check_quarantine_setting(&self) -> Result<(), ApiError> {
        let need = match self.quarantine_setting().map(str::parse::<u64>) {
            Some(Err(_)) => "a number of bytes",
            Some(Ok(1..)) if self.mirror.is_some() => "a stream that is no mirror, because a mirror skips no sequence",
            Some(Ok(1..)) if self.allow_msg_counter => "a stream without counters, because their order matters",
            Some(Ok(_)) | None => return Ok(()),
        };
        Err(ApiError::stream_config(format!("a quarantine (the metadata '{QUARANTINE_KEY}') needs {need}")))
    }

    fn quarantine_setting(&self) -> Option<&str> {
        self.metadata.0.as_ref()?.get(QUARANTINE_KEY).map(String::as_str)
    }
}
