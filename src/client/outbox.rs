//! The send buffer: publishers append encoded frames, one writer takes all of them at once.
//!
//! Frames are sent in the order in which they were appended. Without a connection, nothing is appended. Memory is
//! bounded: publishers wait at [`CLIENT_OUTBOX_BYTES_MAX`]; frames that cannot wait (pongs, unsubscribes) fail at
//! [`CLIENT_OUTBOX_BYTES_CEILING`]. A larger message is accepted if the buffer is below the limit.

use std::sync::Mutex;

use bytes::BytesMut;
use glocal_core::limits::CLIENT_OUTBOX_BYTES_MAX;
use tokio::sync::Notify;

use crate::limits::CLIENT_OUTBOX_BYTES_CEILING;
use crate::sync::lock;

/// The send buffer of one client for all its connections.
pub(crate) struct Outbox {
    buffer: Mutex<Buffer>,
    /// Wakes the writer: there are bytes to write, or the buffer is closing.
    filled: Notify,
    /// Wakes publishers: there is space, or the state changed.
    changed: Notify,
}

struct Buffer {
    bytes: BytesMut,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// There is no connection, but a new one may follow.
    Offline,
    /// Frames go to the current connection.
    Open,
    /// The writer sends the remaining bytes and closes the connection.
    Closing,
    /// The client is permanently closed.
    Closed,
}

/// Reason for a refused frame.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PushError<E> {
    /// There was no space or no connection in time.
    Timeout,
    /// There is no connection or no space, and the caller cannot wait.
    Offline,
    /// The client is closed.
    Closed,
    /// The frame cannot be encoded. The buffer is unchanged.
    Encode(E),
}

/// Next step of the writer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum WriterStep {
    /// Write the bytes.
    Bytes,
    /// Wait for [`Outbox::filled`].
    Nothing,
    /// Close the connection: all bytes are written.
    Close,
}

impl Outbox {
    pub(crate) fn new() -> Self {
        Self {
            buffer: Mutex::new(Buffer { bytes: BytesMut::new(), state: State::Offline }),
            filled: Notify::new(),
            changed: Notify::new(),
        }
    }

    /// Appends a frame, waiting for space and a connection until `expired` completes. `encode` runs while the buffer is
    /// locked and succeeds at most once, so any other state that it updates stays consistent with the buffer.
    pub(crate) async fn push<E>(
        &self,
        expired: impl Future<Output = ()>,
        mut encode: impl FnMut(&mut BytesMut) -> Result<(), E>,
    ) -> Result<(), PushError<E>> {
        // The fast path needs no timer.
        if let Some(done) = self.try_push(CLIENT_OUTBOX_BYTES_MAX, &mut encode) {
            return done;
        }
        tokio::pin!(expired);
        loop {
            // `notify_waiters` leaves no permit, so the wait is registered before the buffer is tried.
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if let Some(done) = self.try_push(CLIENT_OUTBOX_BYTES_MAX, &mut encode) {
                return done;
            }
            tokio::select! {
                biased;
                () = changed => {}
                () = &mut expired => return Err(PushError::Timeout),
            }
        }
    }

    /// Appends a frame that cannot wait.
    pub(crate) fn push_now<E>(
        &self,
        mut encode: impl FnMut(&mut BytesMut) -> Result<(), E>,
    ) -> Result<(), PushError<E>> {
        self.try_push(CLIENT_OUTBOX_BYTES_CEILING, &mut encode).unwrap_or(Err(PushError::Offline))
    }

    /// Returns `None` if the caller may wait and try again.
    fn try_push<E>(
        &self,
        limit: usize,
        encode: &mut impl FnMut(&mut BytesMut) -> Result<(), E>,
    ) -> Option<Result<(), PushError<E>>> {
        let mut buffer = lock(&self.buffer);
        match buffer.state {
            State::Offline => return None,
            State::Closing | State::Closed => return Some(Err(PushError::Closed)),
            State::Open if buffer.bytes.len() >= limit => return None,
            State::Open => {}
        }
        let was_empty = buffer.bytes.is_empty();
        let encoded = encode(&mut buffer.bytes);
        drop(buffer);
        // The writer waits only after it has found the buffer empty.
        if was_empty && encoded.is_ok() {
            self.filled.notify_one();
        }
        Some(encoded.map_err(PushError::Encode))
    }

