//! Reads the parts of a backup in their order, and compares them with its list.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use glocal_core::name::TenantId;
use glocal_node::context::home::Keys;
use glocal_node::ops::backup::verify_export;
use glocal_protocol::backup::StoredTenant;

use crate::PIPE;
use crate::chunks::{ChunkReader, explain_truncation};
use crate::contents::{Contents, FILES_PART};
use crate::error::{BackupError, Result};
use crate::host::{Host, Progress};
use crate::list::{EXPORT_SUFFIX, LIST, List, MAGIC, Meter, Part, check_version};
use crate::shelf::{backups_in, rank_latest_first};

/// Bytes of one part.
pub(crate) type Input<'a> = &'a mut (dyn Read + Send);

/// An open backup. Its files have been read, and its exports follow.
pub struct Source<'k> {
    /// The part with the files.
    pub contents: Contents,
    reader: Reader<'k>,
}

/// Position in the sequence of a backup's parts.
struct Reader<'k> {
    key: &'k Keys,
    medium: Medium,
    /// The parts that were read.
    parts: Vec<Part>,
    progress: Box<dyn Progress>,
    /// Verb for the progress display, such as "verifying".
    verb: &'static str,
}

/// Form in which a backup is stored.
enum Medium {
    Directory(PathBuf, List),
    Stream(BufReader<Box<dyn Read + Send>>),
}

/// Result of reading the next part.
enum Step<T> {
    Part(T),
    Abandoned,
    List(List),
}

/// Returns the backup at `path`. If `path` is a directory with several backups, returns the latest.
pub(crate) fn choose(path: &Path, key: &Keys, host: &dyn Host) -> Result<PathBuf> {
    if path == Path::new(PIPE) || !path.is_dir() || path.join(LIST).exists() || path.join(FILES_PART).exists() {
        return Ok(path.to_owned());
    }
    let backups = backups_in(path)?;
    let brokers: Vec<_> =
        backups.iter().map(|(broker, _)| broker.as_str()).collect::<BTreeSet<_>>().into_iter().collect();
    if brokers.len() > 1
        && let Some((_, first)) = backups.first()
    {
        let (path, brokers, example) = (path.to_owned(), brokers.join(", "), first.clone());
        return Err(BackupError::SeveralBrokers { path, brokers, example });
    }
    let mut ranked = rank_latest_first(backups.into_iter().map(|(_, path)| path).collect(), key).into_iter();
    let last = ranked.next().ok_or_else(|| BackupError::NoBackup(path.to_owned()))?;
    // A name contains the date, so a greater name with a lower rank is suspicious.
    for other in ranked.filter(|other| other.path > last.path) {
        let doubt = if other.list.is_ok() { "was made earlier, with a wrong clock" } else { "cannot be read" };
        host.warn(&format!("'{}' has a later date, but {doubt}", other.path.display()));
    }
    Ok(last.path)
}

impl<'k> Source<'k> {
    /// Opens a directory, a file with a stream, or standard input. `verb` is shown in the progress display.
    pub(crate) fn open(path: &Path, key: &'k Keys, verb: &'static str, host: &dyn Host) -> Result<Self> {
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
        let mut reader = Reader { key, medium, parts: Vec::new(), progress: host.progress(total_bytes), verb };
        let first = reader.read_next(|name, input| {
            if name != FILES_PART {
                return Err(BackupError::WrongFirstPart(FILES_PART));
            }
            Contents::read(input, key)
        })?;
        let Step::Part(contents) = first else { return Err(BackupError::Abandoned(FILES_PART)) };
        Ok(Self { contents, reader })
    }

    /// Passes each export to `visit`, and returns the list. The exports are known to belong to the backup only once
    /// this function returns `Ok`.
    pub(crate) fn read_exports(
        &mut self,
        mut visit: impl FnMut(&StoredTenant, Input<'_>) -> Result<()>,
    ) -> Result<List> {
        // Exports are in the order of the tenants, and a failed export may be followed by its retry.
        let mut tenants = self.contents.tenants.iter().peekable();
        loop {
            let step = self.reader.read_next(|name, input| {
                let id = name.strip_suffix(EXPORT_SUFFIX);
                while tenants.next_if(|stored| Some(stored.tenant.as_str()) != id).is_some() {}
                let stored = tenants.peek().ok_or_else(|| BackupError::UnknownPart(name.to_owned()))?;
                visit(stored, input).map_err(|error| BackupError::Part(name.to_owned(), error.into()))
            })?;
            if let Step::List(list) = step {
                self.reader.progress.clear();
                compare(&self.reader.parts, &list)?;
                return Ok(list);
            }
        }
    }

    /// Reads and authenticates all exports.
    pub(crate) fn verify(&mut self) -> Result<List> {
        let key = self.reader.key;
        self.read_exports(|stored, input| {
            let tenant = TenantId::parse(&stored.tenant).map_err(BackupError::other)?;
            verify_export(&tenant, key, input).map_err(BackupError::other)
        })
    }
}

impl Reader<'_> {
    /// Passes the next part to `visit`, or returns the list after the last part.
    fn read_next<T>(&mut self, visit: impl FnOnce(&str, Input<'_>) -> Result<T>) -> Result<Step<T>> {
        let Self { key, medium, parts, progress, verb } = self;
        let position = parts.len();
        let metered = |name: &str, input: Input<'_>| -> Result<Step<T>> {
            progress.describe(format!("{verb} {name}"));
            let mut meter = Meter::new(input, &**progress);
            let result = visit(name, &mut meter)?;
            // The comparison with the list needs the part's full size, even if `visit` stopped early.
            io::copy(&mut meter, &mut io::sink())?;
            parts.push(meter.into_part(name));
            Ok(Step::Part(result))
        };
        match medium {
            Medium::Directory(path, list) => {
                let Some(Part { name, .. }) = list.parts.get(position) else { return Ok(Step::List(list.clone())) };
                let file =
                    File::open(path.join(name)).map_err(|error| BackupError::PartUnreadable(name.clone(), error))?;
                metered(name, &mut BufReader::new(file))
            }
            Medium::Stream(input) => {
                let (name, mut part) = ChunkReader::begin(input).map_err(explain_truncation)?;
                if name == LIST {
                    return List::read(part, key).map(Step::List);
                }
                metered(&name, &mut part)
                    .or_else(|error| if part.is_abandoned() { Ok(Step::Abandoned) } else { Err(error) })
            }
        }
    }
}

/// Checks the first line of a backup that is one byte stream.
fn open_stream(input: Box<dyn Read + Send>) -> Result<Medium> {
    let mut input = BufReader::new(input);
    let start = glocal_files::read_start(&mut input, MAGIC.len() as u64)?;
    check_version(&start)?;
    if start.is_empty() {
        return Err(BackupError::Empty);
    }
    if start != MAGIC.as_bytes() {
        return Err(BackupError::Foreign);
    }
    Ok(Medium::Stream(input))
}

/// Checks that the parts that were read are exactly the parts in the list.
fn compare(read: &[Part], list: &List) -> Result<()> {
    if let Some((_, listed)) = read.iter().zip(&list.parts).find(|(read, listed)| read != listed) {
        return Err(BackupError::PartOfOther(listed.name.clone()));
    }
    if read.len() != list.parts.len() {
        return Err(BackupError::PartCount { read: read.len(), listed: list.parts.len() });
    }
    Ok(())
}
