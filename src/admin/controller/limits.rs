//! Limits that several modules of this crate share, each with its unit and its reason. Limits that several crates share
//! are in [`glocal_core::limits`].

/// Time after its expiry in which a certificate can still be renewed, in seconds. Devices are switched off for months.
pub const RENEWAL_GRACE_SECONDS: i64 = 90 * 86_400;
/// Maximum number of connections on `enroll_port` whose peers are not authenticated yet.
pub const ENROLL_CONNECTIONS_MAX: usize = 512;
/// Largest body of a request on `enroll_port`, in bytes. A certificate request with an RSA key of 8192 bits takes 3
/// KiB.
pub const ENROLL_REQUEST_BYTES_MAX: usize = 16 * 1024;
/// Time before the expiry of a region CA or a bundle key at which the controller starts to warn, in seconds. This
/// leaves time for every certificate to be renewed on its normal schedule.
pub const AUTHORITY_WARNING_SECONDS: i64 = 365 * 86_400;
/// Maximum backoff after a broker's failed call to its controller, in seconds. It is below the ten seconds for which
/// commands wait for brokers.
pub const FETCH_PAUSE_SECONDS_MAX: u64 = 8;

/// Maximum interval between two health checks, also after a failed report, in milliseconds.
pub const HEALTH_CHECK_MS_MAX: u64 = 60_000;

/// Maximum size of a usage record and of an upload, in bytes. It fits 100,000 tenants with several edges each.
pub const USAGE_RECORD_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum number of records in one upload. Each costs the controller a sync.
pub const USAGE_UPLOAD_RECORDS_MAX: usize = 64;
/// Maximum backoff between two failed uploads, in seconds. It is long, because a controller that has refused an
/// upload would refuse it again.
pub const USAGE_RETRY_SECONDS_MAX: u64 = 12 * 3_600;
