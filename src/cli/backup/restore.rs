//! `glocal restore`: rebuilds a broker from its backup. The broker must not be running.

use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use glocal_controller::Directory;
use glocal_controller::directory::reports;
use glocal_core::limits::BACKUP_AHEAD_SECONDS_MAX;
use glocal_core::time::UnixTime;
use glocal_fabric::apply::now;
use glocal_fabric::plan::tenants_of;
use glocal_fabric::words::{join, some};
use glocal_node::config::Config;
use glocal_node::ops::backup::OfflineStore;
use glocal_node::ops::protocol::streams::Keys;
use glocal_node::start::check_files;
use serde_json::json;

use super::contents::Contents;
use super::key::KeyArgs;
use super::layout::Layout;
use super::list::List;
use super::service::Service;
use super::source::{Source, choose};
use super::target::{Target, examine};
use super::{PIPE, marks, proxies, report, root_key};
use crate::failure::{new_path, with_hint};
use crate::installation::{DirArgs, Installation, quoted};
use crate::output::{self, complain, counted};
use crate::{WithHint as _, usage};

const EXAMPLES: &str = "\
Examples:
  glocal restore /mnt/backups --key-file backup.key              the last backup there
  glocal restore /mnt/backups --key-file backup.key --dry-run    only verifies it
  glocal restore /mnt/backups/hq-broker-20260301T020000Z --key-file backup.key
  ssh vault cat hub.backup | glocal restore - --key-file backup.key

Make sure that the old machine is off, and start the broker afterwards with 'glocal start'.
A restore replaces no file, and a faulty backup changes nothing. If it is interrupted, repeat it.";

/// Arguments of `glocal restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// A backup, a directory with backups, a file that 'glocal backup -' has written, or '-' for standard input.
    #[arg(value_name = "BACKUP", value_parser = new_path)]
    from: PathBuf,
    #[command(flatten)]
    key: KeyArgs,
    /// Reads and verifies the whole backup, and restores nothing.
    #[arg(long)]
    dry_run: bool,
    /// Takes a backup that lacks the streams of some tenants, because their export has failed.
    #[arg(long)]
    partial: bool,
    #[command(flatten)]
    installation: DirArgs,
    /// File that gets the configuration; by default, the one that 'glocal start' uses.
    #[arg(short, long, value_name = "FILE", value_parser = new_path)]
    config: Option<PathBuf>,
    /// Prints the result as JSON.
    #[arg(long)]
    json: bool,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let is_piped = args.from == Path::new(PIPE);
    if is_piped && std::io::stdin().is_terminal() {
        return Err(usage(
            "standard input is a terminal",
            "redirect it from a backup; 'docker run' needs -i without -t",
        ));
    }
    let key = args.key.read()?;
    let backup = Backup { path: choose(&args.from, &key)?, key: &key, takes_partial: args.partial };
    if args.dry_run {
        let mut source = backup.open("verifying")?;
        let list = backup.verify(&mut source)?;
        let document = report::document(&backup.path, &list, source.contents.database.as_deref());
        warn_of_flaws(&list);
        if let Ok(installation) = args.installation.installation_to_restore() {
            marks::confirm(&installation.dir, &list);
        }
        let line = format!("verified {}: {}", report::title(&list), report::summary(&list));
        return output::print(args.json, &document.into(), |out| out.line(&line));
    }

    let installation = args.installation.installation_to_restore()?;
    let can_read_twice = !is_piped && (backup.path.is_dir() || backup.path.is_file());
    let mut source = backup.open(if can_read_twice { "verifying" } else { "restoring" })?;
    let contents = source.contents.clone();
    let layout = Layout::new(&contents, &installation.dir, config_file(args, &installation, &contents)?)?;
    examine(&installation, &contents, &layout)?;
    if can_read_twice {
        backup.verify(&mut source)?;
        source = backup.open("restoring")?;
        anyhow::ensure!(source.contents.id == contents.id, "{} has changed meanwhile", backup.name());
    }
    let (list, ended_tokens) = match Target::begin(&installation, &contents, &layout)? {
        Some(target) => restore(&backup, &mut source, &installation, &layout, target)?,
        // The command before was interrupted after its last write.
        None => (backup.verify(&mut source)?, 0),
    };
    let units = Units::restore(&installation, &contents, &key);
    Outcome {
        installation: &installation,
        contents: &contents,
        layout: &layout,
        list: &list,
        ended_tokens,
        units: &units,
    }
    .print(&backup.path, args.json)
}

/// Result for the timer, the forwards and the proxies of the Debian package. The broker can start without them.
#[derive(Default)]
struct Units {
    lines: Vec<String>,
    warnings: Vec<String>,
}

