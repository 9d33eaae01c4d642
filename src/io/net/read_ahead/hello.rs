//! Finds the maximum TLS record size that a client requests in its ClientHello. rustls does not expose the extensions
//! that carry it.

use bytes::Buf as _;

/// Bytes at the start of a stream that are searched. A hello with a post-quantum key takes half of them.
const SEARCHED_BYTES: usize = 4 * 1024;
/// Size of a TLS record's header, in bytes: type, version and length.
const RECORD_HEADER_BYTES: usize = 5;

/// Bytes before the session id: the headers of record and message, the version, and the random value.
const FIXED_BYTES: usize = RECORD_HEADER_BYTES + 4 + 2 + 32;
/// Extension with a code for 512 to 4,096 bytes (RFC 6066 section 4).
const MAX_FRAGMENT_LENGTH: u16 = 1;
/// Extension `record_size_limit`, with a number of bytes (RFC 8449).
const RECORD_SIZE: u16 = 28;

/// Parser state for the first record of a stream.
#[derive(Debug)]
pub(super) enum Hello {
    /// The record is incomplete. Holds the bytes received so far.
    Arriving(Vec<u8>),
    /// The record has been parsed. Holds the record size that the client has requested, if any.
    Read(Option<usize>),
}

impl Default for Hello {
    fn default() -> Self {
        Self::Arriving(Vec::new())
    }
}

impl Hello {
    /// Inspects the next bytes of the stream.
    pub(super) fn feed(&mut self, bytes: &[u8]) {
        let Self::Arriving(first) = self else { return };
        first.extend(bytes.iter().take(SEARCHED_BYTES - first.len()));
        let Some(&[_, _, _, high, low]) = first.first_chunk() else { return };
        let record_bytes = RECORD_HEADER_BYTES + usize::from(u16::from_be_bytes([high, low]));
        if let Some(record) = first.get(..record_bytes.min(SEARCHED_BYTES)) {
            *self = Self::Read(requested_record_bytes(record));
        }
    }

    pub(super) const fn record_bytes(&self) -> Option<usize> {
        match self {
            Self::Arriving(_) => None,
            Self::Read(bytes) => *bytes,
        }
    }
}

/// Returns the smallest record size that the hello's extensions request. `record` may be truncated. The hello is not
/// validated, because TLS itself refuses a malformed one.
fn requested_record_bytes(record: &[u8]) -> Option<usize> {
    let mut rest = record.get(FIXED_BYTES..)?;
    let _session_id = take_list(&mut rest, 1)?;
    let _cipher_suites = take_list(&mut rest, 2)?;
    let _compressions = take_list(&mut rest, 1)?;
    let _extensions_bytes = rest.try_get_u16().ok()?;
    let extensions = std::iter::from_fn(|| Some((rest.try_get_u16().ok()?, take_list(&mut rest, 2)?)));
    let sizes = extensions.filter_map(|extension| match extension {
        // The codes 1 to 4 stand for 2^9 to 2^12 bytes.
        (MAX_FRAGMENT_LENGTH, &[code @ 1..=4]) => Some(256 << code),
        (RECORD_SIZE, &[high, low]) => Some(usize::from(u16::from_be_bytes([high, low]))),
        _ => None,
    });
    sizes.min()
}

/// Takes a list that begins with its length in `length_bytes`.
fn take_list<'b>(rest: &mut &'b [u8], length_bytes: usize) -> Option<&'b [u8]> {
    let length = rest.try_get_uint(length_bytes).ok()?;
    rest.split_off(..usize::try_from(length).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(extensions: &[u8]) -> Vec<u8> {
        let body = [&[0; FIXED_BYTES - 5][..], b"\x01s\0\x02cc\x01\0\0\0", extensions].concat();
        [&[22, 3, 1][..], &u16::try_from(body.len()).unwrap().to_be_bytes(), &body].concat()
    }

    #[test]
    fn the_smallest_size_counts_in_any_pieces() {
        let padding = [&b"\0\x01\0\x01\x01\0\x15\x20\0"[..], &[0; 0x2000]].concat();
        let cases: [(&[u8], _); 6] = [
            (b"", None),
            (b"\0\x17\0\0\0\x01\0\x01\x04", Some(4096)),
            (b"\0\x01\0\x01\x02\0\x1c\0\x02\x03\0", Some(768)),
            (b"\0\x01\0\x01\xff", None),
            (b"\0\x1c\0\x02\x03", None),
            (&padding, Some(512)),
        ];
        for (extensions, expected) in cases {
            let stream = [record(extensions), b"\0\x01\0\x01\x01".to_vec()].concat();
            for piece_bytes in [1, 7, 20_000] {
                let mut hello = Hello::default();
                stream.chunks(piece_bytes).for_each(|piece| hello.feed(piece));
                assert!(matches!(hello, Hello::Read(found) if found == expected), "{hello:?} instead of {expected:?}");
            }
        }
    }
}
