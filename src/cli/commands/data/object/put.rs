//! `glocal object put`: stores a file or standard input. After a failure or a signal, it deletes its chunks.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use glocal_client::{ObjectMeta, Upload};
use glocal_core::limits::OBJECT_CHUNK_BYTES;
use glocal_settings::human::show_size;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::{buckets, members, open_origin};
use crate::shared::messages::message::header;
use crate::shared::streams::bucket::name;
use crate::shared::streams::home::Home;
use crate::shared::terminal::failure::{outcome_unknown, usage, with_hint};
use crate::shared::terminal::output::{note, stderr_is_terminal};
use crate::shared::terminal::progress::progress;
use crate::shared::terminal::runtime::interrupted;

/// Arguments of `glocal object put`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal object put models build/small.bin                 the object 'small.bin'
  glocal object put models small.bin --name v2/small.bin
  tar cz docs | glocal object put backups --name docs.tgz

The object replaces an earlier one with the same name when all its bytes are on disk. Until then,
readers get the earlier one, and the bucket needs space for both. The command waits up to a minute
for a home or a broker that restarts.")]
pub(super) struct Args {
    /// Name of the bucket.
    #[arg(value_parser = name)]
    bucket: String,
    /// File to store; '-' is standard input.
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Name of the object; the name of the file by default, without its directory.
    #[arg(long)]
    name: Option<String>,
    /// Text that 'list' and 'info' show.
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Header of the object; repeat for more.
    #[arg(short = 'H', long, value_name = "NAME=VALUE", value_parser = header)]
    header: Vec<(String, String)>,
}

/// Runs the command.
pub(super) async fn run(home: &Home, args: Args) -> anyhow::Result<ExitCode> {
    let bucket = &args.bucket;
    let advised = |error| buckets(home).advised(bucket, error);
    let meta = args.meta()?;
    let store = open_origin(home, bucket).await?;
    let mut upload = store.upload(meta).map_err(advised)?;
    let source = Contents::open(&args.file).await?;

    // Ctrl-C also stops the writer of a pipe. The resulting end of input must not be mistaken for the end of the
    // object.
    let mut signal = pin!(interrupted());
    let copied = tokio::select! {
        biased;
        () = &mut signal => Err(anyhow!("interrupted; the object was not stored")),
        copied = source.copy_to(&mut upload, advised) => copied,
    };
    let leftovers = format!("'glocal object prune {bucket}' deletes the chunks that may be left");
    if let Err(error) = copied {
        if stderr_is_terminal() {
            note("deleting the chunks that are stored; Ctrl-C leaves them");
        }
        return tokio::select! {
            () = upload.abort() => Err(error),
            () = interrupted() => Err(with_hint(error, leftovers)),
        };
    }
    let object = tokio::select! {
        biased;
        () = signal => {
            let hint = format!("'glocal object list {bucket}' shows the old object or the new one; {leftovers}");
            return Err(outcome_unknown(bucket, "interrupted", &hint));
        }
        finished = Box::pin(upload.finish()) => finished.map_err(advised)?,
    };
    home.print_result(
        &members(&object),
        &format!("{} is stored in {}: {}", object.meta.name, store.title(), show_size(object.size)),
    )
}

impl Args {
    fn meta(&self) -> anyhow::Result<ObjectMeta> {
        let is_stdin = self.file == Path::new("-");
        let file_name = if is_stdin { None } else { self.file.file_name().and_then(|name| name.to_str()) };
        let name =
            self.name.as_deref().or(file_name).ok_or_else(|| usage("the object has no name", "add --name NAME"))?;
        let mut meta =
            ObjectMeta { description: self.description.clone().unwrap_or_default(), ..ObjectMeta::new(name) };
        for (name, value) in &self.header {
            meta.headers.entry(name.clone()).or_default().push(value.clone());
        }
        Ok(meta)
    }
}

/// Contents of the new object.
struct Contents {
    reader: Box<dyn AsyncRead + Unpin>,
    /// Name for errors.
    title: String,
    /// Size, if it is known in advance.
    bytes: Option<u64>,
}

impl Contents {
    async fn open(path: &Path) -> anyhow::Result<Self> {
        if path == Path::new("-") {
            if std::io::stdin().is_terminal() {
                note("type the contents and end them with Ctrl-D");
            }
            return Ok(Self { reader: Box::new(tokio::io::stdin()), title: "standard input".to_owned(), bytes: None });
        }
        let title = format!("'{}'", path.display());
        let file = tokio::fs::File::open(path).await.with_context(|| format!("cannot read {title}"))?;
        let metadata = file.metadata().await.with_context(|| format!("cannot read {title}"))?;
        if metadata.is_dir() {
            let hint = "store an archive of it: tar c DIRECTORY | glocal object put BUCKET --name NAME";
            return Err(with_hint(anyhow!("{title} is a directory"), hint));
        }
        let bytes = if metadata.is_file() { Some(metadata.len()) } else { None };
        Ok(Self { reader: Box::new(file), title, bytes })
    }

    /// Writes all contents, and waits until they are on disk.
    async fn copy_to(
        mut self,
        upload: &mut Upload,
        advised: impl Fn(glocal_client::BucketError) -> anyhow::Error,
    ) -> anyhow::Result<()> {
        let bar = progress(self.bytes);
        // The callback holds a weak reference, because the upload outlives this function and must not keep the bar on
        // the screen.
        let shown = bar.downgrade();
        upload.on_stored(move |bytes| {
            if let Some(bar) = shown.upgrade() {
                bar.inc(bytes);
            }
        });
        let mut buffer = Vec::with_capacity(OBJECT_CHUNK_BYTES);
        while self.reader.read_buf(&mut buffer).await.with_context(|| format!("cannot read {}", self.title))? > 0 {
            upload.write(&buffer).await.map_err(&advised)?;
            buffer.clear();
        }
        upload.flush().await.map_err(advised)
    }
}
