//! The connection task: one reader, one writer, one prober, and the reconnects.
//!
//! The writer takes all buffered bytes and writes up to [`CLIENT_WRITE_BYTES`] at once. The reader decodes frames in
//! place. An invalid frame closes the connection, and never causes a panic.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fmt, io};

use bytes::{Buf as _, BytesMut};
use glocal_core::limits::{CLIENT_WRITE_BYTES, CONTROL_BYTES_MAX};
use glocal_wire::control::{Control, Ping, Pong};
use glocal_wire::data::{DataFrame, DataKind};
use glocal_wire::frame::{FrameLimits, Next, next_frame};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout, timeout_at};

use crate::backlog::{End, Offer};
use crate::error::ConnectError;
use crate::establish::{self, Established, establish};
use crate::limits::CLIENT_DELIVER_WAIT_MS;
use crate::message::Delivery;
use crate::outbox::WriterStep;
use crate::progress::POLL_INTERVAL;
use crate::state::{Entry, Event, Inner, UNLIMITED, increment};
use crate::sync::lock;
use crate::transport::{Reader, Writer};

/// Maximum time for the writer to finish when the client closes.
const CLOSE_WAIT: Duration = Duration::from_secs(2);
/// Maximum time for the broker to close its side when the client closes.
const LINGER: Duration = Duration::from_millis(250);
/// Time for the reader to receive the broker's reason after the writer has failed.
const REASON_WAIT: Duration = Duration::from_secs(1);
/// Step by which the read buffer grows while it is small, in bytes. Each read has at least a quarter of this free.
const READ_BYTES: usize = 64 * 1024;
/// Capacity that an empty write buffer may keep, in bytes.
const RETAINED_BYTES_MAX: usize = 4 * glocal_core::limits::CLIENT_OUTBOX_BYTES_MAX;
/// Capacity that each empty buffer of a client inside a broker may keep, in bytes.
const ATTACHED_RETAINED_BYTES_MAX: usize = READ_BYTES / 2;

/// Serves one client until it is closed. `established` is its first connection.
pub(crate) async fn supervise(inner: Arc<Inner>, mut established: Established) {
    loop {
        let reason = serve(&inner, established).await;
        inner.go_offline();
        if inner.closing.is_cancelled() {
            break;
        }
        tracing::debug!(%reason, "disconnected");
        inner.emit(Event::Disconnected { reason });
        established = match redial(&inner).await {
            Some(reconnected) => reconnected,
            None => break,
        };
        inner.go_online(&established.session);
        increment(&inner.counters.reconnects);
        inner.emit(Event::Connected { node: established.session.node.clone() });
    }
    inner.finish();
}

/// Dials until a broker accepts the session. Returns `None` if the client closes or reaches its limit of attempts.
async fn redial(inner: &Inner) -> Option<Established> {
    let policy = &inner.options.reconnect;
    if !policy.enabled {
        return None;
    }
    let mut failures = 0u32;
    let mut reported = None;
    while policy.attempts_max.is_none_or(|max| failures < max) {
        let pause = establish::redial_pause(failures, policy.pause_min, policy.pause_max, establish::random());
        let attempt = async {
            tokio::time::sleep(pause).await;
            establish(&inner.options).await
        };
        tokio::select! {
            () = inner.closing.cancelled() => return None,
            result = attempt => match result {
                Ok(established) => return Some(established),
                Err(error) => {
                    tracing::debug!(%error, failures, "cannot reconnect");
                    report_refusal(inner, &error, &mut reported);
                }
            },
        }
        failures = failures.saturating_add(1);
    }
    None
}

/// Emits [`Event::Refused`] if a broker or the proxy has refused the client, unless the same reason was `reported`
/// last.
fn report_refusal(inner: &Inner, error: &ConnectError, reported: &mut Option<String>) {
    let errors = match error {
        ConnectError::Exhausted(errors) => errors.as_slice(),
        one => std::slice::from_ref(one),
    };
    let refusals = errors.iter().filter(|error| {
        matches!(error, ConnectError::Refused { .. } | ConnectError::RefusedCertificate { .. })
            || error.obstacle().is_some_and(crate::dial::DialError::is_lasting)
    });
    // Addresses are tried in random order, so take the minimum to get the same reason on every attempt.
    let Some(reason) = refusals.map(ToString::to_string).min() else { return };
    if reported.as_ref() != Some(&reason) {
        *reported = Some(reason.clone());
        inner.emit(Event::Refused { reason });
    }
}

