//! `glocal export` and `glocal import`: a tenant's streams and buckets as files that other programs can read.

use std::cell::RefCell;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use glocal_archive::{ArchiveError, Exported, Exporter, Host, Importer, Kind, Store};
use glocal_client::StreamError;
use glocal_tenant::names;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use crate::shared::streams::home::{Home, refuse_old_store};
use crate::shared::streams::listing;
use crate::shared::terminal::failure::{new_path, with_hint};
use crate::shared::terminal::output::{complain, counted, escape, note, print, stderr_is_terminal};

/// Interval at which the progress bar is redrawn.
const PROGRESS_TICK: Duration = Duration::from_millis(200);

pub(crate) const EXPORT_EXAMPLES: &str = "\
Examples:
  glocal export acme-data                          all streams and buckets of your tenant's home
  glocal export acme-data --stream orders --bucket config
  glocal export plant-data --site plant            those of a site

Streams become JSON Lines, and each key and object becomes a file. Nothing is encrypted. After an
interruption, run the same command again. For a consistent snapshot, stop the writers first.

Exit codes: 0 everything was exported, 1 something was not, 2 wrong usage.";

pub(crate) const IMPORT_EXAMPLES: &str = "\
Examples:
  glocal import acme-data                          all streams and buckets of an export
  glocal import acme-data --stream orders

Messages keep their sequence numbers and timestamps, so you must be an administrator of the tenant.
Clients see a stream only when it is complete. After an interruption, run the same command again.

Exit codes: 0 everything was imported, 1 something was not, 2 wrong usage.";

/// Arguments of both commands.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Directory of the export.
    #[arg(value_name = "DIR", value_parser = new_path)]
    directory: PathBuf,
    /// Selects only this stream; repeat for more.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = names::name)]
    stream: Vec<String>,
    /// Selects only this key-value or object bucket; repeat for more.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = names::name)]
    bucket: Vec<String>,
}

impl Args {
    const fn selects_all(&self) -> bool {
        self.stream.is_empty() && self.bucket.is_empty()
    }

    /// Returns the streams in `all` that the arguments select. Fails if an argument names a stream or bucket that is
    /// not in `all`.
    fn choose(&self, mut all: Vec<String>, place: &str) -> anyhow::Result<Vec<String>> {
        let is_bucket = |stream: &str, bucket: &String| {
            let (kind, name) = Kind::of(stream);
            matches!(kind, Kind::Keys | Kind::Objects) && name == bucket
        };
        let streams = self.stream.iter().filter(|name| !all.contains(name));
        let buckets = self.bucket.iter().filter(|name| !all.iter().any(|stream| is_bucket(stream, name)));
        if let Some(unknown) = streams.chain(buckets).next() {
            return Err(with_hint(
                anyhow!("{place} has no '{unknown}'"),
                "nothing was changed; name streams with --stream, and buckets with --bucket",
            ));
        }
        if !self.selects_all() {
            all.retain(|stream| self.stream.contains(stream) || self.bucket.iter().any(|name| is_bucket(stream, name)));
        }
        Ok(all)
    }
}

/// Runs `glocal export`.
pub(crate) async fn export(home: &Home, args: Args) -> anyhow::Result<ExitCode> {
    let infos = home.with_retry("streams", || home.streams.list_streams()).await?;
    let names = args.choose(infos.iter().map(|info| info.config.name.clone()).collect(), &home.store())?;
    let terminal = Terminal::new(home);
    let exporter =
        Exporter::begin(terminal.store(), &args.directory, names.clone()).map_err(|error| terminal.explain(error))?;
    let mut failures = 0;
    for info in infos.iter().filter(|info| names.contains(&info.config.name)) {
        let result = Box::pin(exporter.export(info)).await;
        failures += usize::from(!terminal.report(&info.config.name, "exported", result)?);
    }
    if args.selects_all() {
        listing::warn_of_closed(home).await?;
    }
    if !home.json {
        note(
            "rules, certificates and stored MQTT sessions are no part of an export; 'glocal tenant show' prints the rules",
        );
    }
    if home.site().is_none() && !home.json {
        note("if your tenant has sites with streams of their own, export each with --site");
    }
    exit_status(names.len(), failures)
}

