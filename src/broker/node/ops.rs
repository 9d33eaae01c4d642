//! Interfaces for operators: the local Unix socket, metrics, health checks, the dashboard, logs, and notifications for
//! systemd.

pub mod admin;
pub mod backup;
pub(crate) mod http;
pub(crate) mod inquiry;
pub(crate) mod metrics;
pub(crate) mod outlook;
mod page;
pub mod problems;
mod reports;
pub mod service;
pub mod telemetry;
pub mod waiting;
