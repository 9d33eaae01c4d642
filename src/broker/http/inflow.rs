//! Flow control for the pipe from the broker's session to an HTTP connection. A *gate* holds messages back in the
//! session's send queues (*lanes*) until their tenant has memory for them.
//!
//! **A response** that collects more bytes than the pipe holds must first reserve memory for the largest possible
//! response. It needs no further reservation.
//!
//! **For a subscription,** the gate is open only while it waits for a message. So the backlog of a slow client stays in
//! the lanes, where the rules of each class apply, and where reports and counters see it.
//!
//! In the lanes, all subscribers share one copy of a large message. After the pipe, each subscriber makes its own
//! copies. A subscription therefore takes one large message at a time, and only when its tenant has memory for it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use glocal_core::limits::HTTP_PIPE_BYTES;
use glocal_core::quota::memory::{ReadGrant, Reading};
use glocal_core::time::Time;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Sleep, sleep};

/// Number of copies of a message while its event or response is built: as read, in base64, and as JSON.
const COPIES: usize = 4;
/// Interval between attempts to reserve memory.
const RESERVE_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Reading half of the pipe. One read returns at most [`HTTP_PIPE_BYTES`], so it contains the start of at most one
/// frame that is larger than the pipe.
#[derive(Debug)]
pub(crate) struct Inflow<R> {
    pipe: R,
    gate: Gate,
    frames: FramePosition,
    pause: Option<Pin<Box<Sleep>>>,
}

/// State that the pipe shares with the current request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gate(Arc<Mutex<Option<GateState>>>);

/// Guard that keeps the gate active while a subscription exists or a response is collected.
#[derive(Debug)]
pub(crate) struct GateInUse(Gate);

#[derive(Debug)]
struct GateState {
    memory: Reading,
    purpose: Purpose,
    large: LargeInput,
    reader: Option<Waker>,
}

#[derive(Debug, PartialEq, Eq)]
enum Purpose {
    /// `is_open` is true while the subscription waits for a message.
    Subscription { is_open: bool },
    /// Input for one response, of which `bytes` have been read.
    Answer { bytes: usize, bytes_max: usize },
}

/// State of a frame or response that is larger than the pipe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LargeInput {
    None,
    /// The input has this size in bytes, and waits at the gate for memory.
    Waiting(usize),
    /// Memory is reserved, and the input has not been read completely.
    Passing,
}

/// Position in a stream of frames, each of which begins with its length.
#[derive(Debug, Default)]
struct FramePosition {
    length_prefix: Vec<u8>,
    /// Number of unread bytes of the current frame.
    remaining_bytes: usize,
}

impl Gate {
    /// Activates the gate for a subscription, until the guard is dropped. The gate starts open.
    pub(crate) fn for_subscription(&self, memory: Reading) -> GateInUse {
        self.activate(memory, Purpose::Subscription { is_open: true })
    }

    /// Activates the gate for a response with at most `bytes_max` of messages, until the guard is dropped.
    pub(crate) fn for_response(&self, memory: Reading, bytes_max: usize) -> GateInUse {
        self.activate(memory, Purpose::Answer { bytes: 0, bytes_max })
    }

    fn activate(&self, memory: Reading, purpose: Purpose) -> GateInUse {
        *self.0.lock() = Some(GateState { memory, purpose, large: LargeInput::None, reader: None });
        GateInUse(self.clone())
    }
}

impl GateInUse {
    /// Resumes reading, and releases the memory of the last large message. The subscription must have built the events
    /// for all earlier messages.
    pub(crate) fn open(&self) {
        let mut metered = self.0.0.lock();
        let Some(metered) = metered.as_mut() else { return };
        metered.set_open(true);
        if metered.large != LargeInput::Passing {
            metered.memory.shrink_to(0);
        }
        if let Some(reader) = metered.reader.take() {
            reader.wake();
        }
    }

    /// Pauses reading. A large frame whose memory is reserved is still read completely.
    pub(crate) fn close(&self) {
        if let Some(metered) = self.0.0.lock().as_mut() {
            metered.set_open(false);
        }
    }
}

impl Drop for GateInUse {
    fn drop(&mut self) {
        let metered = self.0.0.lock().take();
        if let Some(reader) = metered.and_then(|metered| metered.reader) {
            reader.wake();
        }
    }
}

impl GateState {
    fn set_open(&mut self, is_open: bool) {
        if let Purpose::Subscription { .. } = self.purpose {
            self.purpose = Purpose::Subscription { is_open };
        }
    }

    /// Records that `read` bytes were read. `has_ended` is true if they complete a frame. `last_begun` is the size of
    /// the last frame that begins in them.
    fn on_read(&mut self, read: usize, has_ended: bool, last_begun: Option<usize>) {
        match &mut self.purpose {
            Purpose::Subscription { .. } if self.large == LargeInput::Passing && !has_ended => {}
            Purpose::Subscription { .. } => {
                self.large = match last_begun {
                    Some(bytes) if bytes > HTTP_PIPE_BYTES => LargeInput::Waiting(bytes),
                    _ => LargeInput::None,
                };
            }
            Purpose::Answer { bytes, bytes_max } => {
                *bytes += read;
                if self.large == LargeInput::None && *bytes > HTTP_PIPE_BYTES {
                    self.large = LargeInput::Waiting(*bytes_max);
                }
            }
        }
    }
}

impl<R> Inflow<R> {
    pub(crate) fn new(pipe: R, gate: Gate) -> Self {
        Self { pipe, gate, frames: FramePosition::default(), pause: None }
    }

