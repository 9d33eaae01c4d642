//! Writes a tenant's streams and buckets as files that other programs can read, and reads them into a tenant again. `docs/operate/export.md` has
//! the layout.
//!
//! Both are ordinary clients. Neither keeps more than a batch of messages in memory, and each can be repeated after an interruption: an
//! export finds its place in its files, and an import in the store. Together they change nothing that a client can observe, or say so.
//!
//! | file | job |
//! | --- | --- |
//! | `store` | requests to the store, and the caller's part in them |
//! | `folder` | a directory that no name and no link leads out of |
//! | `names` | the names of files |
//! | `layout` | all files of an export; nothing else opens one |
//! | `json`, `line` | their contents, within limits |
//! | `export`, `import` | one stream at a time |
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
