//! `glocal backup`: saves the configuration, the keys and the streams of a running broker.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use glocal_backup::{BackupDirectory, BackupError, CONTEXTS, Job, List, PIPE, Piped, check_disk, path_of, resolved};
use glocal_core::name::TenantId;
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::words::join_first_few;
use glocal_node::context::home::Keys;
use glocal_protocol::backup::Inventory;
use glocal_protocol::streams::{Action, Exported};

use super::host::{Terminal, to_backup_error, to_cli_error};
use super::key::KeyArgs;
use super::report;
use crate::shared::connection::context_store::Store;
use crate::shared::machine::installation::{DirArgs, quoted};
use crate::shared::machine::socket::Broker;
use crate::shared::streams::findings::warn_of_damage;
use crate::shared::streams::operator::{Declined, ask, receive, send};
use crate::shared::terminal::failure::{WithHint as _, new_path, usage};
use crate::shared::terminal::output::{self, complain, note};

const EXAMPLES: &str = "\
Examples:
  glocal backup /mnt/backups --key-file backup.key             adds a backup to the directory
  glocal backup /mnt/backups --key-file backup.key --keep 7    verifies it, and deletes older ones
  glocal backup - --key-file backup.key | ssh vault 'cat > hub.backup'

A backup contains the broker's configuration, keys and streams. A controller's backup also contains
the fabric's files, with the root's private key until you move fabric/root/root.key away.
A missing key file is created. Keep a copy of it elsewhere, apart from the backups.
If the store is damaged, the backup contains everything else, and the exit code is 1.";

/// Arguments of `glocal backup`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Directory in which the backup is created as a subdirectory, or '-' for standard output.
    #[arg(value_name = "DIR", value_parser = new_path)]
    to: PathBuf,
    #[command(flatten)]
    key: KeyArgs,
    /// Verifies the new backup, and then keeps only the broker's newest N backups in DIR.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    keep: Option<u16>,
    #[command(flatten)]
    broker: Broker,
    /// Prints the result as JSON.
    #[arg(long)]
    json: bool,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let is_piped = args.to == Path::new(PIPE);
    check_usage(args, is_piped)?;
    let key = args.key.find()?;
    let inventory: Inventory = ask(args.broker.clone(), Action::Inventory, None)?.report;
    let state = path_of(&inventory, "state_dir").ok_or(BackupError::NoStateDirectory)?;
    if !is_piped {
        check_disk(&args.to, state).map_err(to_cli_error)?;
    }
    let directory =
        if is_piped { None } else { Some(BackupDirectory::open(&args.to, &inventory.node).map_err(to_cli_error)?) };
    let key = match key {
        Some(key) => key,
        None => create_key(args, directory.as_ref())?,
    };
    let job = Job {
        inventory: &inventory,
        state,
        is_service: DirArgs { dir: Some(state.to_owned()) }.installation()?.is_service(),
        key: &key,
        key_file: args.key.key_file.as_deref(),
        broker: &RunningBroker(&args.broker),
        host: &Terminal,
    };

    let (list, path) = match &directory {
        Some(directory) => job.add_to(directory, args.keep.is_some()).map_err(to_cli_error)?,
        None => (write_to_stdout(&job)?, args.to.clone()),
    };
    warn_of_foreign_contexts(&inventory);
    let deleted = match directory.zip(args.keep) {
        Some((directory, keep)) => directory.prune(&path, &list, &key, keep.into(), &Terminal).map_err(to_cli_error)?,
        None => Vec::new(),
    };
    let lines = report::saved(&path, &list, inventory.database.as_deref(), &deleted);
    if is_piped {
        note(&lines.join("\n"));
    } else {
        let mut document = report::document(&path, &list, inventory.database.as_deref());
        document.insert("deleted".to_owned(), serde_json::to_value(deleted)?);
        output::print(args.json, &document.into(), |out| out.lines(lines))?;
    }
    if !list.is_complete() {
        return Err(anyhow!("the backup is not whole, for the reasons above; it has replaced no whole one"))
            .hint("'glocal status' and 'glocal stream check' show the state of the store");
    }
    Ok(ExitCode::SUCCESS)
}

