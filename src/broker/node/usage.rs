//! Keeps the [records of usage](glocal_core::usage) in `state_dir/usage`, and reports from them.
//!
//! - `shelf` has the files of one broker.
//! - `meter` moves the counts of a running broker into its record.
//! - `report` adds the records of this broker, and at a controller those of all.

mod meter;
mod report;
mod shelf;

pub(crate) use meter::Meter;
pub use report::{Question, Report, ReportGap, ReportRow, report};
pub use shelf::{DIRECTORY, RecordDirectory};
