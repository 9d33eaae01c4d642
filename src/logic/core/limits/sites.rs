//! Limits of *sites* (a tenant's additional stream stores, each on one broker), and of the mirrors and sources that
//! replicate streams between stores.

/// Maximum number of sites of a tenant. A source for all sites keeps a position for each.
pub const SITES_MAX: usize = 256;
/// Maximum number of streams in the header `Glocal-Path`. It limits the header's size, and breaks any replication loop.
pub const COPY_PATH_MAX: usize = 8;
/// Largest window of a replication whose batches queue on their path, in bytes: four times the bandwidth-delay product
/// of a link of 100 Mbit/s and 40 ms. Stores also use it to limit the MQTT queues between them, so it is part of their
/// protocol.
pub const REPLICATION_WINDOW_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Time after a replica's last request at which the origin stops sending to it, in milliseconds.
pub const REPLICATION_LEASE_MS: u64 = 60_000;
