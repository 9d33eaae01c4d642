//! Converts the frames of a WebSocket (RFC 6455) to one byte stream.
//!
//! Payload is passed on as it arrives, so a client that does not complete a frame or a message uses no memory. Existing
//! libraries return whole messages, and have to buffer incomplete ones.

use std::io::{self, Cursor, IoSlice};
use std::pin::Pin;
use std::task::{Context as TaskContext, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Control, Data, OpCode};

use super::rules::{CONTROL_BYTES, Messages, NORMAL_CLOSURE, Violation, close_response};
use crate::read_ahead::Transport;

/// Maximum number of queued bytes of pongs. A client that does not read its pongs receives no further ones (RFC 6455
/// section 5.5.3).
const CONTROL_QUEUE_BYTES_MAX: usize = 1024;
/// Maximum payload of a sent frame in bytes.
const FRAME_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of parts in one write.
const WRITE_PARTS_MAX: usize = 64;

/// Size of the part of a frame's header before the extended length, in bytes (RFC 6455 section 5.2).
const BASE_HEADER_BYTES: usize = 2;
/// Size of the mask at the end of a client's frame header, in bytes.
const MASK_BYTES: usize = 4;
/// Value of the 7-bit length that announces an extended length of 16 bits.
const LENGTH_IS_U16: u8 = 126;
/// Value of the 7-bit length that announces an extended length of 64 bits.
const LENGTH_IS_U64: u8 = 127;

/// Frame that is being read.
#[derive(Debug)]
struct Incoming {
    opcode: OpCode,
    /// Mask, rotated to the next payload byte.
    mask: [u8; MASK_BYTES],
    /// Number of payload bytes that have not been read yet.
    left: u64,
}

impl Incoming {
    fn unmask(&mut self, bytes: &mut [u8]) {
        let mut chunks = bytes.chunks_exact_mut(MASK_BYTES);
        for chunk in &mut chunks {
            for (byte, mask) in chunk.iter_mut().zip(self.mask) {
                *byte ^= mask;
            }
        }
        let rest = chunks.into_remainder();
        for (byte, mask) in rest.iter_mut().zip(self.mask) {
            *byte ^= mask;
        }
        self.mask.rotate_left(rest.len());
        self.left -= bytes.len() as u64;
    }
}

/// Server's end of a WebSocket after its handshake.
#[derive(Debug)]
pub struct Frames<S> {
    stream: S,
    /// Received part of the next header, or of a control frame's payload.
    partial_input: BytesMut,
    incoming: Option<Incoming>,
    messages: Messages,
    /// True if the client has sent its last frame, or has broken the protocol.
    is_closed: bool,
    /// Payload of the close frame, until it is queued. The frame is sent only at shutdown, because no message may
    /// follow it.
    close_payload: Option<Vec<u8>>,
    /// True if nothing more is sent. Reads then return the raw bytes of the stream, which the caller discards.
    is_shut: bool,
    /// Control frames to send between two messages.
    control_queue: BytesMut,
    /// Unsent rest of the current message's header.
    unsent_header: BytesMut,
    /// Number of unsent payload bytes of the current message.
    unsent_payload_bytes: usize,
}

/// Appends the header of a frame that a server sends.
fn header_into(out: &mut BytesMut, opcode: OpCode, bytes: usize) {
    let header = FrameHeader { opcode, ..FrameHeader::default() };
    let mut text = Vec::with_capacity(header.len(bytes as u64));
    // Writing to memory cannot fail.
    let _ = header.format(bytes as u64, &mut text);
    out.extend_from_slice(&text);
}

