//! Limits that several modules of this crate share, each with its unit and its reason. Limits that several crates share
//! are in [`glocal_core::limits`].

/// Maximum size of a `.json` file in an export, in bytes. It is enough for a stream with 20,000 consumers.
pub const EXPORT_JSON_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Maximum estimated memory of a `.json` file after parsing, in bytes.
pub const EXPORT_JSON_MEMORY_BYTES_MAX: usize = 96 * 1024 * 1024;
/// Maximum size of the configuration of one stream or consumer, in bytes. No store accepts a larger one.
pub const EXPORT_CONFIG_BYTES_MAX: usize = 256 * 1024;