/// Serves one connection until it is lost or closed, and returns the reason.
async fn serve(inner: &Arc<Inner>, established: Established) -> String {
    let Established { link, session, received } = established;
    let activity = AtomicU64::new(0);
    let mut writer = tokio::spawn(write_all(Arc::clone(inner), link.writer, RETAINED_BYTES_MAX));
    let limits = FrameLimits::open(session.max_payload);
    let reading = read_all(inner, link.reader, received, limits, &activity, usize::MAX);
    tokio::pin!(reading);
    let reason = tokio::select! {
        reason = &mut reading => reason,
        reason = probe(inner, &activity) => reason,
        // A broker sends its reason before it closes, and that reason is more useful than the write error.
        written = &mut writer => match timeout(REASON_WAIT, &mut reading).await {
            Ok(reason) => reason,
            Err(_) => match written {
                Ok(Err(error)) => error.to_string(),
                Ok(Ok(())) | Err(_) => "closed".to_owned(),
            },
        },
        () = inner.closing.cancelled() => {
            inner.outbox.close();
            // Keep reading, because closing a socket with unread bytes resets the connection, and the broker could then
            // lose the last publishes.
            let finished = async {
                tokio::select! {
                    _ = &mut writer => { let _ = timeout(LINGER, &mut reading).await; }
                    _ = &mut reading => {}
                }
            };
            let _ = timeout(CLOSE_WAIT, finished).await;
            "closed".to_owned()
        }
    };
    if !writer.is_finished() {
        // The next connection must not share the send buffer with this writer.
        writer.abort();
        let _ = writer.await;
    }
    let Some(quic) = link.quic else { return reason };
    // Check for a reset first, because `close` consumes the link.
    let is_reset = quic.is_reset();
    quic.close().await;
    if is_reset { "the broker has restarted or given up the connection (stateless reset)".to_owned() } else { reason }
}

/// Serves the only connection of a client in the caller's task, until the other side closes it.
pub(crate) async fn serve_attached(inner: Arc<Inner>, established: Established) {
    /// Guard that wakes all of the client's waiting operations, even if the future is dropped.
    struct Finish(Arc<Inner>);
    impl Drop for Finish {
        fn drop(&mut self) {
            self.0.finish();
        }
    }
    let Established { link, session, received } = established;
    let _finish = Finish(Arc::clone(&inner));
    let activity = AtomicU64::new(0);
    let limits = FrameLimits::open(session.max_payload);
    let closing = async {
        inner.closing.cancelled().await;
        inner.outbox.close();
    };
    let writing = async {
        // After a failed write, the reader finds the end of the stream.
        let _ = tokio::join!(closing, write_all(Arc::clone(&inner), link.writer, ATTACHED_RETAINED_BYTES_MAX));
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = writing => {}
        _ = read_all(&inner, link.reader, received, limits, &activity, ATTACHED_RETAINED_BYTES_MAX) => {}
    }
}

/// Writes the contents of the send buffer to the connection until the buffer is closed.
async fn write_all(inner: Arc<Inner>, mut writer: Writer, retained_bytes_max: usize) -> io::Result<()> {
    let mut chunk = BytesMut::new();
    loop {
        match inner.outbox.take(&mut chunk) {
            WriterStep::Nothing => inner.outbox.filled().await,
            WriterStep::Close => return writer.shutdown().await,
            WriterStep::Bytes => {
                for part in chunk.chunks(CLIENT_WRITE_BYTES) {
                    writer.write_all(part).await?;
                }
                writer.flush().await?;
                chunk.clear();
                // Release the buffer after a large message, so that the client does not hold that memory forever.
                if chunk.capacity() > retained_bytes_max {
                    chunk = BytesMut::new();
                }
            }
        }
    }
}

