//! `glocal export` and `glocal import`: a tenant's streams and buckets as files that other programs can read. `docs/EXPORT.md` has the layout.
//!
//! Both are ordinary clients. Neither keeps more than a batch in memory, and each can be repeated after an interruption: an export finds its
//! place in its files, and an import in the store.

mod layout;
mod line;
mod objects;
mod read_stream;
mod values;
mod write_stream;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use glocal_client::StreamInfo;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use self::layout::{Contents, Kind, Layout};
use super::failure::{new_path, with_hint};
use super::output::{complain, counted, note, print, stderr_is_terminal};
use super::stream::{self, Home};

pub(crate) const EXPORT_EXAMPLES: &str = "\
Examples:
  glocal export acme-data                          all streams and buckets of your tenant's home
  glocal export acme-data --stream orders --bucket config
  glocal export plant-data --site plant            those of a site

Streams become JSON Lines, and each key and object becomes a file. Nothing is encrypted. After an interruption,
run the same command again. Stop the writers first if you need one state of everything.

Exit codes: 0 all is exported, 1 something is not, 2 wrong usage.";

pub(crate) const IMPORT_EXAMPLES: &str = "\
Examples:
  glocal import acme-data                          all streams and buckets of an export
  glocal import acme-data --stream orders

Messages keep their sequences and times, so you must be an administrator of the tenant. Clients see a stream
when it is complete. After an interruption, run the same command again.

Exit codes: 0 all is imported, 1 something is not, 2 wrong usage.";

/// Arguments of both commands.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Directory of the export.
    #[arg(value_name = "DIR", value_parser = new_path)]
    directory: PathBuf,
    /// Takes only this stream; repeat for more.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = stream::name)]
    stream: Vec<String>,
    /// Takes only this bucket of keys or objects; repeat for more.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = stream::name)]
    bucket: Vec<String>,
}

impl Args {
    /// Returns the chosen ones of these streams. A name that is not among them is an error.
    fn choose(&self, mut all: Vec<String>, place: &str) -> anyhow::Result<Vec<String>> {
        let is_bucket = |stream: &str, bucket: &String| matches!(Kind::of(stream), (Kind::Keys | Kind::Objects, name) if name == bucket);
        let streams = self.stream.iter().filter(|name| !all.contains(name));
        let buckets = self.bucket.iter().filter(|name| !all.iter().any(|stream| is_bucket(stream, name)));
        if let Some(unknown) = streams.chain(buckets).next() {
            return Err(with_hint(
                anyhow!("{place} has no '{unknown}'"),
                "nothing was changed; name streams with --stream, and buckets with --bucket",
            ));
        }
        if !self.stream.is_empty() || !self.bucket.is_empty() {
            all.retain(|stream| self.stream.contains(stream) || self.bucket.iter().any(|name| is_bucket(stream, name)));
        }
        Ok(all)
    }
}

/// Runs `glocal export`.
pub(crate) async fn export(home: &Home, args: Args) -> anyhow::Result<ExitCode> {
    let infos = home.repeat("streams", || home.streams.list_streams()).await?;
    let names = args.choose(infos.iter().map(|info| info.config.name.clone()).collect(), &home.store())?;
    let layout = Layout::new(args.directory);
    let source = format!("{}@{}", home.client.whoami().tenant, home.site().unwrap_or("home"));
    let _lock = layout.begin_export(Contents::new(source, names.clone()))?;
    let mut failures = 0;
    for info in infos.iter().filter(|info| names.contains(&info.config.name)) {
        let result = export_one(home, &layout, info).await.and_then(|count| check_copies(info).map(|()| count));
        failures += usize::from(!report(home, &info.config.name, "exported", result)?);
    }
    if args.stream.is_empty() && args.bucket.is_empty() {
        stream::warn_of_closed(home).await?;
    }
    if home.site().is_none() && !home.json {
        note("if your tenant has sites with streams of their own, export each with --site");
    }
    conclude(names.len(), failures)
}

