//! Reads and writes the byte stream of one client connection in one task. Neither direction waits for the other.
//!
//! Output is pulled, not pushed. The pump takes one write's worth of frames from the session's lanes, and takes more
//! only when the stream has accepted them. A slow client's backlog therefore stays in the lanes, which have priorities
//! and limits. The frames go out in vectored writes.
//!
//! Responses are the exception to the independence of the directions. A client that sends requests but never reads
//! could make them pile up. So the pump stops reading while the stream is blocked and too many responses are queued.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use glocal_core::limits::{QUEUED_FRAME_OVERHEAD_BYTES, SLOW_CONSUMER_MS_MAX};
use glocal_core::queue::sched::Drops;
use glocal_core::queue::session::SessionHandle;
use glocal_core::quota::memory::{Account as Memory, Charge, Reserved};
use glocal_engine::session::written::Account;
use glocal_net::read_ahead::Transport;
use glocal_os::clock::Clock;
use smallvec::SmallVec;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::read_buffer::{Filled, LARGE_READ_BYTES, ReadBuffer};
use crate::context::clients::polling::{BusyPolls, Polling};
use crate::limits::TURN_WRITES_MAX;

/// Size of the packet backlog above which a blocked connection stops reading, in bytes: a hundred responses or more.
const MQTT_BACKLOG_BYTES_MAX: usize = 16 * 1024;

/// Maximum number of bytes in one write to a client that reads much.
const LARGE_WRITE_BYTES: usize = 64 * 1024;
/// Maximum number of bytes in one write to other clients: one TLS record.
const WRITE_BYTES: usize = 16 * 1024;
/// Divisor of the lanes' capacity: one write takes at most that fraction. TLS holds as much again.
const WRITE_CAPACITY_DIVISOR: usize = 4;
/// Additional memory for large buffers. Written data exists twice: as plain text, and encrypted.
const LARGE_BYTES: usize = LARGE_READ_BYTES + 2 * LARGE_WRITE_BYTES;
/// Maximum number of parts in one write.
const WRITE_PARTS: usize = 1024;
/// Number of parts for which a session keeps memory after a write. A write of common messages has no more.
const KEEP_PARTS: usize = 64;
/// Time limit for writing the last frames when a session ends, in milliseconds.
const FINISH_MS: u64 = 1_000;

/// Number of a refused client's first bytes that are read: enough for the protocol level of MQTT.
const FIRST_READ_BYTES: usize = 16;
/// Maximum time to wait for the first bytes of a client that is refused.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause after which a client counts as silent when its session has ended.
const LINGER: Duration = Duration::from_millis(50);
/// Number of bytes to read at once from such a client.
const LINGER_READ_BYTES: usize = 16 * 1024;

/// Number of bytes that fit into the receive buffer of any common client's socket.
const CLIENT_BUFFER_BYTES: usize = 32 * 1024;

/// Event of a session.
#[derive(Debug)]
pub(super) enum Event {
    /// Bytes were added to the buffer.
    Read {
        /// True if reading stopped because the batch was full. The stream may then have more.
        full: bool,
    },
    /// The client has closed its side.
    Closed,
    /// A deadline was reached.
    Timer,
    /// The bundle or the configuration has changed, or the shutdown has begun.
    Changed,
    /// The stream has stopped accepting data.
    Blocked,
    /// An operation that waits for capacity may be tried again, or the session's pulls need work.
    Retry,
    /// The session may continue its work.
    More,
}

/// Activity of a session beside writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    /// The session reads input.
    Reading,
    /// The session does not read, because an operation waits for capacity.
    Waiting,
    /// The session does not read, because it has work left for its next turn.
    Working,
}

