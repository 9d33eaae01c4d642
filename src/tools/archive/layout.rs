//! Directory layout of an export. Other modules request a file by its stream, key or object, and never build a path.

use std::path::{Path, PathBuf};

use glocal_core::format;
use glocal_core::jetstream::is_valid_name;
use serde_json::Value;

use crate::error::{ArchiveError, Result};
use crate::folder::{Folder, OpenFile};
use crate::json;
use crate::limits::EXPORT_CONFIG_BYTES_MAX;
use crate::names::{Kind, Names};
use crate::records::{Contents, Description, ObjectMetadata};

const CONTENTS_FILE: &str = "export.json";
/// Version of the layout. Version 2 added `origin` to the messages.
const VERSION: u64 = 2;
/// A stream that version 1 mistook for a bucket with an empty name. Its keys were written among the files of the other
/// buckets.
pub(crate) const NAMELESS_BUCKET: &str = "KV_";
const NEW_DIRECTORY_HINT: &str = "choose a new or empty directory";

/// An open export directory, with its table of contents.
pub(crate) struct Layout {
    root: Folder,
    pub(crate) contents: Contents,
}

/// Files of one stream.
pub(crate) struct Files {
    folder: Folder,
    /// Common name of the stream's files, without a suffix.
    stem: String,
    names: Names,
}

/// File of a stream with one item in each line.
#[derive(Clone, Copy)]
pub(crate) enum List {
    Messages,
    /// The unfinished messages of the stream's consumers.
    Unfinished,
}

/// Directory with one file for each key or object.
pub(crate) struct Values {
    folder: Folder,
    names: Names,
}

/// Directory with the metadata file ([`ObjectMetadata`]) of each object. Its name has the suffix `.facts`.
pub(crate) struct MetadataDirectory(Values);

impl Layout {
    /// Creates the directory, or extends an export of the same store. The directory stays locked until the result is
    /// dropped.
    pub(crate) fn begin(directory: &Path, source: String, streams: Vec<String>) -> Result<Self> {
        let name = directory.display();
        let opened = glocal_files::make_secret_directories(directory).and_then(|()| Folder::open(directory));
        let root = opened.map_err(ArchiveError::writing(directory))?;
        if !root.lock() {
            return Err(unusable(format!("another export writes to '{name}'"), "wait for its end"));
        }
        let is_empty = root.names()?.next().is_none();
        let earlier = if is_empty { None } else { Some(Self::open_earlier(&root, directory)?) };

        let mut contents = Contents { format: VERSION, source, streams, ignores_case: root.ignores_case()? };
        if let Some(earlier) = earlier {
            if earlier.contents.source != contents.source {
                return Err(unusable(
                    format!("'{name}' has an export of {}", earlier.contents.source),
                    NEW_DIRECTORY_HINT,
                ));
            }
            if earlier.has_nameless_bucket() || (contents.ignores_case && !earlier.contents.ignores_case) {
                return Err(unusable(format!("two names may share a file in '{name}'"), NEW_DIRECTORY_HINT));
            }
            contents.ignores_case = earlier.contents.ignores_case;
            let finished =
                earlier.contents.streams.iter().filter(|stream| earlier.open_complete_stream(stream).is_ok());
            contents.streams.extend(finished.cloned());
        }
        contents.streams.sort_unstable();
        contents.streams.dedup();
        json::write(&root, CONTENTS_FILE, &contents)?;
        Ok(Self { root, contents })
    }

    /// Opens the export that `root`, a directory that is not empty, must contain to be extended.
    fn open_earlier(root: &Folder, directory: &Path) -> Result<Self> {
        if root.read(CONTENTS_FILE)?.is_none() {
            let cause = format!("'{}' has other files than an export", directory.display());
            return Err(unusable(cause, NEW_DIRECTORY_HINT));
        }
        Self::open(directory)
    }

