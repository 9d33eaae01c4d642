//! Finds the default directory of this machine's broker, and advises sudo if the user cannot read the service's
//! directory.

use std::io::ErrorKind;
use std::path::PathBuf;

pub(crate) use glocal_protocol::proxies::SERVICE_DIRECTORY;
use rustix::process::geteuid;

/// Returns the directory of the broker if no flag names one.
pub(crate) fn default_directory() -> Option<PathBuf> {
    path_in("GLOCAL_DIR").or_else(standard_directory)
}

/// Returns the directory of the broker if neither a flag nor `GLOCAL_DIR` names one.
pub(crate) fn standard_directory() -> Option<PathBuf> {
    if geteuid().is_root() {
        return Some(SERVICE_DIRECTORY.into());
    }
    if let Some(data_home) = path_in("XDG_DATA_HOME") {
        return Some(data_home.join("glocal"));
    }
    Some(path_in("HOME")?.join(".local/share/glocal"))
}

fn path_in(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Returns true if the service's directory exists, but this user may not read it. The command then cannot check whether
/// the service has a broker.
pub(crate) fn is_service_unreadable() -> bool {
    std::fs::read_dir(SERVICE_DIRECTORY).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}

/// Returns the hint for a missing broker or context. It first advises sudo if the user may have meant the service.
pub(crate) fn sudo_or(hint: &str) -> String {
    if is_service_unreadable() {
        format!("use sudo if this machine's broker is the service 'glocal'. Otherwise, {hint}")
    } else {
        hint.to_owned()
    }
}