impl Units {
    fn restore(installation: &Installation, contents: &Contents, key: &Keys) -> Self {
        let service = contents.service.clone().unwrap_or_else(Service::unknown);
        if !installation.is_service() {
            return Self { lines: Vec::new(), warnings: Vec::from_iter(service.left_out()) };
        }
        let mut units = Self::default();
        for (what, result) in [
            ("nightly backup", service.restore_timer(key)),
            ("forwards", service.restore_forwards()),
            ("proxies", service.restore_proxies()),
        ] {
            match result {
                Ok(line) => units.lines.extend(line),
                Err(error) => units.warnings.push(format!("the {what} may not run: {error:#}; repeat this restore")),
            }
        }
        units
    }
}

fn config_file(args: &Args, installation: &Installation, contents: &Contents) -> anyhow::Result<PathBuf> {
    let has_pairs = glocal_settings::has_pairs(&contents.config_name);
    let extension = contents.config_name.extension().filter(|_| has_pairs);
    let Some(file) = &args.config else {
        return Ok(extension
            .map_or_else(|| installation.config(), |extension| installation.config().with_extension(extension)));
    };
    if glocal_settings::has_pairs(file) != has_pairs {
        let text =
            format!("the backup has the configuration {}, which has another form", contents.config_name.display());
        return Err(usage(text, "give --config the same extension"));
    }
    Ok(std::path::absolute(file)?)
}

/// Fills the directory. Returns the list, and the number of ended tokens.
fn restore(
    backup: &Backup<'_>,
    source: &mut Source<'_>,
    installation: &Installation,
    layout: &Layout<'_>,
    target: Target<'_>,
) -> anyhow::Result<(List, usize)> {
    let store = OfflineStore::new(&installation.dir, &layout.master_key);
    let imported = import(backup, source, installation, &store);
    // The last checkpoint may create files.
    installation.as_owner(move || {
        drop(store);
        Ok(())
    })?;
    match imported {
        Ok(list) => {
            let ended = target.finish(&list).hint("the restore is unfinished; remove the cause, and repeat it")?;
            Ok((list, ended))
        }
        Err(error) => {
            if let Err(failure) = target.undo() {
                complain(
                    "warning",
                    &format!("'{}' keeps an unfinished restore: {failure:#}", installation.dir.display()),
                );
            }
            Err(error)
        }
    }
}

fn import(
    backup: &Backup<'_>,
    source: &mut Source<'_>,
    installation: &Installation,
    store: &OfflineStore,
) -> anyhow::Result<List> {
    let key = backup.key;
    let list = source.read_exports(|stored, input| installation.as_owner(|| Ok(store.import(stored, key, input)?)));
    let list = list.with_context(|| format!("{} is not restored", backup.name()))?;
    backup.check_lacking(&list)?;
    let lacking: BTreeSet<_> = list.lacking.iter().collect();
    let mut saved = source.contents.tenants.iter().filter(|stored| !lacking.contains(&stored.tenant));
    installation.as_owner(|| Ok(saved.try_for_each(|stored| store.complete(stored))?))?;
    Ok(list)
}

fn warn_of_flaws(list: &List) {
    for flaw in &list.flaws {
        complain("warning", &format!("at the time of the backup: {flaw}"));
    }
}

/// The backup that the command reads.
struct Backup<'k> {
    path: PathBuf,
    key: &'k Keys,
    takes_partial: bool,
}

impl<'k> Backup<'k> {
    fn name(&self) -> String {
        if self.path == Path::new(PIPE) {
            "the backup on standard input".to_owned()
        } else {
            format!("the backup '{}'", self.path.display())
        }
    }

    fn open(&self, verb: &'static str) -> anyhow::Result<Source<'k>> {
        Source::open(&self.path, self.key, verb).map_err(|error| self.refused(error))
    }

    fn verify(&self, source: &mut Source<'_>) -> anyhow::Result<List> {
        let list = source.verify().map_err(|error| self.refused(error))?;
        self.check_lacking(&list)?;
        Ok(list)
    }

    fn refused(&self, error: anyhow::Error) -> anyhow::Error {
        let hint = "nothing was changed; check the key, and try another copy or an earlier backup";
        with_hint(error.context(format!("{} is refused", self.name())), hint)
    }

    fn check_lacking(&self, list: &List) -> anyhow::Result<()> {
        if list.lacking.is_empty() || self.takes_partial {
            return Ok(());
        }
        Err(anyhow!("{} is incomplete: it lacks the streams of {}", self.name(), some(list.lacking.iter())))
            .hint("name an earlier backup; or add --partial, and import these tenants from an earlier one")
    }
}

/// A finished restore.
struct Outcome<'a> {
    installation: &'a Installation,
    contents: &'a Contents,
    layout: &'a Layout<'a>,
    list: &'a List,
    ended_tokens: usize,
    units: &'a Units,
}

