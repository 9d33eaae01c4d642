//! Random passwords for devices.

use crate::error::{DeviceError, Result};

const SIGNS: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";

/// Makes a password of 100 bits. It has no letters that look alike, and begins with one, so that a spreadsheet keeps it
/// as text.
///
/// # Errors
/// [`DeviceError::NoRandomBytes`].
pub fn new_password() -> Result<String> {
    let mut random = [0; 20];
    aws_lc_rs::rand::fill(&mut random).map_err(|_| DeviceError::NoRandomBytes)?;
    let signs = random.iter().filter_map(|byte| SIGNS.get(usize::from(*byte) % SIGNS.len()));
    Ok(b"g".iter().chain(signs).copied().map(char::from).collect())
}