/// Stream of a session with its pending output.
#[derive(Debug)]
pub(super) struct Pump<S> {
    stream: S,
    /// Output that the stream has not accepted yet, in order. `poll_write` refills it only when it is empty.
    out: VecDeque<Bytes>,
    /// Scratch space for parts on their way from the lanes to `out`. It is empty between calls.
    parts: Vec<Bytes>,
    /// Maximum number of bytes in one write, as the stream was last told.
    write_bytes: usize,
    dequeued: DequeuedBytes,
    /// Memory of the output while the client does not read, if the tenant is known.
    output_charge: Option<Charge>,
    drops: Drops,
    /// Account that counts written messages.
    account: Option<Account>,
    /// Number of bytes written since the last flush. Some of them may be in the stream's buffers.
    unflushed: usize,
    /// Number of bytes written since the last read.
    unanswered: usize,
    /// True if the stream accepts no data, and [`Event::Blocked`] was returned.
    blocked: bool,
    /// Memory of the packets that were queued behind blocked output, in bytes.
    backlog_bytes: usize,
    /// Error to return after the bytes before it.
    pending_error: Option<io::Error>,
    /// True if the last read has left no input in the buffers of the stream.
    is_drained: bool,
    polling: Polling,
    /// Memory for large buffers, if the tenant is known.
    large_buffer_memory: Option<Reserved>,
    /// True if the client has sent or read so much at once that it has large buffers.
    is_large: bool,
    /// True if the stream has accepted data since the last call of [`Self::take_progress`].
    has_progress: bool,
    /// See [`Self::set_patient`].
    is_patient: bool,
}

/// Bytes that have left the lanes and are still in memory. A frame stays in memory as a whole until its last byte is
/// written.
#[derive(Debug, Default)]
struct DequeuedBytes {
    /// The last write, and the earlier parts of its first frame.
    held: usize,
    /// Upper limit for the dequeued bytes of a frame whose rest is still in the lanes.
    begun: usize,
}

impl DequeuedBytes {
    /// Records a write of `bytes`. Before this write, the lanes held the last `unfinished` bytes of a partly dequeued
    /// frame.
    const fn add(&mut self, unfinished: usize, bytes: usize) {
        self.held = bytes + if unfinished > 0 { self.begun } else { 0 };
        self.begun = if unfinished > bytes { self.held } else { bytes - unfinished };
    }
}

impl<S: Transport> Pump<S> {
    pub(super) fn new(mut stream: S, busy_polls: Arc<BusyPolls>) -> Self {
        stream.enlarge(false);
        stream.limit_output(WRITE_BYTES);
        Self {
            stream,
            out: VecDeque::new(),
            parts: Vec::new(),
            write_bytes: WRITE_BYTES,
            dequeued: DequeuedBytes::default(),
            output_charge: None,
            drops: Drops::new(),
            account: None,
            unflushed: 0,
            unanswered: 0,
            blocked: false,
            backlog_bytes: 0,
            pending_error: None,
            is_drained: false,
            polling: Polling::new(busy_polls),
            large_buffer_memory: None,
            is_large: false,
            has_progress: false,
            is_patient: false,
        }
    }

    /// Sets the account that counts written and lost messages, and the tenant's memory for buffers.
    pub(super) fn charge_to(&mut self, account: Account, memory: Arc<Memory>) {
        self.account = Some(account);
        self.output_charge = Some(Charge::new(Arc::clone(&memory)));
        self.large_buffer_memory = Some(Reserved::new(memory));
    }

    /// Switches to large buffers if the tenant has spare memory, or back to small ones.
    pub(super) fn set_large_buffers(&mut self, is_large: bool, buffer: &mut ReadBuffer) {
        if self.is_large == is_large {
            return;
        }
        let Some(spare) = &mut self.large_buffer_memory else { return };
        let is_changed = if is_large { spare.add_spare(LARGE_BYTES) } else { buffer.is_empty() && spare.resize(0) };
        if is_changed {
            self.is_large = is_large;
            self.stream.enlarge(is_large);
            buffer.enlarge(is_large);
        }
    }

    /// Returns true if the session has large buffers.
    pub(super) const fn is_large(&self) -> bool {
        self.is_large
    }

    /// Returns the list of messages that the lanes have dropped, and that are not counted yet.
    pub(super) const fn drops(&mut self) -> &mut Drops {
        &mut self.drops
    }

    /// Returns true if the stream accepted no more data at the last attempt.
    pub(super) const fn is_blocked(&self) -> bool {
        self.blocked
    }

    /// Returns true if the stream has accepted data since the last call.
    pub(super) const fn take_progress(&mut self) -> bool {
        std::mem::replace(&mut self.has_progress, false)
    }

    /// Makes [`Self::finish`] wait until the client closes the connection, because much data may still be in transit.
    pub(super) const fn set_patient(&mut self, is_patient: bool) {
        self.is_patient = is_patient;
    }

