//! A broker on its host, and the commands of operators.

mod bad_input;
mod busy_poll;
mod cresco;
mod demo;
mod host;
mod input;
mod log;
mod long_paths;
mod service;
mod snapshot;
