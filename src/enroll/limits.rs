//! Limits that several modules of this crate share, each with its unit and its reason. Limits that several crates share
//! are in [`glocal_core::limits`].

use glocal_core::limits::BUNDLE_BYTES_MAX;

/// Maximum size of a controller's response, in bytes. The largest response is a bundle in base64, with its addresses.
pub const ENROLL_ANSWER_BYTES_MAX: usize = 2 * BUNDLE_BYTES_MAX;
