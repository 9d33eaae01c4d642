use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;

use parking_lot::Mutex;
use proptest::prelude::*;

use super::*;

/// Destination port and contents.
type Datagram = (u16, Vec<u8>);

/// Socket that splits each write into datagrams, as the kernel does.
#[derive(Debug, Default)]
struct Kernel {
    calls: Mutex<Vec<Vec<Datagram>>>,
    is_full: AtomicBool,
}

#[derive(Debug)]
struct Unwritable;

impl UdpPoller for Unwritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Pending
    }
}

impl AsyncUdpSocket for Kernel {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if self.is_full.load(Ordering::Relaxed) {
            return Err(ErrorKind::WouldBlock.into());
        }
        assert!(transmit.contents.len() < 65_000);
        let datagrams = transmit.contents.chunks(transmit.segment_size.unwrap_or(usize::MAX));
        self.calls.lock().push(datagrams.map(|datagram| (transmit.destination.port(), datagram.to_vec())).collect());
        Ok(())
    }

    fn poll_recv(&self, _: &mut Context<'_>, _: &mut [IoSliceMut<'_>], _: &mut [RecvMeta]) -> Poll<io::Result<usize>> {
        Poll::Pending
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Unwritable)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Err(ErrorKind::Unsupported.into())
    }

    fn max_transmit_segments(&self) -> usize {
        64
    }
}

/// One write of quinn.
#[derive(Clone, Copy, Debug)]
struct Write {
    port: u16,
    datagram_bytes: usize,
    bytes: usize,
}

const FULL: Write = Write { port: 1, datagram_bytes: 1472, bytes: 14_720 };

/// Makes two writes in each poll, as quinn does, and returns the system calls. The socket is full in the polls that
/// `stalls` marks.
fn calls(writes: &[Write], stalls: &[bool], is_batching: bool) -> Vec<Vec<Datagram>> {
    let kernel = Arc::new(Kernel::default());
    let socket: Arc<dyn AsyncUdpSocket> = if is_batching { Arc::new(Batching(kernel.clone())) } else { kernel.clone() };
    let mut unsent = Vec::from(writes).into_iter().zip(0_u8..).peekable();
    let quinn = poll_fn(move |_| {
        for _ in 0..2 {
            unsent.next_if(|&(Write { port, datagram_bytes, bytes }, number)| {
                let destination = ([127, 0, 0, 1], port).into();
                let segment_size = (bytes > datagram_bytes).then_some(datagram_bytes);
                let contents = &vec![number; bytes];
                socket.try_send(&Transmit { destination, ecn: None, contents, segment_size, src_ip: None }).is_ok()
            });
        }
        Poll::Pending
    });
    let mut task = pin!(drive(Box::pin(quinn)));
    for is_full in stalls.iter().copied().chain(writes.iter().map(|_| false)) {
        kernel.is_full.store(is_full, Ordering::Relaxed);
        assert!(task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
    kernel.calls.lock().clone()
}

#[test]
fn four_writes_share_a_call_and_a_lone_one_leaves_in_its_poll() {
    let sizes = |writes: &[Write]| calls(writes, &[], true).iter().map(Vec::len).collect::<Vec<_>>();
    assert_eq!(sizes(&[FULL; 9]), [40, 40, 10]);
    assert_eq!(sizes(&[FULL]), [10]);
    assert_eq!(sizes(&[FULL, Write { bytes: 50, ..FULL }, FULL]), [11, 10]);
}

fn any_write() -> impl Strategy<Value = Write> {
    let sizes = prop::sample::select(vec![1200, 1472, 6400]);
    let other = (1..3_u16, sizes, 1..=20_usize);
    let other = other.prop_map(|(port, datagram_bytes, halves)| Write {
        port,
        datagram_bytes,
        bytes: halves * datagram_bytes / 2,
    });
    prop_oneof![Just(FULL), other]
}

proptest! {
    #[test]
    fn the_same_datagrams_leave_in_order_even_if_the_socket_is_full(
        writes in prop::collection::vec(any_write(), 1..40),
        stalls in prop::collection::vec(any::<bool>(), 0..20),
    ) {
        prop_assert!(calls(&writes, &stalls, true).concat() == calls(&writes, &[], false).concat());
    }
}
