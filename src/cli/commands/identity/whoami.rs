//! `glocal whoami`: shows the identity that the broker derives from this certificate.

use std::process::ExitCode;

use glocal_client::Session;
use serde_json::{Value, json};

use crate::shared::connection::connect::ConnectArgs;
use crate::shared::terminal::fields::text;
use crate::shared::terminal::output;
use crate::shared::terminal::runtime::block_on;

const EXAMPLES: &str = "\
Examples:
  glocal whoami
  glocal whoami --json | jq -r .tenant
  glocal whoami --server quic://broker.example:32011 --root root.pem --cert a.pem --key a.key";

/// Rows of the table: the label, and the member of the JSON object.
const ROWS: [(&str, &str); 10] = [
    ("tenant", "tenant"),
    ("role", "role"),
    ("region", "region"),
    ("client", "agent"),
    ("uid", "uid"),
    ("broker", "node"),
    ("address", "address"),
    ("session", "session"),
    ("max_payload", "max_payload"),
    ("inbox", "inbox"),
];

/// Arguments of `glocal whoami`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Prints a JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let session = block_on(async {
        let client = args.connect.connect(false).await?;
        let session = client.whoami();
        client.close().await;
        anyhow::Ok(session)
    })?;
    let value = json(&session);
    output::print(args.json, &value, |out| {
        let shown = |key| if value.get(key).is_none_or(Value::is_null) { "-".to_owned() } else { text(&value, key) };
        out.table(&["", ""], &ROWS.map(|(label, key)| vec![label.to_owned(), shown(key)]))
    })
}

fn json(session: &Session) -> Value {
    json!({
        "tenant": session.tenant,
        "role": session.role,
        "region": session.region,
        "agent": session.agent,
        "uid": session.uid,
        "node": session.node,
        "address": session.address.to_string(),
        "session": session.session,
        "max_payload": session.max_payload,
        "inbox": session.inbox,
    })
}