impl<S: AsyncRead + AsyncWrite + Unpin> Frames<S> {
    /// Takes a stream after its handshake.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            partial_input: BytesMut::new(),
            incoming: None,
            messages: Messages::default(),
            is_closed: false,
            close_payload: Some(NORMAL_CLOSURE.to_be_bytes().to_vec()),
            is_shut: false,
            control_queue: BytesMut::new(),
            unsent_header: BytesMut::new(),
            unsent_payload_bytes: 0,
        }
    }

    /// Like [`Self::new`], for a protocol that allows only binary messages, as MQTT does (MQTT-6.0.0-1).
    pub fn binary(stream: S) -> Self {
        let mut frames = Self::new(stream);
        frames.messages.refuses_text = true;
        frames
    }

    /// Stops reading, and keeps the reason for the close frame.
    fn fail(&mut self, violation: Violation) -> io::Error {
        self.is_closed = true;
        self.close_payload = Some(violation.close_payload());
        io::Error::new(io::ErrorKind::InvalidData, violation)
    }

    /// Reads until `partial_input` has this number of bytes. Returns false at the end of the stream.
    fn poll_partial_input(&mut self, cx: &mut TaskContext<'_>, bytes: usize) -> Poll<io::Result<bool>> {
        while self.partial_input.len() < bytes {
            let mut part = [0; CONTROL_BYTES];
            let part = part.get_mut(..bytes - self.partial_input.len()).unwrap_or_default();
            let mut part = ReadBuf::new(part);
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut part))?;
            if part.filled().is_empty() {
                return Poll::Ready(Ok(false));
            }
            self.partial_input.extend_from_slice(part.filled());
        }
        Poll::Ready(Ok(true))
    }

    /// Reads the header of the next frame. Returns false at the end of the stream.
    fn poll_header(&mut self, cx: &mut TaskContext<'_>) -> Poll<io::Result<bool>> {
        if self.partial_input.len() < BASE_HEADER_BYTES {
            if !ready!(self.poll_partial_input(cx, BASE_HEADER_BYTES))? {
                return Poll::Ready(Ok(false));
            }
            if let [first, second] = self.partial_input[..] {
                self.messages.begin_frame(first, second).map_err(|violation| self.fail(violation))?;
            }
        }

        let length = self.partial_input.get(1).map_or(0, |byte| byte & super::rules::LENGTH_BITS);
        let extended_bytes = match length {
            LENGTH_IS_U16 => size_of::<u16>(),
            LENGTH_IS_U64 => size_of::<u64>(),
            _ => 0,
        };
        if !ready!(self.poll_partial_input(cx, BASE_HEADER_BYTES + extended_bytes + MASK_BYTES))? {
            return Poll::Ready(Ok(false));
        }
        let parsed = FrameHeader::parse(&mut Cursor::new(std::mem::take(&mut self.partial_input))).ok().flatten();
        // The highest bit of a length must be 0.
        let Some((header @ FrameHeader { mask: Some(mask), .. }, left @ ..0x8000_0000_0000_0000)) = parsed else {
            return Poll::Ready(Err(self.fail(Violation::Protocol("a frame with an invalid length"))));
        };
        self.incoming = Some(Incoming { opcode: header.opcode, mask, left });
        Poll::Ready(Ok(true))
    }

    /// Reads the payload of a control frame, and queues the response.
    fn poll_control(&mut self, cx: &mut TaskContext<'_>, control: Control, bytes: usize) -> Poll<io::Result<()>> {
        if !ready!(self.poll_partial_input(cx, bytes))? {
            self.is_closed = true;
            return Poll::Ready(Ok(()));
        }
        let mut payload = std::mem::take(&mut self.partial_input);
        if let Some(mut incoming) = self.incoming.take() {
            incoming.unmask(&mut payload);
        }
        match control {
            Control::Close => {
                self.close_payload = Some(close_response(&payload).map_err(|violation| self.fail(violation))?);
                self.is_closed = true;
            }
            Control::Ping if self.control_queue.len() < CONTROL_QUEUE_BYTES_MAX => {
                header_into(&mut self.control_queue, OpCode::Control(Control::Pong), payload.len());
                self.control_queue.extend_from_slice(&payload);
            }
            _ => {}
        }
        Poll::Ready(Ok(()))
    }

    /// Sends the queued control frames, unless a message is being sent.
    fn poll_control_queue(&mut self, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        if self.unsent_payload_bytes > 0 || self.control_queue.is_empty() {
            return Poll::Ready(Ok(()));
        }
        while !self.control_queue.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.control_queue))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.control_queue.advance(written);
        }
        self.control_queue = BytesMut::new();
        Pin::new(&mut self.stream).poll_flush(cx)
    }
}

impl<S: Transport> Transport for Frames<S> {
    fn enlarge(&mut self, is_large: bool) {
        self.stream.enlarge(is_large);
    }

    fn limit_output(&mut self, bytes: usize) {
        self.stream.limit_output(bytes);
    }

    fn set_ack_timeout(&self, timeout: Option<std::time::Duration>) {
        self.stream.set_ack_timeout(timeout);
    }

