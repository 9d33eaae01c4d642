//! Asks on a terminal before a deletion.

use super::home::Home;
use crate::shared::terminal::input::{agrees, is_interactive};

/// Asks on a terminal before `object` is deleted in the store of the command.
pub(crate) fn confirm(home: &Home, object: &str, is_confirmed: bool) -> anyhow::Result<()> {
    confirm_named(home, &home.placed(object), is_confirmed)
}

/// Works as [`confirm`] for an object whose text names its store. A deletion through a mirror takes effect at the
/// origin.
pub(crate) fn confirm_named(home: &Home, object: &str, is_confirmed: bool) -> anyhow::Result<()> {
    if is_confirmed || !is_interactive() {
        return Ok(());
    }
    let question = format!("Delete {object} in tenant {}?", home.client.whoami().tenant.escape_debug());
    anyhow::ensure!(agrees(&question)?, "nothing was deleted");
    Ok(())
}
