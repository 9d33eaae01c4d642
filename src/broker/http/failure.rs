//! The errors that HTTP clients get, in the format of the JetStream API. An error text never includes a subject, so it
//! is the same for another tenant's subject and for a missing subject.

use std::time::Duration;

use glocal_client::{
    BucketError, Client, ConnectError, Denied, ErrorKind, PublishError, RequestError, StatusLine, StreamError,
    SubscribeError,
};
use glocal_core::deny::Deny;
use glocal_core::name::SiteName;
use serde::Serialize;
use utoipa::ToSchema;

use crate::head::HeadError;

/// Retry delay that is suggested to a client after status 429 or 503, in milliseconds.
const RETRY_MS: u64 = 1_000;

/// Error in the form of the JetStream API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema, thiserror::Error)]
#[error("{description}")]
pub(crate) struct Failure {
    /// HTTP status.
    pub(crate) code: u16,
    /// Number of the error in the JetStream API, or 0.
    pub(crate) err_code: u64,
    /// Text for people.
    pub(crate) description: String,
    /// Time to wait before the next attempt. `Retry-After` has it in whole seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retry_after_ms: Option<u64>,
    /// True if the store that the request addresses is unreachable.
    #[serde(skip)]
    pub(crate) is_store_unreachable: bool,
}

impl Failure {
    pub(crate) fn new(code: u16, description: impl Into<String>) -> Self {
        let err_code = match code {
            400 => ErrorKind::BadRequest.number(),
            412 => ErrorKind::WrongLastSequence.number(),
            413 => ErrorKind::MessageTooLarge.number(),
            503 => ErrorKind::Unavailable.number(),
            _ => 0,
        };
        let retry_after_ms = if matches!(code, 429 | 503) { Some(RETRY_MS) } else { None };
        Self { code, err_code, description: description.into(), retry_after_ms, is_store_unreachable: false }
    }

    /// Returns a failure with the number and the status of an error of the JetStream API.
    pub(crate) fn of_kind(kind: ErrorKind, description: impl Into<String>) -> Self {
        Self { err_code: kind.number(), ..Self::new(status_of(kind), description) }
    }

    pub(crate) fn invalid(description: impl Into<String>) -> Self {
        Self::new(400, description)
    }

    pub(crate) fn too_large(bytes_max: u64) -> Self {
        Self::new(413, format!("the body is larger than {bytes_max} bytes"))
    }

    pub(crate) fn shutting_down() -> Self {
        Self::new(503, "the broker is shutting down; repeat the request on a new connection")
    }

    pub(crate) fn no_stream() -> Self {
        let text = "no stream stores this subject; create one with PUT /v1/streams/{stream}";
        Self::of_kind(ErrorKind::StreamNotFound, text)
    }

    /// Names the request's site in the error text, if that site is the unreachable store.
    pub(crate) fn with_site_name(self, site: Option<&str>) -> Self {
        match site {
            Some(site) if self.is_store_unreachable && site != SiteName::HOME => {
                Self { description: format!("the site {site} is out of reach"), is_store_unreachable: false, ..self }
            }
            _ => self,
        }
    }

    /// Names the outage that left the client's last request without responders, if there was one.
    pub(crate) fn with_outage(self, client: &Client) -> Self {
        match client.take_cut_of_last_request() {
            Some(outage) if self.code == 503 => Self {
                description: format!("nobody answers, because {}", outage.cause()),
                is_store_unreachable: false,
                ..self
            },
            _ => self,
        }
    }

    /// Translates a refusal from the home. `kind` is `None` for an error number that only a later release defines.
    fn refused(kind: Option<ErrorKind>, err_code: u64, mut description: String) -> Self {
        if matches!(kind, Some(ErrorKind::StreamExists | ErrorKind::ConsumerExists)) {
            description.push_str("; PATCH changes its settings");
        }
        Self { err_code, ..Self::new(kind.map_or(400, status_of), description) }
    }

