//! Parses a message store's JSON response to an MQTT publish. The result is a commit,
//! a missing stream, or a refusal.

use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::limits::TEXT_BYTES_MAX;
use glocal_wire::control::clip;
use glocal_wire::mqtt::Code;
use serde::Deserialize;

use super::end::Refusal;

const STREAM_REFUSES: &str = "the stream has refused the message";
const SESSIONS_REFUSE: &str = "the store of sessions refuses";

#[derive(Debug)]
pub(super) enum Verdict {
    Committed,
    /// No stream captures the subject, or the broker is not the store.
    NoStream,
    Refused(Refusal),
}

#[derive(Deserialize)]
struct Response {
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
    /// Parses a stream's response.
    pub(super) fn read(payload: &[u8]) -> Self {
        Self::read_with(payload, STREAM_REFUSES)
    }

    /// Parses an error response of the session store. Returns `None` if the broker no longer has a session store.
    pub(super) fn refusal_of_sessions(payload: &[u8]) -> Option<Refusal> {
        match Self::read_with(payload, SESSIONS_REFUSE) {
            Self::Refused(refusal) => Some(refusal),
            Self::Committed | Self::NoStream => None,
        }
    }

    fn read_with(payload: &[u8], introduction: &str) -> Self {
        if payload.is_empty() {
            return Self::NoStream;
        }
        let (kind, description) = match serde_json::from_slice(payload) {
            Ok(Response { seq: Some(_), error: None }) => return Self::Committed,
            Ok(Response { error: Some(error), .. }) => (ErrorKind::of(error.code, error.err_code), error.description),
            _ => (None, "its answer cannot be read".to_owned()),
        };
        Self::Refused(refusal(kind, introduction, &description))
    }
}

/// Returns the reason why the session store has queued a message without retaining it.
pub(super) fn unretained(error: &ApiError) -> Refusal {
    refusal(ErrorKind::of(error.code, error.err_code), SESSIONS_REFUSE, &error.description)
}

fn refusal(kind: Option<ErrorKind>, introduction: &str, description: &str) -> Refusal {
    let code = match kind {
        Some(ErrorKind::NotPermitted) => Code::NotAuthorized,
        Some(ErrorKind::ResourceLimits | ErrorKind::StreamFull | ErrorKind::MessageTooLarge) => Code::QuotaExceeded,
        Some(ErrorKind::NoStorage | ErrorKind::NoMemory | ErrorKind::TooManyStreams) => Code::QuotaExceeded,
        _ => Code::Unspecified,
    };
    Refusal { code, text: format!("{introduction}: {}", clip(description.as_bytes(), TEXT_BYTES_MAX)) }
}
