//! `glocal page`: prints the address of a broker's dashboard, with a one-time key.

use std::net::SocketAddr;
use std::process::ExitCode;

use glocal_protocol::{Invitation, Request};

use crate::shared::machine::socket::{Broker, RESPONSE_TIMEOUT, Received};
use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::output;
use crate::shared::terminal::output::complain;

const EXAMPLES: &str = "\
Examples:
  glocal page                             for the broker of 'glocal init' or 'glocal join'
  xdg-open \"$(glocal page --dir state)\"   opens the dashboard in a browser
  ssh -L 32080:127.0.0.1:32080 HOST       from another machine; then run 'glocal page' in that shell

The dashboard shows current problems, the fabric, tenants, sessions and queues. It is read-only, and
shows no payloads.
The key in the address works once, within 10 minutes. The browser tab then has access for 12 hours,
or until the broker restarts.

Exit codes: 0 ok, 1 the broker did not respond or has no dashboard, 2 wrong usage.";

/// Arguments of `glocal page`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    #[command(flatten)]
    broker: Broker,

    /// Prints the result as JSON.
    #[arg(long)]
    json: bool,
}

/// Runs the command. Standard output gets only the address.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Received::<Invitation> { report, json } = args.broker.ask(&Request::Page, RESPONSE_TIMEOUT)?;
    let (Some(url), Some(address)) = (report.url, report.address) else {
        let error = anyhow::anyhow!("{} has no page, because its ops_listen is off", report.node);
        let hint = "set ops_listen = \"127.0.0.1:32080\" in this broker's node.toml, and restart it";
        return Err(with_hint(error, hint));
    };
    let code = output::print(args.json, &json, |out| out.line(&url))?;
    if !args.json {
        let minutes = report.valid_s.unwrap_or_default() / 60;
        complain("note", &format!("the key works once, within {minutes} minutes"));
        complain("note", &tunnel_advice(address));
    }
    Ok(code)
}

fn tunnel_advice(address: SocketAddr) -> String {
    let port = address.port();
    let tunnel = format!("ssh -N -L {port}:{address} HOST");
    if address.ip().is_loopback() {
        format!("from another machine, first run: {tunnel}")
    } else {
        format!(
            "the dashboard is not encrypted; from another machine, run '{tunnel}', and use localhost:{port} in the \
             address"
        )
    }
}
