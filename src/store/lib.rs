//! Database for durable streams, and the encryption in front of it.
//!
//! | module | purpose |
//! | --- | --- |
//! | `local` | threads: [`Local`] is the store that a broker uses |
//! | `encrypted` | tenants: terms, generations, encryption of each value, and the operator's commands |
//! | `keys`, `master` | the cipher, and the file with the master key |
//! | `archive` | format of exports |
//! | `embedded`, `snapshot` | commits and reads in redb, which see only encrypted values |
//! | `heads`, `version` | the owners of rows, and the version of the file |
//! | `disk`, `ordered` | files, free space, the reserve, and the order of writes |

mod archive;
mod bookkeeping;
mod disk;
mod embedded;
mod encrypted;
mod error;
mod heads;
mod keys;
mod local;
mod master;
mod ordered;
mod snapshot;
#[cfg(test)]
mod tests;
mod version;

pub use encrypted::{EncryptedStore, Import, Inspection};
pub use error::StoreError;
pub use keys::Keys;
pub use local::Local;
