//! `glocal stream confirm`: accepts that a broker has started without its earlier stream store, which clears the
//! warning about missing streams.

use std::process::ExitCode;

use glocal_core::name::TenantId;
use glocal_protocol::Request;
use glocal_protocol::status::Status;
use glocal_protocol::streams::{Action, Confirmed};

use super::operate::Common;
use crate::shared::machine::socket::{self, Received};
use crate::shared::streams::operator::ask;
use crate::shared::terminal::output::{self, complain};

/// Arguments of `glocal stream confirm`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream confirm --state-dir state        all tenants continue without their lost streams
  glocal stream confirm acme --state-dir state

A home that has lost its store warns in 'glocal status' until you have imported or confirmed each
tenant.
The command deletes nothing, and you can still import a backup later.")]
pub(super) struct Args {
    /// Tenant that needs no import; all by default.
    #[arg(value_parser = TenantId::parse)]
    tenant: Option<TenantId>,
    #[command(flatten)]
    common: Common,
}

/// Runs the command.
pub(super) fn run(Args { tenant, common }: Args) -> anyhow::Result<ExitCode> {
    // The status is read first, because the confirmation reopens the streams, which clears the list of expected
    // streams.
    let status = common.broker.clone().socket().and_then(|path| socket::ask::<Status>(&path, &Request::Status(None)));
    let response: Received<Confirmed> = ask(common.broker.clone(), Action::Confirm, tenant.as_ref())?;
    let names = response.report.confirmed;
    let is_confirmed =
        |stream: &&String| stream.split('/').next().is_some_and(|id| names.iter().any(|name| name == id));
    for stream in status.iter().flat_map(|status| &status.expected_streams).filter(is_confirmed) {
        let remedy = "create it here with --site, or at the home with --at-sites --update";
        complain(
            "warning",
            &format!("the home still expects the stream {stream}, whose messages may now be stored nowhere; {remedy}"),
        );
    }
    let text = match (names.as_slice(), tenant) {
        ([], None) => "this broker misses no streams; nothing was changed".to_owned(),
        ([], Some(tenant)) => format!("this broker misses no streams of {tenant}; nothing was changed"),
        _ => format!("this broker goes on without the earlier streams of {}", names.join(", ")),
    };
    output::print(common.json, &response.json, |out| out.line(&text))
}