/// Runs `glocal import`.
pub(crate) async fn import(home: &Home, args: Args) -> anyhow::Result<ExitCode> {
    let terminal = Terminal::new(home);
    let importer = Importer::open(terminal.store(), &args.directory).map_err(|error| terminal.explain(error))?;
    let mut names = args.choose(importer.streams().to_vec(), "the export")?;
    if args.selects_all() {
        for name in names.extract_if(.., |name| importer.comes_from_home(name)) {
            let reason = "it is at every site, and the home would collect its messages a second time";
            complain(
                "warning",
                &format!("{name} is left out: {reason}; name it with --stream if the home's export lacks some"),
            );
        }
    }
    names.iter().try_for_each(|name| importer.check_complete(name)).map_err(|error| terminal.explain(error))?;
    refuse_old_store(home).await?;
    let mut failures = 0;
    for name in &names {
        let result = Box::pin(importer.import(name)).await.map(|count| Exported { count, left_behind: Vec::new() });
        failures += usize::from(!terminal.report(name, "imported", result)?);
    }
    exit_status(names.len(), failures)
}

fn exit_status(all: usize, failures: usize) -> anyhow::Result<ExitCode> {
    if all == 0 {
        complain("note", "there are no streams and buckets");
    }
    ensure!(failures == 0, "{failures} of {all} are incomplete; remove the cause, and run the same command again");
    Ok(ExitCode::SUCCESS)
}

/// Shows the progress and the result of each stream on the terminal.
struct Terminal<'h> {
    home: &'h Home,
    /// Progress bar of the current stream. Dropping the bar removes it from the terminal.
    bar: RefCell<Option<ProgressBar>>,
}

impl<'h> Terminal<'h> {
    const fn new(home: &'h Home) -> Self {
        Self { home, bar: RefCell::new(None) }
    }

    const fn store(&self) -> Store<'_> {
        Store { client: &self.home.client, streams: &self.home.streams, timeout: self.home.timeout, host: self }
    }

    fn explain(&self, error: ArchiveError) -> anyhow::Error {
        match error {
            ArchiveError::Store { about, source } => self.home.advised(&about, *source),
            ArchiveError::Directory { cause, hint } => with_hint(anyhow!(cause), hint),
            error => error.into(),
        }
    }

    /// Prints the result of one stream. Returns false if the stream has failed.
    fn report(&self, stream: &str, verb: &str, result: Result<Exported, ArchiveError>) -> anyhow::Result<bool> {
        self.bar.take();
        let (kind, name) = Kind::of(stream);
        let title = format!("{} {name}", if kind == Kind::Stream { "stream" } else { "bucket" });
        let (count, left_behind, error) = match result {
            Ok(Exported { count, left_behind }) => (Some(count), left_behind, None),
            Err(error) => (None, Vec::new(), Some(format!("{:#}", self.explain(error)))),
        };
        let error = error.map(|text| text.strip_prefix(&format!("stream {stream}: ")).unwrap_or(&text).to_owned());
        if !self.home.json
            && let Some(error) = &error
        {
            complain("error", &format!("{title}: {error}"));
            return Ok(false);
        }
        let mut document = json!({ "stream": stream, "count": count, "error": error });
        if !left_behind.is_empty()
            && let Some(members) = document.as_object_mut()
        {
            members.insert("left_behind".to_owned(), json!(left_behind));
        }
        let amount = counted(count.unwrap_or(0), if kind == Kind::Objects { "object" } else { "message" });
        print(self.home.json, &document, |out| out.line(&escape(format!("{title}: {amount} {verb}").as_bytes())))?;
        if !self.home.json {
            for loss in &left_behind {
                complain("warning", &format!("{title} moves without {loss}"));
            }
        }
        Ok(error.is_none())
    }
}

impl Host for Terminal<'_> {
    fn outlasts<'h>(&'h self, error: &'h StreamError) -> Pin<Box<dyn Future<Output = bool> + 'h>> {
        Box::pin(self.home.waits_out(error))
    }

    fn note_answer(&self) {
        self.home.note_response();
    }

    fn tell(&self, kind: &str, line: &str) {
        self.bar.take();
        complain(kind, line);
    }

    fn progress(&self, stream: &str, done: u64, total: u64) {
        if !stderr_is_terminal() {
            return;
        }
        let mut shown = self.bar.borrow_mut();
        let bar = shown.get_or_insert_with(|| new_bar(stream));
        bar.set_length(total);
        bar.set_position(done);
    }
}

fn new_bar(stream: &str) -> ProgressBar {
    let bar = ProgressBar::new(0).with_prefix(escape(stream.as_bytes()));
    if let Ok(style) = ProgressStyle::with_template("{prefix} {bar:30.cyan} {percent} %, {eta} left") {
        bar.set_style(style);
    }
    bar.enable_steady_tick(PROGRESS_TICK);
    bar
}