/// Reads and processes frames until the connection ends, and returns the reason. Increments `activity` after each read.
/// A buffer that has grown beyond `retained_bytes_max` is released as soon as it is empty.
async fn read_all(
    inner: &Inner,
    mut reader: Reader,
    mut buffer: BytesMut,
    limits: FrameLimits,
    activity: &AtomicU64,
    retained_bytes_max: usize,
) -> String {
    let mut is_large = false;
    let mut incomplete_since = None;
    loop {
        let received_bytes = buffer.len();
        is_large |= buffer.capacity() > retained_bytes_max;
        let missing = match take_frames(inner, &mut buffer, &limits).await {
            Ok(missing) => missing,
            Err(reason) => return reason,
        };
        if buffer.is_empty() || buffer.len() < received_bytes {
            incomplete_since = None;
        } else if incomplete_since.get_or_insert_with(Instant::now).elapsed() >= POLL_INTERVAL {
            // A large frame is arriving over a slow connection, and all responses wait behind it.
            lock(&inner.state).progress.note_transit();
        }
        if is_large && buffer.is_empty() {
            buffer = BytesMut::new();
            is_large = false;
        }
        // The buffer grows with the bytes received, not with the announced length.
        let growth_max = buffer.len().max(READ_BYTES);
        buffer.reserve(missing.clamp(READ_BYTES / 4, growth_max));
        match reader.read_buf(&mut buffer).await {
            Ok(0) => return "the broker closed the connection".to_owned(),
            Ok(_) => activity.fetch_add(1, Ordering::Relaxed),
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                return "the broker or a device on the way closed the connection".to_owned();
            }
            Err(error) => return error.to_string(),
        };
    }
}

/// Processes every complete frame. Returns the minimum number of bytes that the next frame lacks.
async fn take_frames(inner: &Inner, buffer: &mut BytesMut, limits: &FrameLimits) -> Result<usize, String> {
    let mut used = 0;
    let missing = loop {
        let rest = buffer.get(used..).unwrap_or_default();
        match next_frame(rest, limits).map_err(violation)? {
            Next::Need(bytes) => break bytes.saturating_sub(rest.len()),
            Next::Control { kind, body, frame_bytes } => {
                let frame = Control::decode(kind, body, CONTROL_BYTES_MAX).map_err(violation)?;
                if let Some(frame) = frame {
                    on_control(inner, frame)?;
                }
                used += frame_bytes;
            }
            Next::Data { frame, frame_bytes } => {
                on_data(inner, &frame).await?;
                used += frame_bytes;
            }
        }
    };
    buffer.advance(used);
    Ok(missing)
}

/// Returns the reason for closing a connection on which the broker has violated the protocol.
fn violation(what: impl fmt::Display) -> String {
    format!("the broker broke the protocol: {what}")
}

/// Processes a control frame. An error is the reason for closing the connection.
fn on_control(inner: &Inner, frame: Control) -> Result<(), String> {
    match frame {
        Control::Subscribed(body) => inner.on_subscribed(body.sid),
        Control::Denied(body) => inner.on_denied(body),
        Control::Ack(body) => inner.resolve(body.seq, Ok(body.targets)),
        Control::NoResponders(body) => inner.on_no_responders(&body),
        Control::Unreached(body) => inner.on_unreached(body),
        Control::Ping(Ping { token }) => {
            let pong = Control::from(Pong { token });
            // The reader must not wait for the send buffer: the broker may be waiting for this client to read.
            inner
                .outbox
                .push_now(|buffer| pong.encode_into(buffer))
                .map_err(|_| "the broker sends too many probes and does not read the answers".to_owned())?;
        }
        Control::Pong(Pong { token }) => inner.on_pong(token),
        Control::Goodbye(body) => inner.emit(Event::Goodbye {
            code: body.code,
            text: body.text,
            grace: Duration::from_millis(u64::from(body.grace_ms)),
        }),
        Control::Error(body) => return Err(format!("the broker ended the session: {} ({})", body.text, body.code)),
        other => return Err(violation(format_args!("unexpected {}", other.name()))),
    }
    Ok(())
}

/// Passes a delivery to each subscription or request that it names.
async fn on_data(inner: &Inner, frame: &DataFrame<'_>) -> Result<(), String> {
    let subs = frame.ext.fields().subs;
    let (DataKind::Deliver, Some(subs), Some(delivery)) = (frame.kind, subs, Delivery::from_frame(frame)) else {
        return Err(violation("not a delivery"));
    };
    increment(&inner.counters.delivered);
    for sid in subs.iter() {
        // A delivery can arrive after its subscription was removed.
        let Some(entry) = lock(&inner.state).entries.get(&sid).cloned() else { continue };
        if !entry.is_for_replies {
            deliver(inner, &entry, delivery.clone()).await;
            continue;
        }
        // Replies never block the reader, and a reply to a finished request is discarded.
        let may_wait = false;
        if let Some(queue) = inner.reply_queue(frame.name)
            && let Offer::Dropped { .. } = queue.offer(delivery.clone(), may_wait)
        {
            increment(&inner.counters.dropped);
        }
    }
    Ok(())
}

