//! Limits that several modules of this crate share, each with its unit and its reason. Those of several crates are in
//! [`glocal_core::limits`].

use glocal_core::limits::BUNDLE_BYTES_MAX;

/// Largest answer of a controller, in bytes: a bundle in base64, with its addresses.
pub const ENROLL_ANSWER_BYTES_MAX: usize = 2 * BUNDLE_BYTES_MAX;
