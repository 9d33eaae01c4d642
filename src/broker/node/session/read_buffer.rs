//! Read buffer of one client connection, for input that is not processed yet. Its size adapts to the client's traffic.
//!
//! An idle connection usually holds no memory. A read begins with [`FIRST_BYTES`], and the buffer grows to two batches
//! when that is full. An operation that needs more gets one allocation for its whole length, which the session must
//! reserve first. The buffer asks for that memory only after a full batch of the operation has arrived, so a client
//! cannot claim memory by merely announcing a large message.

use std::io;
use std::pin::pin;
use std::task::{Context as TaskContext, Poll};

use bytes::{Buf, BytesMut};
use glocal_net::read_ahead::AHEAD_BYTES;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Number of bytes to read before processing, for a client that sends much. Batches of 128 KiB save a tenth of the CPU
/// time, but other tenants then wait longer behind a flood.
const LARGE_BATCH_BYTES: usize = 64 * 1024;
/// Number of bytes to read before processing, for any other client, and the minimum free space for one read: one TLS
/// record.
const RECORD_BYTES: usize = 16 * 1024;
/// Size of the buffer with which a read begins. Most reads find nothing or one small message, and the allocator caches
/// this size.
const FIRST_BYTES: usize = 512;
/// Number of unused bytes that a small, idle buffer may keep. Fewer are not worth a copy.
const SLACK_BYTES: usize = 2 * 1024;

/// Largest allocation that a small buffer has without a reservation: two batches of one record, and one more record.
const SMALL_BUFFER_BYTES_MAX: usize = 3 * RECORD_BYTES;
/// Additional memory for large batches, including the data that the stream reads ahead.
pub(super) const LARGE_READ_BYTES: usize = 2 * LARGE_BATCH_BYTES + AHEAD_BYTES;

/// Read buffer. It grows beyond its usual size only as far as the first operation needs.
#[derive(Debug)]
pub(super) struct ReadBuffer {
    bytes: BytesMut,
    /// Size of the allocation in bytes. `bytes.capacity()` cannot tell it, because that shrinks as input is consumed.
    allocated: usize,
    /// Known length of the first operation in bytes; 0 if there is none.
    operation_bytes: usize,
    /// Number of bytes to read before processing.
    batch_bytes: usize,
    /// True if batches are large, and the last read brought at least a full TLS record. The next one will probably
    /// follow soon, so the memory stays. The session has reserved it.
    is_busy: bool,
}

/// Result of [`ReadBuffer::poll_fill`].
#[derive(Debug)]
pub(super) struct Filled {
    /// Number of new bytes. Without an error, 0 means the end of the stream.
    pub(super) read: usize,
    /// True if the stream may have more.
    pub(super) full: bool,
    /// Error that followed the new bytes.
    pub(super) error: Option<io::Error>,
}

impl Default for ReadBuffer {
    fn default() -> Self {
        Self { bytes: BytesMut::new(), allocated: 0, operation_bytes: 0, batch_bytes: RECORD_BYTES, is_busy: false }
    }
}

impl ReadBuffer {
    /// Switches between large and small batches.
    pub(super) fn enlarge(&mut self, is_large: bool) {
        self.batch_bytes = if is_large { LARGE_BATCH_BYTES } else { RECORD_BYTES };
        if !is_large {
            self.is_busy = false;
            self.shrink();
        }
    }

    /// Returns the size of the buffer, unless one operation needs more. A batch can exceed its size by the data that
    /// the TLS layer decrypts at once. Without space for it, this data becomes a small batch of its own. In
    /// measurements, 80 KiB for a large batch caused 50 % more wakes.
    const fn usual_size(&self) -> usize {
        2 * self.batch_bytes
    }

    /// Returns the memory that the buffer may use without a reservation: its usual size and one more TLS record.
    const fn unreserved_max(&self) -> usize {
        self.usual_size() + RECORD_BYTES
    }

    /// Returns the unprocessed bytes.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the number of bytes to charge: the reserved memory, or the bytes of a long incomplete operation.
    pub(super) fn charged_bytes(&self) -> usize {
        if self.allocated > self.unreserved_max() {
            return self.allocated;
        }
        let rest = self.bytes.len();
        if rest > RECORD_BYTES { rest } else { 0 }
    }

