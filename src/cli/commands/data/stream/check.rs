//! `glocal stream check`: verifies a broker's stream store, and lists damaged and missing rows.

use std::io;
use std::process::ExitCode;

use glocal_core::name::TenantId;
use glocal_protocol::streams::{Action, Checked};
use indicatif::{ProgressBar, ProgressStyle};

use super::operate::Common;
use crate::shared::machine::socket::Received;
use crate::shared::streams::findings::describe;
use crate::shared::streams::operator::{receive, send};
use crate::shared::terminal::output::{self, counted, stderr_is_terminal};

/// Arguments of `glocal stream check`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream check --state-dir state             all tenants
  glocal stream check acme --state-dir state --json

The command reads and decrypts every stored row, looks for missing ones, and changes none. The
streams stay available.
The exit code is 1 if it finds damage.")]
pub(super) struct Args {
    /// Tenant to check; all by default.
    #[arg(value_parser = TenantId::parse)]
    tenant: Option<TenantId>,
    #[command(flatten)]
    common: Common,
}

/// Runs the command.
pub(super) fn run(Args { tenant, common }: Args) -> anyhow::Result<ExitCode> {
    let bar = if stderr_is_terminal() { ProgressBar::new_spinner() } else { ProgressBar::hidden() };
    if let Ok(style) = ProgressStyle::with_template("{spinner} {human_pos} rows  {per_sec}") {
        bar.set_style(style);
    }
    let socket = send(common.broker, Action::Check, tenant.as_ref(), None)?;
    let response = receive(socket, &mut io::sink(), |rows| bar.set_position(rows));
    bar.finish_and_clear();
    let Received::<Checked> { report, json } = response?;
    let damaged = report.damaged;
    let rows = counted(report.rows, "row");
    let tenants = counted(report.tenants, "tenant");
    let verdict = if damaged == 0 { "no damage".to_owned() } else { counted(damaged, "damaged place") };
    output::print(common.json, &json, |out| {
        if !report.has_store {
            return out
                .line("this broker has no store: it is neither home nor site, or no stream was created yet; nothing was checked");
        }
        out.lines(report.findings.iter().map(describe))?;
        out.line(&format!("checked {rows} of {tenants}: {verdict}"))
    })?;
    Ok(if damaged == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
