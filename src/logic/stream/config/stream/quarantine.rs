//! Validates the setting that lets a stream quarantine the replicated messages that it refuses.

use glocal_core::jetstream::{ApiError, QUARANTINE_KEY};

use super::StreamConfig;

impl StreamConfig {
    /// Returns the configuration of the hidden stream that holds quarantined messages. It has no subjects, and deletes
    /// nothing.
    pub(crate) fn for_quarantine(stream: &str, site: &str) -> Self {
        // A name with spaces is invalid in requests, so the stream is inaccessible even in a release that does not hide
        // it.
        let mut config = Self { name: format!("quarantine of {stream} for {site}"), ..Self::default() };
        config.fill_defaults();
        Self { subjects: [].into(), ..config }
    }

    /// Returns the quarantine's limit for each site in bytes, or `None` if the stream has no quarantine.
    pub(crate) fn quarantine_bytes(&self) -> Option<u64> {
        // Earlier releases stored this metadata without validation, so the conditions are checked again here.
        if self.mirror.is_some() || self.allow_msg_counter {
            return None;
        }
        let bytes: u64 = self.quarantine_setting()?.parse().ok()?;
        if bytes > 0 { Some(bytes) } else { None }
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