    /// Waits until the pipe may be read.
    fn poll_gate(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut metered = self.gate.0.lock();
        let Some(metered) = metered.as_mut() else { return Poll::Ready(()) };
        if metered.large == LargeInput::Passing {
            return Poll::Ready(());
        }
        // While the memory of an earlier large message is held, no further input may enter.
        let is_closed = metered.purpose == Purpose::Subscription { is_open: false };
        if is_closed || metered.memory.held() > 0 {
            metered.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let LargeInput::Waiting(bytes) = metered.large else { return Poll::Ready(()) };
        // Waiting costs nothing here. With a constant time, `ask` never times out with `ReadGrant::Never`.
        while metered.memory.request(COPIES * bytes, Time(0)) != ReadGrant::Given {
            ready!(self.pause.get_or_insert_with(|| Box::pin(sleep(RESERVE_RETRY_INTERVAL))).as_mut().poll(cx));
            self.pause = None;
        }
        metered.large = LargeInput::Passing;
        Poll::Ready(())
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Inflow<R> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_gate(cx));
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.pipe).poll_read(cx, buf))?;
        let read = buf.filled().get(before..).unwrap_or_default();
        let has_ended = read.len() >= self.frames.remaining_bytes;
        let last_begun = self.frames.advance(read);
        if let Some(metered) = self.gate.0.lock().as_mut() {
            metered.on_read(read.len(), has_ended, last_begun);
        }
        Poll::Ready(Ok(()))
    }
}

impl FramePosition {
    /// Advances the position over `bytes`. Returns the size of the last frame whose length prefix ends in them.
    fn advance(&mut self, mut bytes: &[u8]) -> Option<usize> {
        let mut begun = None;
        loop {
            let skipped = self.remaining_bytes.min(bytes.len());
            self.remaining_bytes -= skipped;
            let Some((byte, rest)) = bytes.get(skipped..).and_then(<[u8]>::split_first) else { return begun };
            bytes = rest;
            self.length_prefix.push(*byte);
            if let Ok(length) = self.length_prefix.as_slice().try_into() {
                self.remaining_bytes = u32::from_le_bytes(length) as usize;
                self.length_prefix.clear();
                begun = Some(self.remaining_bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use glocal_core::quota::memory::{Account, MemoryLimits, Owner, Pool};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
    use tokio::time::timeout;

    use super::*;

    const LARGE: usize = 1 << 20;

    /// Returns a subscription that is sent frames of these sizes.
    fn subscription(account: &Arc<Account>, sizes: &'static [usize]) -> (Inflow<DuplexStream>, GateInUse) {
        let (near, mut far) = tokio::io::duplex(HTTP_PIPE_BYTES);
        tokio::spawn(async move {
            for size in sizes {
                far.write_u32_le(u32::try_from(*size).unwrap()).await.unwrap();
                far.write_all(&vec![7; *size]).await.unwrap();
            }
        });
        let gate = Gate::default();
        let in_use = gate.for_subscription(Reading::new(Arc::clone(account), Owner::Client(1)));
        (Inflow::new(near, gate), in_use)
    }

    /// Returns the number of whole large frames among the bytes that can be read now.
    async fn read_large(inflow: &mut Inflow<DuplexStream>, read: &mut Vec<u8>) -> usize {
        let _ = timeout(Duration::from_secs(60), inflow.read_to_end(read)).await;
        read.len() / LARGE
    }

    fn account() -> Arc<Account> {
        Arc::new(Account::new(Arc::new(Pool::new(MemoryLimits::of_node(16 * LARGE)))))
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_message_waits_until_the_event_of_the_last_one_is_made() {
        let account = account();
        let (mut inflow, gate) = subscription(&account, &[10, LARGE, 0, 300, LARGE, LARGE]);
        let mut read = Vec::new();
        assert_eq!(read_large(&mut inflow, &mut read).await, 1);
        assert_eq!(account.used(), COPIES * LARGE);
        gate.open();
        assert_eq!(account.used(), 0);
        assert_eq!(read_large(&mut inflow, &mut read).await, 2);
        drop(gate);
        assert_eq!(read_large(&mut inflow, &mut read).await, 3);
        assert_eq!(account.used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_read_while_the_gate_is_closed() {
        let (mut inflow, gate) = subscription(&account(), &[10, 20]);
        let mut read = Vec::new();
        gate.close();
        read_large(&mut inflow, &mut read).await;
        assert_eq!(read.len(), 0);
        gate.open();
        read_large(&mut inflow, &mut read).await;
        assert_eq!(read.len(), 38);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_of_many_small_messages_waits_for_its_memory_once() {
        let account = account();
        let collecting = || {
            let (inflow, _) = subscription(&account, &[1_024; 2_048]);
            let gate = inflow.gate.for_response(Reading::new(Arc::clone(&account), Owner::Client(1)), 2 * LARGE);
            (inflow, gate)
        };
        let ((mut first, first_gate), (mut second, _second_gate)) = (collecting(), collecting());
        let mut read = Vec::new();
        assert_eq!(read_large(&mut first, &mut Vec::new()).await, 2);
        assert_eq!(read_large(&mut second, &mut read).await, 0);
        drop(first_gate);
        assert_eq!(read_large(&mut second, &mut read).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn subscriptions_of_a_tenant_without_memory_take_turns() {
        let account = account();
        let (mut first, first_gate) = subscription(&account, &[LARGE]);
        let (mut second, _second_gate) = subscription(&account, &[LARGE]);
        let mut read = Vec::new();
        assert_eq!(read_large(&mut first, &mut Vec::new()).await, 1);
        assert_eq!(read_large(&mut second, &mut read).await, 0);
        first_gate.open();
        assert_eq!(read_large(&mut second, &mut read).await, 1);
    }
}
