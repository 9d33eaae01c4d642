//! Reads the parts of a backup in their order, and compares them with its list.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use glocal_core::name::TenantId;
use glocal_node::ops::backup::verify_export;
use glocal_node::ops::protocol::backup::StoredTenant;
use glocal_node::ops::protocol::streams::Keys;
use indicatif::ProgressBar;

use super::PIPE;
use super::chunks::{ChunkReader, cut_off};
use super::contents::{Contents, FILES};
use super::list::{EXPORT_SUFFIX, LIST, List, MAGIC, Meter, Part, check_version};
use super::shelf::{backups_in, last_made_first};
use crate::object::progress;
use crate::output::complain;
use crate::usage;

/// Bytes of one part.
pub(super) type Input<'a> = &'a mut (dyn Read + Send);

/// A backup whose files are read, and whose exports follow.
pub(super) struct Source<'k> {
    pub(super) contents: Contents,
    reader: Reader<'k>,
}

struct Reader<'k> {
    key: &'k Keys,
    medium: Medium,
    /// The parts that were read.
    parts: Vec<Part>,
    progress: ProgressBar,
    /// Name of the work, for the display.
    verb: &'static str,
}

enum Medium {
    Directory(PathBuf, List),
    Stream(BufReader<Box<dyn Read + Send>>),
}

/// Result of a step through the parts.
enum Step<T> {
    Part(T),
    Abandoned,
    List(List),
}

/// Returns the backup that a user means: of a directory with several ones, the last one that was made.
pub(super) fn choose(path: &Path, key: &Keys) -> anyhow::Result<PathBuf> {
    if path == Path::new(PIPE) || !path.is_dir() || path.join(LIST).exists() || path.join(FILES).exists() {
        return Ok(path.to_owned());
    }
    let backups = backups_in(path)?;
    let brokers: Vec<_> =
        backups.iter().map(|(broker, _)| broker.as_str()).collect::<BTreeSet<_>>().into_iter().collect();
    if let [_, _, ..] = brokers.as_slice()
        && let Some((_, one)) = backups.first()
    {
        let text = format!("'{}' has backups of several brokers: {}", path.display(), brokers.join(", "));
        return Err(usage(text, format!("name one backup, such as {}", one.display())));
    }
    let mut ranked = last_made_first(backups.into_iter().map(|(_, path)| path).collect(), key).into_iter();
    let Some(last) = ranked.next() else { bail!("'{}' has no finished backup", path.display()) };
    for other in ranked.filter(|other| other.path > last.path) {
        let doubt = if other.list.is_ok() { "was made earlier, with a wrong clock" } else { "cannot be read" };
        complain("warning", &format!("'{}' has a later date, but {doubt}", other.path.display()));
    }
    Ok(last.path)
}

impl<'k> Source<'k> {
    /// Opens a directory, a file with a stream, or standard input. `verb` names the work in the display of its progress.
    pub(super) fn open(path: &Path, key: &'k Keys, verb: &'static str) -> anyhow::Result<Self> {
        let (medium, total_bytes) = if path == Path::new(PIPE) {
            (open_stream(Box::new(io::stdin()))?, None)
        } else if path.is_dir() {
            let list = List::of_directory(path, key)?;
            let bytes = list.bytes();
            (Medium::Directory(path.to_owned(), list), Some(bytes))
        } else {
            let bytes = path.metadata().ok().filter(|metadata| metadata.is_file()).map(|metadata| metadata.len());
            (open_stream(Box::new(File::open(path)?))?, bytes)
        };
        let mut reader = Reader { key, medium, parts: Vec::new(), progress: progress(total_bytes), verb };
        let first = reader.step(|name, input| {
            ensure!(name == FILES, "it is damaged, and does not begin with {FILES}");
            Contents::read(input, key)
        })?;
        let Step::Part(contents) = first else { bail!("it lacks {FILES}") };
        Ok(Self { contents, reader })
    }

    /// Gives each export to `visit`, and returns the list. Only this result tells that the exports belong to the backup.
    pub(super) fn read_exports(
        &mut self,
        mut visit: impl FnMut(&StoredTenant, Input<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<List> {
        // Exports have the order of the tenants, and a failed one may come again.
        let mut tenants = self.contents.tenants.iter().peekable();
        loop {
            let step = self.reader.step(|name, input| {
                let id = name.strip_suffix(EXPORT_SUFFIX);
                while tenants.next_if(|stored| Some(stored.tenant.as_str()) != id).is_some() {}
                let stored =
                    tenants.peek().with_context(|| format!("it is damaged, and has the unknown part '{name}'"))?;
                visit(stored, input).with_context(|| name.to_owned())
            })?;
            if let Step::List(list) = step {
                self.reader.progress.finish_and_clear();
                compare(&self.reader.parts, &list)?;
                return Ok(list);
            }
        }
    }

    /// Reads and authenticates all exports.
    pub(super) fn verify(&mut self) -> anyhow::Result<List> {
        let key = self.reader.key;
        self.read_exports(|stored, input| Ok(verify_export(&TenantId::parse(&stored.tenant)?, key, input)?))
    }
}

impl Reader<'_> {
    fn step<T>(&mut self, visit: impl FnOnce(&str, Input<'_>) -> anyhow::Result<T>) -> anyhow::Result<Step<T>> {
        let Self { key, medium, parts, progress, verb } = self;
        let position = parts.len();
        let metered = |name: &str, input: Input<'_>| {
            progress.set_message(format!("{verb} {name}"));
            let mut meter = Meter::new(input, progress);
            let result = visit(name, &mut meter)?;
            io::copy(&mut meter, &mut io::sink())?;
            parts.push(meter.into_part(name));
            anyhow::Ok(Step::Part(result))
        };
        match medium {
            Medium::Directory(path, list) => {
                let Some(Part { name, .. }) = list.parts.get(position) else { return Ok(Step::List(list.clone())) };
                let file = File::open(path.join(name)).with_context(|| format!("{name} cannot be read"))?;
                metered(name, &mut BufReader::new(file))
            }
            Medium::Stream(input) => {
                let (name, mut part) = ChunkReader::begin(input).map_err(cut_off)?;
                if name == LIST {
                    return List::read(part, key).map(Step::List);
                }
                metered(&name, &mut part)
                    .or_else(|error| if part.is_abandoned() { Ok(Step::Abandoned) } else { Err(error) })
            }
        }
    }
}

fn open_stream(input: Box<dyn Read + Send>) -> anyhow::Result<Medium> {
    let mut input = BufReader::new(input);
    let mut start = Vec::new();
    (&mut input).take(MAGIC.len() as u64).read_to_end(&mut start)?;
    check_version(&start)?;
    ensure!(!start.is_empty(), "it is empty");
    ensure!(start == MAGIC.as_bytes(), "'glocal backup' has not written it");
    Ok(Medium::Stream(input))
}

fn compare(read: &[Part], list: &List) -> anyhow::Result<()> {
    if let Some((_, listed)) = read.iter().zip(&list.parts).find(|(read, listed)| read != listed) {
        bail!("{} is from another backup", listed.name);
    }
    ensure!(read.len() == list.parts.len(), "it has {} parts, but its list has {}", read.len(), list.parts.len());
    Ok(())
}