    /// Translates a refusal from the session's own broker. `reason` is a code from the catalogue of deny reasons.
    fn denied(reason: &str, text: &str, retry_after: Option<Duration>) -> Self {
        let code = match Deny::ALL.iter().find(|deny| deny.code() == reason) {
            Some(Deny::NoDestination | Deny::MalformedName | Deny::CompositeDestination | Deny::UnknownClass) => 400,
            Some(Deny::PayloadTooLarge | Deny::HeadersTooLarge) => 413,
            Some(Deny::Rate | Deny::OpenRequests) => 429,
            Some(Deny::Limit | Deny::Congested | Deny::Memory | Deny::ShuttingDown) => 503,
            _ => 403,
        };
        let failure = Self::new(code, format!("{text} ({reason})"));
        let retry_after_ms = retry_after.and_then(|pause| u64::try_from(pause.as_millis()).ok());
        Self { retry_after_ms: retry_after_ms.or(failure.retry_after_ms), ..failure }
    }

    fn unknown_outcome() -> Self {
        Self::new(
            504,
            "no answer has come, so the outcome is unknown; a publish with the same Nats-Msg-Id is safe to repeat",
        )
    }

    fn not_sent() -> Self {
        Self::new(503, "the session has ended or is congested, and nothing was sent; repeat the request")
    }
}

/// Returns the HTTP status for a refusal from the home. The JetStream API's own code is not used, because it is 500 for
/// many client errors.
const fn status_of(kind: ErrorKind) -> u16 {
    use ErrorKind as K;
    match kind {
        K::NotPermitted => 403,
        K::UnknownSite
        | K::StreamNotFound
        | K::ConsumerNotFound
        | K::ConsumerMissing
        | K::NoMessage
        | K::SequenceNotFound => 404,
        K::StreamExists | K::ConsumerExists => 409,
        K::WrongSite | K::OtherStream | K::WrongLastId | K::WrongLastSequence | K::StaleDelivery | K::ApiLevel => 412,
        K::MessageTooLarge => 413,
        K::AboveRate => 429,
        K::Damaged => 500,
        K::Unavailable => 503,
        K::ResourceLimits | K::TooManyConsumers | K::TooManyStreams | K::NoMemory | K::NoStorage | K::StreamFull => 507,
        _ => 400,
    }
}

impl From<HeadError> for Failure {
    fn from(error: HeadError) -> Self {
        Self::new(error.status().as_u16(), error.to_string())
    }
}

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Self {
        Self::denied(&denied.code, &denied.text, denied.retry_after)
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::Refused { code, text, .. } => Self::denied(&code, &text, None),
            _ => Self::not_sent(),
        }
    }
}

impl From<SubscribeError> for Failure {
    fn from(error: SubscribeError) -> Self {
        match error {
            SubscribeError::Denied(denied) => denied.into(),
            SubscribeError::Malformed(_) => Self::invalid(error.to_string()),
            SubscribeError::Timeout | SubscribeError::Closed => Self::not_sent(),
        }
    }
}

impl From<PublishError> for Failure {
    fn from(error: PublishError) -> Self {
        match error {
            PublishError::TooLarge { .. } => Self::new(413, error.to_string()),
            PublishError::Malformed(_) => Self::invalid(error.to_string()),
            PublishError::Denied(denied) => denied.into(),
            PublishError::Disconnected | PublishError::Timeout => Self::unknown_outcome(),
            PublishError::Closed => Self::not_sent(),
        }
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::NoResponders(_) => Self::new(503, "no service answers on this subject"),
            RequestError::Timeout | RequestError::Disconnected => Self::unknown_outcome(),
            RequestError::Denied(denied) => denied.into(),
            RequestError::Publish(PublishError::Timeout) | RequestError::TooMany => Self::not_sent(),
            RequestError::Publish(error) => error.into(),
            RequestError::Subscribe(error) => error.into(),
        }
    }
}

