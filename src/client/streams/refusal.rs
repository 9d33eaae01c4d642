//! Classifies the error responses of the JetStream API, which come from the *home*, the broker that stores the tenant's
//! streams.
//!
//! The kind of an error follows from two fields of the response: `err_code` and the HTTP-like `code`.
//! [`StreamError::Refused`] has no field for `code`, and adding one would break applications that match all its fields.
//! Where two kinds share an `err_code`, the client therefore records the kind as a prefix of the description, with the
//! text from its own catalogue. The classification never depends on the home's wording.

use glocal_core::jetstream::{ApiError, ErrorKind, StatusLine};

use crate::error::StreamError;

impl StreamError {
    /// Returns the kind of the store's refusal. Returns `None` for other errors, and for an error code from a later
    /// release.
    ///
    /// ```no_run
    /// # use glocal_client::{ErrorKind, StreamError, Streams};
    /// # async fn example(streams: Streams) -> Result<(), StreamError> {
    /// match streams.delete_stream("jobs").await {
    ///     Err(error) if error.kind() == Some(ErrorKind::StreamNotFound) => Ok(()),
    ///     result => result,
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn kind(&self) -> Option<ErrorKind> {
        match self {
            Self::Refused { err_code, description } => recorded_kind(*err_code, description),
            Self::Stale => Some(ErrorKind::StaleDelivery),
            Self::Request(_) | Self::Status { .. } | Self::Malformed => None,
        }
    }

    /// Returns the meaning of a [`Self::Status`], if the protocol defines its status line.
    #[must_use]
    pub fn status_line(&self) -> Option<StatusLine> {
        match self {
            // Match only the code, because the text may be followed by the message's sequence.
            Self::Status { code: 403, .. } => Some(StatusLine::PermissionDenied),
            Self::Status { code, text } => StatusLine::of(*code, text),
            _ => None,
        }
    }

    /// Returns true for the [`Self::Status`] of a request that has no responder, such as a pull from a missing
    /// consumer.
    #[must_use]
    pub const fn is_unserved(&self) -> bool {
        matches!(self, Self::Status { code, .. } if is_unserved(*code))
    }

    /// Converts the error in a response to a [`StreamError`], and records its kind as the module comment describes.
    pub(super) fn refused(ApiError { code, err_code, description }: ApiError) -> Self {
        match ErrorKind::of(code, err_code) {
            Some(ErrorKind::StaleDelivery) => Self::Stale,
            Some(kind) if recorded_kind(err_code, &description) != Some(kind) => {
                Self::Refused { err_code, description: format!("{}: {description}", kind.description()) }
            }
            _ => Self::Refused { err_code, description },
        }
    }
}

/// Returns true if a status code means that a request has no responder. This status has no fixed text.
pub(super) const fn is_unserved(code: u16) -> bool {
    code == ErrorKind::Unavailable.code()
}

/// Returns the kind that [`StreamError::refused`] has recorded.
fn recorded_kind(number: u64, description: &str) -> Option<ErrorKind> {
    let mut kinds = ErrorKind::with_number(number);
    kinds.clone().find(|kind| description.starts_with(kind.description())).or_else(|| kinds.next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_and_code_decide_the_kind_whatever_the_home_says() {
        let texts = ErrorKind::ALL.iter().map(|kind| kind.description()).chain(["", "in other words"]);
        for text in texts {
            for &kind in ErrorKind::ALL {
                let error = StreamError::refused(ApiError::new(kind, text));
                assert_eq!(error.kind(), Some(kind), "{text}");
                assert!(error == StreamError::Stale || error.to_string().contains(text), "{error}");
            }
        }
    }

    #[test]
    fn refusals_of_release_0_5_0_keep_their_kinds_and_their_words() {
        for (code, err_code, text, kind) in [
            (403, 10003, "permission denied for the subjects behind this request", Some(ErrorKind::NotPermitted)),
            (400, 10003, "the header 'permission' is not supported", Some(ErrorKind::BadRequest)),
            (
                500,
                10008,
                "a stored value is damaged: ask the operator to read the broker's log",
                Some(ErrorKind::Damaged),
            ),
            (503, 10008, "JetStream system temporarily unavailable", Some(ErrorKind::Unavailable)),
            (400, 10071, "wrong last sequence: 7", Some(ErrorKind::WrongLastSequence)),
            (500, 10012, "ack policy can not be updated", Some(ErrorKind::InvalidConsumerConfig)),
            (400, 10999, "an error of a later release", None),
        ] {
            let error = StreamError::refused(ApiError { code, err_code, description: text.to_owned() });
            assert_eq!(error.kind(), kind);
            assert_eq!(error, StreamError::Refused { err_code, description: text.to_owned() });
        }
    }
}
