//! Decoding of text files.
//!
//! A file is UTF-8, unless a byte order mark says that it is UTF-16. No encoding is ever guessed, because a wrong guess
//! would change a value: in the filter of a deny rule, it would allow the subjects that the rule should deny.

/// Error text for invalid bytes. It follows the name of a line or a value.
pub const INVALID_TEXT: &str = "has bytes that are not valid text; save the file as UTF-8";

/// Text of a file. It has no byte order marks, and its lines end with `\n`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decoded {
    /// The text, with U+FFFD in place of invalid bytes.
    pub text: String,
    /// True if the file has invalid bytes. Otherwise each U+FFFD is a character of the file, like any other.
    pub is_lossy: bool,
}

impl Decoded {
    /// Returns true if a part of the text has U+FFFD in place of invalid bytes.
    #[must_use]
    pub fn is_invalid(&self, part: &str) -> bool {
        self.is_lossy && part.contains(char::REPLACEMENT_CHARACTER)
    }

    /// Returns the number of the first line that satisfies `predicate`, from 1.
    fn first_line(&self, predicate: impl Fn(&str) -> bool) -> Option<usize> {
        self.text.lines().position(predicate).map(|index| index + 1)
    }
}

/// Error for a file that is not text. It contains none of the bytes, which may be secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} {INVALID_TEXT}")]
pub struct DecodeError {
    /// Number of the first line with the error, from 1.
    pub line: usize,
}

/// Decodes any bytes. Lines may end with LF, CRLF or CR.
#[must_use]
pub fn decode_lossy(bytes: &[u8]) -> Decoded {
    let (text, _, is_lossy) = encoding_rs::UTF_8.decode(bytes);
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    // Files that were joined have byte order marks in later lines too.
    let text = text.split_inclusive('\n').map(|line| line.trim_start_matches('\u{feff}')).collect();
    Decoded { text, is_lossy }
}

/// Decodes a file whose comments may have invalid bytes. The caller checks its values with [`Decoded::is_invalid`].
///
/// # Errors
/// [`DecodeError`] for a NUL character, which binary files and UTF-16 without a byte order mark have.
pub fn decode(bytes: &[u8]) -> Result<Decoded, DecodeError> {
    let decoded = decode_lossy(bytes);
    match decoded.first_line(|line| line.contains('\0')) {
        Some(line) => Err(DecodeError { line }),
        None => Ok(decoded),
    }
}

/// Decodes a file without comments, such as a password.
///
/// # Errors
/// [`DecodeError`] for a NUL character or an invalid byte.
pub fn decode_strict(bytes: &[u8]) -> Result<String, DecodeError> {
    let decoded = decode(bytes)?;
    match decoded.first_line(|line| decoded.is_invalid(line)) {
        Some(line) => Err(DecodeError { line }),
        None => Ok(decoded.text),
    }
}

/// Returns only the printable ASCII characters and the white space among `bytes`. A safety check can search the result
/// for ASCII text in any encoding, or in a mix of encodings.
#[must_use]
pub fn ascii_only(bytes: &[u8]) -> String {
    let mut kept = bytes.to_vec();
    kept.retain(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace());
    decode_lossy(&kept).text
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# Müller\n\na = 1\n";

    fn little(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    fn big(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_be_bytes).collect()
    }

    #[test]
    fn every_marked_encoding_and_line_end_gives_the_same_text() {
        for end in ["\n", "\r\n", "\r"] {
            let plain = TEXT.replace('\n', end);
            let marked = format!("\u{feff}{plain}");
            for bytes in [little(&marked), big(&marked), marked.into_bytes(), plain.into_bytes()] {
                assert_eq!(decode_strict(&bytes).as_deref(), Ok(TEXT), "{bytes:?}");
            }
        }
        assert_eq!(decode_strict("\u{feff}a\n\u{feff}b".as_bytes()).as_deref(), Ok("a\nb"));
        assert_eq!(decode_strict(b"").as_deref(), Ok(""));
    }

    #[test]
    fn only_invalid_bytes_make_a_replacement_character_invalid() {
        let latin1 = decode(b"a\rM\xfcller").unwrap();
        assert_eq!(Vec::from_iter(latin1.text.lines().map(|line| latin1.is_invalid(line))), [false, true]);
        assert_eq!(decode_strict("\u{fffd}".as_bytes()).as_deref(), Ok("\u{fffd}"));
    }

    #[test]
    fn errors_name_the_line() {
        let cut = [little("\u{feff}a\r\nb\r\n"), vec![b'c']].concat();
        assert_eq!(decode_strict(&cut), Err(DecodeError { line: 3 }));
        assert_eq!(decode_strict(b"a\r\nM\xfcller"), Err(DecodeError { line: 2 }));
        let appended = [b"a = 1\n".to_vec(), little("b = 2\n")].concat();
        assert_eq!(decode(&appended), Err(DecodeError { line: 2 }));
        let utf32 = b"\xff\xfe\0\0a\0\0\0".to_vec();
        for bytes in [little(TEXT), big(TEXT), utf32] {
            assert_eq!(decode(&bytes), Err(DecodeError { line: 1 }));
        }
    }
}