    /// Makes the stream fail if the client's machine acknowledges nothing for `timeout`, or ends that for `None`.
    ///
    /// The system would also end the connection of a busy client whose receive buffer is full. So the timeout applies
    /// only while that buffer cannot be full, and the caller must repeat the call more often than `timeout`.
    pub(super) fn set_ack_timeout(&self, timeout: Option<Duration>) {
        let may_be_full = self.blocked || self.unanswered > CLIENT_BUFFER_BYTES;
        self.stream.set_ack_timeout(if may_be_full { None } else { timeout });
    }

    /// Returns the number of bytes that were taken from the lanes but not written.
    pub(super) fn unwritten_bytes(&self) -> usize {
        self.out.iter().map(Bytes::len).sum()
    }

    /// Charges the tenant for pending output while the stream is blocked, including encrypted bytes that TLS may still
    /// hold.
    fn charge_output(&mut self) {
        let encrypted = self.unflushed.min(self.write_bytes);
        let held = self.dequeued.held + self.out.len() * QUEUED_FRAME_OVERHEAD_BYTES + encrypted;
        if let Some(writing) = &mut self.output_charge {
            writing.set_held(if self.blocked { held } else { 0 });
        }
    }

    /// Sets the maximum time of busy polling in microseconds; 0 disables it.
    pub(super) const fn set_busy_poll(&mut self, micros: u64) {
        self.polling.set_window(micros);
    }

    /// Queues a frame before all frames that are still in the lanes.
    pub(super) fn write(&mut self, frame: Bytes) {
        if !frame.is_empty() {
            self.out.push_back(frame);
        }
    }

    /// Queues output of a machine that writes its messages itself, as that of MQTT does.
    pub(super) fn write_packets(&mut self, packets: Bytes) {
        if self.out.is_empty() {
            self.dequeued.held = 0;
            self.backlog_bytes = 0;
        }
        self.dequeued.held += packets.len();
        if self.blocked {
            self.backlog_bytes += packets.len() + QUEUED_FRAME_OVERHEAD_BYTES;
        }
        self.write(packets);
    }

    /// Returns the number of bytes that the MQTT machine may write next, and lets the stream take as many. It is 0
    /// while the stream is blocked.
    pub(super) fn capacity_bytes(&mut self) -> usize {
        let write_bytes = self.write_bytes_max();
        self.set_write_bytes(write_bytes);
        if self.blocked { 0 } else { write_bytes }
    }

    /// Returns the size of a full write with the current buffers.
    #[inline]
    const fn write_bytes_max(&self) -> usize {
        if self.is_large { LARGE_WRITE_BYTES } else { WRITE_BYTES }
    }

    /// Tells the stream the size of one write, if that size has changed.
    #[inline]
    fn set_write_bytes(&mut self, bytes: usize) {
        if bytes != self.write_bytes {
            self.write_bytes = bytes;
            self.stream.limit_output(bytes);
        }
    }

    /// Returns true if reading must stop, because too many packets of [`Self::write_packets`] wait for the stream.
    pub(super) const fn has_packet_backlog(&self) -> bool {
        self.blocked && self.backlog_bytes > MQTT_BACKLOG_BYTES_MAX
    }

    /// Writes pending output, and polls for the next event.
    pub(super) fn poll_next(
        &mut self,
        cx: &mut TaskContext<'_>,
        handle: Option<&SessionHandle>,
        buffer: &mut ReadBuffer,
        activity: Activity,
        clock: Clock,
    ) -> Poll<io::Result<Event>> {
        match self.poll_write(cx, handle, buffer, clock) {
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) | Poll::Pending => {}
        }

        // Output that is left after `poll_write` means that the stream has stopped accepting data.
        let was_blocked = self.blocked;
        self.blocked = !self.out.is_empty();
        if self.blocked || was_blocked {
            self.charge_output();
        }
        if self.blocked && !was_blocked {
            return Poll::Ready(Ok(Event::Blocked));
        }
        if handle.is_some_and(|handle| handle.take_retry() || handle.credit().is_some()) {
            return Poll::Ready(Ok(Event::Retry));
        }

