//! Keeps the [usage records](glocal_core::usage) in `state_dir/usage`, and builds reports from them.
//!
//! - `shelf` reads and writes the record files of one broker.
//! - `meter` moves the counts of a running broker into its record.
//! - `report` adds up the records of this broker, or those of all brokers at a controller.

mod meter;
mod report;
mod shelf;

pub(crate) use meter::Meter;
pub use report::{Question, Report, ReportGap, ReportRow, report};
pub use shelf::{DIRECTORY, RecordDirectory};
