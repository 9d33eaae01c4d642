//! Input with one message per line, for `--lines`.
//!
//! A text yields the same messages regardless of the editor that saved it. Byte order marks, the CR of CRLF and empty
//! lines are removed, and UTF-16 is converted to UTF-8. All other bytes are kept, because a payload need not be UTF-8.
//! Raw input is only split at line feeds.
//!
//! UTF-16 without a byte order mark and lines that end with CR alone are errors, because they could also be binary
//! data. A line is returned as soon as it is complete, and at most one line is in memory.

use anyhow::{Context as _, anyhow};
use glocal_core::text::ByteOrder;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};

use super::failure::with_hint;

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
const UTF32_LITTLE_ENDIAN_MARK: &[u8] = b"\xff\xfe\0\0";
const UTF32_BIG_ENDIAN_MARK: &[u8] = b"\0\0\xfe\xff";
/// Bytes of a line that are not its payload: a byte order mark and CRLF, in UTF-16.
const FRAMING_BYTES: usize = 6;
const OTHER_ENCODING_HINT: &str = "convert the input to UTF-8, for example with iconv, or add --raw to keep its bytes";
const UNMARKED_UTF16: &str = "looks like UTF-16 without a byte order mark";

/// Payload of one message.
pub(crate) struct Line {
    /// Number of the line in the input, from 1. Empty lines count.
    pub(crate) number: u64,
    pub(crate) payload: Vec<u8>,
}

/// Reader of lines.
pub(crate) struct Lines<R> {
    input: R,
    payload_max: usize,
    is_raw: bool,
    /// Byte order, if the input is in UTF-16.
    utf16: Option<ByteOrder>,
    /// Number of the current line.
    number: u64,
}

impl<R: AsyncBufRead + Unpin> Lines<R> {
    pub(crate) const fn new(input: R, payload_max: usize, is_raw: bool) -> Self {
        Self { input, payload_max, is_raw, utf16: None, number: 0 }
    }

    /// Returns the next message, or `None` at the end of the input.
    pub(crate) async fn next(&mut self) -> anyhow::Result<Option<Line>> {
        loop {
            self.number += 1;
            if self.number == 1
                && !self.is_raw
                && begins_as_utf16(self.input.fill_buf().await.context("standard input")?)
            {
                return Err(self.encoding_error(UNMARKED_UTF16));
            }
            let mut bytes = Vec::new();
            if self.read_to_line_feed(&mut bytes).await? == 0 {
                return Ok(None);
            }
            let payload = if self.is_raw {
                bytes.pop_if(|last| *last == b'\n');
                bytes
            } else {
                self.decode_line(bytes).await?
            };
            if payload.len() > self.payload_max {
                return Err(self.too_large());
            }
            if self.is_raw || !payload.is_empty() {
                return Ok(Some(Line { number: self.number, payload }));
            }
        }
    }

    /// Appends the bytes up to and including the next 0x0a. Returns their number.
    async fn read_to_line_feed(&mut self, bytes: &mut Vec<u8>) -> anyhow::Result<usize> {
        // UTF-16 takes at most twice the bytes of UTF-8.
        let bytes_max = 2 * self.payload_max + FRAMING_BYTES;
        let read_max = (bytes_max + 1).saturating_sub(bytes.len());
        let read = (&mut self.input).take(read_max as u64).read_until(b'\n', bytes).await.context("standard input")?;
        if bytes.len() <= bytes_max {
            return Ok(read);
        }
        self.check_line_end(bytes)?;
        Err(self.too_large())
    }

    /// Returns the payload of the line that begins with `bytes`.
    async fn decode_line(&mut self, mut bytes: Vec<u8>) -> anyhow::Result<Vec<u8>> {
        if self.number == 1 {
            if bytes.starts_with(UTF32_LITTLE_ENDIAN_MARK) || bytes.starts_with(UTF32_BIG_ENDIAN_MARK) {
                return Err(self.encoding_error("is in UTF-32"));
            }
            self.utf16 = ByteOrder::of_mark(&bytes);
        }
        // Check every line, because the input may be a concatenation of files in different encodings.
        if self.utf16.is_none() && is_latin_in_utf16(&bytes) {
            return Err(self.encoding_error(UNMARKED_UTF16));
        }
        if let Some(order) = self.utf16 {
            self.complete_utf16(&mut bytes, order).await?;
            let invalid = |_| anyhow!("line {} of standard input is not valid UTF-16", self.number);
            bytes = order
                .decode(&bytes)
                .map_err(|broken| with_hint(invalid(broken.before), OTHER_ENCODING_HINT))?
                .into_bytes();
        }
        self.check_line_end(&bytes)?;
        bytes.pop_if(|last| *last == b'\n');
        // Strip all trailing CRs, because converting a file to CRLF twice doubles them.
        while bytes.pop_if(|last| *last == b'\r').is_some() {}
        // Concatenated files have byte order marks in later lines too.
        if bytes.starts_with(UTF8_MARK) {
            bytes.drain(..UTF8_MARK.len());
        }
        Ok(bytes)
    }

    /// Refuses input that appears to use CR alone as its line ending: text follows a CR, and there is no line feed. In
    /// a line that does end with a line feed, an inner CR is part of the payload.
    fn check_line_end(&self, line: &[u8]) -> anyhow::Result<()> {
        if self.is_raw || line.contains(&b'\n') || !line.trim_ascii_end().contains(&b'\r') {
            return Ok(());
        }
        let error = anyhow!("line {} of standard input ends with CR alone, not with LF or CRLF", self.number);
        Err(with_hint(error, r"convert the line ends, for example with tr '\r' '\n', or add --raw to keep the bytes"))
    }

