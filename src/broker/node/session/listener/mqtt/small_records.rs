//! Keeps the TLS records for an MQTT device as small as its ClientHello has asked.
//!
//! rustls does not negotiate their size, and cannot change it after the handshake. But no record spans two writes, so
//! small writes give small records. The handshake itself stays in whole messages, because many versions of mbedTLS
//! cannot join their parts.

use std::io::{self, IoSlice, Write as _};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use glocal_net::read_ahead::{RECORD_CIPHER_BYTES, Transport};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::session::listener::TlsStream;

/// Smallest size of records that a device can ask for, in bytes. It is the minimum of RFC 6066, and limits the work for
/// each byte.
const MQTT_RECORD_BYTES_MIN: usize = 512;

/// Size of a record's header, in bytes.
const HEADER_BYTES: usize = 5;

/// The stream of a device.
pub(super) struct SmallRecords {
    stream: TlsStream,
    /// Maximum number of data bytes in one record; `None` if the size of the port suffices.
    data_bytes_max: Option<usize>,
}

impl SmallRecords {
    /// `port_bytes` is the size of the port's records.
    pub(super) fn new(stream: TlsStream, port_bytes: usize) -> Self {
        let asked = stream.get_ref().0.requested_record_bytes().filter(|bytes| *bytes < port_bytes);
        let data_bytes_max = asked.map(|bytes| bytes.max(MQTT_RECORD_BYTES_MIN) - HEADER_BYTES - RECORD_CIPHER_BYTES);
        Self { stream, data_bytes_max }
    }
}

impl AsyncWrite for SmallRecords {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Some(data_bytes_max) = self.data_bytes_max else {
            return Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        };
        // The records wait in TLS until the next write or flush, so that one system call sends many.
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        let mut writer = self.stream.get_mut().1.writer();
        let mut written = 0;
        for data in parts.iter().flat_map(|part| part.chunks(data_bytes_max)) {
            let taken = writer.write(data)?;
            written += taken;
            if taken < data.len() {
                break;
            }
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl AsyncRead for SmallRecords {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl Transport for SmallRecords {
    fn enlarge(&mut self, is_large: bool) {
        self.stream.enlarge(is_large);
    }

    fn limit_output(&mut self, bytes: usize) {
        self.stream.limit_output(bytes);
    }

    fn rest(&mut self) {
        self.stream.rest();
    }

    fn poll_input(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_input(cx)
    }
}
