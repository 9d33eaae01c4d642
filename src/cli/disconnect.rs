//! `glocal disconnect`: ends one session.

use std::process::ExitCode;

use glocal_core::name::NodeId;
use glocal_engine::inquiry::Question;
use glocal_engine::inquiry::usage::Row;

use super::connect::block_on;
use super::inquire::{Common, Prefer, Way};
use super::sessions::view::{agent_name, revoke_command, session_name};
use super::{output, usage};

const EXAMPLES: &str = "\
Examples:
  glocal disconnect plant/b1:17                    a session that 'glocal sessions' has listed
  glocal disconnect plant/b1:17 --context admin    from anywhere, as an administrator of its tenant

The client may connect again. 'glocal revoke --agent' keeps it out.";

/// Arguments of `glocal disconnect`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Session as 'glocal sessions' names it, REGION/BROKER:NUMBER. A number alone is a session of the nearest broker.
    #[arg(value_parser = session)]
    session: Session,
    #[command(flatten)]
    common: Common,
}

#[derive(Clone, Debug)]
struct Session {
    node: Option<String>,
    number: u64,
}

fn session(text: &str) -> Result<Session, String> {
    let (node, number) = text.rsplit_once(':').map_or((None, text), |(node, number)| (Some(node), number));
    match number.parse() {
        Ok(number) if node.is_none_or(|node| NodeId::parse(node).is_ok()) => {
            Ok(Session { node: node.map(str::to_owned), number })
        }
        _ => Err("a session such as plant/b1:17 is needed; 'glocal sessions' lists them".to_owned()),
    }
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Args { session, common } = args;
    let row = block_on(async {
        let way = common.open(Prefer::Socket, false).await?;
        let ended = end(&way, common.tenant.as_deref(), &session).await;
        way.close().await;
        ended
    })?;
    let answer = serde_json::json!({
        "disconnected": session_name(&row),
        "tenant": row.tenant,
        "agent": row.agent,
    });
    output::print(common.json, &answer, |out| {
        out.line(&format!("disconnected {} of {}", session_name(&row).unwrap_or_default(), agent_name(&row)))?;
        out.lines(
            revoke_command(&row, &common).map(|command| format!("it may connect again; to keep it out: {command}")),
        )
    })
}

async fn end(way: &Way, tenant: Option<&str>, session: &Session) -> anyhow::Result<Row> {
    let question = Question::Disconnect { session: session.number };
    match way {
        Way::Mesh(mesh) => mesh.desk(tenant).await?.ask(session.node.as_deref(), question).await,
        Way::Socket(socket) => {
            // This broker may have another session with the same number.
            let own = socket.node()?;
            if let Some(node) = session.node.as_ref().filter(|node| **node != own) {
                return Err(usage(
                    format!("the session is at {node}, but the broker of this machine is {own}"),
                    "pass the --context of an administrator, or run the command on that broker's machine",
                ));
            }
            socket.ask(tenant, &question).await
        }
    }
}