fn check_usage(args: &Args, is_piped: bool) -> anyhow::Result<()> {
    if is_piped && (args.keep.is_some() || args.json) {
        return Err(usage("--keep and --json need a directory", "remove them, or name a directory in place of '-'"));
    }
    if is_piped && output::stdout_is_terminal() {
        return Err(usage("standard output is a terminal", "redirect it to a file; 'docker exec' must not have -t"));
    }
    let directory = args.to.canonicalize().unwrap_or_else(|_| resolved(&args.to));
    if !is_piped && args.key.key_file.as_ref().is_some_and(|file| resolved(file).starts_with(directory)) {
        return Err(usage("the key file is among the backups, so it would protect nothing", "name another --key-file"));
    }
    Ok(())
}

/// Creates the missing key file. Fails if the directory already has backups, because the file name is then probably a
/// mistake.
fn create_key(args: &Args, directory: Option<&BackupDirectory>) -> anyhow::Result<Keys> {
    let file = args.key.key_file.as_deref().context("a backup needs a key")?;
    if let Some(directory) = directory
        && !directory.backups()?.is_empty()
    {
        return Err(anyhow!("the key file {} is missing, but '{}' has backups", file.display(), args.to.display()))
            .hint("pass the key file of those backups; or, to start with a new key, use another directory");
    }
    let key = Keys::create(file)?;
    note(&format!(
        "{} is a new key. Copy it to a safe place on another machine: no restore works without it.",
        quoted(file)
    ));
    Ok(key)
}

fn write_to_stdout(job: &Job<'_>) -> anyhow::Result<List> {
    let Piped { list, awaits_confirmation } = job.write_to_stdout().map_err(to_cli_error)?;
    if awaits_confirmation {
        note("'glocal status' counts this backup once 'glocal restore - --dry-run' has read its copy on this machine");
    }
    Ok(list)
}

/// Warns of this user's contexts for other fabrics, such as those of a forward. The backup does not contain them, and
/// only the other fabrics' operators could replace them.
fn warn_of_foreign_contexts(inventory: &Inventory) {
    let roots = |file: &Path| read_certificates(file).unwrap_or_default();
    let fabric_roots = path_of(inventory, "fabric_root").map(roots).unwrap_or_default();
    let Some(store) = Store::open().ok().filter(|store| store.dir != Path::new(CONTEXTS)) else { return };
    let is_foreign = |name: &String| {
        let context_roots = store.load(name).map(|saved| roots(&saved.root)).unwrap_or_default();
        !context_roots.is_empty() && !context_roots.iter().any(|root| fabric_roots.contains(root))
    };
    let names = join_first_few(store.names().unwrap_or_default().into_iter().filter(is_foreign));
    if !names.is_empty() {
        let folder = quoted(&store.dir);
        complain("warning", &format!("the backup lacks your contexts of other fabrics: {names}; copy {folder}, too"));
    }
}

/// The running broker, accessed through its socket.
struct RunningBroker<'a>(&'a Broker);

impl glocal_backup::Broker for RunningBroker<'_> {
    fn export(&self, tenant: &TenantId, key: &Keys, mut out: &mut dyn Write) -> Result<Exported, BackupError> {
        let socket = send(self.0.clone(), Action::Export, Some(tenant), Keys::parse(&key.text()));
        match socket.and_then(|socket| receive::<Exported>(socket, &mut out, |_| ())) {
            Ok(response) => Ok(response.report),
            Err(error) if error.is::<Declined>() => Err(BackupError::Declined(error.to_string())),
            Err(error) => Err(to_backup_error(&error)),
        }
    }

    fn warn_of_damage(&self, exported: &Exported) {
        warn_of_damage(exported);
    }
}