    /// Opens an existing export. Refuses one whose format is newer than [`VERSION`].
    pub(crate) fn open(directory: &Path) -> Result<Self> {
        let file = directory.join(CONTENTS_FILE);
        let root = Folder::open(directory).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory => no_export(&file),
            _ => ArchiveError::reading(directory)(error),
        })?;
        let found: Value = json::read(&root, CONTENTS_FILE)?.ok_or_else(|| no_export(&file))?;
        let version = found.get("format").and_then(Value::as_u64).unwrap_or(format::FIRST);
        format::check(version, VERSION)
            .map_err(|newer| unusable(format!("'{}' {newer}", file.display()), format::UPGRADE_HINT))?;
        let contents: Contents = serde_json::from_value(found).map_err(|error| ArchiveError::damaged(&file, error))?;
        // Stream names become part of request subjects, so they must be validated.
        if let Some(position) = contents.streams.iter().position(|name| !is_valid_name(name)) {
            return Err(ArchiveError::damaged(&file, format!("its stream number {} has no valid name", position + 1)));
        }
        Ok(Self { root, contents })
    }

    /// Returns true if this export has the defect that [`NAMELESS_BUCKET`] describes.
    pub(crate) fn has_nameless_bucket(&self) -> bool {
        self.contents.format == format::FIRST && self.contents.streams.iter().any(|name| name == NAMELESS_BUCKET)
    }

    pub(crate) const fn names(&self) -> Names {
        Names { ignores_case: self.contents.ignores_case }
    }

    /// Returns the files of a stream, and creates their directory.
    pub(crate) fn make_files(&self, stream: &str) -> Result<Files> {
        let (kind, name) = Kind::of(stream);
        Ok(self.files_in(self.root.make_folder(kind.folder())?, name))
    }

    /// Returns the files and the description of a stream whose export is complete.
    pub(crate) fn open_complete_stream(&self, stream: &str) -> Result<(Files, Description)> {
        let is_nameless = stream == NAMELESS_BUCKET && self.has_nameless_bucket();
        let (kind, name) = if is_nameless { (Kind::Keys, "") } else { Kind::of(stream) };
        let files = self.files_in(self.root.folder(kind.folder())?.ok_or_else(|| incomplete(stream))?, name);
        let description =
            files.description()?.filter(|description| description.count.is_some()).ok_or_else(|| incomplete(stream))?;
        if description.config.get("name").and_then(Value::as_str) != Some(stream) {
            return Err(ArchiveError::damaged(&files.path(".json"), "it has another stream"));
        }
        Ok((files, description))
    }

    fn files_in(&self, folder: Folder, name: &str) -> Files {
        Files { folder, stem: self.names().file_name(name), names: self.names() }
    }
}

impl List {
    const fn suffix(self) -> &'static str {
        match self {
            Self::Messages => ".jsonl",
            Self::Unfinished => ".open.jsonl",
        }
    }
}

impl Files {
    /// Returns the names of the two files that the import of a key-value bucket requires.
    pub(crate) fn main_names(names: Names, bucket: &str) -> [String; 2] {
        [".json", List::Messages.suffix()].map(|suffix| names.file_name(bucket) + suffix)
    }

    /// Reads the stream's description. Returns `None` if the file is missing.
    pub(crate) fn description(&self) -> Result<Option<Description>> {
        let Some(description) = json::read::<Description>(&self.folder, &self.name(".json"))? else { return Ok(None) };
        // An import clones these values several times, so their size is limited.
        let consumer_values = description
            .consumers
            .iter()
            .flat_map(|consumer| consumer.place.iter().map(|place| &place.position).chain([&consumer.config]));
        if consumer_values.chain([&description.config, &description.state]).any(is_too_large) {
            let flaw = format!("it has settings of more than {EXPORT_CONFIG_BYTES_MAX} bytes");
            return Err(ArchiveError::damaged(&self.path(".json"), flaw));
        }
        Ok(Some(description))
    }

    pub(crate) fn write_description(&self, description: &Description) -> Result<()> {
        json::write(&self.folder, &self.name(".json"), description)
    }

    pub(crate) fn read(&self, list: List) -> Result<OpenFile> {
        self.folder.read(&self.name(list.suffix()))?.ok_or_else(|| missing(&self.path(list.suffix())))
    }

    pub(crate) fn append(&self, list: List) -> Result<OpenFile> {
        self.folder.append(&self.name(list.suffix()))
    }

    pub(crate) fn remove(&self, list: List) -> Result<()> {
        self.folder.remove(&self.name(list.suffix()))
    }

    /// Returns `None` if the directory is missing. Archivers and git drop an empty one.
    pub(crate) fn values(&self) -> Result<Option<Values>> {
        Ok(self.folder.folder(&self.stem)?.map(|folder| Values { folder, names: self.names }))
    }

    pub(crate) fn make_values(&self) -> Result<Values> {
        Ok(Values { folder: self.folder.make_folder(&self.stem)?, names: self.names })
    }

