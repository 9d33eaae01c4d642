//! Splits the lines of the NATS protocol into operation names, arguments and sizes, and finds the message after a line.

use super::{NatsError, NatsLimits};

/// Maximum number of arguments: HMSG with a reply subject has 5.
const ARGUMENTS_MAX: usize = 5;

/// Length of CR LF.
const LINE_END_BYTES: usize = 2;
/// Returns true for a space or a tab, which separate arguments.
#[inline]
pub(super) const fn is_blank(byte: u8) -> bool {
    byte == b' ' || byte == b'\t'
}

/// Returns true if an argument contains a control character. Some parsers would end the argument or line there.
#[inline]
pub(super) fn has_control(argument: &[u8]) -> bool {
    argument.iter().any(|byte| *byte < b' ')
}

/// Reason why the buffer yields no operation.
pub(super) enum Undecoded {
    /// The buffer must have at least this many bytes.
    Need(usize),
    Refused(NatsError),
}

impl From<NatsError> for Undecoded {
    fn from(error: NatsError) -> Self {
        Self::Refused(error)
    }
}

/// Matches the start of the buffer against `names`, ignoring case. Returns the matching name's value and length.
pub(super) fn name<T: Copy>(buffer: &[u8], names: &[(&[u8], T)]) -> Result<(T, usize), Undecoded> {
    let mut incomplete = false;
    for (name, value) in names {
        let arrived = buffer.get(..name.len()).unwrap_or(buffer);
        if name.get(..arrived.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(arrived)) {
            if arrived.len() == name.len() {
                return Ok((*value, name.len()));
            }
            incomplete = true;
        }
    }
    // Input that is not a prefix of any name is rejected immediately, without waiting for the end of the line.
    Err(if incomplete { Undecoded::Need(buffer.len() + 1) } else { NatsError::UnknownOperation.into() })
}

/// Returns the arguments in the buffer's first line, and the length of the line with its end: LF or CR LF.
pub(super) fn find(buffer: &[u8], name_bytes: usize, max: usize) -> Result<(&[u8], usize), Undecoded> {
    // The search is limited to the longest valid line with its CR LF, so an unterminated line is not buffered
    // indefinitely.
    let longest = name_bytes.saturating_add(max).saturating_add(LINE_END_BYTES);
    let window = buffer.get(..longest).unwrap_or(buffer);
    let Some(end) = window.iter().position(|byte| *byte == b'\n') else {
        if window.len() >= longest {
            return Err(NatsError::ControlLineTooLong { max }.into());
        }
        return Err(Undecoded::Need(buffer.len() + 1));
    };
    let arguments = window.get(name_bytes..end).unwrap_or_default();
    let arguments = arguments.strip_suffix(b"\r").unwrap_or(arguments);
    // A line that ends with a bare LF can exceed the limit by one byte and still fit the window.
    if arguments.len() > max {
        return Err(NatsError::ControlLineTooLong { max }.into());
    }
    Ok((arguments, end + 1))
}

/// The arguments of a line.
pub(super) struct Tokens<'a> {
    tokens: [&'a [u8]; ARGUMENTS_MAX],
    /// Number of arguments. It may exceed [`ARGUMENTS_MAX`].
    count: usize,
    /// True if an argument contains a control character.
    pub(super) has_control: bool,
}

impl<'a> Tokens<'a> {
    /// Splits arguments at runs of blanks.
    pub(super) fn split(arguments: &'a [u8]) -> Self {
        let mut all = Self { tokens: [&[]; ARGUMENTS_MAX], count: 0, has_control: false };
        for token in arguments.split(|byte| is_blank(*byte)).filter(|token| !token.is_empty()) {
            all.has_control |= has_control(token);
            all.push(token);
        }
        all
    }

    #[inline]
    fn push(&mut self, token: &'a [u8]) {
        if let Some(slot) = self.tokens.get_mut(self.count) {
            *slot = token;
        }
        self.count += 1;
    }

    /// Returns the arguments. If there are more than [`ARGUMENTS_MAX`], returns an empty slice, which the callers
    /// reject.
    #[inline]
    pub(super) fn as_slice(&self) -> &[&'a [u8]] {
        self.tokens.get(..self.count).unwrap_or_default()
    }
}

