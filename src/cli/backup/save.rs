//! `glocal backup`: saves a running broker.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use glocal_core::name::TenantId;
use glocal_core::time::UnixTime;
use glocal_fabric::apply::now;
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::words::some;
use glocal_node::ops::protocol::RefusalCode;
use glocal_node::ops::protocol::backup::Inventory;
use glocal_node::ops::protocol::streams::{Action, Exported, Keys};
use indicatif::ProgressBar;

use super::contents::FILES;
use super::gather::{gather, path_of, resolved};
use super::key::KeyArgs;
use super::list::{EXPORT_SUFFIX, LIST, List, Part};
use super::service::{CONTEXTS, Service};
use super::shelf::Shelf;
use super::sink::Sink;
use super::source::Source;
use super::{PIPE, disk, marks, report};
use crate::context_store::Store;
use crate::failure::{new_path, with_hint};
use crate::installation::{DirArgs, quoted};
use crate::object::progress;
use crate::output::{self, complain, counted, note};
use crate::owner::as_owner;
use crate::socket::Broker;
use crate::stream::operate::{Declined, ask, receive, send};
use crate::stream::warn_of_damage;
use crate::{WithHint as _, usage};

const EXAMPLES: &str = "\
Examples:
  glocal backup /mnt/backups --key-file backup.key             adds a backup to the directory
  glocal backup /mnt/backups --key-file backup.key --keep 7    verifies it, and deletes older ones
  glocal backup - --key-file backup.key | ssh vault 'cat > hub.backup'

A backup has the broker's configuration, keys and streams, and at a controller the fabric without
the root's key. A missing key file is created. Keep a copy of it elsewhere, apart from the backups.
If the store is damaged, the backup has the rest, and the exit code is 1.";

/// Number of attempts for a tenant's export. It can be slower than a burst of publishes, or meet another export.
const ATTEMPTS: u32 = 3;
const PAUSE: Duration = Duration::from_secs(1);

