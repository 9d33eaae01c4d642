//! `glocal restore`: rebuilds a broker from its backup. The broker must not be running.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use glocal_backup::{Backup, Contents, Layout, List, PIPE, Restored, Review, Units, confirm, proxy_commands};
use glocal_core::limits::BACKUP_AHEAD_SECONDS_MAX;
use glocal_core::time::UnixTime;
use glocal_fabric::apply::now;
use glocal_fabric::words::{join, join_first_few};
use serde_json::json;

use super::host::{Terminal, to_backup_error, to_cli_error};
use super::key::KeyArgs;
use super::report;
use crate::shared::machine::installation::{DirArgs, Installation, quoted};
use crate::shared::terminal::failure::{new_path, usage};
use crate::shared::terminal::output::{self, complain, counted};

const EXAMPLES: &str = "\
Examples:
  glocal restore /mnt/backups --key-file backup.key              the newest backup there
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
    /// Accepts a backup that lacks some tenants' streams, because their export failed.
    #[arg(long)]
    partial: bool,
    #[command(flatten)]
    installation: DirArgs,
    /// File to write the configuration to; by default, the one that 'glocal start' uses.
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
    let backup = Backup::choose(&args.from, &key, args.partial, &Terminal).map_err(to_cli_error)?;
    if args.dry_run {
        let (contents, list) = backup.verify().map_err(to_cli_error)?;
        let document = report::document(backup.path(), &list, contents.database.as_deref());
        warn_of_flaws(&list);
        // A backup that this machine's broker wrote to a pipe counts as complete only after this verification.
        if let Ok(installation) = args.installation.installation_to_restore() {
            confirm(&installation.dir, &list, &Terminal);
        }
        let line = format!("verified {}: {}", report::title(&list), report::summary(&list));
        return output::print(args.json, &document.into(), |out| out.line(&line));
    }

    let installation = args.installation.installation_to_restore()?;
    let source = backup.open_to_restore().map_err(to_cli_error)?;
    let contents = source.contents.clone();
    let config_file = config_file(args, &installation, &contents)?;
    let layout = Layout::new(&contents, &installation.dir, config_file).map_err(to_cli_error)?;
    let create = || installation.create().map_err(|error| to_backup_error(&error));
    let Restored { list, revoked_tokens } =
        backup.restore(source, &installation.dir, &layout, &create).map_err(to_cli_error)?;
    let units = backup.restore_units(&contents, installation.is_service());
    Outcome {
        installation: &installation,
        contents: &contents,
        layout: &layout,
        list: &list,
        ended_tokens: revoked_tokens,
        units: &units,
    }
    .print(backup.path(), args.json)
}

/// Returns the path to which the configuration is restored. It must have the same format as the saved configuration.
fn config_file(args: &Args, installation: &Installation, contents: &Contents) -> anyhow::Result<PathBuf> {
    let has_pairs = glocal_settings::has_pairs(&contents.config_name);
    let Some(file) = &args.config else {
        return Ok(match contents.config_name.extension() {
            Some(extension) if has_pairs => installation.config().with_extension(extension),
            _ => installation.config(),
        });
    };
    if glocal_settings::has_pairs(file) != has_pairs {
        let text =
            format!("the backup has the configuration {}, which has another form", contents.config_name.display());
        return Err(usage(text, "give --config the same extension"));
    }
    Ok(std::path::absolute(file)?)
}

fn warn_of_flaws(list: &List) {
    for flaw in &list.flaws {
        complain("warning", &format!("at the time of the backup: {flaw}"));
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
        let Self { installation, contents, layout, list, ended_tokens, .. } = *self;
        let review = Review::of(&installation.dir, layout, &installation.flag()).map_err(to_cli_error)?;
        let warnings = self.warnings(&review);
        let mut document = report::document(path, list, contents.database.as_deref());
        let more = [
            ("dir", json!(installation.dir.display().to_string())),
            ("config", json!(layout.config_file.display().to_string())),
            ("ended_tokens", json!(ended_tokens)),
            ("unshared_tenants", json!(review.unshared_tenants)),
            ("proxies", json!(proxy_commands(&installation.dir))),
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

    /// Returns the problems that the operator must deal with after the restore.
    fn warnings(&self, review: &Review) -> Vec<String> {
        let Self { contents, list, units, .. } = *self;
        let mut warnings = [review.problems.clone(), units.warnings.clone()].concat();
        if list.created > now().0.saturating_add(BACKUP_AHEAD_SECONDS_MAX) {
            warnings.push("the backup's date is in the future; check this machine's clock".to_owned());
        }
        for path in &review.root_keys {
            warnings.push(format!("this backup has a root's key, now in {}; take both offline", quoted(path)));
        }
        if !review.unshared_tenants.is_empty() {
            warnings.push(format!(
                "no other broker serves {}, so revocations and changes of rules after {} are lost there; if there were \
                 any, repeat them after the start",
                join_first_few(review.unshared_tenants.iter()),
                UnixTime(list.created)
            ));
        }
        if !contents.outside.is_empty() {
            let keys = join(contents.outside.iter());
            warnings
                .push(format!("the backup lacks the values that -D or the environment gave to {keys}; set them again"));
        }
        if !list.lacking.is_empty() {
            let tenants = join_first_few(list.lacking.iter());
            warnings.push(format!("the streams of {tenants} are missing; run 'glocal stream import' after the start"));
        }
        warnings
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
        lines
            .extend(proxy_commands(&installation.dir).iter().map(|command| format!("Start its proxy with: {command}")));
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
