//! `glocal clients`: lists the clients that the *controller*, the broker that issues certificates, has enrolled.

use std::process::ExitCode;

use glocal_enroll::api::ClientInfo;
use glocal_fabric::words::join_first_few;

use crate::shared::control::actor::ActorArgs;
use crate::shared::control::client_list::list;
use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::output::{Out, complain, note};

const EXAMPLES: &str = "\
Examples:
  glocal clients                            all tenants, on the controller's machine
  glocal clients --context admin            your own tenant, from anywhere
  glocal clients --state ending,expired     those that need a new certificate
  glocal clients --json | jq -r 'select(.renewed == null) | .name'

Each row shows the newest certificate issued for a key. A device may still use an older one, which
'glocal status' reports at the device's broker. Clients of a tenant's own CA are not listed.
A certificate is 'ending' in the last quarter of its lifetime, but for at most 60 days.
It is 'future' if it is not valid yet, because the clock was ahead when it was issued.
The state is 'unknown' while a restored controller lacks the tenant's newest rules, or if a record
cannot be read. In that case, the exit code is 1.";

/// Arguments of `glocal clients`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Shows only this tenant.
    #[arg(long)]
    tenant: Option<String>,
    /// Shows only clients in these states.
    #[arg(long, value_delimiter = ',', value_parser = ["valid", "ending", "expired", "future", "revoked", "unknown"])]
    state: Vec<String>,
    /// Prints one JSON object per client.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    actor: ActorArgs,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let mut clients = list(&args.actor.actor()?, args.tenant.as_deref())?;
    let unreadable =
        join_first_few(clients.iter().filter(|client| client.is_unreadable()).map(|client| client.name.clone()));
    clients.retain(|client| args.state.is_empty() || args.state.contains(&client.state));
    let mut out = Out::new();
    if args.json {
        for client in &clients {
            out.json(&serde_json::to_value(client)?)?;
        }
    } else if clients.is_empty() {
        note(if args.state.is_empty() { "there is no such client" } else { "no client is in such a state" });
    } else {
        out.table(&["CLIENT", "STATE", "EXPIRES", "RENEWED"], &Vec::from_iter(clients.iter().flat_map(rows)))?;
        if clients.iter().any(|client| !client.earlier_keys.is_empty()) {
            complain(
                "warning",
                "some names have several keys; 'glocal revoke' or 'glocal enrol --replace' ends all of a name",
            );
        }
    }
    let code = out.finish()?;
    if unreadable.is_empty() {
        return Ok(code);
    }
    let error = anyhow::anyhow!("the controller cannot read the records of {unreadable}, so their state is unknown");
    Err(with_hint(
        error,
        "renew each of these clients to rewrite its record: 'glocal renew --force', or 'glocal enrol --force'",
    ))
}

/// Returns a row for each key of a client.
fn rows(client: &ClientInfo) -> Vec<Vec<String>> {
    let ClientInfo { name, state, expires, renewed, earlier_keys, .. } = client.clone();
    let mut rows = vec![vec![name.clone(), state, expires, renewed.unwrap_or_else(|| "never".to_owned())]];
    rows.extend(
        earlier_keys
            .into_iter()
            .map(|old| vec![name.clone(), old.state, old.expires, format!("earlier key {}", old.key)]),
    );
    rows
}
