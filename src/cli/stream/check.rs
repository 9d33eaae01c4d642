//! `glocal stream check`: verifies the store of a home, and names damaged and missing rows.

use std::io;
use std::process::ExitCode;

use glocal_core::name::TenantId;
use glocal_core::text::shell_word;
use glocal_node::ops::protocol::streams::{Action, Checked, Exported, Finding};
use indicatif::{ProgressBar, ProgressStyle};

use super::operate::{Common, receive, send};
use crate::cli::output::{self, complain, counted, stderr_is_terminal};
use crate::cli::socket::Received;

/// Arguments of `glocal stream check`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream check --state-dir state             all tenants
  glocal stream check acme --state-dir state --json

The command reads and decrypts every stored row, looks for missing ones, and changes none. The streams stay available.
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
    let answer = receive(socket, &mut io::sink(), |rows| bar.set_position(rows));
    bar.finish_and_clear();
    let Received::<Checked> { report, json } = answer?;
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

/// Prints a warning for each damaged or missing row that an export has met.
pub(crate) fn warn(Exported { damaged, findings, .. }: &Exported) {
    for finding in findings {
        complain("warning", &describe(finding));
    }
    let unnamed = damaged.saturating_sub(findings.len() as u64);
    if unnamed > 0 {
        complain("warning", &format!("the export has {}", counted(unnamed, "further damaged place")));
    }
}

/// Returns one line about a damaged row, with the next step.
fn describe(finding: &Finding) -> String {
    let Finding { tenant, kind, stream, .. } = finding;
    let sequence = finding.sequence.unwrap_or(0);
    let missing = finding.missing;
    let state = if missing > 0 { "missing" } else { "damaged" };
    let line = match (kind.as_str(), stream.as_deref()) {
        ("head", _) if missing > 0 => {
            return "the head of a tenant is missing, so nobody can read its rows; restore the database, or delete these rows \
                    with 'glocal stream erase --orphans' and import a backup"
                .to_owned();
        }
        ("message", None) if missing > 0 && sequence == 0 => {
            format!("a whole stream or its state is lost, with {}; import a backup", counted(missing, "message"))
        }
        ("message" | "subject", Some(stream)) if missing > 0 && sequence == 0 => {
            format!("stream {stream} lacks the rows of {}; import a backup", counted(missing, kind))
        }
        ("index", Some(stream)) if missing > 0 => {
            format!(
                "a row of the index of stream {stream} is missing, so readers lack messages from {sequence} on; import a backup"
            )
        }
        ("message", Some(stream)) => format!(
            "message {sequence} of stream {stream} is {state}; workers pass over it, and 'glocal stream delete {} --message \
             {sequence}' removes it",
            shell_word(stream)
        ),
        ("index", Some(stream)) => {
            format!(
                "the index of stream {stream} is damaged from message {sequence} on; the home rebuilds it for its next reader"
            )
        }
        ("subject" | "schedule", Some(stream)) => {
            format!("a row of a {kind} in stream {stream} is damaged; delete the stream, or import a backup")
        }
        ("key", _) => "the key of a message is damaged; workers pass over the message".to_owned(),
        ("repair", _) => {
            return "a page of the database was damaged or outdated, and is repaired without a loss; check the disk"
                .to_owned();
        }
        ("page", Some(stream)) => format!(
            "a page with rows of stream {stream} is damaged or outdated; export the tenant and import it with --replace, or import \
             a backup"
        ),
        ("page", None) => "a page of the database is damaged or outdated; import a backup".to_owned(),
        ("head", _) => "its head is damaged, so the home refuses the tenant; import a backup".to_owned(),
        (_, Some(stream)) => format!("the row '{kind}' of stream {stream} is {state}; import a backup"),
        (_, None) => format!("a row '{kind}' is {state}; import a backup"),
    };
    output::escape(format!("{tenant}: {line}").as_bytes())
}
