//! `glocal stream rotate`, `erase`, `export` and `import`: operators' commands for a broker's stream store, sent over
//! its Unix socket.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, anyhow, bail};
use glocal_core::name::TenantId;
use glocal_files::{Draft, SECRET};
use glocal_node::context::home::Keys;
use glocal_os::paced::Paced;
use glocal_protocol::streams::{Action, Command, Done, Exported, TenantCount};

use crate::shared::machine::socket::{Broker, Received};
use crate::shared::streams::findings;
use crate::shared::streams::operator::{ask, command, receive, send, send_command};
use crate::shared::terminal::failure::WithHint as _;
use crate::shared::terminal::input::require_consent;
use crate::shared::terminal::output::{self, counted};

/// Arguments of all commands for operators.
#[derive(Debug, clap::Args)]
pub(super) struct Common {
    #[command(flatten)]
    pub(super) broker: Broker,
    /// Prints the result as JSON.
    #[arg(long)]
    pub(super) json: bool,
}

/// Arguments of `glocal stream rotate`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream rotate acme --state-dir state    encrypts the streams of acme with a new data key
  openssl rand -hex 32 >> state/stream-key
  glocal stream rotate --master --state-dir state
                                                 afterwards only the last line of the file is needed

The streams stay available. The home finishes a rotation even if you interrupt the command or
restart the broker.
If a row cannot be read, the old key is kept, and the command fails.")]
pub(super) struct Rotate {
    /// Tenant that gets a new data key.
    #[arg(value_parser = TenantId::parse, required_unless_present = "master")]
    tenant: Option<TenantId>,
    /// Encrypts all data keys with the last key in the broker's `stream_key_file`.
    #[arg(long, conflicts_with = "tenant")]
    master: bool,
    #[command(flatten)]
    common: Common,
}

/// Runs `glocal stream rotate`.
pub(super) fn rotate(Rotate { tenant, common, .. }: Rotate) -> anyhow::Result<ExitCode> {
    let Some(tenant) = tenant else {
        let response: Received<TenantCount> = ask(common.broker, Action::Rotate, None)?;
        let text = format!("the new master key protects {}", counted(response.report.tenants, "tenant"));
        return output::print(common.json, &response.json, |out| out.line(&text));
    };
    let response: Received<Done> = ask(common.broker, Action::Rotate, Some(&tenant))?;
    output::print(common.json, &response.json, |out| out.line(&format!("the streams of {tenant} have a new key")))
}

/// Arguments of `glocal stream erase`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream erase acme --state-dir state --yes
  glocal stream erase --orphans --state-dir state --yes   deletes the rows that belong to no tenant

Exports and old copies of the disk stay readable until you destroy their keys.")]
pub(super) struct Erase {
    /// Tenant that loses all its streams, MQTT sessions and retained messages at this broker.
    #[arg(value_parser = TenantId::parse, required_unless_present = "orphans")]
    tenant: Option<TenantId>,
    /// Deletes the rows that belong to no tenant, as 'glocal stream check' reports them. Nobody can read them.
    #[arg(long, conflicts_with = "tenant")]
    orphans: bool,
    /// Does not ask for confirmation. A script needs this flag.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    common: Common,
}

/// Runs `glocal stream erase`.
pub(super) fn erase(Erase { tenant, yes, common, .. }: Erase) -> anyhow::Result<ExitCode> {
    let erased = match &tenant {
        Some(tenant) => format!("all streams, MQTT sessions and retained messages of {tenant}"),
        None => "all rows that belong to no tenant".to_owned(),
    };
    require_consent(&[format!("this erases {erased} at this broker, and cannot be undone")], yes)?;
    let Some(tenant) = tenant else {
        let response: Received<TenantCount> = ask(common.broker, Action::DeleteOrphans, None)?;
        let text = format!("erased the rows of {} without a head", counted(response.report.tenants, "tenant"));
        return output::print(common.json, &response.json, |out| out.line(&text));
    };
    let response: Received<Done> = ask(common.broker, Action::Erase, Some(&tenant))?;
    output::print(common.json, &response.json, |out| out.line(&format!("erased the streams of {tenant}")))
}

/// Arguments of `glocal stream export`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream export acme acme.streams --state-dir state --key-file backup.key
  glocal stream export acme acme.streams --state-dir state --key-file move.key --close

Damaged and missing messages cause only warnings. Run 'glocal stream check' before a move.")]
pub(super) struct Export {
    /// Tenant to export.
    #[arg(value_parser = TenantId::parse)]
    tenant: TenantId,
    /// File to create. It appears only when it is complete.
    file: PathBuf,
    /// Encrypts with this key instead of the master key. A missing file is created.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Stops serving the tenant's streams at this broker first, to move the home or site to another broker.
    #[arg(long)]
    close: bool,
    #[command(flatten)]
    common: Common,
}