/// Returns the arguments and the length of a complete line, in one pass. Returns `None` for a line that is incomplete
/// or too long, or has control characters or too many arguments.
#[inline]
pub(super) fn plain(buffer: &[u8], name_bytes: usize, max: usize) -> Option<(Tokens<'_>, usize)> {
    let mut all = Tokens { tokens: [&[]; ARGUMENTS_MAX], count: 0, has_control: false };
    let mut rest = buffer.get(name_bytes..)?;
    let (after, end_bytes) = loop {
        match rest.split_first()? {
            (b' ' | b'\t', after) => rest = after,
            (b'\n', after) => break (after, 1),
            (b'\r', after) => break (after.strip_prefix(b"\n")?, LINE_END_BYTES),
            // The general path decides which error a control character causes.
            (0..=b' ', _) => return None,
            _ => {
                let (token, after) = rest.split_at_checked(token_bytes(rest))?;
                if all.count == ARGUMENTS_MAX {
                    return None;
                }
                all.push(token);
                rest = after;
            }
        }
    };
    let line_bytes = buffer.len() - after.len();
    if line_bytes > name_bytes + max + end_bytes {
        return None;
    }
    Some((all, line_bytes))
}

/// Maximum number of digits of a size for [`PlainPub::split`]. All payload limits have fewer.
const PLAIN_DIGITS_MAX: usize = 8;

/// Space that a plain line reserves for its two sizes, each with a separator and a spare byte.
const PLAIN_SIZES_BYTES_MAX: usize = 2 * (PLAIN_DIGITS_MAX + 2);
/// A complete PUB or HPUB without reply subject and with one space before each argument, as client libraries write it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlainPub<'a> {
    /// Subject; its grammar is not checked.
    pub subject: &'a [u8],
    /// Header block; empty for PUB.
    pub headers: &'a [u8],
    /// Payload.
    pub payload: &'a [u8],
    /// For PUB: the payload's size, CR LF, the payload and CR LF. Any message with this payload and without headers
    /// ends with the same bytes. Empty for HPUB.
    pub tail: &'a [u8],
    /// Length of the operation in bytes.
    pub bytes: usize,
}

impl<'a> PlainPub<'a> {
    /// Splits the first operation of `buffer`. Returns `None` if it is another operation, has another form or is too
    /// large.
    #[inline]
    #[must_use]
    pub fn split(buffer: &'a [u8], limits: &NatsLimits) -> Option<Self> {
        let Some(arguments) = buffer.strip_prefix(b"PUB ") else { return Self::split_with_headers(buffer, limits) };
        let (subject, tail) = plain_subject(arguments, limits)?;
        let (payload, rest) = plain_message(tail, limits)?;
        let tail = tail.get(..tail.len() - rest.len())?;
        Some(Self { subject, headers: b"", payload, tail, bytes: buffer.len() - rest.len() })
    }

    fn split_with_headers(buffer: &'a [u8], limits: &NatsLimits) -> Option<Self> {
        if !limits.headers {
            return None;
        }
        let (subject, sizes) = plain_subject(buffer.strip_prefix(b"HPUB ")?, limits)?;
        let (header_bytes, rest) = plain_size(sizes)?;
        let (message, rest) = plain_message(rest.strip_prefix(b" ")?, limits)?;
        let (headers, payload) = message.split_at_checked(header_bytes)?;
        Some(Self { subject, headers, payload, tail: b"", bytes: buffer.len() - rest.len() })
    }
}

/// Returns the first argument and the bytes after its space. Returns `None` if two sizes might not fit the line.
#[inline(always)]
fn plain_subject<'a>(arguments: &'a [u8], limits: &NatsLimits) -> Option<(&'a [u8], &'a [u8])> {
    let (subject, rest) = arguments.split_at_checked(token_bytes(arguments))?;
    if subject.is_empty() || subject.len() + PLAIN_SIZES_BYTES_MAX > limits.control_line_bytes_max {
        return None;
    }
    Some((subject, rest.strip_prefix(b" ")?))
}

