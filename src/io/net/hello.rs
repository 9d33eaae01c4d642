//! Peeks at a TLS ClientHello to find its ALPN protocols and its server name, without consuming it.
//!
//! The bytes stay in the kernel. A slow hello therefore holds no buffer in the broker, and any thread can begin the
//! handshake afterwards.

use std::io::{self, ErrorKind};
use std::net::TcpStream;

use rustls::server::{Acceptor, ClientHello};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Largest hello of a TLS client on a port with several services, in bytes: one full record. A post-quantum hello has
/// about 2,000.
pub const HELLO_BYTES_MAX: usize = 5 + 16 * 1024;
/// Maximum number of pieces in which a hello may arrive. Each piece costs a copy of all earlier ones.
const HELLO_PIECES_MAX: usize = 64;

/// Returns the stream, and the result of `choose` for its hello. The result is `None` if the hello is malformed or too
/// large. `on_data` is called whenever a piece has arrived.
///
/// # Errors
/// An error if the connection is closed first, or if the hello arrives in too many pieces.
pub async fn peek<T>(
    stream: tokio::net::TcpStream,
    on_data: impl Fn(),
    choose: impl Fn(&ClientHello<'_>) -> Option<T>,
) -> io::Result<(TcpStream, Option<T>)> {
    #[expect(deprecated, reason = "the stream owns its descriptor and never replaces it; the successor is unsafe")]
    let stream = AsyncFd::with_interest(stream.into_std()?, Interest::READABLE)?;
    let mut pieces = 0;
    let try_peek = |stream: &TcpStream| {
        let mut bytes = vec![0; HELLO_BYTES_MAX];
        let length = stream.peek(&mut bytes)?;
        bytes.truncate(length);
        // A connection that is closed in the middle of its hello stays readable, so it reaches this limit at once.
        pieces += 1;
        if length == 0 || pieces > HELLO_PIECES_MAX {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "the hello is incomplete"));
        }
        on_data();
        parse_and_choose(&bytes, &choose)
    };
    let chosen = stream.async_io(Interest::READABLE, try_peek).await?;
    Ok((stream.into_inner(), chosen))
}

/// Parses a hello, and applies `choose` to it. Fails with `WouldBlock` if more bytes are needed.
fn parse_and_choose<T>(bytes: &[u8], choose: impl Fn(&ClientHello<'_>) -> Option<T>) -> io::Result<Option<T>> {
    let mut acceptor = Acceptor::default();
    let mut rest = bytes;
    while !rest.is_empty() {
        acceptor.read_tls(&mut rest)?;
        match acceptor.accept() {
            Ok(Some(accepted)) => return Ok(choose(&accepted.client_hello())),
            Ok(None) => {}
            Err(_malformed) => return Ok(None),
        }
    }
    if bytes.len() < HELLO_BYTES_MAX { Err(ErrorKind::WouldBlock.into()) } else { Ok(None) }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::sync::Arc;

    use tokio::io::AsyncWriteExt as _;
    use tokio::sync::Notify;

    use super::*;

    fn hello(protocols: &[&str]) -> Vec<u8> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let mut config = builder.unwrap().with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth();
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        let mut client = rustls::ClientConnection::new(Arc::new(config), "a.example".try_into().unwrap()).unwrap();
        let mut bytes = Vec::new();
        client.write_tls(&mut bytes).unwrap();
        bytes
    }

    fn number(hello: &ClientHello<'_>) -> Option<u8> {
        hello.alpn()?.find_map(|name| std::str::from_utf8(name).ok()?.parse().ok())
    }

    /// Sends each piece after the last one was seen, and then ends the connection.
    async fn peeked(pieces: Vec<Vec<u8>>) -> io::Result<(TcpStream, Option<u8>)> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.set_nodelay(true).unwrap();
        let seen = Arc::new(Notify::new());
        let was_seen = Arc::clone(&seen);
        tokio::spawn(async move {
            for piece in pieces {
                let _ = client.write_all(&piece).await;
                was_seen.notified().await;
            }
        });
        peek(listener.accept().await.unwrap().0, || seen.notify_one(), number).await
    }

    #[test]
    fn the_first_known_protocol_counts_once_the_hello_is_whole() {
        let bytes = hello(&["h2", "7", "8"]);
        assert_eq!(parse_and_choose(&bytes, number).unwrap(), Some(7));
        for cut in [1, 5, 100, bytes.len() - 1] {
            assert_eq!(parse_and_choose(&bytes[..cut], number).unwrap_err().kind(), ErrorKind::WouldBlock);
        }
        for other in [hello(&[]), hello(&["h2"]), b"GET / HTTP/1.1\r\n".to_vec()] {
            assert_eq!(parse_and_choose(&other, number).unwrap(), None);
        }
    }

    #[test]
    fn a_hello_beyond_one_record_is_not_awaited() {
        // The record is full, and its message claims 60,000 bytes.
        let mut bytes = vec![22, 3, 1, 0x40, 0, 1, 0, 0xea, 0x60];
        bytes.resize(HELLO_BYTES_MAX, 0);
        assert_eq!(parse_and_choose(&bytes, number).unwrap(), None);
    }

    #[tokio::test]
    async fn a_hello_in_pieces_stays_unread() {
        let bytes = hello(&["7"]);
        let (mut stream, protocol) = peeked(bytes.chunks(200).map(Vec::from).collect()).await.unwrap();
        let mut read = vec![0; bytes.len()];
        stream.read_exact(&mut read).unwrap();
        assert_eq!((protocol, read), (Some(7), bytes));
    }

    #[tokio::test]
    async fn a_hello_that_ends_early_or_trickles_is_given_up() {
        let bytes = hello(&["7"]);
        for pieces in [Vec::new(), vec![bytes[..100].to_vec()], bytes.chunks(1).map(Vec::from).collect()] {
            assert_eq!(peeked(pieces).await.unwrap_err().kind(), ErrorKind::UnexpectedEof);
        }
    }
}
