//! Limits that several modules of this crate share, each with its unit and its reason. Those of several crates are in
//! [`glocal_core::limits`].

/// Time after its expiry in which a certificate can still be renewed, in seconds. Devices are switched off for months.
pub const RENEWAL_GRACE_SECONDS: i64 = 90 * 86_400;
/// Maximum number of connections on `enroll_port` whose peers are not known yet.
pub const ENROLL_CONNECTIONS_MAX: usize = 512;
/// Largest body of a request on `enroll_port`, in bytes. A certificate request with an RSA key of 8192 bits takes 3
/// KiB.
pub const ENROLL_REQUEST_BYTES_MAX: usize = 16 * 1024;
/// Time before the end of a region CA or a bundle key from which the controller warns, in seconds. Every certificate
/// can then be renewed in its own time.
pub const AUTHORITY_WARNING_SECONDS: i64 = 365 * 86_400;
/// Longest pause of a broker after a failed call to its controller, in seconds. Commands wait ten seconds for brokers.
pub const FETCH_PAUSE_SECONDS_MAX: u64 = 8;

/// Longest time between two looks, also after a failed report, in milliseconds.
pub const HEALTH_CHECK_MS_MAX: u64 = 60_000;

/// Largest record, and largest upload, in bytes: 100,000 tenants with several edges each.
pub const USAGE_RECORD_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum number of records in one upload. Each costs the controller a sync.
pub const USAGE_UPLOAD_RECORDS_MAX: usize = 64;
/// Longest pause between two uploads after failures, in seconds. A controller of 0.7.0 refuses each.
pub const USAGE_RETRY_SECONDS_MAX: u64 = 12 * 3_600;
