//! The broker on this machine: its directory, its process and its operators' socket.

pub(crate) mod installation;
pub(crate) mod nearby;
pub(crate) mod owner;
pub(crate) mod report;
pub(crate) mod socket;
pub(crate) mod state_dir;
