//! Sends *inquiries*, diagnostic requests about a tenant, for commands such as `glocal sessions` and `glocal trace`. An
//! inquiry is sent to the socket of this machine's broker, or to any broker over a client connection.

mod inquirer;

use std::io;
use std::path::Path;
use std::time::Duration;

use glocal_core::name::TenantId;
use glocal_core::text::shell_word;
use glocal_engine::inquiry::Question;
use glocal_protocol::Request;
use glocal_protocol::status::Status;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::connect::ConnectArgs;
use crate::shared::machine::installation::controller_flag;
use crate::shared::machine::socket::Broker;
use crate::shared::machine::state_dir::{default_directory, sudo_or};
use crate::shared::terminal::failure::usage;
use crate::shared::terminal::output::complain;
use crate::shared::terminal::units::seconds;

pub(crate) use inquirer::{Inquirer, TenantInquiries};

/// Flags of the commands that send inquiries. They select the brokers, the tenant and the output format.
#[derive(Debug, clap::Args)]
pub(crate) struct InquiryArgs {
    /// Asks only about this tenant.
    #[arg(long, value_parser = tenant)]
    pub(crate) tenant: Option<String>,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
    /// Maximum time to wait for a broker's response, such as 500ms; a number alone means seconds.
    #[arg(short, long, value_name = "DURATION", default_value = "5", value_parser = seconds)]
    timeout: Duration,
    #[command(flatten)]
    broker: Broker,
    #[command(flatten)]
    connect: ConnectArgs,
}

fn tenant(text: &str) -> Result<String, String> {
    TenantId::check(text)
        .map(|()| text.to_owned())
        .map_err(|error| format!("{error}; 'glocal fabric tenants' lists the ids"))
}

/// Channel over which a command sends its inquiries.
pub(crate) enum InquiryRoute {
    /// The socket of this machine's broker, which reports on all of its tenants.
    Socket(Socket),
    /// A session, which reaches all brokers of a tenant.
    Session(Inquirer),
}

/// Route that a command uses if both are available and no flag selects one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Prefer {
    Socket,
    Context,
}

/// Route that the flags and the state of this machine select.
enum RouteChoice {
    Socket,
    Session,
    /// A session, because the preferred socket has no running broker.
    FallbackSession,
}

/// A broker that has not responded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct UnresponsiveBroker {
    pub(crate) node: String,
    pub(crate) reason: String,
}

impl InquiryArgs {
    /// Opens the route that the flags select. With `reconnect`, a session survives a restart of its broker.
    pub(crate) async fn open(&self, prefer: Prefer, reconnect: bool) -> anyhow::Result<InquiryRoute> {
        match self.choose_route(prefer)? {
            RouteChoice::Socket => {
                return Ok(InquiryRoute::Socket(Socket { broker: self.broker.clone(), timeout: self.timeout }));
            }
            RouteChoice::Session => {}
            RouteChoice::FallbackSession => {
                complain("warning", "the broker of this machine does not run, so the current context asks the fabric");
            }
        }
        Ok(InquiryRoute::Session(Inquirer::new(self.connect.connect(reconnect).await?, self.timeout)))
    }

    fn choose_route(&self, prefer: Prefer) -> anyhow::Result<RouteChoice> {
        if self.broker.is_named() && self.connect.has_context_flag() {
            return Err(usage(
                "--context asks the fabric, but --dir and --socket ask one broker of this machine",
                "pass only one of them",
            ));
        }
        if self.broker.is_named() {
            return Ok(RouteChoice::Socket);
        }
        if self.connect.names_agent() || self.connect.names_server() {
            return Ok(RouteChoice::Session);
        }
        let socket = self.broker.clone().socket().ok();
        let has_socket = socket.as_deref().is_some_and(is_served);
        match (has_socket, self.connect.options().is_ok()) {
            (false, false) => Err(usage(
                "no broker runs on this machine for this user, and there is no current context",
                sudo_or("name a broker here with --state-dir, or a client with --context"),
            )),
            (true, false) => Ok(RouteChoice::Socket),
            (true, true) if prefer == Prefer::Socket => Ok(RouteChoice::Socket),
            (false, true) if socket.is_some() && prefer == Prefer::Socket => Ok(RouteChoice::FallbackSession),
            (_, true) => Ok(RouteChoice::Session),
        }
    }

    /// Returns the flags that make another command use the same route, each preceded by a space.
    pub(crate) fn flags(&self) -> String {
        if !self.broker.is_named() {
            return self.connect.flags();
        }
        let socket = self.broker.clone().socket().unwrap_or_default();
        let is_default = socket.parent() == default_directory().as_deref();
        if is_default {
            String::new()
        } else {
            format!(" --socket {}", shell_word(socket.as_os_str().as_encoded_bytes()))
        }
    }

    /// Returns the flag that names the controller, if the broker of the socket is the controller.
    pub(crate) fn controller_flag(&self) -> Option<String> {
        controller_flag(self.broker.clone().socket().ok()?.parent()?)
    }
}

/// Returns false if the socket is missing, or is a stale one from a crashed broker.
fn is_served(socket: &Path) -> bool {
    let is_dead = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    socket.exists() && !glocal_os::socket::connect(socket).is_err_and(is_dead)
}

impl InquiryRoute {
    /// Closes the session, if there is one.
    pub(crate) async fn close(self) {
        if let Self::Session(inquirer) = self {
            inquirer.close().await;
        }
    }
}

/// Socket of this machine's broker.
#[derive(Clone)]
pub(crate) struct Socket {
    broker: Broker,
    timeout: Duration,
}

impl Socket {
    /// Sends an inquiry about one tenant, or about all tenants if `tenant` is `None`.
    pub(crate) async fn ask<T: DeserializeOwned + Send + 'static>(
        &self,
        tenant: Option<&str>,
        question: &Question,
    ) -> anyhow::Result<T> {
        let request = Request::Ask(tenant.map(str::to_owned), question.clone());
        let socket = self.clone();
        tokio::task::spawn_blocking(move || socket.report(&request)).await?
    }

    /// Returns the name of the broker.
    pub(crate) fn node(&self) -> anyhow::Result<String> {
        Ok(self.report::<Status>(&Request::Status(None))?.node)
    }

    fn report<T: DeserializeOwned>(&self, request: &Request) -> anyhow::Result<T> {
        Ok(self.broker.clone().ask(request, self.timeout)?.report)
    }
}

/// Prints a warning for each broker that has not responded.
pub(crate) fn warn_of_unresponsive(brokers: &[UnresponsiveBroker]) {
    for UnresponsiveBroker { node, reason } in brokers {
        complain("warning", &format!("no answer from {node}: {reason}"));
    }
}