/// Returns the size at the start of `text`, and the bytes after it.
#[inline(always)]
fn plain_size(text: &[u8]) -> Option<(usize, &[u8])> {
    let mut size = 0;
    let mut digits = 0;
    let mut rest = text;
    while let [digit @ b'0'..=b'9', after @ ..] = rest {
        size = size * 10 + usize::from(digit - b'0');
        digits += 1;
        rest = after;
        // This limit also keeps `size` from overflowing.
        if digits > PLAIN_DIGITS_MAX {
            return None;
        }
    }
    // Subscribers may get the size unchanged, so it must be written as the encoder writes it.
    let has_leading_zero = digits > 1 && text.first() == Some(&b'0');
    if digits == 0 || has_leading_zero { None } else { Some((size, rest)) }
}

/// Reads a size, CR LF, a message of that size and CR LF. Returns the message and the bytes after the operation.
#[inline(always)]
fn plain_message<'a>(text: &'a [u8], limits: &NatsLimits) -> Option<(&'a [u8], &'a [u8])> {
    let (size, rest) = plain_size(text)?;
    if size > limits.payload_bytes_max? {
        return None;
    }
    let (message, rest) = rest.strip_prefix(b"\r\n")?.split_at_checked(size)?;
    Some((message, rest.strip_prefix(b"\r\n")?))
}

/// Returns the number of bytes before the first space or control character.
#[inline]
fn token_bytes(bytes: &[u8]) -> usize {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let mut rest = bytes;
    // Compares eight bytes at once: subtracting 0x21 sets the top bit of every smaller byte. The lowest match is exact.
    while let Some((chunk, after)) = rest.split_first_chunk::<8>() {
        let word = u64::from_le_bytes(*chunk);
        let low = word.wrapping_sub(ONES * 0x21) & !word & (ONES * 0x80);
        if low != 0 {
            return bytes.len() - rest.len() + (low.trailing_zeros() / 8) as usize;
        }
        rest = after;
    }
    let tail = rest.iter().position(|byte| *byte <= b' ').unwrap_or(rest.len());
    bytes.len() - rest.len() + tail
}

/// Removes the blanks around the arguments.
pub(super) fn trim(mut arguments: &[u8]) -> &[u8] {
    while let [blank, rest @ ..] = arguments
        && is_blank(*blank)
    {
        arguments = rest;
    }
    while let [rest @ .., blank] = arguments
        && is_blank(*blank)
    {
        arguments = rest;
    }
    arguments
}

/// Parses a size, which consists only of digits. Leading zeros are allowed. Returns `usize::MAX` for larger numbers,
/// which exceeds every limit.
#[inline]
pub(super) fn size(digits: &[u8]) -> Option<usize> {
    let mut size = 0usize;
    for digit in digits {
        if !digit.is_ascii_digit() {
            return None;
        }
        size = size.saturating_mul(10).saturating_add(usize::from(digit - b'0'));
    }
    if digits.is_empty() { None } else { Some(size) }
}

/// Returns the header block, the payload and the end of a message after its line. `sizes` are those of the header
/// block, if the operation has one, and of the whole message. CR LF must follow the message.
#[inline(always)]
pub(super) fn message<'a>(
    name: &'static str,
    buffer: &'a [u8],
    line_bytes: usize,
    sizes: [Option<&[u8]>; 2],
    max: usize,
) -> Result<(&'a [u8], &'a [u8], usize), Undecoded> {
    // An operation without headers has a header size of 0.
    let [header_bytes, total] = sizes.map(|digits| digits.map_or(Some(0), size));
    let (header_bytes, total) = header_bytes.zip(total).ok_or(NatsError::BadSize(name))?;
    if header_bytes > total {
        return Err(NatsError::HeadersTooLong { bytes: header_bytes, total }.into());
    }
    // The announced size is refused before the payload is awaited, so that it is never buffered.
    if total > max {
        return Err(NatsError::PayloadTooLarge { bytes: total, max }.into());
    }
    let end = line_bytes.saturating_add(total);
    match buffer.get(end..) {
        Some([b'\r', b'\n', ..]) => {}
        None | Some([] | [b'\r']) => return Err(Undecoded::Need(end.saturating_add(LINE_END_BYTES))),
        // The size was wrong, so the start of the next operation is unknown.
        Some(_) => return Err(NatsError::PayloadNotTerminated.into()),
    }
    let message = buffer.get(line_bytes..end).unwrap_or_default();
    let (headers, payload) = message.split_at_checked(header_bytes).unwrap_or_default();
    Ok((headers, payload, end + LINE_END_BYTES))
}
