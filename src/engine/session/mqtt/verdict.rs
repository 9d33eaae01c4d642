//! Parses a message store's JSON response to an MQTT publish, or to a request about retained messages. The result is a commit, a missing
//! stream, or a refusal.

use glocal_core::jetstream::ErrorKind;
use glocal_core::limits::TEXT_BYTES_MAX;
use glocal_wire::control::clip;
use glocal_wire::mqtt::Code;
use serde::Deserialize;

use super::end::Refusal;

#[derive(Debug)]
pub(super) enum Verdict {
    Committed,
    /// No stream has the name, or the broker is not the store.
    NoStream,
    /// The kind is `None` if it is unknown, or if the answer cannot be read.
    Refused(Option<ErrorKind>, Refusal),
}

#[derive(Deserialize)]
struct Answer {
    seq: Option<u64>,
    error: Option<Error>,
}

#[derive(Deserialize)]
struct Error {
    code: u16,
    err_code: u64,
    description: String,
}

impl Verdict {
    /// Reads an answer of the session store. The flag is true if the message is queued although it is not retained.
    pub(super) fn of_sessions(payload: &[u8]) -> (Self, bool) {
        let mut verdict = Self::read(payload);
        let Self::Refused(_, refusal) = &mut verdict else { return (verdict, false) };
        let answer = serde_json::from_slice::<Answer>(payload).ok();
        let is_queued = answer.as_ref().is_some_and(|answer| answer.seq.is_some());
        if let Some(error) = answer.and_then(|answer| answer.error) {
            refusal.text =
                format!("the store of sessions refuses: {}", clip(error.description.as_bytes(), TEXT_BYTES_MAX));
        }
        (verdict, is_queued)
    }

    pub(super) fn read(payload: &[u8]) -> Self {
        if payload.is_empty() {
            return Self::NoStream;
        }
        let (kind, description) = match serde_json::from_slice(payload) {
            Ok(Answer { seq: Some(_), error: None }) => return Self::Committed,
            Ok(Answer { error: Some(error), .. }) => (ErrorKind::of(error.code, error.err_code), error.description),
            _ => (None, "its answer cannot be read".to_owned()),
        };
        let code = match kind {
            Some(ErrorKind::NotPermitted) => Code::NotAuthorized,
            Some(ErrorKind::ResourceLimits | ErrorKind::StreamFull | ErrorKind::MessageTooLarge) => Code::QuotaExceeded,
            Some(ErrorKind::NoStorage | ErrorKind::NoMemory | ErrorKind::TooManyStreams) => Code::QuotaExceeded,
            _ => Code::Unspecified,
        };
        let text = format!("the stream has refused the message: {}", clip(description.as_bytes(), TEXT_BYTES_MAX));
        Self::Refused(kind, Refusal { code, text })
    }

    /// Returns true if a home has not understood a request about retained messages, as one of an earlier release does.
    pub(super) const fn is_of_old_home(&self) -> bool {
        matches!(self, Self::Refused(Some(ErrorKind::BadRequest | ErrorKind::InvalidJson), _))
    }
}
