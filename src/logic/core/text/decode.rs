//! Decoding of text files: UTF-8 and UTF-16, each with or without a byte order mark, and Latin-1.

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";

/// Text of a file. It has no byte order marks, and its lines end with `\n`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    /// The text.
    pub text: String,
    /// True if a line was not UTF-8 and was read as Latin-1. This is a guess, because the bytes could also be Latin-2.
    pub has_latin1: bool,
}

/// Reason why bytes are not a text. Lines count from 1. The message contains none of the bytes, which may be secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The file has the byte order mark of UTF-32.
    #[error("is in UTF-32; save the file as UTF-8")]
    Utf32,
    /// A line has an incomplete UTF-16 character.
    #[error("is not valid UTF-16, as which the file begins; save the file as UTF-8")]
    Utf16(usize),
    /// A line has a NUL character, which no text contains.
    #[error("has a zero byte, so the file is binary, or mixes UTF-16 with another encoding; save it as UTF-8 text")]
    Zero(usize),
}

impl DecodeError {
    /// Returns the number of the line with the error.
    pub const fn line(self) -> usize {
        match self {
            Self::Utf32 => 1,
            Self::Utf16(line) | Self::Zero(line) => line,
        }
    }
}

/// Decodes a text file. Lines may end with LF, CRLF or CR.
///
/// # Errors
/// [`DecodeError`] for other encodings, and for binary or damaged files.
pub fn decode(bytes: &[u8]) -> Result<Decoded, DecodeError> {
    // This test comes first, because the mark of little-endian UTF-32 begins with that of UTF-16.
    if bytes.starts_with(b"\xff\xfe\0\0") || bytes.starts_with(b"\0\0\xfe\xff") {
        return Err(DecodeError::Utf32);
    }
    let decoded = match ByteOrder::of_mark(bytes).or_else(|| ByteOrder::guess(bytes)) {
        Some(order) => utf16(order, bytes)?,
        None => utf8_or_latin1(bytes),
    };
    let text = normalize_lines(&decoded.text);
    // Any bytes are valid Latin-1, so only a NUL reveals a binary file.
    if let Some((before, _)) = text.split_once('\0') {
        return Err(DecodeError::Zero(last_line_number(before)));
    }
    Ok(Decoded { text, ..decoded })
}

fn utf16(order: ByteOrder, bytes: &[u8]) -> Result<Decoded, DecodeError> {
    let error_after = |valid: &str| DecodeError::Utf16(last_line_number(&normalize_lines(valid)));
    let text = order.decode(bytes).map_err(|broken| error_after(&broken.before))?;
    if ends_with_utf8_settings(bytes) {
        return Err(error_after(&text));
    }
    Ok(Decoded { text, has_latin1: false })
}

/// Returns true if settings in UTF-8 were appended to a file in UTF-16. They would be read as Chinese characters, and
/// vanish if the last line is a comment.
fn ends_with_utf8_settings(bytes: &[u8]) -> bool {
    // Each ASCII character in UTF-16 has a zero byte, and text in UTF-8 has none.
    let tail = bytes.rsplit(|byte| *byte == 0).next().unwrap_or_default();
    std::str::from_utf8(tail).is_ok_and(|tail| tail.contains('\n') && tail.contains('='))
}

/// Order of the two bytes of each unit of UTF-16.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ByteOrder {
    /// The low byte comes first, as Windows writes it.
    Little,
    /// The high byte comes first, as Java writes it.
    Big,
}

/// Error for UTF-16 with an incomplete character.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokenUtf16 {
    /// The text before the incomplete character.
    pub before: String,
}

