//! Names the context of a command that has failed. Each `glocal join` changes the current context, so a refusal often
//! only means that the command ran as another client than the user expected.

use std::sync::OnceLock;

use glocal_devices::agent_name;
use glocal_enroll::Chain;

use super::context_store::{Store, saved_options};
use super::keys::Keys;
use super::spare;
use crate::shared::terminal::failure::is_usage;
use crate::shared::terminal::output::{PipeClosed, complain};

/// The first context from which this process has taken its identity.
static USED: OnceLock<Used> = OnceLock::new();

struct Used {
    name: String,
    /// True if the user has typed the name as `--context`.
    is_typed: bool,
}

/// Records the context of this command.
pub(super) fn record(name: &str, is_typed: bool) {
    USED.get_or_init(|| Used { name: name.to_owned(), is_typed });
}

/// Prints a note after an error, if the context is stale, or if it was chosen by default among several.
pub(crate) fn explain(error: &anyhow::Error) {
    if is_usage(error) || error.chain().any(<dyn std::error::Error>::is::<PipeClosed>) {
        return;
    }
    if let Some(text) = USED.get().and_then(describe) {
        complain("note", &text);
    }
}

fn describe(Used { name, is_typed }: &Used) -> Option<String> {
    if let Some(dir) = Keys::open().ok()?.lost_fabric(name) {
        return Some(format!(
            "the context '{name}' is stale: its fabric is no longer in '{}'; 'glocal context list' shows the others",
            dir.display()
        ));
    }
    let store = Store::open().ok()?;
    if *is_typed || store.names().ok()?.len() < 2 {
        return None;
    }
    let client = client_of(&store, name).map(|client| format!(" ({client})")).unwrap_or_default();
    Some(format!("the command used the context '{name}'{client}; --context selects another of 'glocal context list'"))
}

fn client_of(store: &Store, name: &str) -> Option<String> {
    let options = saved_options(name, store.load(name).ok()?).ok()?;
    // Skip anything but a regular file, because a pipe can be read only once.
    spare::file_of(&options).filter(|path| path.is_file())?;
    Some(agent_name(&Chain::of(&options).ok()?))
}
