//! Input with one message per line, for `--lines`.
//!
//! A text yields the same messages regardless of the editor that saved it. Byte order marks, the CR of CRLF and empty
//! lines are removed, and UTF-16 with a byte order mark is converted to UTF-8. All other bytes are kept, because a
//! payload need not be text. Raw input is only split at line feeds.
//!
//! Lines that end with CR alone are an error, because they could also be binary data. A line is returned as soon as it
//! is complete, and at most one line is in memory.

use anyhow::{Context as _, anyhow};
use encoding_rs::{Encoding, UTF_8, UTF_16LE};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};

use super::failure::with_hint;

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
/// Bytes of a line that are not its payload: a byte order mark and CRLF, in UTF-16.
const FRAMING_BYTES: usize = 6;
const OTHER_ENCODING_HINT: &str = "convert the input to UTF-8, for example with iconv, or add --raw to keep its bytes";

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
    /// Encoding that the byte order mark names, if the input is in UTF-16.
    utf16: Option<&'static Encoding>,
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
            self.utf16 = Encoding::for_bom(&bytes).map(|(encoding, _)| encoding).filter(|encoding| *encoding != UTF_8);
        }
        if let Some(encoding) = self.utf16 {
            self.complete_utf16(&mut bytes, encoding).await?;
            bytes = match encoding.decode_without_bom_handling_and_without_replacement(&bytes) {
                // UTF-32 can begin with the same mark, and then has a NUL after each character.
                Some(text) if !text.contains('\0') => text.into_owned().into_bytes(),
                _ => {
                    let error = anyhow!("line {} of standard input is not valid UTF-16", self.number);
                    return Err(with_hint(error, OTHER_ENCODING_HINT));
                }
            };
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

    /// Reads the rest of a UTF-16 line. In UTF-16 the byte 0x0a is only half of a code unit, which need not be a line
    /// feed.
    async fn complete_utf16(&mut self, bytes: &mut Vec<u8>, encoding: &'static Encoding) -> anyhow::Result<()> {
        let line_feed = if encoding == UTF_16LE { b"\n\0" } else { b"\0\n" };
        loop {
            if bytes.len() % 2 == 1 {
                (&mut self.input).take(1).read_to_end(bytes).await.context("standard input")?;
            }
            if bytes.ends_with(line_feed) || self.read_to_line_feed(bytes).await? == 0 {
                return Ok(());
            }
        }
    }

    fn too_large(&self) -> anyhow::Error {
        anyhow!("line {} is larger than the fabric's {} bytes per message", self.number, self.payload_max)
    }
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
    async fn input_without_a_mark_of_utf16_stays_bytes() {
        assert_eq!(read(b"a\0b\0\n\0c\n", false).await.unwrap(), [r"1:a\u{0}b\u{0}", r"2:\u{0}c"]);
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
            (b"\xff\xfe\0\0a\0\0\0".to_vec(), "line 1 of standard input is not valid UTF-16"),
            (b"a\rb\r".to_vec(), "line 1 of standard input ends with CR alone"),
            (b"a\r".repeat(50), "line 1 of standard input ends with CR alone"),
            (utf16("\u{feff}a\rb", u16::to_le_bytes), "line 1 of standard input ends with CR alone"),
            (b"\xff\xfea\0\n\0b".to_vec(), "line 2 of standard input is not valid UTF-16"),
        ] {
            let error = read(&input, false).await.unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
        let mut endless = Lines::new(BufReader::new(tokio::io::repeat(b'a')), 8, false);
        assert!(endless.next().await.is_err());
    }
}