        let read = match activity {
            // The task wakes when the client has read some of these responses.
            Activity::Reading | Activity::Working if self.has_response_backlog(handle, clock) => {
                self.pause_reading(buffer)
            }
            Activity::Reading => self.poll_read(cx, buffer),
            Activity::Waiting => self.pause_reading(buffer),
            Activity::Working => return Poll::Ready(Ok(Event::More)),
        };
        match read {
            Poll::Ready(_) => self.polling.on_read(clock),
            Poll::Pending => self.polling.on_no_input(cx, clock),
        }
        read
    }

    /// Returns true if the stream is blocked, and so many responses wait for it that reading must stop.
    #[inline]
    fn has_response_backlog(&self, handle: Option<&SessionHandle>, clock: Clock) -> bool {
        if !self.blocked {
            return false;
        }
        self.has_packet_backlog()
            || handle.is_some_and(|handle| handle.inbox().with(|lanes| lanes.has_response_backlog(clock.now())))
    }

    /// Reads nothing. Meanwhile a small buffer takes no more memory than its bytes.
    fn pause_reading<T>(&self, buffer: &mut ReadBuffer) -> Poll<T> {
        if !self.is_large {
            buffer.shrink();
        }
        Poll::Pending
    }

    fn poll_read(&mut self, cx: &mut TaskContext<'_>, buffer: &mut ReadBuffer) -> Poll<io::Result<Event>> {
        if let Some(error) = self.pending_error.take() {
            return Poll::Ready(Err(error));
        }
        if self.is_drained && self.stream.poll_input(cx).is_pending() {
            buffer.on_no_input();
            return Poll::Pending;
        }

        let filled = buffer.poll_fill(cx, &mut self.stream);
        self.is_drained = matches!(filled, Poll::Pending | Poll::Ready(Filled { full: false, error: None, .. }));
        let Filled { read, full, error } = std::task::ready!(filled);
        if read == 0 {
            return Poll::Ready(match error {
                Some(error) => Err(error),
                None => Ok(Event::Closed),
            });
        }

        // The bytes before an error are processed first.
        self.pending_error = error;
        self.unanswered = 0;
        if full {
            self.set_large_buffers(true, buffer);
            self.stream.rest();
        }
        Poll::Ready(Ok(Event::Read { full }))
    }

    /// Writes until the stream is blocked, the lanes are empty or the turn is over. Each of these wakes the task later,
    /// so the result is never `Ready(Ok)`.
    fn poll_write(
        &mut self,
        cx: &mut TaskContext<'_>,
        handle: Option<&SessionHandle>,
        buffer: &mut ReadBuffer,
        clock: Clock,
    ) -> Poll<io::Result<()>> {
        let mut writes = 0;
        loop {
            if self.out.is_empty() {
                if writes == TURN_WRITES_MAX {
                    // The lanes may have more, but they do not wake the task for it.
                    cx.waker().wake_by_ref();
                    return self.poll_flush(cx);
                }
                writes += 1;

                let Some(handle) = handle else { return self.poll_flush(cx) };
                if !self.refill(cx, handle, buffer, clock) {
                    return self.poll_flush(cx);
                }
            }

            let written = std::task::ready!(self.poll_write_parts(cx))?;
            if written == 0 && !self.out.is_empty() {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.has_progress = true;
            self.unflushed += written;
            self.unanswered = self.unanswered.saturating_add(written);
            self.consume(written);

            if self.out.is_empty() {
                // A burst of many parts must not leave large allocations in an idle session.
                if self.out.capacity() > KEEP_PARTS {
                    self.out = VecDeque::new();
                    self.parts = Vec::new();
                }
                self.polling.on_written(clock);
                if let Some(account) = &self.account {
                    account.written(&mut self.drops);
                }
            }
        }
    }

    /// Moves the frames for one write from the lanes to `out`. Returns false if the lanes have none.
    #[inline]
    fn refill(
        &mut self,
        cx: &mut TaskContext<'_>,
        handle: &SessionHandle,
        buffer: &mut ReadBuffer,
        clock: Clock,
    ) -> bool {
        let full_bytes = self.write_bytes_max();
        let parts = &mut self.parts;
        let drops = &mut self.drops;
        let filled = handle.inbox().poll_drain(cx, |lanes| {
            // Data that cannot be written yet occupies memory, so take less if capacity is low.
            let write_bytes = full_bytes.min(lanes.capacity_bytes() / WRITE_CAPACITY_DIVISOR);
            let unfinished = lanes.unfinished_charged_bytes();
            let bytes = lanes.fill_parts(write_bytes, WRITE_PARTS, clock.now(), parts, drops);
            (bytes > 0).then_some((write_bytes, unfinished, bytes))
        });
        let Poll::Ready(Some((write_bytes, unfinished, bytes))) = filled else { return false };

        self.out.extend(self.parts.drain(..));
        self.dequeued.add(unfinished, bytes);
        self.set_write_bytes(write_bytes);
        if bytes == full_bytes {
            self.set_large_buffers(true, buffer);
        }
        true
    }

    fn poll_write_parts(&mut self, cx: &mut TaskContext<'_>) -> Poll<io::Result<usize>> {
        let slices: SmallVec<[IoSlice<'_>; KEEP_PARTS]> =
            self.out.iter().take(WRITE_PARTS).map(|part| IoSlice::new(part)).collect();
        Pin::new(&mut self.stream).poll_write_vectored(cx, &slices)
    }

    /// Flushes the stream. Returns `Pending` on success too, as [`Self::poll_write`] requires.
    fn poll_flush(&mut self, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        if self.unflushed > 0 {
            std::task::ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.unflushed = 0;
        }
        Poll::Pending
    }

    /// Removes the first `written` bytes from the pending output.
    fn consume(&mut self, mut written: usize) {
        while written > 0
            && let Some(front) = self.out.front_mut()
        {
            let part = written.min(front.len());
            front.advance(part);
            written -= part;
            if front.is_empty() {
                self.out.pop_front();
            }
        }
    }

    /// Writes the greeting, and waits a moment for the client's first bytes, which go to `learn`. If the broker closes
    /// earlier, nats-py reports a lost connection, and does not read the reason.
    pub(super) async fn await_client(&mut self, learn: impl FnOnce(&[u8])) {
        let exchange = async {
            self.write_out().await?;
            self.stream.flush().await?;
            let mut first = [0; FIRST_READ_BYTES];
            let read = self.stream.read(&mut first).await?;
            learn(first.get(..read).unwrap_or_default());
            Ok::<_, io::Error>(())
        };
        let _ = tokio::time::timeout(FIRST_BYTES_TIMEOUT, exchange).await;
    }

    async fn write_out(&mut self) -> io::Result<()> {
        while let Some(part) = self.out.front_mut() {
            self.stream.write_all_buf(part).await?;
            self.out.pop_front();
        }
        Ok(())
    }

    /// Moves the rest of a partly taken frame from the lanes to the pending output.
    pub(super) fn complete_frame(&mut self, handle: &SessionHandle, clock: Clock) {
        handle
            .inbox()
            .with(|lanes| lanes.fill(lanes.unfinished_bytes(), clock.now(), &mut self.parts, &mut self.drops));
        self.out.extend(self.parts.drain(..));
    }

    /// Writes the queued frames and one last frame within a time limit, and closes the stream.
    pub(super) async fn finish(&mut self, handle: Option<&SessionHandle>, last: Bytes, clock: Clock) {
        let last_bytes = last.len();
        let patience = Duration::from_millis(SLOW_CONSUMER_MS_MAX);
        let (linger, limit) =
            if self.is_patient { (patience, patience) } else { (LINGER, Duration::from_millis(FINISH_MS)) };
        let write = async {
            if let Some(handle) = handle {
                handle.inbox().with(|lanes| {
                    lanes.fill_parts(LARGE_WRITE_BYTES, WRITE_PARTS, clock.now(), &mut self.parts, &mut self.drops)
                });
                // The last frame must not begin in the middle of another frame.
                self.complete_frame(handle, clock);
            }
            self.write(last);
            self.write_out().await?;
            self.stream.shutdown().await?;

            // Lingering close: if the client still sends data, the system would reset the connection before the client
            // has read the last frame.
            let mut rest = vec![0; LINGER_READ_BYTES];
            while let Ok(Ok(1..)) = tokio::time::timeout(linger, self.stream.read(&mut rest)).await {}
            Ok::<_, std::io::Error>(())
        };
        // A client that does not read loses only the last frames.
        let _ = tokio::time::timeout(limit, write).await;
        let unwritten = self.unwritten_bytes().saturating_sub(last_bytes);
        if let Some(account) = &self.account {
            account.ended(&mut self.drops, unwritten);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_frame_is_held_until_the_write_after_its_last_byte() {
        let mut taken = DequeuedBytes::default();
        let mut write = |unfinished, bytes| {
            taken.add(unfinished, bytes);
            taken.held
        };
        // A frame of 250 bytes, then one of 120, then small ones.
        let held = [write(0, 100), write(150, 100), write(50, 100), write(70, 100), write(0, 100)];
        assert_eq!(held, [100, 200, 300, 150, 100]);
    }
}
