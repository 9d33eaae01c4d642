//! Limits that several modules of this crate share, each with its unit and its reason. Those of several crates are in
//! [`glocal_core::limits`].

/// Largest other file of JSON in a readable export, in bytes: a stream with 20,000 consumers.
pub const EXPORT_JSON_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Maximum estimated memory of such a file after parsing, in bytes.
pub const EXPORT_JSON_MEMORY_BYTES_MAX: usize = 96 * 1024 * 1024;
/// Largest settings of one stream or consumer in such a file, in bytes. No store takes larger ones.
pub const EXPORT_CONFIG_BYTES_MAX: usize = 256 * 1024;