/// Runs `glocal stream export`.
pub(super) fn export(Export { tenant, file, key_file, close, common }: Export) -> anyhow::Result<ExitCode> {
    let mut key = key_file.as_deref().map(Keys::read).transpose()?.flatten();
    let mut new_key = None;
    if key.is_none()
        && let Some(path) = key_file
    {
        let generated = generate_key(&path)?;
        new_key = Some((generated.text(), path));
        key = Some(generated);
    }
    if file.exists() {
        return Err(anyhow!("{} exists", file.display())).hint("an export never overwrites a file; use another name");
    }

    let draft = Draft::begin(&file, SECRET).with_context(|| display_path(&file))?;
    let (action, done) = if close { (Action::Close, "closed and exported") } else { (Action::Export, "exported") };
    let socket = send(common.broker, action, Some(&tenant), key)?;
    let mut out = Paced::uncached(draft.file());
    let response: Received<Exported> = receive(socket, &mut out, |_| ())?;
    out.flush().with_context(|| display_path(&file))?;

    // The key must be on stable storage before the export file appears.
    if let Some((text, path)) = new_key {
        let saved = glocal_files::create(&path, text.as_bytes(), SECRET);
        let saved = saved.with_context(|| format!("the key file {} cannot be created", display_path(&path)));
        saved.hint("no export was written; repeat the command")?;
    }
    draft.create().with_context(|| display_path(&file))?;
    findings::warn_of_damage(&response.report);
    output::print(common.json, &response.json, |out| {
        out.line(&format!("{done} the streams of {tenant} to {}", display_path(&file)))
    })
}

/// Returns a new key, and checks that its file can be created. The file is created only after a successful export. If
/// it were created now and deleted after a failure, another export that has read it meanwhile would lose its key.
fn generate_key(path: &Path) -> anyhow::Result<Keys> {
    let trial = tempfile::tempdir_in(path.with_file_name("."));
    let trial = trial.with_context(|| format!("the key file {} cannot be created", display_path(path)))?;
    Ok(Keys::create(&trial.path().join("key"))?)
}

/// Arguments of `glocal stream import`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal stream import acme acme.streams --state-dir state --key-file move.key
  glocal stream import acme acme.streams --state-dir state --key-file backup.key --replace
  glocal stream import acme acme.streams --state-dir state --replace --other-store
                                                                          after the rename of a site

The broker must be the tenant's home, or one of its sites. If the file is incomplete or damaged,
nothing changes.")]
pub(super) struct Import {
    /// Tenant that was exported.
    #[arg(value_parser = TenantId::parse)]
    tenant: TenantId,
    /// File that `glocal stream export` wrote.
    file: PathBuf,
    /// Decrypts with this key instead of the master key.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Replaces all streams that the tenant has at this broker.
    #[arg(long)]
    replace: bool,
    /// Accepts an export from another store of the tenant: from another site, from the home at a site, or from a site
    /// at the home.
    #[arg(long)]
    other_store: bool,
    /// Does not ask for confirmation. A script needs this flag for --replace.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    common: Common,
}

/// Runs `glocal stream import`.
pub(super) fn import(
    Import { tenant, file, key_file, replace, other_store, yes, common }: Import,
) -> anyhow::Result<ExitCode> {
    let read =
        |path: PathBuf| Keys::read(&path)?.with_context(|| format!("the key file {} is missing", display_path(&path)));
    let key = key_file.map(read).transpose()?;
    let mut input = File::open(&file).with_context(|| display_path(&file))?;
    if replace {
        require_consent(&[format!("this replaces all streams that {tenant} has at this broker")], yes)?;
    }
    let action = if replace { Action::Replace } else { Action::Import };
    let mut socket = send_command(common.broker, Command { other_store, ..command(action, Some(&tenant), key) })?;
    // A broker that refuses the file stops reading, and its response gives the reason.
    let closed = [io::ErrorKind::BrokenPipe, io::ErrorKind::ConnectionReset];
    if let Err(error) = io::copy(&mut input, &mut socket)
        && !closed.contains(&error.kind())
    {
        bail!("{}: {error}", display_path(&file));
    }
    let _ = socket.shutdown(std::net::Shutdown::Write);
    let response: Received<Done> = receive(socket, &mut io::sink(), |_| ())?;
    output::print(common.json, &response.json, |out| out.line(&format!("imported the streams of {tenant}")))
}

fn display_path(path: &Path) -> String {
    path.display().to_string()
}
