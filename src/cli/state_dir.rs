//! The default directory of this machine's broker.

use std::path::PathBuf;

pub(crate) use glocal_node::os::proxies::SERVICE_DIRECTORY;
use rustix::process::geteuid;

/// Returns the directory of the broker if no flag names one.
pub(crate) fn default_directory() -> Option<PathBuf> {
    let var = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    var("GLOCAL_DIR")
        .or_else(|| geteuid().is_root().then(|| SERVICE_DIRECTORY.into()))
        .or_else(|| Some(var("XDG_DATA_HOME")?.join("glocal")))
        .or_else(|| Some(var("HOME")?.join(".local/share/glocal")))
}