    /// Removes `used` processed bytes. The next operation is incomplete and needs `needs` bytes.
    pub(super) fn consume(&mut self, used: usize, needs: usize) {
        self.bytes.advance(used);
        self.operation_bytes = needs;
        // Free the memory of a large message after its use.
        if self.allocated > self.unreserved_max() {
            let wanted = self.wanted_size();
            if self.is_empty() {
                self.release();
            } else if wanted <= self.unreserved_max() && self.bytes.len() + RECORD_BYTES <= wanted {
                self.reallocate(wanted);
            }
        }
    }

    /// Returns the memory to reserve before the next read, if the first operation is large: enough for the whole
    /// operation. One batch of it must have arrived.
    pub(super) fn memory_needed(&self) -> Option<usize> {
        let wanted = self.wanted_size();
        (wanted > self.unreserved_max().max(self.allocated) && self.bytes.len() >= self.batch_bytes).then_some(wanted)
    }

    /// Reads until the stream has no more data, a batch is full, or a large first operation is complete. Data that
    /// arrives together is therefore processed together. An empty buffer holds no memory while it waits, unless its
    /// client sends much.
    pub(super) fn poll_fill<S: AsyncRead + Unpin>(&mut self, cx: &mut TaskContext<'_>, stream: &mut S) -> Poll<Filled> {
        let polled = self.poll_batch(cx, stream);
        match &polled {
            Poll::Ready(filled) => self.is_busy = self.batch_bytes == LARGE_BATCH_BYTES && filled.read >= RECORD_BYTES,
            Poll::Pending => self.on_no_input(),
        }
        polled
    }

    /// Reduces the memory, unless the client will probably send much again.
    pub(super) fn on_no_input(&mut self) {
        if !self.is_busy {
            self.shrink();
        }
    }

