//! Limits of *sites* (a tenant's further stream stores, each on one broker), and of the mirrors and sources that copy
//! streams between stores.

/// Maximum number of sites of a tenant. A source for all sites keeps a position for each.
pub const SITES_MAX: usize = 256;
/// Maximum number of streams in the header `Glocal-Path`. It bounds the header, and ends any loop.
pub const COPY_PATH_MAX: usize = 8;
/// Largest window of a copy whose batches queue on their path, in bytes: four times what a link of 100 Mbit/s and 40 ms
/// holds. Stores also limit the MQTT queues between them by it, so it is a part of their protocol.
pub const COPY_WINDOW_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Time after its last request at which an origin stops sending to a copy, in milliseconds.
pub const COPY_RUN_MS: u64 = 60_000;
