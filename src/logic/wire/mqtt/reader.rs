//! Reads and writes MQTT's basic data types, such as strings and variable byte integers (MQTT 5, section 1.5).

use bytes::BufMut;

use super::error::MqttError;

/// Error for a read past the end of the packet.
const TRUNCATED: MqttError = MqttError::Malformed("a field is longer than the packet");

/// Each byte of a variable byte integer holds this many bits of the value, the lowest first.
const VALUE_BITS: u32 = 7;
const VALUE_MASK: u8 = 0x7f;
/// Bit that is set in every byte of a variable byte integer except the last.
const CONTINUATION_BIT: u8 = 0x80;
/// Maximum length of a variable byte integer, in bytes.
const LENGTH_BYTES_MAX: u32 = 4;
/// Cursor over the unread bytes of a packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Reader<'b>(pub(super) &'b [u8]);

impl<'b> Reader<'b> {
    #[inline]
    pub(super) fn take(&mut self, bytes: usize) -> Result<&'b [u8], MqttError> {
        self.0.split_off(..bytes).ok_or(TRUNCATED)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], MqttError> {
        let (array, rest) = self.0.split_first_chunk().ok_or(TRUNCATED)?;
        self.0 = rest;
        Ok(*array)
    }

    #[inline]
    pub(super) fn u8(&mut self) -> Result<u8, MqttError> {
        self.array().map(u8::from_be_bytes)
    }

    #[inline]
    pub(super) fn u16(&mut self) -> Result<u16, MqttError> {
        self.array().map(u16::from_be_bytes)
    }

    pub(super) fn u32(&mut self) -> Result<u32, MqttError> {
        self.array().map(u32::from_be_bytes)
    }

    /// Reads a variable byte integer. Returns `None` if the input ends before the integer is complete.
    #[inline]
    pub(super) fn partial_length(&mut self) -> Result<Option<usize>, MqttError> {
        let mut value = 0;
        for index in 0..LENGTH_BYTES_MAX {
            let Ok(byte) = self.u8() else { return Ok(None) };
            value |= usize::from(byte & VALUE_MASK) << (index * VALUE_BITS);
            if byte & CONTINUATION_BIT == 0 {
                return Ok(Some(value));
            }
        }
        Err(MqttError::Malformed("a length has more than four bytes"))
    }

    #[inline]
    pub(super) fn length(&mut self) -> Result<usize, MqttError> {
        self.partial_length()?.ok_or(TRUNCATED)
    }

    #[inline]
    pub(super) fn binary(&mut self) -> Result<&'b [u8], MqttError> {
        let bytes = self.u16()?;
        self.take(usize::from(bytes))
    }

    #[inline]
    pub(super) fn text(&mut self) -> Result<&'b str, MqttError> {
        as_text(self.binary()?).ok_or(MqttError::Malformed("a string is not UTF-8, or contains NUL"))
    }

    #[inline]
    pub(super) fn packet_id(&mut self) -> Result<u16, MqttError> {
        match self.u16()? {
            0 => Err(MqttError::Violation("the packet id is 0")),
            id => Ok(id),
        }
    }

    /// Checks that no bytes are left.
    pub(super) const fn end(self) -> Result<(), MqttError> {
        if self.0.is_empty() { Ok(()) } else { Err(MqttError::Malformed("bytes follow the last field")) }
    }
}

/// Returns the bytes as a string if they are valid UTF-8 without NUL, as MQTT requires.
#[inline]
pub(super) fn as_text(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    if bytes.contains(&0) { None } else { Some(text) }
}

/// Appends a variable byte integer.
#[inline]
pub(super) fn put_length(out: &mut impl BufMut, mut value: usize) {
    loop {
        let [low, ..] = (value & usize::from(VALUE_MASK)).to_le_bytes();
        value >>= VALUE_BITS;
        out.put_u8(if value > 0 { low | CONTINUATION_BIT } else { low });
        if value == 0 {
            return;
        }
    }
}

/// Returns the size of a variable byte integer, in bytes.
#[inline]
pub(super) const fn length_bytes(value: usize) -> usize {
    match value {
        0..0x80 => 1,
        0x80..0x4000 => 2,
        0x4000..0x20_0000 => 3,
        _ => 4,
    }
}

/// Appends a string or binary data. The limits of names and headers keep both below 64 KiB.
#[inline]
pub(super) fn put_binary(out: &mut impl BufMut, bytes: &[u8]) {
    let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    out.put_u16(length);
    out.put_slice(bytes.get(..usize::from(length)).unwrap_or_default());
}