    fn poll_batch<S: AsyncRead + Unpin>(&mut self, cx: &mut TaskContext<'_>, stream: &mut S) -> Poll<Filled> {
        let before = self.bytes.len();
        loop {
            let read = self.bytes.len() - before;
            let has_completed_operation = self.operation_bytes > self.batch_bytes
                && before < self.operation_bytes
                && self.bytes.len() >= self.operation_bytes;
            // Small buffers must not grow beyond the memory that is set aside for them.
            let is_full = self.batch_bytes == RECORD_BYTES
                && self.allocated <= self.unreserved_max()
                && self.bytes.len() >= self.batch_bytes;
            if read >= self.batch_bytes
                || (read > 0 && (is_full || has_completed_operation || self.memory_needed().is_some()))
            {
                return Poll::Ready(Filled { read, full: true, error: None });
            }
            self.ensure_capacity();
            match pin!(stream.read_buf(&mut self.bytes)).poll(cx) {
                Poll::Ready(Ok(1..)) => {}
                // Process the bytes before the end first. The next read reports the end again.
                Poll::Ready(Ok(0)) => return Poll::Ready(Filled { read, full: false, error: None }),
                Poll::Ready(Err(error)) => return Poll::Ready(Filled { read, full: false, error: Some(error) }),
                Poll::Pending if read > 0 => return Poll::Ready(Filled { read, full: false, error: None }),
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Returns the size that holds the first operation and one more TLS record, and at least the usual size.
    fn wanted_size(&self) -> usize {
        self.usual_size().max(self.operation_bytes.saturating_add(RECORD_BYTES))
    }

    /// Ensures free space for at least one record, once the first small buffer is full.
    fn ensure_capacity(&mut self) {
        if self.allocated <= FIRST_BYTES {
            if self.is_empty() && !self.bytes.try_reclaim(FIRST_BYTES) {
                self.reallocate(FIRST_BYTES);
            }
            if self.bytes.len() < self.bytes.capacity() {
                return;
            }
        }
        if self.bytes.capacity() - self.bytes.len() >= RECORD_BYTES || self.bytes.try_reclaim(RECORD_BYTES) {
            return;
        }

        // A larger buffer than `unreserved_max` needs a reservation, which the session makes before it calls
        // `reallocate`.
        let wanted = self.wanted_size();
        let wanted = if wanted <= self.unreserved_max() { wanted } else { self.usual_size() };
        self.reallocate(wanted.max(self.bytes.len() + RECORD_BYTES));
    }

    /// Moves the contents to a new allocation of this size.
    pub(super) fn reallocate(&mut self, allocated: usize) {
        let mut bytes = BytesMut::with_capacity(allocated);
        bytes.extend_from_slice(&self.bytes);
        self.bytes = bytes;
        self.allocated = allocated;
    }

    /// Reduces the memory while no data is read, because a client may never complete its operation.
    pub(super) fn shrink(&mut self) {
        let pending_bytes = self.bytes.len();
        let is_small = pending_bytes <= RECORD_BYTES || self.allocated <= SMALL_BUFFER_BYTES_MAX;
        if pending_bytes == 0 {
            self.release();
        } else if is_small && self.allocated > pending_bytes + SLACK_BYTES {
            self.reallocate(pending_bytes);
        }
    }

    fn release(&mut self) {
        self.bytes = BytesMut::new();
        self.allocated = 0;
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use glocal_core::limits::MAX_PAYLOAD_BYTES_CEILING;
    use proptest::prelude::*;
    use tokio::io::AsyncWriteExt;

    use super::*;

    /// Returns an operation of `size` bytes: its size, followed by bytes that depend on their position.
    fn operation(size: usize) -> Vec<u8> {
        let mut bytes = u32::try_from(size).unwrap().to_le_bytes().to_vec();
        bytes.extend((4..size).map(|at| u8::try_from(at % 251).unwrap()));
        bytes
    }

    /// Returns the size of the first operation, as an error if the operation is incomplete.
    fn first(bytes: &[u8]) -> Result<usize, usize> {
        let Some(head) = bytes.first_chunk() else { return Err(4) };
        let size = u32::from_le_bytes(*head) as usize;
        if bytes.len() < size { Err(size) } else { Ok(size) }
    }

    /// Returns a buffer for small batches and one for large batches.
    fn buffers() -> [ReadBuffer; 2] {
        let mut large = ReadBuffer::default();
        large.enlarge(true);
        [ReadBuffer::default(), large]
    }

    /// Reads operations of these `sizes` like a session, in chunks of `piece` bytes. Returns the maximum memory.
    async fn read(mut buffer: ReadBuffer, sizes: &[usize], piece: usize) -> usize {
        let sent: Vec<u8> = sizes.iter().flat_map(|size| operation(*size)).collect();
        let (mut near, mut far) = tokio::io::duplex(piece);
        let mut most = 0;
        let mut rest = &sent[..];
        let write = sent.clone();
        let writing = tokio::spawn(async move { near.write_all(&write).await.unwrap() });
        loop {
            let Filled { read, error, .. } = poll_fn(|cx| buffer.poll_fill(cx, &mut far)).await;
            assert!(error.is_none());
            most = most.max(buffer.allocated);
            let mut used = 0;
            let mut needs = 0;
            while used < buffer.bytes().len() {
                match first(&buffer.bytes()[used..]) {
                    Ok(size) => {
                        assert!(rest.starts_with(&buffer.bytes()[used..used + size]), "an operation of {size} bytes");
                        rest = &rest[size..];
                        used += size;
                    }
                    Err(bytes) => {
                        needs = bytes;
                        break;
                    }
                }
            }
            buffer.consume(used, needs);
            if let Some(wanted) = buffer.memory_needed() {
                assert_eq!(wanted, needs + RECORD_BYTES, "all of it at once");
                buffer.reallocate(wanted);
                assert!(buffer.memory_needed().is_none());
            }
            assert!(buffer.bytes.capacity() <= buffer.allocated);
            most = most.max(buffer.allocated);
            if read == 0 {
                break;
            }
        }
        assert!(rest.is_empty() && buffer.is_empty());
        assert!(
            buffer.charged_bytes() == 0 && buffer.allocated <= buffer.unreserved_max(),
            "{} bytes are kept",
            buffer.allocated
        );
        writing.await.unwrap();
        most
    }

    // tier: complete
    #[tokio::test]
    async fn a_large_operation_takes_its_own_size_and_one_read() {
        for size in [200_000, 1 << 20, MAX_PAYLOAD_BYTES_CEILING as usize] {
            for piece in [16_384, 300_000] {
                for buffer in buffers() {
                    let most = read(buffer, &[size, 100, size, size], piece).await;
                    assert_eq!(most, size + RECORD_BYTES, "{size} in {piece}");
                }
            }
        }
    }

    #[tokio::test]
    async fn small_operations_reserve_no_memory() {
        for buffer in buffers() {
            let space = buffer.usual_size();
            assert!(read(buffer, &[300; 2_000], 50_000).await <= space);
        }
        let [small, large] = buffers();
        let least = small.unreserved_max();
        let most = large.unreserved_max();
        assert!(read(small, &[20_000, 5, 30_000, 5], 50_000).await <= least);
        assert!(read(large, &[70_000, 5, 90_000, 110_000, 5], 50_000).await <= most);
    }

    #[tokio::test]
    async fn single_messages_need_only_the_first_buffer() {
        for mut buffer in buffers() {
            let (mut near, mut far) = tokio::io::duplex(1 << 20);
            for _ in 0..10 {
                near.write_all(&operation(300)).await.unwrap();
                poll_fn(|cx| buffer.poll_fill(cx, &mut far)).await;
                assert_eq!((buffer.bytes(), buffer.allocated), (&operation(300)[..], FIRST_BYTES));
                buffer.consume(300, 0);
            }
        }
    }

    #[tokio::test]
    async fn an_unfinished_small_operation_holds_only_its_bytes() {
        let (mut near, mut far) = tokio::io::duplex(1 << 20);
        let mut buffer = ReadBuffer::default();
        near.write_all(&operation(1_000)[..999]).await.unwrap();
        poll_fn(|cx| buffer.poll_fill(cx, &mut far)).await;
        buffer.consume(0, 1_000);
        let nothing = poll_fn(|cx| Poll::Ready(buffer.poll_fill(cx, &mut far).is_pending())).await;
        assert!(nothing && buffer.allocated == 999, "{} bytes", buffer.allocated);
        near.write_all(&operation(1_000)[999..]).await.unwrap();
        poll_fn(|cx| buffer.poll_fill(cx, &mut far)).await;
        assert_eq!(buffer.bytes(), operation(1_000));
    }

    #[tokio::test]
    async fn a_large_buffer_stays_while_its_client_sends_much() {
        let (mut near, mut far) = tokio::io::duplex(1 << 20);
        let [_, mut buffer] = buffers();
        let mut allocated_after = async |buffer: &mut ReadBuffer, bytes: usize| {
            near.write_all(&vec![0; bytes]).await.unwrap();
            poll_fn(|cx| buffer.poll_fill(cx, &mut far)).await;
            buffer.consume(bytes, 0);
            assert!(poll_fn(|cx| Poll::Ready(buffer.poll_fill(cx, &mut far).is_pending())).await);
            buffer.allocated
        };
        assert_eq!(allocated_after(&mut buffer, 30_000).await, 2 * LARGE_BATCH_BYTES);
        assert_eq!(allocated_after(&mut buffer, 300).await, 0);
        allocated_after(&mut buffer, 30_000).await;
        buffer.enlarge(false);
        assert_eq!(buffer.allocated, 0);
    }

    #[tokio::test]
    async fn little_of_a_large_operation_takes_little() {
        for mut buffer in buffers() {
            let batch = buffer.batch_bytes;
            let space = buffer.usual_size();
            let (mut near, mut far) = tokio::io::duplex(1 << 20);
            near.write_all(&operation(1 << 20)[..batch - 1]).await.unwrap();
            poll_fn(|cx| buffer.poll_fill(cx, &mut far)).await;
            buffer.consume(0, 1 << 20);
            let charged = if batch > RECORD_BYTES { batch - 1 } else { 0 };
            assert_eq!((buffer.memory_needed(), buffer.allocated, buffer.charged_bytes()), (None, space, charged));
            near.write_all(&[0; 2]).await.unwrap();
            poll_fn(|cx| buffer.poll_fill(cx, &mut far)).await;
            assert_eq!(buffer.memory_needed(), Some((1 << 20) + RECORD_BYTES));
            assert_eq!((buffer.allocated, buffer.charged_bytes()), (space, batch + 1), "until it has been given more");
            buffer.reallocate((1 << 20) + RECORD_BYTES);
            assert_eq!(buffer.charged_bytes(), (1 << 20) + RECORD_BYTES);
            assert_eq!(buffer.bytes().len(), batch + 1);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        // tier: complete
        #[test]
        fn operations_of_any_size_arrive_in_order_within_the_memory_of_the_largest(
            sizes in prop::collection::vec(prop_oneof![4usize..2_000, 4usize..200_000, 50_000usize..600_000], 1..12),
            piece in 1usize..200_000,
        ) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let largest = sizes.iter().max().unwrap() + RECORD_BYTES;
            for buffer in buffers() {
                let free = buffer.unreserved_max();
                let most = runtime.block_on(read(buffer, &sizes, piece.max(sizes.iter().sum::<usize>() / 2_000)));
                prop_assert!(most <= largest.max(free), "{most} for {sizes:?} in {piece}");
            }
        }
    }
}
