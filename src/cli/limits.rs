//! Limits that several modules of this crate share, each with its unit and its reason. Limits that several crates share
//! are in [`glocal_core::limits`].

/// Largest input of `glocal seal`, in bytes. The command holds three copies in memory.
pub const SEALED_PAYLOAD_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Largest input of `glocal open`, in bytes. The extra MiB holds all recipients and the longest certificate chain.
pub const SEALED_FILE_BYTES_MAX: usize = SEALED_PAYLOAD_BYTES_MAX + 1024 * 1024;