/// Arguments of `glocal backup`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Directory that gets the backup as a new directory, or '-' for standard output.
    #[arg(value_name = "DIR", value_parser = new_path)]
    to: PathBuf,
    #[command(flatten)]
    key: KeyArgs,
    /// Reads the new backup again, and then deletes all but this number of the broker's backups in DIR.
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
    let inventory = inventory(&args.broker)?;
    let state = path_of(&inventory, "state_dir").context("the broker names no state_dir")?;
    if !is_piped {
        disk::check(&args.to, state)?;
    }
    let shelf = (!is_piped).then(|| Shelf::open(&args.to, &inventory.node)).transpose()?;
    let key = key.map_or_else(|| create_key(args, shelf.as_ref()), Ok)?;
    let on_shelf = shelf.as_ref().map(|shelf| shelf.last_order(&key)).transpose()?.flatten();
    let last_order = on_shelf.max(marks::last_order(state));
    let job = Job { args, inventory: &inventory, state, key: &key, last_order };

    let (list, path) = match &shelf {
        Some(shelf) => job.add_to(shelf)?,
        None => (job.write_to_stdout()?, args.to.clone()),
    };
    marks::note_order(state, &list);
    name_foreign_contexts(&inventory);
    let deleted = match shelf.zip(args.keep) {
        Some((shelf, keep)) => shelf.prune(&path, &list, &key, keep.into())?,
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
    if !list.is_whole() {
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

fn inventory(broker: &Broker) -> anyhow::Result<Inventory> {
    let is_unknown = |Declined(refusal): &Declined| refusal.code == Some(RefusalCode::UnknownRequest);
    match ask(broker.clone(), Action::Inventory, None) {
        Ok(answer) => Ok(answer.report),
        Err(error) if error.downcast_ref().is_some_and(is_unknown) => Err(with_hint(
            anyhow!("the running broker is of a release without backups"),
            "restart it with this release, or save each tenant with 'glocal stream export'",
        )),
        Err(error) => Err(error),
    }
}

/// Creates the missing key file, unless its name is more likely a mistake.
fn create_key(args: &Args, shelf: Option<&Shelf>) -> anyhow::Result<Keys> {
    let file = args.key.key_file.as_deref().context("a backup needs a key")?;
    if !shelf.map(Shelf::backups).transpose()?.unwrap_or_default().is_empty() {
        return Err(anyhow!("the key file {} is missing, but '{}' has backups", file.display(), args.to.display()))
            .hint("name their key; or, to begin with a new key, name another directory");
    }
    let key = Keys::create(file)?;
    note(&format!(
        "{} is a new key. Copy it to a safe place on another machine: no restore works without it.",
        quoted(file)
    ));
    Ok(key)
}

/// Names this user's contexts of other fabrics, as for a forward. Only their operators could replace them.
fn name_foreign_contexts(inventory: &Inventory) {
    let roots = |file: &Path| read_certificates(file).unwrap_or_default();
    let own = path_of(inventory, "fabric_root").map(roots).unwrap_or_default();
    let Some(store) = Store::open().ok().filter(|store| store.dir != Path::new(CONTEXTS)) else { return };
    let is_foreign = |name: &String| {
        let of_context = store.load(name).map(|saved| roots(&saved.root)).unwrap_or_default();
        !of_context.is_empty() && !of_context.iter().any(|root| own.contains(root))
    };
    let names = some(store.names().unwrap_or_default().into_iter().filter(is_foreign));
    if !names.is_empty() {
        let folder = quoted(&store.dir);
        complain("warning", &format!("the backup lacks your contexts of other fabrics: {names}; copy {folder}, too"));
    }
}

/// One backup.
struct Job<'a> {
    args: &'a Args,
    inventory: &'a Inventory,
    state: &'a Path,
    key: &'a Keys,
    /// Highest [`List::order`] of the broker's earlier backups.
    last_order: Option<i64>,
}

impl Job<'_> {
    /// Writes the backup into a directory with backups. Returns its list and its path.
    fn add_to(&self, shelf: &Shelf) -> anyhow::Result<(List, PathBuf)> {
        // The time in a backup's name has only whole seconds, so the command waits until the name is free.
        let mut created = now();
        while shelf.path_at(created).exists() {
            std::thread::sleep(Duration::from_millis(100));
            created = now();
        }
        let (draft, path) = (shelf.draft(), shelf.path_at(created));
        let store = (!self.inventory.tenants.is_empty()).then_some(self.state);
        let written = Sink::directory(draft.clone(), store).and_then(|sink| {
            let list = self.write(sink, created)?;
            if self.args.keep.is_some() {
                let verified = Source::open(&draft, self.key, "verifying").and_then(|mut source| source.verify());
                verified.context("the new backup reads back wrong, so all older ones stay; check the disk")?;
            }
            glocal_files::rename(&draft, &path).with_context(|| format!("cannot make '{}'", path.display()))?;
            Ok((list, path))
        });
        if written.is_err() {
            // The next backup deletes what stays.
            let _ = shelf.discard_draft();
        }
        let (list, path) = written?;
        if list.is_whole() {
            marks::note_whole(self.state, &list);
        }
        if let Err(error) = disk::remember(&self.args.to, self.state) {
            complain("warning", &format!("the next backup cannot check that its disk is mounted: {error}"));
        }
        Ok((list, path))
    }

    fn write_to_stdout(&self) -> anyhow::Result<List> {
        let sink = Sink::stdout()?;
        let is_durable = sink.is_durable();
        let list = self.write(sink, now())?;
        if list.is_whole() && is_durable {
            marks::note_whole(self.state, &list);
        } else if list.is_whole() {
            marks::note_unconfirmed(self.state, &list);
            note(
                "'glocal status' counts this backup once 'glocal restore - --dry-run' has read its copy on this machine",
            );
        }
        Ok(list)
    }

    fn write(&self, mut sink: Sink, created: UnixTime) -> anyhow::Result<List> {
        let Self { args, inventory, state, key, last_order } = *self;
        let progress = progress(None);
        progress.set_message(format!("saving {FILES}"));
        // The files are read as the broker's user, because root would follow that user's symbolic links to any file.
        let key_file = args.key.key_file.as_deref().map(resolved);
        let mut contents = as_owner(state, || gather(inventory, created.0, key_file.as_deref()))?;
        let installation = DirArgs { dir: Some(state.to_owned()) }.installation()?;
        contents.service = installation.is_service().then(Service::gather).transpose()?;
        let (files, ()) = sink.write(FILES, &progress, |out| contents.write(out, key))?;
        drop(contents);
        let mut list = List {
            broker: inventory.node.clone(),
            fabric: inventory.fabric.clone(),
            created: created.0,
            order: Some(last_order.map_or(created.0, |last| created.0.max(last.saturating_add(1)))),
            parts: vec![files],
            lacking: Vec::new(),
            flaws: inventory.warnings.clone(),
        };
        for stored in inventory.tenants.iter().filter(|stored| stored.has_rows) {
            let tenant = &stored.tenant;
            match self.export(&mut sink, &TenantId::parse(tenant)?, &progress) {
                Ok((part, exported)) => {
                    list.parts.push(part);
                    if exported.damaged > 0 {
                        progress.suspend(|| warn_of_damage(&exported));
                        list.flaws.push(format!(
                            "the streams of '{tenant}' have {}",
                            counted(exported.damaged, "damaged place")
                        ));
                    }
                }
                // One tenant must not cost the others their backup.
                Err(error) if error.is::<Declined>() => {
                    progress
                        .suspend(|| complain("warning", &format!("the streams of '{tenant}' are not saved: {error}")));
                    list.lacking.push(tenant.clone());
                }
                Err(error) => return Err(error.context(format!("the backup has failed in the streams of '{tenant}'"))),
            }
        }
        sink.write(LIST, &progress, |out| Ok(out.write_all(list.encode(key)?.as_bytes())?))?;
        sink.finish()?;
        progress.finish_and_clear();
        for flaw in &list.flaws {
            complain("warning", flaw);
        }
        Ok(list)
    }

    fn export(&self, sink: &mut Sink, tenant: &TenantId, progress: &ProgressBar) -> anyhow::Result<(Part, Exported)> {
        let name = format!("{tenant}{EXPORT_SUFFIX}");
        progress.set_message(format!("saving {name}"));
        let fill = |mut out: &mut dyn Write| {
            let socket = send(self.args.broker.clone(), Action::Export, Some(tenant), Keys::parse(&self.key.text()))?;
            Ok(receive::<Exported>(socket, &mut out, |_| ())?.report)
        };
        for _ in 1..ATTEMPTS {
            match sink.write(&name, progress, fill) {
                Err(error) if error.is::<Declined>() => std::thread::sleep(PAUSE),
                result => return result,
            }
        }
        sink.write(&name, progress, fill)
    }
}
