//! Commands for the user's shell.

pub(crate) mod completions;
