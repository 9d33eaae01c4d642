//! Client of the operators' Unix socket, through which commands reach a broker on this machine. [`glocal_protocol`]
//! defines the requests and reports.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use glocal_protocol::client::exchange;
use glocal_protocol::{Refusal, RefusalCode, Request};
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::state_dir::{SERVICE_DIRECTORY, default_directory, is_service_unreadable, sudo_or};
use crate::shared::terminal::failure::{WithHint, outcome_unknown, usage, with_hint};

/// Default timeout for a broker's response.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Advice after a failed connection to the socket.
const NOT_RUNNING_HINT: &str = "is the broker running, and is this its state_dir? 'glocal start' starts the broker of 'glocal init' or 'glocal join'";
const WAITING_HINT: &str = "check this machine's clock, and that it reaches the controller. The broker then starts by itself; 'glocal stop' ends it";
const NO_BROKER_HINT: &str = "name a broker's directory with --dir, or its socket with --socket; on a client, 'glocal whoami' tests the connection";

/// Arguments that name a broker on this machine.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Broker {
    /// State directory of the broker, `state_dir`; by default that of 'glocal init' or 'glocal join'.
    #[arg(long, visible_alias = "dir", value_name = "DIR", conflicts_with = "socket")]
    state_dir: Option<PathBuf>,

    /// Path of the operators' socket.
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
}

impl Broker {
    /// Returns the broker with this socket.
    pub(crate) const fn at(socket: PathBuf) -> Self {
        Self { state_dir: None, socket: Some(socket) }
    }

    /// Returns true if a flag names the broker.
    pub(crate) const fn is_named(&self) -> bool {
        self.state_dir.is_some() || self.socket.is_some()
    }

    /// Returns the path of the operators' socket.
    pub(crate) fn socket(self) -> anyhow::Result<PathBuf> {
        if let Some(socket) = self.socket {
            return Ok(socket);
        }
        let directory = self.state_dir.or_else(|| default_directory().filter(|directory| directory.is_dir()));
        Ok(directory.ok_or_else(no_broker)?.join(glocal_config::SOCKET))
    }

    /// Sends a request, and returns the broker's response. A refusal is returned as the error [`Refused`].
    pub(crate) fn ask<T: DeserializeOwned>(self, request: &Request, deadline: Duration) -> anyhow::Result<Received<T>> {
        let socket = self.socket()?;
        let exchanged = exchange(&socket, request, deadline);
        // The time-out of a socket is reported as `WouldBlock`.
        if exchanged.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            let cause = format!("no answer within {} s", deadline.as_secs());
            let hint = "the broker is busy or frozen, and may still carry out the request; try 'glocal status' later";
            return Err(outcome_unknown(&socket.display().to_string(), cause, hint));
        }
        let response = exchanged.map_err(|error| not_reached(&socket, &error))?;
        Received::read(response)
    }
}

fn no_broker() -> anyhow::Error {
    let cause = if is_service_unreadable() {
        format!("this user has no broker, and may not read {SERVICE_DIRECTORY}")
    } else {
        "this machine has no broker in the default directory".to_owned()
    };
    usage(cause, sudo_or(NO_BROKER_HINT))
}

/// Returns the error for a failed connection to the socket.
pub(crate) fn not_reached(socket: &Path, error: &io::Error) -> anyhow::Error {
    let hint = match error.kind() {
        ErrorKind::PermissionDenied => "use sudo, or run the command as the broker's user".to_owned(),
        _ => sudo_or(NOT_RUNNING_HINT),
    };
    with_hint(anyhow::anyhow!("{}: {error}", socket.display()), hint)
}

/// Report of a broker.
pub(crate) struct Received<T> {
    pub(crate) report: T,
    /// The report as the broker sent it, for `--json`. A broker of another release may send fields that `T` lacks.
    pub(crate) json: Value,
}

impl<T: DeserializeOwned> Received<T> {
    /// Parses a response. A refusal is returned as the error [`Refused`].
    pub(crate) fn read(json: Value) -> anyhow::Result<Self> {
        if let Ok(refusal) = Refusal::deserialize(&json) {
            let is_waiting = refusal.code == Some(RefusalCode::Waiting);
            let error = Refused(refusal).into();
            return Err(if is_waiting { with_hint(error, WAITING_HINT) } else { error });
        }
        let report = T::deserialize(&json)
            .context("the broker's answer is malformed")
            .hint("check that this is the socket of a broker, and run the command with the broker's release")?;
        Ok(Self { report, json })
    }
}

/// Error: the broker has refused a request.
#[derive(Debug)]
pub(crate) struct Refused(pub(crate) Refusal);

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the broker refuses: {}", self.0.error)
    }
}

impl std::error::Error for Refused {}

/// Returns the report of the broker with this socket, for a command that does not print it.
pub(crate) fn ask<T: DeserializeOwned>(socket: &Path, request: &Request) -> anyhow::Result<T> {
    Ok(Received::read(exchange(socket, request, RESPONSE_TIMEOUT)?)?.report)
}

/// Returns the reason if the broker at `socket` is still waiting for its controller, and `None` otherwise.
pub(crate) fn reason_to_wait(socket: &Path) -> Option<String> {
    let response = exchange(socket, &Request::Status(None), RESPONSE_TIMEOUT).ok()?;
    let refusal = Refusal::deserialize(response).ok()?;
    if refusal.code == Some(RefusalCode::Waiting) { Some(refusal.error) } else { None }
}

#[cfg(test)]
mod tests {
    use glocal_protocol::routes::Routes;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_missing_field_is_an_error_and_an_unknown_one_reaches_the_json() {
        let error = Received::<Routes>::read(json!({ "node": "a/b", "edges": [] })).err().unwrap();
        assert_eq!(error.to_string(), "the broker's answer is malformed: missing field `tenants`");

        let later = json!({ "node": "a/b", "edges": [], "tenants": [], "more": 1 });
        let received = Received::<Routes>::read(later.clone()).unwrap();
        assert_eq!((received.report.node.as_str(), received.json), ("a/b", later));
    }

    #[test]
    fn a_refusal_keeps_its_code() {
        let error = Received::<Routes>::read(json!({ "error": "no", "code": "unknown-request" })).err().unwrap();
        assert_eq!(error.to_string(), "the broker refuses: no");
        assert_eq!(error.downcast_ref::<Refused>().unwrap().0.code, Some(RefusalCode::UnknownRequest));
    }
}
