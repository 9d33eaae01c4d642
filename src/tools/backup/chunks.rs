//! Frames the parts of a backup that is piped as one byte stream. The parts' sizes are not known in advance, so they
//! are sent in chunks.
//!
//! ```text
//! part    length u8 · name · (length u32 · bytes) … · END or ABANDONED
//! ```
//!
//! The framing needs no protection: every part is authenticated, and the backup's last part lists all the others.

use std::io::{self, ErrorKind, Read, Write};

use glocal_core::limits::EXPORT_RECORD_BYTES_MAX;

/// Length value that terminates a complete part.
const END: u32 = 0;
/// Length value that terminates a part whose export failed. Readers discard the part, and a retry may follow.
const ABANDONED: u32 = u32::MAX;

/// Writer of one part.
pub(crate) struct ChunkWriter<W>(W);

impl<W: Write> ChunkWriter<W> {
    pub(crate) fn begin(mut out: W, name: &str) -> io::Result<Self> {
        out.write_all(&[u8::try_from(name.len()).map_err(io::Error::other)?])?;
        out.write_all(name.as_bytes())?;
        Ok(Self(out))
    }

    pub(crate) fn end(mut self, is_complete: bool) -> io::Result<()> {
        let terminator = if is_complete { END } else { ABANDONED };
        self.0.write_all(&terminator.to_be_bytes())
    }
}

impl<W: Write> Write for ChunkWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = bytes.get(..EXPORT_RECORD_BYTES_MAX).unwrap_or(bytes);
        if !chunk.is_empty() {
            self.0.write_all(&u32::try_from(chunk.len()).map_err(io::Error::other)?.to_be_bytes())?;
            self.0.write_all(chunk)?;
        }
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Reader of one part. It fails at the end of an abandoned part, and if the stream ends first.
pub(crate) struct ChunkReader<R> {
    input: R,
    /// Unread bytes of the current chunk.
    unread_bytes: u64,
    /// The part's terminator, once it has been read.
    terminator: Option<u32>,
}

impl<R: Read> ChunkReader<R> {
    /// Returns the name of the next part, and its reader.
    pub(crate) fn begin(mut input: R) -> io::Result<(String, Self)> {
        let mut length = [0];
        input.read_exact(&mut length)?;
        let mut name = vec![0; usize::from(u8::from_be_bytes(length))];
        input.read_exact(&mut name)?;
        Ok((name.escape_ascii().to_string(), Self { input, unread_bytes: 0, terminator: None }))
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.terminator == Some(ABANDONED)
    }
}

impl<R: Read> Read for ChunkReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread_bytes == 0 && self.terminator.is_none() {
            let mut length = [0; 4];
            self.input.read_exact(&mut length).map_err(explain_truncation)?;
            match u32::from_be_bytes(length) {
                end @ (END | ABANDONED) => self.terminator = Some(end),
                length => self.unread_bytes = length.into(),
            }
        }
        if self.is_abandoned() {
            return Err(io::Error::other("the part was abandoned"));
        }
        if self.terminator.is_some() || buffer.is_empty() {
            return Ok(0);
        }
        let count = (&mut self.input).take(self.unread_bytes).read(buffer)?;
        self.unread_bytes -= count as u64;
        if count == 0 { Err(explain_truncation(ErrorKind::UnexpectedEof.into())) } else { Ok(count) }
    }
}

/// Replaces an unexpected end of file with an error message for users.
pub(crate) fn explain_truncation(error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::UnexpectedEof => io::Error::other("it is incomplete, and ends before its list"),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_abandoned_part_fails_and_the_next_one_follows() {
        let mut stream = Vec::new();
        for (text, is_complete) in [("half", false), ("whole", true)] {
            let mut part = ChunkWriter::begin(&mut stream, "a.streams").unwrap();
            text.bytes().for_each(|byte| part.write_all(&[byte]).unwrap());
            part.end(is_complete).unwrap();
        }
        let mut input = stream.as_slice();
        let (_, mut first) = ChunkReader::begin(&mut input).unwrap();
        assert!(io::read_to_string(&mut first).is_err() && first.is_abandoned());

        for length in 0..input.len() {
            let cut = ChunkReader::begin(&input[..length]).and_then(|(_, part)| io::read_to_string(part));
            assert!(cut.is_err(), "a cut at {length}");
        }
        let (name, second) = ChunkReader::begin(input).unwrap();
        assert_eq!((name.as_str(), io::read_to_string(second).unwrap().as_str()), ("a.streams", "whole"));
    }
}