/// Fails if messages that belong into a stream wait at an origin, so that its export lacks them.
fn check_copies(info: &StreamInfo) -> anyhow::Result<()> {
    // A source for all sites also lists those without the stream. A complete mirror is meant to be read in a cut.
    let stopped = info.sources.iter().filter(|copy| copy.cause.is_some() && copy.state != "missing");
    let behind = stopped.chain(info.mirror.iter().filter(|mirror| mirror.cause.is_some() && !mirror.is_complete));
    let origins = Vec::from_iter(behind.map(|copy| format!("{} ({})", copy.origin(), copy.state)));
    ensure!(
        origins.is_empty(),
        "it is exported, but lacks the messages that wait at {}; export these there with --site, or everything into a new \
         directory when the copy is current",
        origins.join(", ")
    );
    Ok(())
}

async fn export_one(home: &Home, layout: &Layout, info: &StreamInfo) -> anyhow::Result<u64> {
    let name = &info.config.name;
    if let Some(count) = read_stream::finished(layout, info)? {
        if Kind::of(name).0 != Kind::Objects {
            let advice = "the earlier export is damaged; use a new directory";
            line::Lines::check(&layout.path(name, ".jsonl"), count).context(advice)?;
        }
        complain("note", &format!("{name} was exported before, and stays as it was then"));
        return Ok(count);
    }
    let mut description = read_stream::describe(home, layout, info).await?;
    let count = match Kind::of(name).0 {
        Kind::Objects => objects::export(home, layout, name).await?,
        Kind::Stream | Kind::Keys => read_stream::export(home, layout, &mut description).await?,
    };
    if Kind::of(name).0 == Kind::Keys {
        values::write(layout, name)?;
    }
    description.count = Some(count);
    layout.write_description(name, &description)?;
    Ok(count)
}

/// Runs `glocal import`.
pub(crate) async fn import(home: &Home, args: Args) -> anyhow::Result<ExitCode> {
    let layout = Layout::new(args.directory.clone());
    let names = args.choose(layout.contents()?.streams, "the export")?;
    let descriptions =
        names.iter().map(|name| layout.finished_description(name)).collect::<anyhow::Result<Vec<_>>>()?;
    let mut failures = 0;
    for (name, description) in names.iter().zip(descriptions) {
        let result = match Kind::of(name).0 {
            Kind::Objects => objects::import(home, &layout, name, &description).await,
            Kind::Stream | Kind::Keys => write_stream::import(home, &layout, name, &description).await,
        };
        failures += usize::from(!report(home, name, "imported", result)?);
    }
    conclude(names.len(), failures)
}

/// Prints the result of one stream. Returns false if it has failed.
fn report(home: &Home, stream: &str, verb: &str, result: anyhow::Result<u64>) -> anyhow::Result<bool> {
    let (kind, name) = Kind::of(stream);
    let (count, error) = match result {
        Ok(count) => (Some(count), None),
        Err(error) => (None, Some(format!("{error:#}"))),
    };
    let error = error.map(|text| text.strip_prefix(&format!("stream {stream}: ")).unwrap_or(&text).to_owned());
    if let Some(error) = error.as_ref().filter(|_| !home.json) {
        complain("error", &format!("{} {name}: {error}", kind.noun()));
        return Ok(false);
    }
    let document = json!({ "stream": stream, "count": count, "error": error });
    let amount = counted(count.unwrap_or(0), if kind == Kind::Objects { "object" } else { "message" });
    print(home.json, &document, |out| out.line(&format!("{} {name}: {amount} {verb}", kind.noun())))?;
    Ok(error.is_none())
}

fn conclude(all: usize, failures: usize) -> anyhow::Result<ExitCode> {
    if all == 0 {
        complain("note", "there are no streams and buckets");
    }
    ensure!(failures == 0, "{failures} of {all} are incomplete; remove the cause, and run the same command again");
    Ok(ExitCode::SUCCESS)
}

/// Returns a bar for one stream, which disappears when it is dropped.
fn progress(name: &str, length: u64) -> ProgressBar {
    let bar = if stderr_is_terminal() { ProgressBar::new(length) } else { ProgressBar::hidden() };
    if let Ok(style) = ProgressStyle::with_template("{prefix} {bar:30.cyan} {percent} %, {eta} left") {
        bar.set_style(style);
    }
    bar.enable_steady_tick(Duration::from_millis(200));
    bar.with_prefix(super::output::escape(name.as_bytes()))
}