/// Queues a delivery for a subscription, and ends the subscription at its message limit.
async fn deliver(inner: &Inner, entry: &Entry, delivery: Delivery) {
    increment(&entry.received);
    // The client enforces the subscription's message limit too, because deliveries may be in flight before the broker
    // receives the limit.
    let remaining = entry.remaining.load(Ordering::Relaxed);
    if remaining != UNLIMITED {
        entry.remaining.store(remaining.saturating_sub(1), Ordering::Relaxed);
        if remaining == 0 {
            return;
        }
    }
    let mut may_wait = true;
    let mut offer = entry.queue.offer(delivery, may_wait);
    if matches!(offer, Offer::Full(_)) {
        // While the reader waits, no other subscription gets a message. The wait therefore has a limit.
        let deadline = Instant::now() + Duration::from_millis(CLIENT_DELIVER_WAIT_MS);
        while let Offer::Full(waiting) = offer {
            may_wait = timeout_at(deadline, entry.queue.wait_for_space()).await.is_ok();
            offer = entry.queue.offer(waiting, may_wait);
        }
    }
    if let Offer::Dropped { first } = offer {
        increment(&inner.counters.dropped);
        if first {
            inner.emit(Event::SlowConsumer { filter: entry.filter.clone(), dropped: entry.queue.dropped() });
        }
    }
    if remaining == 1 {
        lock(&inner.state).entries.remove(&entry.sid);
        entry.queue.close(End::Closed);
    }
}

/// Sends a ping whenever the connection has been idle for a while. Returns the reason for closing the connection if the
/// broker stays silent after a ping.
async fn probe(inner: &Inner, activity: &AtomicU64) -> String {
    let mut seen = activity.load(Ordering::Relaxed);
    let mut probed = false;
    loop {
        tokio::time::sleep(inner.options.timeouts.silence).await;
        let now = activity.load(Ordering::Relaxed);
        if now != seen {
            seen = now;
            probed = false;
        } else if probed {
            return "the broker does not answer".to_owned();
        } else {
            probed = true;
            // Token 0 has no waiter: any received byte shows that the broker is alive. A full buffer counts as silence,
            // too.
            let ping = Control::from(Ping { token: 0 });
            let _ = inner.outbox.push_now(|buffer| ping.encode_into(buffer));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::options::{ConnectOptions, PemSource};
    use crate::state::Session;
    use crate::tests::broker::{MAX_PAYLOAD, welcome};

    fn inner() -> Inner {
        let session = Session::new("localhost:1".parse().unwrap(), welcome());
        let inner = Inner::new(ConnectOptions::new(Vec::new(), PemSource::Text(String::new())), session.clone());
        inner.go_online(&session);
        inner
    }

    fn take(inner: &Inner, bytes: &[u8]) -> Result<usize, String> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(take_frames(inner, &mut BytesMut::from(bytes), &FrameLimits::open(MAX_PAYLOAD)))
    }

    fn control(frame: impl Into<Control>) -> BytesMut {
        let mut bytes = BytesMut::new();
        frame.into().encode_into(&mut bytes).unwrap();
        bytes
    }

    proptest! {
        #[test]
        fn no_bytes_of_a_broker_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = take(&inner(), &bytes);
        }

        #[test]
        fn no_body_of_a_known_kind_panics(kind in 0u8..0x43, body in proptest::collection::vec(any::<u8>(), 0..100)) {
            let len = u32::try_from(body.len() + 4).unwrap();
            let _ = take(&inner(), &[&len.to_le_bytes()[..], &[kind, 0, 0, 0], &body].concat());
        }
    }

    #[test]
    fn frames_of_another_direction_end_the_session() {
        for frame in
            [control(glocal_wire::control::Ready { tenants: 1 }), control(glocal_wire::control::Subscribed { sid: 1 })]
        {
            let result = take(&inner(), &frame);
            assert_eq!(result.is_ok(), frame.get(4) == Some(&0x04), "{result:?}");
        }
    }

    #[test]
    fn unexpected_answers_are_ignored() {
        use glocal_wire::control::{Ack, NoResponders};
        let inner = inner();
        let places = inner.in_flight.available_permits();
        let stray = NoResponders { seq: 0, subject: "a".to_owned(), reply: "nonsense".to_owned() };
        for frame in [control(Ack { seq: 9, targets: 1 }), control(Pong { token: 9 }), control(stray)] {
            take(&inner, &frame).unwrap();
        }
        assert_eq!(inner.in_flight.available_permits(), places);
    }
}