impl Outcome<'_> {
    fn print(&self, path: &Path, is_json: bool) -> anyhow::Result<ExitCode> {
        let Self { installation, contents, layout, list, ended_tokens, units } = *self;
        let (unshared, problems) =
            installation.as_owner(|| Ok((unshared_tenants(&installation.directory()), self.problems())))?;
        let mut warnings = [problems, units.warnings.clone()].concat();
        if list.created > now().0.saturating_add(BACKUP_AHEAD_SECONDS_MAX) {
            warnings.push("the backup's date is in the future; check this machine's clock".to_owned());
        }
        let roots = installation.as_owner(|| Ok(installation.directory().all_roots().unwrap_or_default()))?;
        for (path, _) in layout.files.iter().filter(|(path, file)| root_key::is_in(path, &file.bytes, &roots)) {
            warnings.push(format!("this backup has a root's key, now in {}; take both offline", quoted(path)));
        }
        if !unshared.is_empty() {
            warnings.push(format!(
                "no other broker serves {}, so revocations and changes of rules after {} are lost there; if there were \
                 any, repeat them after the start",
                some(unshared.iter()),
                UnixTime(list.created)
            ));
        }
        if !contents.outside.is_empty() {
            let keys = join(contents.outside.iter());
            warnings
                .push(format!("the backup lacks the values that -D or the environment gave to {keys}; set them again"));
        }
        if !list.lacking.is_empty() {
            let tenants = some(list.lacking.iter());
            warnings.push(format!("the streams of {tenants} are missing; run 'glocal stream import' after the start"));
        }
        let mut document = report::document(path, list, contents.database.as_deref());
        let more = [
            ("dir", json!(installation.dir.display().to_string())),
            ("config", json!(layout.config_file.display().to_string())),
            ("ended_tokens", json!(ended_tokens)),
            ("unshared_tenants", json!(unshared)),
            ("proxies", json!(proxies::commands(&installation.dir))),
            ("warnings", json!(warnings)),
        ];
        document.extend(more.map(|(key, value)| (key.to_owned(), value)));
        output::print(is_json, &document.into(), |out| out.lines(self.lines()))?;
        warn_of_flaws(list);
        for warning in warnings {
            complain("warning", &warning);
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Returns the reasons why the broker may not start as it is.
    fn problems(&self) -> Vec<String> {
        let config = match Config::load(&self.layout.config_file, &[], []) {
            Ok(loaded) => loaded.config,
            Err(errors) => return errors.problems().iter().map(ToString::to_string).collect(),
        };
        let mut problems: Vec<_> = check_files(&config).errors.iter().map(ToString::to_string).collect();
        let has_expired = self.installation.directory().bundle().is_ok_and(|bundle| now() >= bundle.head().expires);
        if has_expired {
            problems.push(format!(
                "the backup's bundle has expired; if the fabric has other brokers, first run 'glocal fabric apply{} --above \
                 FILE' with the bundle.glocal of one",
                self.installation.flag()
            ));
        } else if !problems.is_empty() && config.controller.is_none() {
            problems
                .push("a broker with a controller replaces an expired certificate or bundle at its start".to_owned());
        }
        problems
    }

    fn lines(&self) -> Vec<String> {
        let Self { installation, contents, layout, list, ended_tokens, units } = *self;
        let mut lines = vec![format!(
            "restored {} to {}: {}",
            report::title(list),
            quoted(&installation.dir),
            report::summary(list)
        )];
        lines.extend(layout.moved.iter().map(|(key, path)| format!("{key} is now {}", quoted(path))));
        if ended_tokens > 0 {
            lines.push(format!("ended {}; make new ones where they are needed", counted(ended_tokens, "open token")));
        }
        lines.extend_from_slice(&units.lines);
        lines.push(String::new());
        if let Some(url) = &contents.database {
            lines.push(format!(
                "The streams are in {url}. If that database is lost, too, restore it first with pg_restore."
            ));
        }
        let start = if layout.config_file == installation.config() {
            format!("glocal start{}", installation.flag())
        } else {
            format!("glocal run -c {}", quoted(&layout.config_file))
        };
        lines.push(format!(
            "Make sure that the old machine is off, and that this one has its address. Then run: {start}"
        ));
        lines.extend(
            proxies::commands(&installation.dir).iter().map(|command| format!("Start its proxy with: {command}")),
        );
        if installation.directory().exists() {
            lines.push(format!(
                "After the start, 'glocal fabric recover{0}' brings the plan up to date, and 'glocal init{0}' makes the \
                 administrator's context again.",
                installation.flag()
            ));
        }
        lines
    }
}

/// Returns the tenants that only this controller serves. No other broker has their revocations from after the backup.
fn unshared_tenants(directory: &Directory) -> Vec<String> {
    let Ok(plan) = directory.applied() else { return Vec::new() };
    let others = plan.nodes.iter().filter(|node| !node.is_controller());
    let running = others.filter(|node| !node.join || reports::read(directory, &node.id).is_some());
    let shared: BTreeSet<_> = running.flat_map(|node| tenants_of(&plan, &node.id)).collect();
    plan.tenants.iter().filter(|tenant| !shared.contains(&tenant.id)).map(|tenant| tenant.id.to_string()).collect()
}
