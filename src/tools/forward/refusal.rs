//! Classifies the errors with which the receiver of `glocal forward` refuses a message.
//!
//! A message that is itself at fault becomes a dead letter at once. If the refusal may concern only its subject, the
//! message is retried until [`crate::undecided`] knows whether the receiver stores other subjects. Every other error
//! counts as temporary.

use glocal_client::{Client, Denied, ErrorKind, PublishError, RequestError, StreamError};
use glocal_core::deny::Deny;
use glocal_core::jetstream::forward::Cause;

use crate::host::{Host, Problem};
use crate::log::shortened;

/// Refusals that no change of rules, grants or quotas can resolve.
const PERMANENT_REFUSALS: [Deny; 4] =
    [Deny::PayloadTooLarge, Deny::HeadersTooLarge, Deny::MalformedName, Deny::CompositeDestination];

/// Refusals by rules and grants, which may allow other subjects.
const SUBJECT_REFUSALS: [Deny; 6] =
    [Deny::DenyList, Deny::NotInAllowList, Deny::CrossTenant, Deny::OutsideTenant, Deny::FlatName, Deny::SharedClass];

const NO_STREAM_HINT: &str =
    "the receiver needs a stream that stores this name, and its home must be up; --prefix changes the name";

/// Returns the reason for a dead letter, if the message itself has caused the error.
pub(crate) fn dead_letter_reason(error: &StreamError) -> Option<String> {
    if !is_fault_of_message(error) {
        return None;
    }

    let limit = exceeded_limit(error)
        .map(|key| format!(", because with the forward's headers it exceeds its {key}"))
        .unwrap_or_default();
    Some(shortened(&format!("the receiver cannot take it{limit}: {error}")))
}

fn is_fault_of_message(error: &StreamError) -> bool {
    match error {
        StreamError::Request(RequestError::Publish(PublishError::TooLarge { .. } | PublishError::Malformed(_))) => true,
        StreamError::Request(RequestError::Denied(denied)) => {
            PERMANENT_REFUSALS.iter().any(|fault| fault.code() == denied.code)
        }
        _ => error.kind() == Some(ErrorKind::MessageTooLarge),
    }
}

/// Returns the receiver's setting that the message exceeds, if the error is about its size.
fn exceeded_limit(error: &StreamError) -> Option<&'static str> {
    match error {
        StreamError::Request(RequestError::Publish(PublishError::TooLarge { .. })) => Some("max_payload"),
        StreamError::Request(RequestError::Denied(denied)) if denied.code == Deny::PayloadTooLarge.code() => {
            Some("max_payload")
        }
        _ if error.kind() == Some(ErrorKind::MessageTooLarge) => Some("max_payload, or its stream's max_msg_size"),
        _ => None,
    }
}

/// Returns the cause of a wait, with a hint. With [`Cause::Refused`], the receiver may still store other subjects.
pub(crate) fn explain_wait(host: &dyn Host, client: &Client, subject: &str, error: &StreamError) -> (Cause, Problem) {
    let (text, hint) = match error {
        StreamError::Request(RequestError::NoResponders(_)) => match client.take_cut_of_last_request() {
            Some(cut) => {
                let hint = "the receiver's operator finds the cause with 'glocal edges'";
                return (Cause::Unreachable, Problem::new(cut.cause(), hint));
            }
            None => ("no stream answers".to_owned(), NO_STREAM_HINT.to_owned()),
        },
        StreamError::Request(RequestError::Timeout) => {
            ("no confirmation in time".to_owned(), NO_STREAM_HINT.to_owned())
        }
        // The retry delay is omitted, because it varies, and the same cause would be reported again each time.
        StreamError::Request(RequestError::Denied(denied)) => {
            (format!("{} ({})", denied.text, denied.code), hint_for_denial(host, subject, denied))
        }
        _ => (error.to_string(), hint_for_store_error(error).to_owned()),
    };
    (classify(error), Problem::new(text, hint))
}

/// Distinguishes a refusal that may concern one subject from an outage, and from a receiver that stores nothing.
fn classify(error: &StreamError) -> Cause {
    let temporary = [
        ErrorKind::StreamFull,
        ErrorKind::ResourceLimits,
        ErrorKind::NoStorage,
        ErrorKind::NoMemory,
        ErrorKind::Unavailable,
    ];
    match error {
        StreamError::Request(RequestError::NoResponders(_)) | StreamError::Malformed => Cause::Refused,
        StreamError::Request(RequestError::Denied(denied))
            if SUBJECT_REFUSALS.iter().any(|reason| reason.code() == denied.code) =>
        {
            Cause::Refused
        }
        StreamError::Request(RequestError::Denied(denied)) if denied.code == Deny::Unreachable.code() => {
            Cause::Unreachable
        }
        _ if error.is_outage() => Cause::Unreachable,
        _ if error.kind().is_some_and(|kind| !temporary.contains(&kind)) => Cause::Refused,
        _ => Cause::Unwritable,
    }
}

fn hint_for_denial(host: &dyn Host, subject: &str, denied: &Denied) -> String {
    let transient = [Deny::Rate, Deny::Congested, Deny::Unreachable, Deny::Memory, Deny::OpenRequests];
    let general = if transient.iter().any(|reason| reason.code() == denied.code) {
        "the receiver takes less than you send; ask its operator if this lasts"
    } else {
        "ask the receiver to let this client write the name; 'glocal trace' shows the rule that decides"
    };
    host.advice_on_grant(subject, denied).unwrap_or_else(|| general.to_owned())
}

fn hint_for_store_error(error: &StreamError) -> &'static str {
    match error.kind() {
        Some(ErrorKind::StreamFull | ErrorKind::ResourceLimits | ErrorKind::NoStorage) => {
            "the receiver must delete messages, or raise its limit"
        }
        Some(ErrorKind::NoMemory) => {
            "the receiver remembers each id for its stream's duplicate window; a shorter --duplicate-window needs less memory"
        }
        _ if *error == StreamError::Malformed => {
            "a service of the receiver answers on this name; its stream needs names of its own, which --prefix can choose"
        }
        _ => "ask the receiver; the messages wait in their stream",
    }
}

#[cfg(test)]
mod tests {
    use glocal_core::deny::Access;

    use super::*;

    #[test]
    fn only_faults_of_the_message_make_dead_letters() {
        let refused = |kind: &&ErrorKind| {
            dead_letter_reason(&StreamError::Refused { err_code: kind.number(), description: "x".repeat(100_000) })
                .inspect(|reason| assert!(reason.len() < 1_000))
                .is_some()
        };
        assert_eq!(ErrorKind::ALL.iter().filter(refused).collect::<Vec<_>>(), [&ErrorKind::MessageTooLarge]);
        for reason in Deny::ALL {
            let code = reason.code().to_owned();
            let denied =
                Denied { access: Access::Write, subject: "a".into(), code, text: "b".into(), retry_after: None };
            assert_eq!(
                dead_letter_reason(&RequestError::Denied(denied).into()).is_some(),
                PERMANENT_REFUSALS.contains(reason)
            );
        }
        assert_eq!(dead_letter_reason(&StreamError::Malformed), None);
        assert_eq!(dead_letter_reason(&RequestError::Timeout.into()), None);
    }
}
