//! `--broker`: requests a report from another broker, through the controller on this machine.
//!
//! The other broker may be hostile. Its response is only parsed as the requested report, and is escaped like any other
//! output.

use std::hash::{BuildHasher as _, RandomState};

use anyhow::anyhow;
use glocal_core::name::NodeId;
use glocal_protocol::remote::{Progress, Query, Remote};
use glocal_protocol::{Refusal, RefusalCode, Request};
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::shared::machine::socket::{Broker, RESPONSE_TIMEOUT, Received, Refused};
use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::output::{complain, escape};

/// Longest part of another broker's text that an error quotes, in characters.
const QUOTED_CHARS_MAX: usize = 300;

/// Returns the report of `broker`. Polls for as long as the controller expects a response, and prints the reason for
/// the wait.
pub(crate) fn ask<T: DeserializeOwned>(
    controller: &Broker,
    broker: &NodeId,
    query: Query,
) -> anyhow::Result<Received<T>> {
    let id = RandomState::new().hash_one(broker);
    let request = Request::Remote(Remote { broker: broker.to_string(), id, query });
    let mut last_reason = String::new();
    loop {
        match controller.clone().ask(&request, RESPONSE_TIMEOUT).map_err(explain)?.report {
            Progress::Answered(text) => return read(broker, &text),
            Progress::Waiting(reason) if reason == last_reason => {}
            Progress::Waiting(reason) => {
                complain("waiting", &reason);
                last_reason = reason;
            }
        }
    }
}

/// Adds a hint to a refusal by the controller.
fn explain(error: anyhow::Error) -> anyhow::Error {
    let Some(Refused(Refusal { error: text, code })) = error.downcast_ref() else { return error };
    let hint = match code {
        Some(RefusalCode::Unreachable) => {
            "'glocal status --all' shows its last contact with the controller, and the problems that it last reported"
        }
        _ => return error,
    };
    with_hint(anyhow!("{text}"), hint)
}

fn read<T: DeserializeOwned>(broker: &NodeId, text: &str) -> anyhow::Result<Received<T>> {
    // Escape line breaks, because each line of an error's text is printed as a separate error.
    let quoted = |text: &str| escape(text.chars().take(QUOTED_CHARS_MAX).collect::<String>().as_bytes());
    let malformed =
        |error: serde_json::Error| anyhow!("the answer of {broker} is malformed: {}", quoted(&error.to_string()));
    let json: Value = serde_json::from_str(text).map_err(malformed)?;
    if let Ok(Refusal { error, code }) = Refusal::deserialize(&json) {
        let error = anyhow!("{broker} refuses: {}", quoted(&error));
        let hint = "the site's operator can set remote_status = true in its node.toml; the broker needs no restart";
        return Err(if code == Some(RefusalCode::NoConsent) { with_hint(error, hint) } else { error });
    }
    let is_own = json.get("node").and_then(Value::as_str) == Some(&broker.to_string());
    anyhow::ensure!(is_own, "{broker} has answered with a report that is not its own");
    Ok(Received { report: T::deserialize(&json).map_err(malformed)?, json })
}

#[cfg(test)]
mod tests {
    use glocal_protocol::Log;

    use super::*;

    #[test]
    fn an_answer_must_be_the_brokers_own_report_and_an_error_quotes_little_of_it() {
        let broker = NodeId::parse("north/b1").unwrap();
        let error = |text: &str| read::<Log>(&broker, text).err().map(|error| error.to_string());
        assert_eq!(error(r#"{"node":"north/b1","lines":["a"]}"#), None);
        assert!(error(r#"{"node":"south/b1","lines":[]}"#).unwrap().contains("not its own"));
        let long = "x".repeat(100_000);
        for text in [
            format!(r#"{{"error":"{long}"}}"#),
            format!(r#"{{"node":"north/b1","lines":"{long}"}}"#),
            "[".repeat(9_999),
        ] {
            assert!(error(&text).unwrap().len() < 2 * QUOTED_CHARS_MAX);
        }
    }
}
