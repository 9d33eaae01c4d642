//! The command's process: its input, its output, its errors and its signals.

pub(crate) mod failure;
pub(crate) mod fields;
pub(crate) mod first_process;
pub(crate) mod input;
pub(crate) mod lines;
pub(crate) mod output;
pub(crate) mod progress;
pub(crate) mod runtime;
pub(crate) mod secret_arguments;
pub(crate) mod spreadsheet;
pub(crate) mod units;
