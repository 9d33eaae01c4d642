//! Exports a tenant's streams and buckets to files that other programs can read, and imports such files into a tenant.
//! `docs/operate/export.md` describes the layout.
//!
//! The export and the import are ordinary clients. Neither keeps more than one batch of messages in memory. Both can
//! resume after an interruption: an export finds its position in its files, and an import finds its position in the
//! store. An export followed by an import preserves everything that a client can observe, or reports the difference.
//!
//! | file | job |
//! | --- | --- |
//! | `store` | requests to the store, and the services that the calling program provides |
//! | `folder` | a directory from which no file name or symbolic link can escape |
//! | `names` | the names of files |
//! | `layout` | all files of an export; no other module opens them |
//! | `json`, `line` | the contents of these files, with size limits |
//! | `export`, `import` | the export and the import, one stream at a time |
//!
//! The crate is internal to Glocal, and its API may change in any release.

mod error;
mod export;
mod folder;
mod import;
mod json;
mod layout;
pub mod limits;
mod line;
mod names;
mod records;
mod store;

pub use error::ArchiveError;
pub use export::{Exported, Exporter};
pub use import::Importer;
pub use names::Kind;
pub use store::{Host, Store};
