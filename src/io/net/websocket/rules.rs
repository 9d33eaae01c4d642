//! Validates the WebSocket frames that a client sends, by the rules of RFC 6455.

/// Maximum payload of a control frame in bytes (section 5.5).
pub(super) const CONTROL_BYTES: usize = 125;
/// Status of an ordinary close (section 7.4.1).
pub(super) const NORMAL_CLOSURE: u16 = 1000;

/// Flag in the first byte of a frame that marks the final frame of a message (section 5.2).
const FINAL_BIT: u8 = 0x80;
/// Bits of the first byte that are reserved for extensions.
const RESERVED_BITS: u8 = 0x70;
/// Bits of the first byte that hold the opcode.
const OPCODE_BITS: u8 = 0x0f;
/// Flag in the second byte that marks a masked payload.
const MASK_BIT: u8 = 0x80;
/// Bits of the second byte that hold the payload length.
pub(super) const LENGTH_BITS: u8 = 0x7f;

// Opcodes (section 5.2).
const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

// Statuses of a close after a violation (section 7.4.1).
const PROTOCOL_ERROR: u16 = 1002;
const UNSUPPORTED_DATA: u16 = 1003;
const INVALID_PAYLOAD: u16 = 1007;

/// Reason for failing a connection (section 7.1.7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Violation {
    #[error("WebSocket: {0}")]
    Protocol(&'static str),
    #[error("WebSocket: text that is not UTF-8; send binary messages")]
    Text,
    #[error("WebSocket: a text message; send binary ones")]
    NotBinary,
}

impl Violation {
    /// Returns the payload of the close frame: status and reason.
    pub(super) fn close_payload(self) -> Vec<u8> {
        let status = match self {
            Self::Protocol(_) => PROTOCOL_ERROR,
            Self::NotBinary => UNSUPPORTED_DATA,
            Self::Text => INVALID_PAYLOAD,
        };
        [&status.to_be_bytes(), self.to_string().as_bytes()].concat()
    }
}

/// State of the message that is being received.
#[derive(Debug, Default)]
pub(super) struct Messages {
    pub(super) refuses_text: bool,
    /// True if the last data frame was not the final one of its message.
    is_fragmented: bool,
    is_text: bool,
    /// First bytes of a character whose rest has not arrived.
    partial: Vec<u8>,
}

impl Messages {
    /// Checks the first two bytes of a frame (sections 5.1, 5.2, 5.4 and 5.5).
    pub(super) fn begin_frame(&mut self, first: u8, second: u8) -> Result<(), Violation> {
        let refuse = |text| Err(Violation::Protocol(text));
        let is_final = first & FINAL_BIT != 0;
        if first & RESERVED_BITS != 0 {
            return refuse("a reserved bit without an extension");
        }
        if second & MASK_BIT == 0 {
            return refuse("a frame without a mask");
        }
        match first & OPCODE_BITS {
            CONTINUATION if !self.is_fragmented => return refuse("a continuation frame without a start"),
            TEXT | BINARY if self.is_fragmented => return refuse("a new message inside a fragmented one"),
            TEXT if self.refuses_text => return Err(Violation::NotBinary),
            CONTINUATION => self.is_fragmented = !is_final,
            opcode @ (TEXT | BINARY) => {
                self.is_fragmented = !is_final;
                self.is_text = opcode == TEXT;
            }
            CLOSE | PING | PONG if !is_final => return refuse("a fragmented control frame"),
            CLOSE | PING | PONG if usize::from(second & LENGTH_BITS) > CONTROL_BYTES => {
                return refuse("a control frame that is too long");
            }
            CLOSE | PING | PONG => {}
            _ => return refuse("a reserved opcode"),
        }
        Ok(())
    }

    /// Checks the next bytes of a data frame's payload (section 8.1). `ends_frame` is true for its last bytes.
    pub(super) fn check_payload(&mut self, mut bytes: &[u8], ends_frame: bool) -> Result<(), Violation> {
        if !self.is_text {
            return Ok(());
        }
        while !self.partial.is_empty()
            && let Some((byte, rest)) = bytes.split_first()
        {
            bytes = rest;
            self.partial.push(*byte);
            if incomplete_end(&self.partial)?.is_empty() {
                self.partial.clear();
            }
        }
        self.partial.extend_from_slice(incomplete_end(bytes)?);
        let ends_message = ends_frame && !self.is_fragmented;
        if ends_message && !self.partial.is_empty() { Err(Violation::Text) } else { Ok(()) }
    }
}

/// Returns the bytes of an incomplete character at the end of UTF-8 text.
fn incomplete_end(bytes: &[u8]) -> Result<&[u8], Violation> {
    match std::str::from_utf8(bytes) {
        Ok(_) => Ok(&[]),
        Err(error) if error.error_len().is_none() => Ok(bytes.get(error.valid_up_to()..).unwrap_or_default()),
        Err(_) => Err(Violation::Text),
    }
}

/// Checks the payload of a close frame (sections 5.5.1 and 7.4). Returns the payload of the close frame to send back.
pub(super) fn close_response(payload: &[u8]) -> Result<Vec<u8>, Violation> {
    if payload.is_empty() {
        return Ok(Vec::new());
    }
    let (status, reason) = payload.split_first_chunk().ok_or(Violation::Protocol("a close frame of one byte"))?;
    // 1012 to 1014 are in IANA's registry.
    if !matches!(u16::from_be_bytes(*status), 1000..=1003 | 1007..=1014 | 3000..=4999) {
        return Err(Violation::Protocol("a close code that must not be sent"));
    }
    std::str::from_utf8(reason).map_err(|_| Violation::Text)?;
    Ok(payload.to_vec())
}
