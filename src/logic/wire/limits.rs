//! Limits that several modules of this crate share, each with its unit and its reason. Limits that several crates share
//! are in [`glocal_core::limits`].

use glocal_core::limits::{CERTIFICATE_BYTES_MAX, HEAD_BYTES_MAX, LABEL_BYTES_MAX};

/// Maximum length of the arguments in one line of the NATS protocol, in bytes: the default of NATS servers. Together
/// with the largest payload, it bounds the read buffer of a session.
pub const NATS_CONTROL_LINE_BYTES_MAX: usize = 4 * 1024;
/// Maximum length of a node id as text, `<region>/<agent>`, in bytes. A sender's text has the same limit.
pub const NODE_ID_BYTES_MAX: usize = 2 * LABEL_BYTES_MAX + 1;
/// Largest section of a tenant, in bytes: a full list of revocations and rules.
pub const SECTION_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Largest head or section that one bridge receives, in bytes: a head with its certificate, and 1 KiB for its signature
/// and the framing.
pub const BUNDLE_TRANSFER_BYTES_MAX: usize = HEAD_BYTES_MAX + CERTIFICATE_BYTES_MAX + 1024;
