//! Asks the user for confirmation before a deletion, if the command runs on a terminal.

use super::home::Home;
use crate::shared::terminal::input::{agrees, is_interactive};

/// Asks for confirmation before `object` is deleted in the command's store. Fails if the user declines.
pub(crate) fn confirm(home: &Home, object: &str, is_confirmed: bool) -> anyhow::Result<()> {
    confirm_named(home, &home.with_site_name(object), is_confirmed)
}

/// Like [`confirm`], but `object` already names its store. This is needed for a deletion through a mirror, which takes
/// effect at the origin.
pub(crate) fn confirm_named(home: &Home, object: &str, is_confirmed: bool) -> anyhow::Result<()> {
    if is_confirmed || !is_interactive() {
        return Ok(());
    }
    let question = format!("Delete {object} in tenant {}?", home.client.whoami().tenant.escape_debug());
    anyhow::ensure!(agrees(&question)?, "nothing was deleted");
    Ok(())
}
