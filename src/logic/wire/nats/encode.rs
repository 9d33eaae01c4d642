//! Encodes the operations that a NATS server sends, except INFO and `-ERR`.

use bytes::BytesMut;

use super::NatsEncodeError;

/// Acknowledgement of each operation of a verbose client.
pub const OK: &[u8] = b"+OK\r\n";
/// Keep-alive probe, which either side may send.
pub const PING: &[u8] = b"PING\r\n";
/// Response to [`PING`].
pub const PONG: &[u8] = b"PONG\r\n";

/// Maximum number of digits of a `usize`.
const DIGITS_MAX: usize = 20;

const LINE_END_BYTES: usize = b"\r\n".len();
/// Maximum length of the two sizes of a message with the space between them, in bytes.
const SIZES_BYTES_MAX: usize = 2 * DIGITS_MAX + 1;
/// Maximum length of a message's line without its subjects and subscription id, in bytes. Each of these three is
/// followed by a space.
const LINE_OVERHEAD_BYTES_MAX: usize = b"HMSG ".len() + 3 + SIZES_BYTES_MAX + LINE_END_BYTES;
/// Appends a whole message: HMSG if there are headers, otherwise MSG. `reply` may be empty. `headers` is a complete
/// header block.
///
/// # Errors
/// [`NatsEncodeError::BadArgument`]. `out` is unchanged then.
#[inline]
pub fn encode_msg_into(
    out: &mut BytesMut,
    subject: &[u8],
    sid: &[u8],
    reply: &[u8],
    headers: &[u8],
    payload: &[u8],
) -> Result<(), NatsEncodeError> {
    let body = headers.len() + payload.len();
    prefix_into(out, subject, sid, reply, headers.len(), payload.len(), body + LINE_END_BYTES)?;
    body_into(out, headers, payload);
    Ok(())
}

#[inline]
fn body_into(out: &mut BytesMut, headers: &[u8], payload: &[u8]) {
    if !headers.is_empty() {
        out.extend_from_slice(headers);
    }
    out.extend_from_slice(payload);
    out.extend_from_slice(b"\r\n");
}

/// Template of the messages of one subject for one subscription. Subject and subscription id are checked and encoded
/// once.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MsgTemplate {
    /// `HMSG subject sid `.
    line: Box<[u8]>,
}

impl MsgTemplate {
    /// Makes a template for messages of `subject` for the subscription `sid`.
    ///
    /// # Errors
    /// [`NatsEncodeError::BadArgument`].
    pub fn new(subject: &[u8], sid: &[u8]) -> Result<Self, NatsEncodeError> {
        check_argument("subject", subject)?;
        check_argument("sid", sid)?;
        Ok(Self { line: [b"HMSG ", subject, b" ", sid, b" "].concat().into() })
    }

    /// Appends a message without reply subject and headers, and returns its length in bytes. `tail` is its encoded end:
    /// the payload's size, CR LF, the payload and CR LF.
    #[inline]
    pub fn write_tail_into(&self, out: &mut BytesMut, tail: &[u8]) -> usize {
        // Skipping the leading `H` turns the HMSG line into a MSG line.
        let line = self.line.get(1..).unwrap_or_default();
        out.reserve(line.len() + tail.len());
        out.extend_from_slice(line);
        out.extend_from_slice(tail);
        line.len() + tail.len()
    }

    /// Appends a message without reply subject, and returns its length in bytes.
    #[inline]
    pub fn write_into(&self, out: &mut BytesMut, headers: &[u8], payload: &[u8]) -> usize {
        let before = out.len();
        out.reserve(self.line.len() + SIZES_BYTES_MAX + 2 * LINE_END_BYTES + headers.len() + payload.len());
        if headers.is_empty() {
            // Skipping the leading `H` turns the HMSG line into a MSG line.
            out.extend_from_slice(self.line.get(1..).unwrap_or_default());
        } else {
            out.extend_from_slice(&self.line);
            decimal_into(out, headers.len());
            out.extend_from_slice(b" ");
        }
        size_into(out, headers.len() + payload.len());
        body_into(out, headers, payload);
        out.len() - before
    }
}

/// Appends only the line of a message. The caller sends header block, payload and CR LF from its own buffers.
///
/// # Errors
/// [`NatsEncodeError::BadArgument`]. `out` is unchanged then.
pub fn encode_msg_prefix_into(
    out: &mut BytesMut,
    subject: &[u8],
    sid: &[u8],
    reply: &[u8],
    headers_bytes: usize,
    payload_bytes: usize,
) -> Result<(), NatsEncodeError> {
    prefix_into(out, subject, sid, reply, headers_bytes, payload_bytes, 0)
}

