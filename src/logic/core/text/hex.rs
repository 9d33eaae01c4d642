//! Bytes as hexadecimal digits: two for each byte, the high one first.

use data_encoding::HEXLOWER_PERMISSIVE;

/// Returns the digits of bytes, in lower case.
pub fn hex(bytes: &[u8]) -> String {
    HEXLOWER_PERMISSIVE.encode(bytes)
}

/// Parses hexadecimal digits in upper or lower case. Returns `None` for an odd number of digits, or for any other
/// character.
///
/// The result is the only copy of the bytes in the heap, so a caller can erase a secret.
pub fn parse_hex(text: &str) -> Option<Vec<u8>> {
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_has_two_digits_in_either_case() {
        assert_eq!(hex(&[0, 0x0f, 0xa0, 0xff]), "000fa0ff");
        let all: Vec<u8> = (0..=u8::MAX).collect();
        assert_eq!(parse_hex(&hex(&all)).unwrap(), all);
        assert_eq!(parse_hex(&hex(&all).to_uppercase()).unwrap(), all);
    }

    #[test]
    fn only_whole_pairs_of_digits_are_parsed() {
        for text in ["0", "abc", "+1", "-1", "0x", "0g", " 1", "00 ", "\u{e9}", "\u{ff11}0"] {
            assert_eq!(parse_hex(text), None, "{text}");
        }
    }
}
