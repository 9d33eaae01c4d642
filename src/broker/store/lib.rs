//! Databases for durable streams, and the encryption layer above them.
//!
//! | module | purpose |
//! | --- | --- |
//! | `local` | threads: [`Local`] is the store that a broker uses |
//! | `encrypted` | tenants: terms, generations, encryption of each value, and the operator's commands |
//! | `keys`, `master` | the cipher, and the file with the master key |
//! | `archive` | format of exports |
//! | `backend`, `role` | the choice between the two databases below, and the role of a broker for its store |
//! | `postgres` | the database of a cell: lease, takeover, commits and reads |
//! | `embedded` | commits, checkpoints in redb, compaction, and reads, which see only encrypted values |
//! | `edit`, `memtable`, `memtables`, `log`, `lag` | changes since the last checkpoint, in memory and on disk, and the signal that checkpoints fall behind |
//! | `courtesy` | pauses in a checkpoint, which yield the CPU to small tenants |
//! | `segment`, `ledger` | files with large values, and the count of their live bytes |
//! | `address`, `page`, `tree` | keys and pages of redb's file, and walks through them |
//! | `verified`, `page_copies`, `quarantine`, `bookkeeping` | corruption in redb: checksums, copies of shared pages, changes that a damaged page cannot accept, and redb's own tables |
//! | `heads`, `recent_heads`, `version`, `stamp` | each tenant's metadata record, the file's format version, and the proof that the files belong together |
//! | `disk`, `ordered` | files, free space, the reserve, and the order of writes |

#[cfg(test)]
#[macro_use]
#[path = "../../../tests/it/support/prerequisites.rs"]
mod prerequisites;

mod address;
mod archive;
mod backend;
mod bookkeeping;
mod courtesy;
mod disk;
mod edit;
mod embedded;
mod encrypted;
mod error;
#[cfg(any(test, feature = "fuzz"))]
#[path = "../../../tests/fuzz/checks/store.rs"]
#[allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "these checks are tests")]
pub mod fuzz;
mod heads;
mod keys;
mod lag;
mod ledger;
mod limits;
mod local;
mod log;
mod master;
mod memtable;
mod memtables;
mod ordered;
mod page;
mod page_copies;
mod postgres;
mod quarantine;
mod recent_heads;
mod segment;
mod stamp;
#[cfg(test)]
mod tests;
mod tree;
mod verified;
mod version;

pub use archive::ImportTarget;
pub use disk::{is_no_space, with_reserve};
pub use embedded::NO_STORE_FILE;
pub use encrypted::{EncryptedStore, Import, Inspection, TenantState, verify_export};
pub use error::StoreError;
pub use glocal_stream::store::DiskUse;
pub use keys::Keys;
pub use local::Local;
pub use postgres::{
    CellStatus, Database, DatabaseUrl, GuestUrl, Session, SessionError, SettingNames, Setup, TlsSource, UrlError,
};