    /// Returns `None` if the directory is missing.
    pub(crate) fn metadata(&self) -> Result<Option<MetadataDirectory>> {
        Ok(self
            .folder
            .folder(&self.name(".facts"))?
            .map(|folder| MetadataDirectory(Values { folder, names: self.names })))
    }

    pub(crate) fn make_metadata(&self) -> Result<MetadataDirectory> {
        Ok(MetadataDirectory(Values { folder: self.folder.make_folder(&self.name(".facts"))?, names: self.names }))
    }

    /// Returns the path of a file with this suffix, for errors.
    pub(crate) fn path(&self, suffix: &str) -> PathBuf {
        self.folder.path_of(&self.name(suffix))
    }

    fn name(&self, suffix: &str) -> String {
        format!("{}{suffix}", self.stem)
    }
}

impl Values {
    pub(crate) fn read(&self, name: &str) -> Result<OpenFile> {
        let name = self.names.file_name(name);
        self.folder.read(&name)?.ok_or_else(|| missing(&self.folder.path_of(&name)))
    }

    /// Creates a file that is durable only after [`Self::sync`].
    pub(crate) fn create(&self, name: &str) -> Result<OpenFile> {
        self.folder.create(&self.names.file_name(name))
    }

    pub(crate) fn sync(&self) -> Result<()> {
        self.folder.sync_files()
    }

    /// Creates a temporary file, which [`Self::finish`] renames.
    pub(crate) fn draft(&self, name: &str) -> Result<OpenFile> {
        self.folder.draft(&self.names.file_name(name))
    }

    pub(crate) fn finish(&self, draft: &OpenFile, name: &str) -> Result<()> {
        self.folder.finish(draft, &self.names.file_name(name))
    }

    pub(crate) fn remove(&self, name: &str) -> Result<()> {
        self.folder.remove(&self.names.file_name(name))
    }
}

impl MetadataDirectory {
    pub(crate) fn of(&self, name: &str) -> Result<Option<ObjectMetadata>> {
        json::read(&self.0.folder, &(self.0.names.file_name(name) + ".json"))
    }

    pub(crate) fn write(&self, metadata: &ObjectMetadata) -> Result<()> {
        json::write(&self.0.folder, &(self.0.names.file_name(&metadata.name) + ".json"), metadata)
    }

    /// Returns the metadata of all objects, in arbitrary order.
    pub(crate) fn all(&self) -> Result<impl Iterator<Item = Result<ObjectMetadata>> + '_> {
        Ok(self.0.folder.names()?.map(move |file_name| self.read_file(&file_name?)))
    }

    fn read_file(&self, file_name: &str) -> Result<ObjectMetadata> {
        let folder = &self.0.folder;
        json::read(folder, file_name)?.ok_or_else(|| missing(&folder.path_of(file_name)))
    }
}

fn is_too_large(value: &Value) -> bool {
    value.to_string().len() > EXPORT_CONFIG_BYTES_MAX
}

fn no_export(contents_file: &Path) -> ArchiveError {
    let hint = "name the directory that 'glocal export' has written; an operator's export needs 'glocal stream import'";
    unusable(format!("'{}' does not exist", contents_file.display()), hint)
}

fn incomplete(stream: &str) -> ArchiveError {
    let hint = "nothing was changed; run 'glocal export' again, or choose others with --stream and --bucket";
    unusable(format!("the export of {stream} is not complete"), hint)
}

const fn unusable(cause: String, hint: &'static str) -> ArchiveError {
    ArchiveError::Directory { cause, hint }
}

pub(crate) fn missing(path: &Path) -> ArchiveError {
    ArchiveError::damaged(path, "it is missing")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the error of an export to a directory with one file. Checks that the file is unchanged.
    fn refusal(file_name: &str, text: &str) -> ArchiveError {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(file_name);
        std::fs::write(&file, text).unwrap();
        let error = Layout::begin(directory.path(), "acme".to_owned(), Vec::new()).err().unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), text);
        error
    }

    #[test]
    fn a_refused_directory_is_reported_with_the_true_cause() {
        let foreign = refusal("notes.txt", "text");
        assert!(foreign.to_string().ends_with("has other files than an export"), "{foreign}");

        let newer = refusal(CONTENTS_FILE, &format!(r#"{{"format":{}}}"#, VERSION + 1));
        assert!(matches!(newer, ArchiveError::Directory { hint: format::UPGRADE_HINT, .. }), "{newer}");

        let damaged = refusal(CONTENTS_FILE, "{");
        assert!(matches!(damaged, ArchiveError::Damaged { .. }), "{damaged}");
    }
}
