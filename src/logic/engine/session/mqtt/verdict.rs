//! Parses a message store's JSON response to an MQTT publish, or to a request about retained messages. The result is a
//! commit, a missing stream, or a refusal.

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
    /// Reads an answer of a stream.
    pub(super) fn read(payload: &[u8]) -> Self {
        Self::read_with(payload, STREAM_REFUSES)
    }

    /// Reads an answer of the session store that is no commit. Returns `None` if the broker has no such store any more.
    pub(super) fn refusal_of_sessions(payload: &[u8]) -> Option<Refusal> {
        match Self::read_with(payload, SESSIONS_REFUSE) {
            Self::Refused(_, refusal) => Some(refusal),
            Self::Committed | Self::NoStream => None,
        }
    }

    fn read_with(payload: &[u8], introduction: &str) -> Self {
        if payload.is_empty() {
            return Self::NoStream;
        }
        let (kind, description) = match serde_json::from_slice(payload) {
            Ok(Answer { seq: Some(_), error: None }) => return Self::Committed,
            Ok(Answer { error: Some(error), .. }) => (ErrorKind::of(error.code, error.err_code), error.description),
            _ => (None, "its answer cannot be read".to_owned()),
        };
        Self::Refused(kind, refusal(kind, introduction, &description))
    }

    /// Returns true if a home has not understood a request about retained messages, as one of an earlier release does.
    pub(super) const fn is_of_old_home(&self) -> bool {
        matches!(self, Self::Refused(Some(ErrorKind::BadRequest | ErrorKind::InvalidJson), _))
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