impl From<StreamError> for Failure {
    fn from(error: StreamError) -> Self {
        let kind = error.kind();
        match error {
            StreamError::Request(RequestError::NoResponders(_)) | StreamError::Status { code: 503, .. } => {
                let text = "the home of the tenant's streams is out of reach, or the plan names no 'home'";
                Self { is_store_unreachable: true, ..Self::new(503, text) }
            }
            StreamError::Request(error) => error.into(),
            StreamError::Refused { err_code, description } => Self::refused(kind, err_code, description),
            StreamError::Status { .. } if error.status_line() == Some(StatusLine::MaxWaiting) => {
                Self::new(429, "too many pulls wait at this consumer; raise its 'max_waiting'")
            }
            StreamError::Status { code: code @ (400 | 403 | 409 | 412 | 413), text } => Self::new(code, text),
            StreamError::Stale => Self::new(412, error.to_string()),
            StreamError::Status { .. } | StreamError::Malformed => Self::new(502, error.to_string()),
        }
    }
}

impl From<BucketError> for Failure {
    fn from(error: BucketError) -> Self {
        let text = error.to_string();
        match error {
            BucketError::Stream(error) if error.kind() == Some(ErrorKind::StreamExists) => {
                Self::of_kind(ErrorKind::StreamExists, "the bucket exists with other settings")
            }
            BucketError::Stream(error) => error.into(),
            BucketError::NotStored(cause) => (*cause).into(),
            BucketError::Invalid(_) => Self::invalid(text),
            BucketError::NoBucket(_) => Self::of_kind(ErrorKind::StreamNotFound, text),
            BucketError::NoObject(_) | BucketError::Link { .. } => Self::of_kind(ErrorKind::NoMessage, text),
            BucketError::OriginAway(_) | BucketError::Incomplete { .. } => Self::new(503, text),
            BucketError::Changed(_) | BucketError::Replaced(_) => Self::new(409, text),
            BucketError::Conflict(_) | BucketError::Unexpected(_) => Self::new(412, text),
            _ => Self::new(500, text),
        }
    }
}

#[cfg(test)]
mod tests {
    use glocal_core::deny::Access;

    use super::*;

    fn denied(reason: Deny, subject: &str) -> Failure {
        let retry_after = (reason == Deny::Rate).then_some(Duration::from_millis(30));
        let (code, text) = (reason.code().to_owned(), reason.text("own"));
        Denied { access: Access::Write, subject: subject.to_owned(), code, text, retry_after }.into()
    }

    #[test]
    fn a_status_says_whether_to_repeat() {
        for (err_code, description, status) in [
            (10052, "bad configuration", 400),
            (10003, "permission denied for the subjects behind this request", 403),
            (10014, "", 404),
            (10058, "", 409),
            (10071, "", 412),
            (10054, "", 413),
            (10008, ErrorKind::Damaged.description(), 500),
            (10008, "JetStream system temporarily unavailable", 503),
            (10077, "", 507),
        ] {
            let failure = Failure::from(StreamError::Refused { err_code, description: description.to_owned() });
            assert_eq!((failure.code, failure.err_code), (status, err_code));
            assert_eq!(failure.retry_after_ms.is_some(), status == 503);
        }
        for unknown in [RequestError::Timeout, RequestError::Disconnected] {
            assert_eq!(Failure::from(StreamError::Request(unknown)).code, 504);
        }
        let rate = denied(Deny::Rate, "a");
        assert_eq!((rate.code, rate.retry_after_ms), (429, Some(30)));
    }

    #[test]
    fn a_refusal_does_not_depend_on_the_name() {
        assert_eq!(denied(Deny::CrossTenant, "T.b.live.x"), denied(Deny::CrossTenant, "T.missing.live.x"));
        assert_eq!(denied(Deny::CrossTenant, "").code, 403);
    }
}
