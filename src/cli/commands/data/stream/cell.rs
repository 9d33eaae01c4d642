//! `glocal stream init` and `handover` manage a *cell*, a group of brokers that store streams in one PostgreSQL
//! database. `init` prepares the database, and `handover` lets another broker take over.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use glocal_config::{self, Config};
use glocal_node::context::home;
use glocal_protocol::streams::{Action, HandedOver};
use serde_json::json;

use super::operate::Common;
use crate::shared::machine::owner::as_owner;
use crate::shared::machine::socket::Received;
use crate::shared::streams::operator::ask;
use crate::shared::terminal::failure::WithHint;
use crate::shared::terminal::input::key_value;
use crate::shared::terminal::output::{self, complain, escape};

/// Arguments of `glocal stream init`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream init -c node.toml

Run it once, with the configuration of any broker of the cell. The broker need not run. The role in
stream_store must own the database.
If the tables exist, the command changes nothing, and checks that this broker can use them.")]
pub(super) struct Init {
    /// Configuration file of a broker with `stream_store`.
    #[arg(short, long, value_name = "FILE")]
    config: PathBuf,
    /// Overrides a setting, as in `glocal run`.
    #[arg(short = 'D', value_name = "KEY=VALUE", value_parser = key_value)]
    define: Vec<(String, String)>,
    /// Prints the result as JSON.
    #[arg(long)]
    json: bool,
}

/// Runs `glocal stream init`.
pub(super) fn init(Init { config: file, define, json }: Init) -> anyhow::Result<ExitCode> {
    let config = Config::load(&file, &define, glocal_config::environment())?.config;
    let Some(database) = home::database(&config) else {
        return Err(anyhow!("{} has no stream_store", file.display())).hint(
            "set stream_store, stream_store_ca and stream_store_password_file; the embedded store needs no init",
        );
    };
    let key_file = home::key_file(&config);
    // Run as the owner of the key's directory, because the broker's user must be able to read a new key.
    let directory = key_file.ancestors().skip(1).find(|path| path.is_dir()).unwrap_or(Path::new("."));
    let setup = as_owner(directory, || {
        if key_file.starts_with(&config.state_dir) {
            let made = glocal_files::make_secret_directories(&config.state_dir);
            made.with_context(|| format!("state_dir: {} cannot be made", config.state_dir.display()))?;
        }
        Ok(database.init(&key_file)?)
    })?;

    for warning in &setup.warnings {
        complain("warning", warning);
    }
    let url = database.url.to_string();
    let key_name = key_file.display().to_string();
    let place = escape(format!("{url} (PostgreSQL {})", setup.server_version).as_bytes());
    let document = json!({
        "database": url,
        "server_version": setup.server_version,
        "created_tables": setup.has_created_tables,
        "key_file": key_name,
        "created_key": setup.has_created_key,
        "warnings": setup.warnings,
    });
    output::print(json, &document, |out| {
        if !setup.has_created_tables {
            return out.line(&format!("the tables in {place} exist, and {key_name} has their master key"));
        }
        out.line(&format!("created the tables in {place}"))?;
        out.line(&format!("{} the master key {key_name}", if setup.has_created_key { "created" } else { "they use" }))?;
        out.line("copy this file to every broker of the cell, and keep a copy: nothing can be read without it")
    })
}

/// Arguments of `glocal stream handover`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream handover --state-dir state

Run it at the active broker, which then stands by. If no standby takes over within three seconds, it
becomes active again.
A broker that is stopped with SIGTERM hands over by itself.")]
pub(super) struct Handover {
    #[command(flatten)]
    common: Common,
}

/// Runs `glocal stream handover`.
pub(super) fn handover(Handover { common }: Handover) -> anyhow::Result<ExitCode> {
    let response: Received<HandedOver> = ask(common.broker, Action::Handover, None)?;
    let active = escape(response.report.active.as_bytes());
    output::print(common.json, &response.json, |out| out.line(&format!("{active} has taken over")))
}
