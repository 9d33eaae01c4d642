//! Serves one HTTP/1.1 connection. Its requests are carried out by a Glocal client that is attached to the connection's
//! session in the broker.

use std::convert::Infallible;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use glocal_client::{Client, ConnectOptions, PemSource};
use glocal_core::limits::{DIRECT_GET_BYTES_MAX, HEADERS_BYTES_MAX, HTTP_HEAD_BYTES_MAX};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::time::timeout;

use crate::answer;
use crate::call::{Host, OpenSession};
use crate::date::dated;
use crate::dispatch::respond;
use crate::failure::Failure;
use crate::inflow::{Gate, Inflow};
use crate::limits::HTTP_HEADERS_MAX;
use crate::memory::Memory;
use crate::pace::PacedStream;
use crate::parts::side_by_side;

/// Maximum time from the end of one request to the complete head of the next one, in milliseconds. After that time, the
/// connection is closed.
const HTTP_IDLE_MS_MAX: u64 = 60_000;

/// Time for which a closing connection keeps reading, so that a client that is still sending can read the last
/// response.
const LINGER: Duration = Duration::from_secs(1);

/// Serves the requests on `stream` through the session at the other end of `pipe`. If the session is refused, the first
/// request gets the reason. Returns when both are closed.
pub async fn serve<S: AsyncRead + AsyncWrite + Unpin + Send>(stream: S, pipe: DuplexStream, host: Host) {
    let memory = Memory::new(Arc::clone(&host.memory), host.owner, Arc::clone(&host.count_refusal));
    let mut stream = PacedStream::new(stream, memory.clone(), Arc::clone(&host.has_stalled));
    let gate = Gate::default();
    let (from_session, to_session) = tokio::io::split(pipe);
    let pipe = tokio::io::join(Inflow::new(from_session, gate.clone()), to_session);
    match Client::attach(options(&host), pipe).await {
        Ok((client, client_work)) => {
            let link = Arc::new(OpenSession { client, host, memory, gate, last_bucket: Mutex::default() });
            let requests = async {
                // The client is dropped with the last request. This closes the session, and cancels a waiting pull.
                serve_requests(&mut stream, link).await;
                linger(&mut stream).await;
            };
            let requests = pin!(requests);
            let client_work = pin!(client_work);
            let rest = side_by_side(requests, client_work).await;
            rest.await;
        }
        Err(error) => {
            let failure = Failure::from(error);
            let refuse = service_fn(|_| ready(Ok::<_, Infallible>(dated(answer::failed(&memory, failure.clone())))));
            let _ = builder().keep_alive(false).serve_connection(TokioIo::new(&mut stream), refuse).await;
            linger(&mut stream).await;
        }
    }
}

fn options(host: &Host) -> ConnectOptions {
    let mut options = ConnectOptions::new(Vec::new(), PemSource::Text(String::new()));
    "http".clone_into(&mut options.client_name);
    // A pull requests half of this size, which the largest message must not exceed.
    options.buffering.bytes_max = 2 * (host.payload_bytes_max.max(DIRECT_GET_BYTES_MAX) + 2 * HEADERS_BYTES_MAX);
    options
}

fn builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(Duration::from_millis(HTTP_IDLE_MS_MAX));
    builder.max_buf_size(HTTP_HEAD_BYTES_MAX).title_case_headers(true);
    // This is the default of hyper, which then needs no allocation for each request.
    const { assert!(HTTP_HEADERS_MAX == 100) };
    builder
}

async fn serve_requests<S: AsyncRead + AsyncWrite + Unpin + Send>(stream: &mut PacedStream<S>, link: Arc<OpenSession>) {
    let service = service_fn(|request| respond(Arc::clone(&link), request).map(dated).map(Ok::<_, Infallible>).boxed());
    let mut connection = pin!(builder().serve_connection(TokioIo::new(stream), service));
    // Errors are ignored: they affect only this client, and there is no connection left to report them on.
    tokio::select! {
        biased;
        _ = connection.as_mut() => return,
        () = link.client.closed() => {}
        () = link.host.shutdown.cancelled() => {}
    }
    connection.as_mut().graceful_shutdown();
    let _ = connection.await;
}

/// Closes the stream after draining its input. With unread input, the system would reset the connection before the
/// client has read the last response.
async fn linger(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    let close = async {
        let _ = stream.shutdown().await;
        let mut rest = vec![0; HTTP_HEAD_BYTES_MAX];
        while let Ok(1..) = stream.read(&mut rest).await {}
    };
    let _ = timeout(LINGER, close).await;
}