impl ByteOrder {
    /// Returns the order if the bytes begin with a byte order mark of UTF-16.
    #[must_use]
    pub const fn of_mark(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [0xff, 0xfe, ..] => Some(Self::Little),
            [0xfe, 0xff, ..] => Some(Self::Big),
            _ => None,
        }
    }

    /// Returns the order if the bytes begin with an ASCII character in UTF-16, as all files of settings do.
    #[must_use]
    pub const fn guess(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [b'\t'..=b'~', 0, ..] => Some(Self::Little),
            [0, b'\t'..=b'~', ..] => Some(Self::Big),
            _ => None,
        }
    }

    /// Returns the unit that two bytes stand for.
    #[must_use]
    pub const fn unit(self, pair: [u8; 2]) -> u16 {
        match self {
            Self::Little => u16::from_le_bytes(pair),
            Self::Big => u16::from_be_bytes(pair),
        }
    }

    /// Decodes UTF-16.
    ///
    /// # Errors
    /// [`BrokenUtf16`].
    pub fn decode(self, bytes: &[u8]) -> Result<String, BrokenUtf16> {
        let (pairs, rest) = bytes.as_chunks::<2>();
        let mut text = String::with_capacity(pairs.len());
        for character in char::decode_utf16(pairs.iter().map(|pair| self.unit(*pair))) {
            match character {
                Ok(character) => text.push(character),
                Err(_) => return Err(BrokenUtf16 { before: text }),
            }
        }
        if rest.is_empty() { Ok(text) } else { Err(BrokenUtf16 { before: text }) }
    }
}

/// Decodes each line on its own, because several editors may have worked on one file.
fn utf8_or_latin1(bytes: &[u8]) -> Decoded {
    let mut decoded = Decoded { text: String::with_capacity(bytes.len()), has_latin1: false };
    for line in bytes.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')) {
        // The mark is removed first, because in a line that is read as Latin-1 it would become three characters.
        let line = line.strip_prefix(UTF8_MARK).unwrap_or(line);
        if let Ok(line) = std::str::from_utf8(line) {
            decoded.text.push_str(line);
        } else {
            // The bytes of Latin-1 are the first 256 code points.
            decoded.text.extend(line.iter().copied().map(char::from));
            decoded.has_latin1 = true;
        }
    }
    decoded
}

/// Ends all lines with `\n`. Removes byte order marks at the start of any line, because files may have been joined.
fn normalize_lines(text: &str) -> String {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    text.split_inclusive('\n').map(|line| line.trim_start_matches('\u{feff}')).collect()
}

fn last_line_number(text: &str) -> usize {
    text.matches('\n').count() + 1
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
    fn every_encoding_mark_and_line_end_gives_the_same_text() {
        for mark in ["", "\u{feff}"] {
            for end in ["\n", "\r\n", "\r"] {
                let text = format!("{mark}{}", TEXT.replace('\n', end));
                for bytes in [little(&text), big(&text), text.into_bytes()] {
                    assert_eq!(decode(&bytes), Ok(Decoded { text: TEXT.to_owned(), has_latin1: false }), "{bytes:?}");
                }
            }
        }
        assert_eq!(decode(b"# M\xfcller\r\n\r\na = 1\r\n"), Ok(Decoded { text: TEXT.to_owned(), has_latin1: true }));
        assert_eq!(decode(b"").unwrap().text, "");
    }

    #[test]
    fn joined_files_keep_their_own_marks_and_encodings() {
        assert_eq!(decode(b"\xef\xbb\xbf\xc3\xbc\n\xef\xbb\xbfb\n\xfc").unwrap().text, "ü\nb\nü");
    }

    #[test]
    fn errors_name_the_line() {
        let cut = [little("\u{feff}a\r\nb\r\n"), vec![b'c']].concat();
        assert_eq!(decode(&cut), Err(DecodeError::Utf16(3)));
        let half = [big("a\n"), vec![0xd8, 0, 0, b'b']].concat();
        assert_eq!(decode(&half), Err(DecodeError::Utf16(2)));
        let after_comment = [little("\u{feff}a = 1\n# end"), b"\nb = 22\n".to_vec()].concat();
        assert_eq!(decode(&after_comment), Err(DecodeError::Utf16(2)));
        let appended = [b"a = 1\n".to_vec(), little("b = 2\n")].concat();
        assert_eq!(decode(&appended), Err(DecodeError::Zero(2)));
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(DecodeError::Utf32));
    }
}
