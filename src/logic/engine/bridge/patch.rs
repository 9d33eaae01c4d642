//! Compresses a new version of the signed rules against a version that the receiver holds, the *base*. Most of a bundle
//! stays the same in a change, so a revocation among a hundred sites then takes a few hundred bytes.
//!
//! A patch is one Zstandard frame with the base as its prefix. A patch is not authenticated: the receiver verifies the
//! restored bytes.

use zstd_safe::{CCtx, CParameter, DCtx};

/// Maximum size of a head, section or bundle file that is sent as a patch, in bytes. At this size, making a patch takes
/// a few milliseconds.
const BUNDLE_PATCHED_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Base-2 logarithm of Zstandard's window, which must hold a base and a new version of the largest size.
const WINDOW_LOG: u32 = (2 * BUNDLE_PATCHED_BYTES_MAX).ilog2();

/// Returns the patch from `base` to `new`. Returns `None` if one of them is too large.
#[must_use]
pub fn make(base: &[u8], new: &[u8]) -> Option<Vec<u8>> {
    if base.len().max(new.len()) > BUNDLE_PATCHED_BYTES_MAX {
        return None;
    }
    let mut context = CCtx::try_create()?;
    context.set_parameter(CParameter::WindowLog(WINDOW_LOG)).ok()?;
    // The default match finder indexes too few positions of a large base.
    context.set_parameter(CParameter::EnableLongDistanceMatching(true)).ok()?;
    context.ref_prefix(base).ok()?;
    let mut patch = Vec::with_capacity(zstd_safe::compress_bound(new.len()));
    context.compress2(&mut patch, new).ok()?;
    Some(patch)
}

/// Reverses [`make`]. Returns `None` for a malformed patch. With the wrong base, the result may be wrong instead.
#[must_use]
pub fn restore(base: &[u8], patch: &[u8]) -> Option<Vec<u8>> {
    let bytes = usize::try_from(zstd_safe::get_frame_content_size(patch).ok()??).ok()?;
    if bytes > BUNDLE_PATCHED_BYTES_MAX {
        return None;
    }
    let mut context = DCtx::try_create()?;
    context.ref_prefix(base).ok()?;
    let mut new = Vec::with_capacity(bytes);
    context.decompress(&mut new, patch).ok()?;
    Some(new)
}

#[cfg(test)]
mod tests {
    use glocal_core::hash::fnv1a;

    use super::*;

    fn noise(bytes: usize) -> Vec<u8> {
        let word = |number: usize| fnv1a(format!("{number} of {bytes}").bytes()).to_le_bytes();
        (0..bytes / 8).flat_map(word).collect()
    }

    #[test]
    fn a_small_change_makes_a_small_patch() {
        for bytes in [1_000, 70_000, BUNDLE_PATCHED_BYTES_MAX - 100] {
            let base = noise(bytes);
            let new = [&base[..bytes / 2], b"one more revocation", &base[bytes / 2..]].concat();
            let patch = make(&base, &new).unwrap();
            assert!(patch.len() < 300 + bytes / 500, "{} bytes for {bytes}", patch.len());
            assert_eq!(restore(&base, &patch), Some(new));
        }
    }

    #[test]
    fn nothing_above_the_limit_is_made_or_restored() {
        let large = vec![0; BUNDLE_PATCHED_BYTES_MAX + 1];
        assert_eq!(make(b"base", &large), None);
        let mut bomb = Vec::with_capacity(1_000);
        zstd_safe::compress(&mut bomb, &large, 1).unwrap();
        assert_eq!(restore(b"base", &bomb), None);
        assert_eq!(restore(b"base", b"no frame"), None);
    }
}
