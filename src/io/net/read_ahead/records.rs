//! Finds the ends of TLS records in a stream (RFC 8446, section 5.2).

/// Size of a record's header in bytes: type, version and length.
const HEADER_BYTES: usize = 5;
/// Maximum length of an encrypted record without its header, in bytes.
const FULL_BODY_BYTES: usize = (1 << 14) + 256;

/// Position within a stream of records.
#[derive(Debug, Default)]
pub(super) struct Records {
    header: [u8; HEADER_BYTES],
    /// Number of bytes of the current record that have been seen.
    begun: usize,
}

impl Records {
    /// Moves the position past the next bytes of the stream.
    pub(super) fn advance(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (part, rest) = bytes.split_at(self.missing_bytes().min(bytes.len()));
            if let Some(header) = self.header.get_mut(self.begun..self.begun + part.len()) {
                header.copy_from_slice(part);
            }
            self.begun += part.len();
            if self.missing_bytes() == 0 {
                self.begun = 0;
            }
            bytes = rest;
        }
    }

    /// Returns the number of bytes since the end of the last record.
    pub(super) const fn begun_bytes(&self) -> usize {
        self.begun
    }

    /// Returns the number of bytes up to the end of the current header, or else of the current record. An invalid
    /// header counts as a whole record, so that TLS refuses it at once.
    pub(super) fn missing_bytes(&self) -> usize {
        let [kind, version, _, high, low] = self.header;
        let body = usize::from(u16::from_be_bytes([high, low]));
        // Valid content types are 20 (`change_cipher_spec`) to 23 (`application_data`), and the major version is 3.
        let has_body = self.begun >= HEADER_BYTES && matches!((kind, version), (20..=23, 3)) && body <= FULL_BODY_BYTES;
        let record_bytes = if has_body { HEADER_BYTES + body } else { HEADER_BYTES };
        record_bytes - self.begun
    }
}