    /// Moves the buffered bytes into `into`, which must be empty.
    pub(crate) fn take(&self, into: &mut BytesMut) -> WriterStep {
        let mut buffer = lock(&self.buffer);
        if buffer.bytes.is_empty() {
            return if buffer.state == State::Open { WriterStep::Nothing } else { WriterStep::Close };
        }
        // Swap the two buffers, so that no bytes are copied and the lock is held only briefly.
        std::mem::swap(&mut buffer.bytes, into);
        drop(buffer);
        self.changed.notify_waiters();
        WriterStep::Bytes
    }

    /// Waits until there may be bytes to take.
    pub(crate) async fn filled(&self) {
        self.filled.notified().await;
    }

    /// Opens the buffer for a new connection. `first` is sent before all other frames.
    pub(crate) fn open(&self, first: BytesMut) {
        let mut buffer = lock(&self.buffer);
        // A client that was closed during the dial stays closed.
        if buffer.state == State::Offline {
            buffer.bytes = first;
            buffer.state = State::Open;
        }
        drop(buffer);
        self.filled.notify_one();
        self.changed.notify_waiters();
    }

    /// Records the loss of the connection, and discards the buffered frames.
    pub(crate) fn go_offline(&self) {
        let mut buffer = lock(&self.buffer);
        buffer.bytes.clear();
        if buffer.state == State::Open {
            buffer.state = State::Offline;
        }
    }

    /// Refuses further frames. The writer sends the buffered ones and closes the connection.
    pub(crate) fn close(&self) {
        let mut buffer = lock(&self.buffer);
        buffer.state = match buffer.state {
            State::Open | State::Closing => State::Closing,
            State::Offline | State::Closed => State::Closed,
        };
        drop(buffer);
        self.filled.notify_one();
        self.changed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn put(outbox: &Outbox, bytes: usize) -> Result<(), PushError<()>> {
        outbox.push_now(|buffer| {
            buffer.extend_from_slice(&vec![0; bytes]);
            Ok(())
        })
    }

    #[tokio::test(start_paused = true)]
    async fn publishers_wait_for_space_and_give_up_in_time() {
        let outbox = Outbox::new();
        let push = |patience| {
            outbox.push::<()>(tokio::time::sleep(Duration::from_millis(patience)), |b| {
                b.extend_from_slice(b"x");
                Ok(())
            })
        };
        assert_eq!(push(5).await, Err(PushError::Timeout));
        outbox.open(BytesMut::new());
        put(&outbox, CLIENT_OUTBOX_BYTES_MAX).unwrap();
        assert_eq!(push(5).await, Err(PushError::Timeout));
        let mut taken = BytesMut::new();
        let (pushed, ()) = tokio::join!(push(1000), async {
            assert_eq!(outbox.take(&mut taken), WriterStep::Bytes);
        });
        assert_eq!(pushed, Ok(()));
        assert_eq!(taken.len(), CLIENT_OUTBOX_BYTES_MAX);
    }

    #[test]
    fn urgent_frames_are_bounded() {
        let outbox = Outbox::new();
        assert_eq!(put(&outbox, 1), Err(PushError::Offline));
        outbox.open(BytesMut::new());
        put(&outbox, CLIENT_OUTBOX_BYTES_CEILING).unwrap();
        assert_eq!(put(&outbox, 1), Err(PushError::Offline));
    }

    #[test]
    fn closing_writes_queued_bytes_first() {
        let outbox = Outbox::new();
        outbox.open(BytesMut::new());
        put(&outbox, 3).unwrap();
        outbox.close();
        assert_eq!(put(&outbox, 1), Err(PushError::Closed));
        let mut taken = BytesMut::new();
        assert_eq!(outbox.take(&mut taken), WriterStep::Bytes);
        assert_eq!(outbox.take(&mut BytesMut::new()), WriterStep::Close);
    }

    #[test]
    fn a_failed_encoding_leaves_no_trace_and_offline_loses_all() {
        let outbox = Outbox::new();
        outbox.open(BytesMut::new());
        assert_eq!(outbox.push_now(|_| Err("no")), Err(PushError::Encode("no")));
        put(&outbox, 3).unwrap();
        outbox.go_offline();
        outbox.open(BytesMut::new());
        assert_eq!(outbox.take(&mut BytesMut::new()), WriterStep::Nothing);
    }
}
