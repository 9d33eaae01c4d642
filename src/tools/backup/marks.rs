//! The small files in `state_dir` with which one backup tells the broker and the next backup about itself.

use std::path::Path;

use glocal_files::SECRET;
use glocal_protocol::last_backup::LAST_BACKUP_FILE;

use crate::as_owner;
use crate::host::Host;
use crate::list::List;

/// File with the [`List::order`] of the last backup.
pub(crate) const LAST_ORDER: &str = "last-backup-order";
/// File with the id of a backup that has gone into a pipe. Nobody knows yet whether all of it has arrived.
const UNCONFIRMED: &str = "last-backup-unconfirmed";

/// Returns the [`List::order`] of the broker's last backup.
pub(crate) fn last_order(state: &Path) -> Option<i64> {
    read(state, LAST_ORDER)?.parse().ok()
}

pub(crate) fn note_order(state: &Path, list: &List, host: &dyn Host) {
    write(state, LAST_ORDER, &list.order.unwrap_or(list.created).to_string(), host);
}

/// Tells the broker of a backup that is known to be whole.
pub(crate) fn note_whole(state: &Path, list: &List, host: &dyn Host) {
    write(state, LAST_BACKUP_FILE, &list.created.to_string(), host);
}

pub(crate) fn note_unconfirmed(state: &Path, list: &List, host: &dyn Host) {
    write(state, UNCONFIRMED, list.id(), host);
}

/// Lets a backup count that was read back whole, if it is the last one that this broker has written into a pipe.
pub fn confirm(state: &Path, list: &List, host: &dyn Host) {
    let is_last = || last_order(state) == list.order;
    if list.is_whole() && read(state, UNCONFIRMED).as_deref() == Some(list.id()) && is_last() {
        note_whole(state, list, host);
    }
}

fn read(state: &Path, name: &str) -> Option<String> {
    let text = as_owner(state, || Ok(std::fs::read_to_string(state.join(name))?)).ok()?;
    Some(text.trim().to_owned())
}

/// A failure does not spoil the backup.
fn write(state: &Path, name: &str, line: &str, host: &dyn Host) {
    let file = state.join(name);
    if let Err(error) = as_owner(state, || Ok(glocal_files::replace(&file, format!("{line}\n").as_bytes(), SECRET)?)) {
        host.warn(&format!("the broker will not know of this backup: {}: {error}", file.display()));
    }
}