/// Appends the notice that a request has no subscriber: a message on its reply subject with status 503.
///
/// # Errors
/// [`NatsEncodeError::BadArgument`]. `out` is unchanged then.
pub fn encode_no_responders_into(
    out: &mut BytesMut,
    reply: &[u8],
    sid: &[u8],
    subject: &[u8],
) -> Result<(), NatsEncodeError> {
    check_argument("subject", subject)?;
    let mut headers = BytesMut::new();
    no_responders_headers_into(&mut headers, subject);
    encode_msg_into(out, reply, sid, b"", &headers, b"")
}

/// Appends the header block of [`encode_no_responders_into`]. The caller must have checked the subject.
pub fn no_responders_headers_into(out: &mut BytesMut, subject: &[u8]) {
    const STATUS: &[u8] = b"NATS/1.0 503\r\nNats-Subject: ";
    out.reserve(STATUS.len() + subject.len() + 2 * LINE_END_BYTES);
    out.extend_from_slice(STATUS);
    out.extend_from_slice(subject);
    out.extend_from_slice(b"\r\n\r\n");
}

/// Appends the line of a message. Reserves memory for it and for `reserve` more bytes.
#[inline]
fn prefix_into(
    out: &mut BytesMut,
    subject: &[u8],
    sid: &[u8],
    reply: &[u8],
    headers_bytes: usize,
    payload_bytes: usize,
    reserve: usize,
) -> Result<(), NatsEncodeError> {
    check_argument("subject", subject)?;
    check_argument("sid", sid)?;
    if !reply.is_empty() {
        check_argument("reply subject", reply)?;
    }
    out.reserve(LINE_OVERHEAD_BYTES_MAX + subject.len() + sid.len() + reply.len() + reserve);
    out.extend_from_slice(if headers_bytes == 0 { b"MSG " } else { b"HMSG " });
    out.extend_from_slice(subject);
    out.extend_from_slice(b" ");
    out.extend_from_slice(sid);
    out.extend_from_slice(b" ");
    if !reply.is_empty() {
        out.extend_from_slice(reply);
        out.extend_from_slice(b" ");
    }
    if headers_bytes != 0 {
        decimal_into(out, headers_bytes);
        out.extend_from_slice(b" ");
    }
    decimal_into(out, headers_bytes + payload_bytes);
    out.extend_from_slice(b"\r\n");
    Ok(())
}

/// Rejects an argument that is empty or contains a space or control character. This prevents a client from injecting an
/// operation into another client's input.
#[inline]
pub(super) fn check_argument(part: &'static str, text: &[u8]) -> Result<(), NatsEncodeError> {
    // There is no early exit, so that the compiler can compare many bytes at once.
    if text.is_empty() || text.iter().fold(false, |bad, byte| bad | (*byte <= b' ')) {
        return Err(NatsEncodeError::BadArgument { part });
    }
    Ok(())
}

/// Appends a decimal number without `core::fmt`.
#[inline]
pub(super) fn decimal_into(out: &mut BytesMut, number: usize) {
    let mut digits = [0; DIGITS_MAX];
    let begin = digits_of(number, &mut digits);
    out.extend_from_slice(digits.get(begin..).unwrap_or_default());
}

/// Appends a decimal number and CR LF.
#[inline]
fn size_into(out: &mut BytesMut, number: usize) {
    let mut line = [0; DIGITS_MAX + LINE_END_BYTES];
    let (digits, end) = line.split_at_mut(DIGITS_MAX);
    end.copy_from_slice(b"\r\n");
    let begin = digits_of(number, digits);
    out.extend_from_slice(line.get(begin..).unwrap_or_default());
}

/// Writes the decimal digits of a number to the end of `digits`. Returns the offset of the first digit.
#[inline]
fn digits_of(mut number: usize, digits: &mut [u8]) -> usize {
    let mut begin = digits.len();
    // The test comes after the first digit, so that zero is written as `0`.
    for slot in digits.iter_mut().rev() {
        #[expect(clippy::cast_possible_truncation, reason = "a digit is below ten")]
        let digit = (number % 10) as u8;
        *slot = b'0' + digit;
        begin -= 1;
        number /= 10;
        if number == 0 {
            break;
        }
    }
    begin
}
