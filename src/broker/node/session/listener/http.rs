//! Listener for HTTP clients.
//!
//! A connection is a native session on a pipe, and `glocal-http` is the client at its other end. Both run in one task,
//! so all the work counts against the tenant's share of the processor. The session decides how long the connection
//! lives.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context as TaskContext, Poll, ready};
use std::time::Duration;

use glocal_core::deny::Deny;
use glocal_core::limits::{HANDSHAKE_MS_MAX, HTTP_PIPE_BYTES};
use glocal_core::quota::memory::Owner;
use glocal_core::quota::rate::Admission;
use glocal_engine::session::machine::Machine as _;
use glocal_http::Host;
use glocal_net::handshakes::{HandshakeSlot, Handshakes};
use glocal_net::read_ahead::Transport;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;

use super::{accept, native_machine, tls_handshake};
use crate::context::Context;
use crate::limits::HTTP_RESERVED_BYTES;
use crate::session;
use crate::trust::tls::{ALPN_HTTP, TlsError, http_server_config};

/// Accepts HTTP clients until the shutdown begins.
pub(crate) fn start(context: &Context, listener: TcpListener, handshakes: &Handshakes) -> Result<(), TlsError> {
    let acceptor = TlsAcceptor::from(http_server_config(&context.trust)?);
    context.tasks.spawn(accept(
        context.clone(),
        super::ConnectionSource::Port(listener),
        handshakes.clone(),
        move |context, stream, slot| handshake(context, acceptor.clone(), stream, slot),
    ));
    Ok(())
}

/// Performs the TLS handshake with one client, and serves its requests until the session ends.
async fn handshake(context: Context, acceptor: TlsAcceptor, stream: TcpStream, slot: Box<HandshakeSlot>) {
    let timeout = Duration::from_millis(HANDSHAKE_MS_MAX);
    let client = tls_handshake(&context, &acceptor, stream, &slot, timeout, Some(ALPN_HTTP), |_| ()).await;
    let Some((mut stream, chain, principal)) = client else { return };
    let Some(tenant) = context.shared.tenant(principal.tenant().as_str()) else { return };
    stream.enlarge(false);
    stream.limit_output(HTTP_PIPE_BYTES / 2);

    let owner = Owner::Client(principal.owner_hash());
    let (refusing_tenant, client, clock) = (Arc::clone(&tenant), principal.clone(), context.clock);
    let admission = Arc::new(Admission::default());
    let machine = native_machine(&context, principal, &slot).for_http(Arc::clone(&admission));
    let config = context.config.clone();
    let (shared, key, id) = (Arc::clone(&context.shared), tenant.key(), machine.id());
    let has_stalled = Arc::new(AtomicBool::new(false));
    let host = Host {
        memory: Arc::clone(tenant.memory()),
        owner,
        count_refusal: Arc::new(move |access| {
            refusing_tenant.counters().deny(access, Deny::Memory);
            refusing_tenant.note_refused(&client, Deny::Memory, false, clock.now());
        }),
        admission,
        payload_bytes_max: context.shared.max_payload_bytes as usize,
        is_allowed_origin: Box::new(move |origin| {
            config.now().http_allowed_origins.iter().any(|listed| listed.as_bytes().eq_ignore_ascii_case(origin))
        }),
        session: Box::new(move || Some(shared.session_registry.find(key, id)?.0)),
        has_stalled: Arc::clone(&has_stalled),
        shutdown: context.lame_duck.clone(),
    };

    let (http_end, session_end) = tokio::io::duplex(HTTP_PIPE_BYTES);
    let (serving, served) = oneshot::channel();
    let requests = async {
        Box::pin(glocal_http::serve(stream, http_end, host)).await;
        // Dropping the sender tells the pipe that the last response is written.
        drop(serving);
        std::future::pending::<()>().await;
    };
    let now = context.clock.now();
    let pipe = Pipe { stream: session_end, served, has_stalled };
    let session = session::run(context, pipe, machine, chain, slot, now, HTTP_RESERVED_BYTES);
    // The future `requests` never completes, so this returns when the session ends.
    _ = glocal_http::side_by_side(pin!(requests), pin!(session)).await;
}

/// The session's end of the pipe.
struct Pipe {
    stream: DuplexStream,
    /// Closed when the last response is written.
    served: oneshot::Receiver<()>,
    has_stalled: Arc<AtomicBool>,
}

impl Pipe {
    /// Fails if the HTTP end of the pipe has given up a client that does not read, so that the log has the true reason.
    fn check_not_stalled(&self) -> io::Result<()> {
        if self.has_stalled.load(Ordering::Relaxed) {
            return Err(io::Error::other("the client does not read its answers"));
        }
        Ok(())
    }
}

impl Transport for Pipe {}

impl AsyncRead for Pipe {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check_not_stalled()?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check_not_stalled()?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_not_stalled()?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    /// Also waits until the last HTTP response is written. That response thus gets the time that a session has for its
    /// last frames, and no more.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
        Pin::new(&mut self.served).poll(cx).map(|_| Ok(()))
    }
}
