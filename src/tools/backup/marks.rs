//! Marker files in `state_dir`, which record the last backup for the broker and for the next backup.

use std::path::Path;

use glocal_files::SECRET;
use glocal_protocol::last_backup::LAST_BACKUP_FILE;

use crate::as_owner;
use crate::host::Host;
use crate::list::List;

/// File with the [`List::order`] of the last backup.
pub(crate) const LAST_ORDER: &str = "last-backup-order";
/// File with the id of a backup that was written to a pipe, and is not yet known to have arrived completely.
const UNCONFIRMED: &str = "last-backup-unconfirmed";

/// Returns the [`List::order`] of the broker's last backup.
pub(crate) fn last_order(state: &Path) -> Option<i64> {
    read(state, LAST_ORDER)?.parse().ok()
}

/// Records the [`List::order`] of a backup, so that the next backup gets a higher one.
pub(crate) fn record_order(state: &Path, list: &List, host: &dyn Host) {
    write(state, LAST_ORDER, &list.order.unwrap_or(list.created).to_string(), host);
}

/// Records the time of a complete backup for the broker.
pub(crate) fn record_complete(state: &Path, list: &List, host: &dyn Host) {
    write(state, LAST_BACKUP_FILE, &list.created.to_string(), host);
}

/// Records the id of a backup that was written to a pipe, for [`confirm`].
pub(crate) fn record_unconfirmed(state: &Path, list: &List, host: &dyn Host) {
    write(state, UNCONFIRMED, list.id(), host);
}

/// Records a verified backup as complete, if it is the last backup that this broker wrote to a pipe.
pub fn confirm(state: &Path, list: &List, host: &dyn Host) {
    if list.is_complete() && read(state, UNCONFIRMED).as_deref() == Some(list.id()) && last_order(state) == list.order {
        record_complete(state, list, host);
    }
}

fn read(state: &Path, name: &str) -> Option<String> {
    let text = as_owner(state, || Ok(std::fs::read_to_string(state.join(name))?)).ok()?;
    Some(text.trim().to_owned())
}

/// Writes a marker file. A failure causes only a warning, because the backup itself is valid.
fn write(state: &Path, name: &str, line: &str, host: &dyn Host) {
    let file = state.join(name);
    if let Err(error) = as_owner(state, || Ok(glocal_files::replace(&file, format!("{line}\n").as_bytes(), SECRET)?)) {
        host.warn(&format!("the broker will not know of this backup: {}: {error}", file.display()));
    }
}
