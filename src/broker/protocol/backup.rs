//! Response to [`super::streams::Action::Inventory`]: everything that `glocal backup` must save.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Files and tenants of a running broker. All paths are absolute.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Inventory {
    /// Name of the broker.
    pub node: String,
    /// Name of the fabric.
    pub fabric: String,
    /// Path of the configuration file.
    pub config: PathBuf,
    /// Each path that the configuration names, with its setting. This includes defaults, `-D` and the environment.
    pub paths: Vec<(String, PathBuf)>,
    /// Other settings whose values come from `-D` or the environment.
    pub outside: Vec<String>,
    /// Contents of the bundle in force, in hexadecimal. On a full disk, the file in `state_dir` may be older.
    pub bundle: String,
    /// URL of the cell's database, which stores the streams. The URL contains no password.
    pub database: Option<String>,
    /// Tenants of the embedded store.
    pub tenants: Vec<StoredTenant>,
    /// A warning for each indication that stored messages are missing.
    pub warnings: Vec<String>,
}

/// Tenant of an embedded store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoredTenant {
    /// Tenant id.
    pub tenant: String,
    /// Generation of the store that has written the tenant's rows.
    pub generation: u32,
    /// True if the tenant was closed for a move.
    pub closed: bool,
    /// False if there is nothing to export.
    pub has_rows: bool,
}