    fn rest(&mut self) {
        self.stream.rest();
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Frames<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut TaskContext<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.is_shut {
            return Pin::new(&mut this.stream).poll_read(cx, out);
        }
        loop {
            // Control frames that cannot be sent now are sent before the next message, or at the next read.
            if let Poll::Ready(Err(error)) = this.poll_control_queue(cx) {
                return Poll::Ready(Err(error));
            }
            if this.is_closed || out.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
            let Some(incoming) = &mut this.incoming else {
                this.is_closed = !ready!(this.poll_header(cx))?;
                continue;
            };
            let left = usize::try_from(incoming.left).unwrap_or(usize::MAX);
            match incoming.opcode {
                OpCode::Control(control) => ready!(this.poll_control(cx, control, left))?,
                OpCode::Data(_) if left == 0 => {
                    this.incoming = None;
                    let ends_frame = true;
                    this.messages.check_payload(&[], ends_frame).map_err(|violation| this.fail(violation))?;
                }
                OpCode::Data(_) => {
                    let mut part = ReadBuf::new(out.initialize_unfilled_to(left.min(out.remaining())));
                    ready!(Pin::new(&mut this.stream).poll_read(cx, &mut part))?;
                    let bytes = part.filled().len();
                    incoming.unmask(part.filled_mut());
                    this.messages
                        .check_payload(part.filled(), bytes == left)
                        .map_err(|violation| this.fail(violation))?;
                    out.advance(bytes);
                    return Poll::Ready(Ok(()));
                }
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Frames<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut TaskContext<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_control_queue(cx))?;
        // The header needs one of the slices.
        let parts = parts.get(..WRITE_PARTS_MAX - 1).unwrap_or(parts);
        if this.unsent_payload_bytes == 0 {
            // Put all parts of this write into one message.
            this.unsent_payload_bytes = parts.iter().map(|part| part.len()).sum::<usize>().min(FRAME_BYTES_MAX);
            if this.unsent_payload_bytes == 0 {
                return Poll::Ready(Ok(0));
            }
            header_into(&mut this.unsent_header, OpCode::Data(Data::Binary), this.unsent_payload_bytes);
        }
        loop {
            let mut slices = [IoSlice::new(&[]); WRITE_PARTS_MAX];
            let mut remaining = this.unsent_payload_bytes;
            let payload = parts.iter().map(|part| {
                let part = part.get(..remaining).unwrap_or(part);
                remaining -= part.len();
                IoSlice::new(part)
            });
            let all = std::iter::once(IoSlice::new(&this.unsent_header)).chain(payload);
            for (slot, part) in slices.iter_mut().zip(all) {
                *slot = part;
            }
            let written = ready!(Pin::new(&mut this.stream).poll_write_vectored(cx, &slices))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            let of_header = written.min(this.unsent_header.len());
            this.unsent_header.advance(of_header);
            // Returning 0 would signal a closed stream, so keep looping until some payload has been written.
            if written > of_header {
                this.unsent_header = BytesMut::new();
                this.unsent_payload_bytes -= written - of_header;
                return Poll::Ready(Ok(written - of_header));
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(payload) = this.close_payload.take() {
            header_into(&mut this.control_queue, OpCode::Control(Control::Close), payload.len());
            this.control_queue.extend_from_slice(&payload);
        }
        ready!(this.poll_control_queue(cx))?;
        this.is_shut = true;
        Pin::new(&mut this.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    const MASK: [u8; 4] = [1, 2, 3, 4];

    /// Returns a frame in the format of a client.
    fn frame(is_final: bool, opcode: OpCode, payload: &[u8]) -> Vec<u8> {
        let header = FrameHeader { is_final, opcode, mask: Some(MASK), ..FrameHeader::default() };
        let mut out = Vec::new();
        header.format(payload.len() as u64, &mut out).unwrap();
        out.extend(payload.iter().zip(MASK.into_iter().cycle()).map(|(byte, mask)| byte ^ mask));
        out
    }

    fn connected() -> (Frames<DuplexStream>, DuplexStream) {
        let (server, client) = duplex(1 << 20);
        (Frames::new(server), client)
    }

    #[tokio::test]
    async fn payload_is_passed_on_before_its_frame_or_message_is_complete() {
        let (mut server, mut client) = connected();
        let long = vec![7; 70_000];
        let frames = [
            frame(false, OpCode::Data(Data::Binary), b"PUB a 70000\r\n"),
            frame(true, OpCode::Control(Control::Ping), b"there?"),
            frame(false, OpCode::Data(Data::Continue), &long),
        ]
        .concat();
        client.write_all(&frames[..frames.len() - 1]).await.unwrap();
        let mut got = vec![0; 13 + long.len() - 1];
        server.read_exact(&mut got).await.unwrap();
        assert_eq!(got, [b"PUB a 70000\r\n", &long[1..]].concat());
        let mut pong = [0; 8];
        client.read_exact(&mut pong).await.unwrap();
        assert_eq!(&pong, b"\x8a\x06there?");
    }

    #[tokio::test]
    async fn written_bytes_are_split_into_frames_of_bounded_size() {
        let (mut server, mut client) = connected();
        let text: Vec<u8> = (0..200_000u32).map(|n| n.to_le_bytes()[0]).collect();
        server.write_all(&text).await.unwrap();
        server.shutdown().await.unwrap();
        let mut bytes = Vec::new();
        client.read_to_end(&mut bytes).await.unwrap();
        let mut cursor = Cursor::new(&bytes);
        let mut got = Vec::new();
        while let Some((header, length)) = FrameHeader::parse(&mut cursor).unwrap() {
            let at = usize::try_from(cursor.position()).unwrap();
            let length = usize::try_from(length).unwrap();
            assert!(length <= FRAME_BYTES_MAX && header.is_final && header.mask.is_none());
            if header.opcode == OpCode::Control(Control::Close) {
                break;
            }
            got.extend_from_slice(&bytes[at..at + length]);
            cursor.set_position((at + length) as u64);
        }
        assert_eq!(got, text);
    }

    #[tokio::test]
    async fn a_close_is_answered_and_ends_the_stream() {
        let (mut server, mut client) = connected();
        client.write_all(&frame(true, OpCode::Data(Data::Text), b"last")).await.unwrap();
        client.write_all(&frame(true, OpCode::Control(Control::Close), &[3, 232])).await.unwrap();
        let mut got = Vec::new();
        server.read_to_end(&mut got).await.unwrap();
        assert_eq!(got, b"last");
        server.write_all(b"!").await.unwrap();
        server.shutdown().await.unwrap();
        let mut answer = Vec::new();
        client.read_to_end(&mut answer).await.unwrap();
        assert_eq!(answer, [0x82, 1, b'!', 0x88, 2, 3, 232], "nothing follows the close frame");
    }

    /// Sends bytes and ends the stream. Returns the status of the server's close frame.
    async fn close_status(bytes: &[u8]) -> u16 {
        let (mut server, mut client) = connected();
        client.write_all(bytes).await.unwrap();
        client.shutdown().await.unwrap();
        let read = server.read_to_end(&mut Vec::new()).await;
        server.shutdown().await.unwrap();
        let mut answer = Vec::new();
        client.read_to_end(&mut answer).await.unwrap();
        assert_eq!(answer[..2], [0x88, u8::try_from(answer.len() - 2).unwrap()], "{bytes:?}");
        let status = u16::from_be_bytes([answer[2], answer[3]]);
        assert_eq!(read.is_err(), matches!(status, 1002 | 1007), "{bytes:?}");
        status
    }

    #[tokio::test]
    async fn frames_that_break_the_protocol_get_the_close_code_1002() {
        let data = |is_final, kind| frame(is_final, OpCode::Data(kind), b"x");
        let close = |payload: &[u8]| frame(true, OpCode::Control(Control::Close), payload);
        let mut cases = vec![
            vec![0x82, 0],
            vec![0x82, 0xff, 0x80, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
            data(true, Data::Continue),
            [data(true, Data::Binary), data(false, Data::Continue)].concat(),
            [data(false, Data::Binary), data(true, Data::Binary)].concat(),
            [data(false, Data::Text), data(false, Data::Continue), data(true, Data::Text)].concat(),
            frame(false, OpCode::Control(Control::Ping), b""),
            frame(true, OpCode::Control(Control::Ping), &[0; 126]),
            close(&[3]),
        ];
        cases.extend([0xc2, 0xa2, 0x92, 0x83, 0x87, 0x8b, 0x8f].map(|first| vec![first, 0x80, 0, 0, 0, 0]));
        cases.extend([0_u16, 999, 1004, 1005, 1006, 1015, 2999, 5000].map(|status| close(&status.to_be_bytes())));
        for bytes in cases {
            assert_eq!(close_status(&bytes).await, 1002, "{bytes:?}");
        }
        for status in [1000_u16, 1001, 1011, 3000, 4999] {
            assert_eq!(close_status(&close(&status.to_be_bytes())).await, status);
        }
    }

    #[tokio::test]
    async fn a_binary_protocol_gets_no_byte_of_a_text() {
        let (server, mut client) = duplex(1024);
        client.write_all(&frame(true, OpCode::Data(Data::Text), b"0\x03\0\x01t")).await.unwrap();
        assert!(Frames::binary(server).read(&mut [0; 8]).await.is_err());
    }

    #[tokio::test]
    async fn text_must_be_utf8_wherever_its_frames_end() {
        let cases: [(&[u8], u16); 4] =
            [("aé€😀".as_bytes(), 1000), (b"a\xff", 1007), (b"a\xe2\x82", 1007), (b"\xed\xa0\x80", 1007)];
        for (text, status) in cases {
            for cut in 0..=text.len() {
                let first = frame(false, OpCode::Data(Data::Text), &text[..cut]);
                let rest = frame(true, OpCode::Data(Data::Continue), &text[cut..]);
                assert_eq!(close_status(&[first, rest].concat()).await, status, "{text:?} at {cut}");
            }
        }
        assert_eq!(close_status(&frame(true, OpCode::Data(Data::Binary), b"\xff")).await, 1000);
        assert_eq!(close_status(&frame(true, OpCode::Control(Control::Close), b"\x03\xe8\xff")).await, 1007);
    }
}
