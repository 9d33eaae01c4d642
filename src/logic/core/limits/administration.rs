//! Limits on the requests with which a tenant's administrators change its access rules: their size, their rate, and the
//! number of administrators. The *re-signer* is the broker that signs these changes into the fabric's rules, the
//! *bundle*.

/// Maximum number of administrators of one tenant: people or applications that an operator has named.
pub const ADMINISTRATORS_MAX: usize = 64;
/// Largest encoded part of a section that administrators may change, in bytes: a thousand rules. The parts of thousands
/// of tenants fit into one bundle file. The operator's revocations do not count. This is also the largest response to
/// an administrator.
pub const TENANT_PART_BYTES_MAX: usize = 64 * 1024;
/// Largest request of an administrator, in bytes: the part and a chain of certificates.
pub const TENANT_REQUEST_BYTES_MAX: usize = 2 * TENANT_PART_BYTES_MAX;
/// Largest difference between the time of a request and the re-signer's clock, in seconds. A relay cannot withhold a
/// request for longer.
pub const TENANT_REQUEST_SECONDS_MAX: i64 = 300;
/// Pause of the re-signer after each request of a tenant, in milliseconds: the check of a signature takes much less.
pub const TENANT_REQUEST_PAUSE_MS: u64 = 100;
/// Maximum number of new revocations that a refused change may have without counting against the tenant's rate. The
/// limit exists because the controller looks up each name on disk.
pub const TENANT_FREE_REVOCATIONS_MAX: usize = 100;
/// Minimum interval between two bundles with changes of tenants, in milliseconds. Changes that arrive meanwhile share
/// the next bundle.
pub const TENANT_CHANGES_MS_MIN: u64 = 2_000;
/// Distance between the versions that an operator signs. The versions between them are for the re-signer, which renews
/// a bundle at most twice a day. A power of ten keeps both counts readable.
pub const BUNDLE_VERSION_STEP: u64 = 1_000_000;