    fn encoding_error(&self, finding: &str) -> anyhow::Error {
        with_hint(anyhow!("line {} of standard input {finding}", self.number), OTHER_ENCODING_HINT)
    }

    /// Reads the rest of a UTF-16 line. In UTF-16 the byte 0x0a is only half of a code unit, which need not be a line
    /// feed.
    async fn complete_utf16(&mut self, bytes: &mut Vec<u8>, order: ByteOrder) -> anyhow::Result<()> {
        loop {
            if bytes.len() % 2 == 1 {
                (&mut self.input).take(1).read_to_end(bytes).await.context("standard input")?;
            }
            let is_complete = bytes.last_chunk().is_some_and(|unit| order.unit(*unit) == u16::from(b'\n'));
            if is_complete || self.read_to_line_feed(bytes).await? == 0 {
                return Ok(());
            }
        }
    }

    fn too_large(&self) -> anyhow::Error {
        anyhow!("line {} is larger than the fabric's {} bytes per message", self.number, self.payload_max)
    }
}

/// Returns true if the input has no byte order mark, and its first line feed is encoded in UTF-16. This test works for
/// text in any script.
fn begins_as_utf16(input: &[u8]) -> bool {
    let (units, _) = input.as_chunks::<2>();
    let first_end = units.iter().find(|unit| unit.contains(&b'\n'));
    let has_mark = ByteOrder::of_mark(input).is_some() || input.starts_with(UTF32_BIG_ENDIAN_MARK);
    !has_mark && first_end.is_some_and(|unit| unit.contains(&0))
}

/// Returns true if a line is mostly Latin letters in UTF-16.
fn is_latin_in_utf16(line: &[u8]) -> bool {
    let (units, _) = line.as_chunks::<2>();
    // White space, printable ASCII and printable Latin-1 count as letters.
    let is_letter = |unit: u16| matches!(unit, 0x09..=0x0d | 0x20..=0x7e | 0xa0..=0xff);
    let letters = |order: ByteOrder| units.iter().filter(|unit| is_letter(order.unit(**unit))).count();
    [ByteOrder::Little, ByteOrder::Big].into_iter().any(|order| letters(order) * 2 > units.len())
}

#[cfg(test)]
mod tests {
    use tokio::io::BufReader;

    use super::*;

    /// Returns `number:payload` for each message. The input arrives byte by byte.
    async fn read(input: &[u8], is_raw: bool) -> Result<Vec<String>, String> {
        let mut lines = Lines::new(BufReader::with_capacity(1, input), 8, is_raw);
        let mut found = Vec::new();
        while let Some(line) = lines.next().await.map_err(|error| error.to_string())? {
            found.push(format!("{}:{}", line.number, glocal_core::text::printable(&line.payload)));
        }
        Ok(found)
    }

    fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(order).collect()
    }

    #[tokio::test]
    async fn every_form_of_a_text_gives_the_same_messages() {
        // Both letters in the third line contain the byte of a line feed in UTF-16.
        let plain = "12345678\n\n\u{10a}\u{a05}\n b";
        let windows = format!("\u{feff}{}\r\n\r\n", plain.replace('\n', "\r\n"));
        let forms =
            [utf16(&windows, u16::to_le_bytes), utf16(&windows, u16::to_be_bytes), windows.into(), plain.into()];
        for input in forms {
            assert_eq!(read(&input, false).await.unwrap(), ["1:12345678", "3:\u{10a}\u{a05}", "4: b"], "{input:?}");
        }
        assert_eq!(read(b"M\xfc\r\0\n", false).await.unwrap(), [r"1:M\xfc\r\u{0}"]);
        assert_eq!(read(b"a\r\r\nb\r", false).await.unwrap(), ["1:a", "2:b"]);
        assert!(read(b"\xef\xbb\xbf", false).await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn raw_input_keeps_every_byte_and_empty_line() {
        assert_eq!(read(b"\xef\xbb\xbfa\r\n\nb\r", true).await.unwrap(), ["1:\u{feff}a\\r", "2:", "3:b\\r"]);
        assert_eq!(read(b"\xff\xfea\0\n", true).await.unwrap(), [r"1:\xff\xfea\u{0}"]);
    }

    #[tokio::test]
    async fn errors_name_the_line_and_the_cause() {
        for (input, expected) in [
            (b"a\n\n123456789\n".to_vec(), "line 3 is larger than"),
            (utf16("ab\r\n", u16::to_le_bytes), "line 1 of standard input looks like UTF-16"),
            (utf16("a\n", u16::to_be_bytes), "line 1 of standard input looks like UTF-16"),
            (utf16("über\n", u16::to_le_bytes), "line 1 of standard input looks like UTF-16"),
            ([b"a\n".to_vec(), utf16("bc\n", u16::to_le_bytes)].concat(), "line 2 of standard input looks like UTF-16"),
            (b"a\rb\r".to_vec(), "line 1 of standard input ends with CR alone"),
            (b"a\r".repeat(50), "line 1 of standard input ends with CR alone"),
            (utf16("\u{feff}a\rb", u16::to_le_bytes), "line 1 of standard input ends with CR alone"),
            (b"\xff\xfea\0\n\0b".to_vec(), "line 2 of standard input is not valid UTF-16"),
        ] {
            let error = read(&input, false).await.unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
        for text in ["\nab\n", "中文\n中文\n"] {
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                let error = Lines::new(utf16(text, order).as_slice(), 8, false).next().await.err().unwrap();
                assert!(error.to_string().starts_with("line 1 of standard input looks like UTF-16"), "{error}");
            }
        }
        let mut endless = Lines::new(BufReader::new(tokio::io::repeat(b'a')), 8, false);
        assert!(endless.next().await.is_err());
    }
}
