//! Asks the user for confirmation before a deletion in a store.

use super::home::Home;
use crate::shared::terminal::input::{is_interactive, require_consent};

/// Fails unless the user consents to the deletion of `object` in the command's store.
pub(crate) fn confirm(home: &Home, object: &str, is_confirmed: bool) -> anyhow::Result<()> {
    require_consent(&[deletion(home, &home.with_site_name(object))], is_confirmed)
}

/// Asks before the deletion of one key, object or message, but only at a terminal: a script that names it means it.
/// `item` includes the name of its store, because a deletion through a mirror takes effect at the origin.
pub(crate) fn confirm_single(home: &Home, item: &str, is_confirmed: bool) -> anyhow::Result<()> {
    require_consent(&[deletion(home, item)], is_confirmed || !is_interactive())
}

fn deletion(home: &Home, object: &str) -> String {
    format!("this deletes {object} in tenant {}", home.client.whoami().tenant)
}
