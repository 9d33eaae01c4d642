//! `glocal object get`: saves an object in a file, or prints it. The file gets its final name only when it is complete,
//! verified and on disk.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use glocal_client::Download;
use glocal_os::paced::Paced;
use glocal_settings::human::show_size;
use indicatif::ProgressBar;

use super::target::Target;
use super::{buckets, members, open};
use crate::shared::streams::bucket::name;
use crate::shared::streams::home::Home;
use crate::shared::terminal::failure::{new_path, usage};
use crate::shared::terminal::output::{Out, stdout_is_terminal};
use crate::shared::terminal::progress::progress;
use crate::shared::terminal::runtime::interrupted;

/// Arguments of `glocal object get`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal object get models v2/small.bin                    saves ./small.bin
  glocal object get models small.bin -o /srv/model --force
  glocal object get backups docs.tgz -o - | tar xz

The file appears only after its SHA-256 is verified. A pipe gets all but the last chunk before this
check, so test the exit code. The command follows links to objects, and waits up to a minute for a
home or a broker that restarts.")]
pub(super) struct Args {
    /// Name of the bucket.
    #[arg(value_parser = name)]
    bucket: String,
    /// Name of the object.
    name: String,
    /// File or directory for the object; '-' is standard output. In a directory, the file gets the last part of the
    /// name.
    #[arg(short, long, value_name = "PATH", default_value = ".", value_parser = new_path)]
    output: PathBuf,
    /// Replaces an existing file.
    #[arg(long)]
    force: bool,
}

/// Runs the command.
pub(super) async fn run(home: &Home, args: Args) -> anyhow::Result<ExitCode> {
    let is_printed = args.output == Path::new("-");
    if is_printed && home.json {
        return Err(usage("--json and the object cannot share standard output", "name a file with --output"));
    }
    let store = open(home, &args.bucket).await?;
    let download = store.get(&args.name).await.map_err(|error| buckets(home).advised(&args.bucket, error))?;
    let mut transfer = Transfer { home, download };
    if is_printed {
        return transfer.print().await;
    }

    let target = Target::choose(&args.output, &args.name, args.force)?;
    let shown = target.path().display().to_string();
    let failed = || format!("cannot write '{shown}'");
    match target {
        Target::Device(path) => {
            let mut device = File::options().write(true).open(path).with_context(failed)?;
            transfer.copy(|chunk| device.write_all(chunk).with_context(failed)).await?;
        }
        Target::File(regular) => {
            let save = async {
                let partial = regular.begin().with_context(failed)?;
                let mut file = Paced::new(partial.file());
                transfer.copy(|chunk| file.write_all(chunk).with_context(failed)).await?;
                file.flush().with_context(failed)?;
                regular.finish(partial).with_context(failed)
            };
            // The signal handler must be installed before the partial file is created, so that an interruption drops
            // and thereby deletes that file.
            tokio::select! {
                biased;
                () = interrupted() => return Err(anyhow!("interrupted; '{shown}' was not written")),
                saved = save => saved?,
            }
        }
    }

    let object = transfer.download.info();
    let mut value = members(object);
    if let Some(members) = value.as_object_mut() {
        members.insert("path".to_owned(), shown.as_str().into());
    }
    home.print_result(&value, &format!("{} is saved as {shown}: {}", args.name, show_size(object.size)))
}

struct Transfer<'h> {
    home: &'h Home,
    download: Download,
}

impl Transfer<'_> {
    async fn print(&mut self) -> anyhow::Result<ExitCode> {
        let mut out = Out::new();
        // On a terminal, a progress bar would be interleaved with the contents.
        let bar = if stdout_is_terminal() { ProgressBar::hidden() } else { progress(Some(self.download.info().size)) };
        self.copy_with(&bar, |chunk| out.raw(chunk)).await?;
        out.finish()
    }

    async fn copy(&mut self, write: impl FnMut(&[u8]) -> anyhow::Result<()>) -> anyhow::Result<()> {
        self.copy_with(&progress(Some(self.download.info().size)), write).await
    }

    async fn copy_with(
        &mut self,
        bar: &ProgressBar,
        mut write: impl FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let bucket = self.download.info().bucket.clone();
        while let Some(chunk) =
            self.download.next().await.map_err(|error| buckets(self.home).advised(&bucket, error))?
        {
            write(&chunk)?;
            bar.inc(chunk.len() as u64);
        }
        Ok(())
    }
}
