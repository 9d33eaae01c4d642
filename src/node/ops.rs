//! The operator's view: the local socket, metrics, health routes, the web page, logs, and the service manager.

pub mod admin;
pub mod backup;
pub(crate) mod http;
pub(crate) mod inquiry;
pub(crate) mod metrics;
pub(crate) mod outlook;
mod page;
pub mod problems;
pub mod protocol;
mod reports;
pub mod service;
pub mod telemetry;
pub mod waiting;
