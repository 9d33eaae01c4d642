//! `glocal disconnect`: closes one client's connection to a broker, or deletes its stored MQTT sessions.

mod stored;

use std::process::ExitCode;

use glocal_core::name::NodeId;
use glocal_engine::inquiry::Question;
use glocal_engine::inquiry::reach::Reach;
use glocal_engine::inquiry::usage::Row;

use crate::shared::connection::inquire::{InquiryArgs, InquiryRoute, Prefer};
use crate::shared::ranking::remedy::OwnSession;
use crate::shared::ranking::view::{agent_name, revoke_command, session_name};
use crate::shared::terminal::failure::{WithHint as _, usage, with_hint};
use crate::shared::terminal::output;
use crate::shared::terminal::runtime::block_on;

const EXAMPLES: &str = "\
Examples:
  glocal disconnect plant/b1:48392000017.3fa9c2     a session that 'glocal sessions' has listed
  glocal disconnect plant/b1:48392000017.3fa9c2 --context admin
                                                    from anywhere, as an administrator of its tenant
  glocal disconnect plant/b1:48392000017.3fa9c2 --tenant acme --context root   as a superuser
  glocal disconnect --stored acme/plant/press-7 --client-id line-2
                                                    a stored MQTT session, with its waiting messages
  glocal disconnect --stored acme/plant/press-7 --all --context admin
                                                    all of them, at every store of the tenant

A stored session is deleted whether or not its client is connected. When the command reports the
deletion, the session is gone from the disk. Retained messages stay.
With --stored, the exit code is 1 if there was no such session, or if a store has not confirmed the
deletion.
The client may connect again. 'glocal revoke --agent' keeps it out.";

/// Arguments of `glocal disconnect`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Session as 'glocal sessions' names it, REGION/BROKER:NUMBER.RUN. With RUN, the name is refused after a restart
    /// of the broker. A number alone is a session of this machine's broker.
    #[arg(value_parser = parse_session, required_unless_present = "stored")]
    #[arg(conflicts_with_all = ["stored", "client_id", "all", "at", "yes"])]
    session: Option<Session>,
    #[command(flatten)]
    flags: stored::Flags,
    #[command(flatten)]
    common: InquiryArgs,
}

#[derive(Clone, Debug)]
struct Session {
    node: Option<String>,
    number: u64,
    run: Option<String>,
}

/// Parses `[<region>/<broker>:]<number>[.<run>]`.
fn parse_session(text: &str) -> Result<Session, String> {
    let (node, number) = match text.rsplit_once(':') {
        Some((node, number)) => (Some(node), number),
        None => (None, text),
    };
    let (number, run) = match number.split_once('.') {
        Some((number, run)) => (number, Some(run.to_owned())),
        None => (number, None),
    };
    match number.parse() {
        Ok(number) if node.is_none_or(|node| NodeId::parse(node).is_ok()) => {
            Ok(Session { node: node.map(str::to_owned), number, run })
        }
        _ => Err("a session such as plant/b1:48392000017 is needed; 'glocal sessions' lists them. A client's stored MQTT sessions need --stored".to_owned()),
    }
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Args { session, flags, common } = args;
    let Some(session) = session else { return stored::run(flags, &common) };
    let (row, own_session) = block_on(async {
        let route = common.open(Prefer::Socket, false).await?;
        let ended = disconnect(&route, common.tenant.as_deref(), &session).await;
        let own_session = match &route {
            InquiryRoute::Session(inquirer) => Some(OwnSession::of(&inquirer.client.whoami())),
            InquiryRoute::Socket(_) => None,
        };
        route.close().await;
        Ok((ended?, own_session))
    })?;
    let document = serde_json::json!({
        "disconnected": session_name(&row),
        "tenant": row.tenant,
        "agent": row.agent,
    });
    output::print(common.json, &document, |out| {
        out.line(&format!("disconnected {} of {}", session_name(&row).unwrap_or_default(), agent_name(&row)))?;
        out.lines(
            revoke_command(&row, &common, own_session.as_ref())
                .map(|command| format!("it may connect again; to keep it out: {command}")),
        )
    })
}

async fn disconnect(route: &InquiryRoute, tenant: Option<&str>, session: &Session) -> anyhow::Result<Row> {
    let question = Question::Disconnect { session: session.number, run: session.run.clone() };
    match route {
        InquiryRoute::Session(inquirer) => {
            // The broker must be named, because the context's broker may have another session with the same number.
            let Some(node) = &session.node else {
                return Err(usage(
                    "a number alone does not say which broker is meant",
                    "use the session's full name, as 'glocal sessions' prints it",
                ));
            };
            let mut desk = inquirer.open_inbox(tenant).await?;
            let Reach { brokers, cuts, .. } = desk.ask(None, Question::Brokers).await?;
            if !brokers.contains(node) {
                let outage = cuts.iter().find(|outage| outage.behind.contains(node));
                let why = outage.map(|outage| format!(": {}", outage.text)).unwrap_or_default();
                let error = anyhow::anyhow!("'{}' reaches no broker {node}{why}", desk.tenant);
                return Err(with_hint(
                    error,
                    "'glocal sessions' lists its sessions, and the brokers that are out of reach",
                ));
            }

            let closed = desk.ask(Some(node), question).await;
            if tenant.is_none() && inquirer.client.whoami().role == "SUPERUSER" {
                return closed.hint("for a session of another tenant, pass --tenant");
            }
            closed
        }
        InquiryRoute::Socket(socket) => {
            // A session at another broker is refused, because this broker may have one with the same number.
            let own = socket.node()?;
            if let Some(node) = &session.node
                && *node != own
            {
                return Err(usage(
                    format!("the session is at {node}, but the broker of this machine is {own}"),
                    "pass the --context of an administrator, or run the command on that broker's machine",
                ));
            }
            socket.ask(tenant, &question).await
        }
    }
}
