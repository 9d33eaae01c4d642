//! Generates random passwords for devices.

use crate::error::{DeviceError, Result};

/// Alphabet of passwords. It omits characters that look alike, and each character carries 5 bits.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";

/// Generates a password with 100 bits of entropy. The password begins with a letter, so that a spreadsheet keeps it as
/// text.
///
/// # Errors
/// [`DeviceError::NoRandomBytes`].
pub fn new_password() -> Result<String> {
    const RANDOM_CHARACTERS: usize = 20;
    let mut random = [0; RANDOM_CHARACTERS];
    aws_lc_rs::rand::fill(&mut random).map_err(|_| DeviceError::NoRandomBytes)?;
    let characters = random.iter().filter_map(|byte| ALPHABET.get(usize::from(*byte) % ALPHABET.len()));
    Ok(b"g".iter().chain(characters).copied().map(char::from).collect())
}
