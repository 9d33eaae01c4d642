//! A NATS client for benchmarks, over mutual TLS. It is as lean as the native client, so that its own cost does not
//! distort the measurement.
//!
//! The client checks that the broker belongs to the fabric, as the native client does. Its send buffer is bounded. It
//! drops no messages: when a subscription is full, the client stops reading.

mod dial;
mod read;

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use bytes::{Bytes, BytesMut};
use glocal_client::{Address, ConnectOptions};
use glocal_core::limits::{CLIENT_OUTBOX_BYTES_MAX, CLIENT_REQUESTS_MAX, CLIENT_WRITE_BYTES};
use glocal_core::name::Class;
use glocal_wire::nats::client::{encode_hpub_into, encode_pub_into, encode_sub_into};
use glocal_wire::nats::{CLASS_HEADER, HEADER_VERSION};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::{Notify, mpsc, oneshot};

use self::dial::{Connected, ServerInfo, Stream, dial};
pub(super) use self::read::Item;
use self::read::{Operations, take_operations};
use super::{ConnectionPurpose, Counts, run_number};

/// Number of batches that a subscription buffers before the client stops reading. A batch holds the messages of one
/// read. With the largest payloads, this buffers at most as many bytes as a native subscription.
const BENCH_NATS_BATCHES: usize = 256;

/// Time until a lost connection is dialled again.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// Maximum size of one read from a socket, in bytes.
const READ_BYTES: usize = 64 * 1024;
/// Longest time to send buffered messages when a connection closes.
const CLOSE_WAIT: Duration = Duration::from_secs(2);
/// Interval at which `close` checks whether the connection has closed.
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Minimum free space in the read buffer before the next read, in bytes.
const READ_SPACE_BYTES_MIN: usize = READ_BYTES / 4;
/// Number of the subscription for replies. Subscriptions of callers begin at 1.
const INBOX_SID: usize = 0;

/// Number of the first request, which also subscribes to the inbox for all replies.
const FIRST_REQUEST: u64 = 1;

/// Connection. Clones share it.
#[derive(Clone, Debug)]
pub struct NatsLink(Arc<Shared>);

/// State that tasks and handles share.
#[derive(Debug)]
struct Shared {
    address: Address,
    options: ConnectOptions,
    reconnect: bool,
    /// The header block of publishes; empty for class `live`, which needs none.
    headers: Vec<u8>,
    inbox: String,
    out: Mutex<Out>,
    /// Wakes the writer when the send buffer has data, or the connection is closing.
    filled: Notify,
    /// Wakes publishers when the send buffer has space, or the state has changed.
    changed: Notify,
    /// Filter and channel of each subscription. A subscription's id is its index plus one.
    feeds: Mutex<Vec<(String, mpsc::Sender<Vec<Item>>)>>,
    /// Waiters for the PONGs of pending flushes, oldest first.
    pongs: Mutex<VecDeque<oneshot::Sender<()>>>,
    requests: Mutex<HashMap<u64, oneshot::Sender<Bytes>>>,
    info: Mutex<ServerInfo>,
    /// Text of the last refusal or connection error.
    reason: Mutex<String>,
    /// Number of the next request.
    next_request: AtomicU64,
    published: AtomicU64,
    refused: AtomicU64,
    reconnects: AtomicU64,
}

/// The send buffer, and the state that decides whether it accepts more.
#[derive(Debug)]
struct Out {
    bytes: BytesMut,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Offline,
    Open,
    Closing,
    Closed,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl NatsLink {
    /// Connects to the first of the addresses.
    pub async fn connect(options: ConnectOptions, wants: ConnectionPurpose) -> anyhow::Result<Self> {
        let address = options.addresses.first().cloned().context("no broker address is given")?;
        let (connected, info) = dial(&address, &options).await?;
        let shared = Arc::new(Shared {
            address,
            options,
            reconnect: wants.reconnect,
            headers: class_header(wants.class),
            inbox: format!("_INBOX.{:016x}", run_number()),
            out: Mutex::new(Out { bytes: BytesMut::new(), state: State::Open }),
            filled: Notify::new(),
            changed: Notify::new(),
            feeds: Mutex::default(),
            pongs: Mutex::default(),
            requests: Mutex::default(),
            info: Mutex::new(info),
            reason: Mutex::default(),
            next_request: AtomicU64::new(FIRST_REQUEST),
            published: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            reconnects: AtomicU64::new(0),
        });
        tokio::spawn(supervise(Arc::clone(&shared), connected));
        Ok(Self(shared))
    }

    /// Returns the server's name.
    pub fn node(&self) -> String {
        lock(&self.0.info).name.clone()
    }

    /// Returns the largest payload in bytes, excluding the headers that this client adds.
    pub fn payload_max(&self) -> usize {
        lock(&self.0.info).payload_max.saturating_sub(self.0.headers.len())
    }

    /// Returns the counters. This connection drops no messages.
    pub fn counts(&self) -> Counts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counts {
            published: read(&self.0.published),
            refused: read(&self.0.refused),
            reconnects: read(&self.0.reconnects),
            ..Counts::default()
        }
    }

    /// Publishes, and waits while the send buffer is full.
    pub async fn publish(&self, subject: &str, reply: &str, payload: &[u8]) -> anyhow::Result<()> {
        let headers = &self.0.headers;
        self.0
            .push(|out| {
                let subject = subject.as_bytes();
                let reply = reply.as_bytes();
                let written = match headers.as_slice() {
                    [] => encode_pub_into(out, subject, reply, payload),
                    headers => encode_hpub_into(out, subject, reply, headers, payload),
                };
                written.map_err(|error| anyhow::anyhow!("{error}"))
            })
            .await?;
        self.0.published.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Subscribes. Returns when the server has confirmed it.
    pub async fn subscribe(&self, filter: &str) -> anyhow::Result<NatsFeed> {
        let (sender, receiver) = mpsc::channel(BENCH_NATS_BATCHES);
        let sid = {
            let mut feeds = lock(&self.0.feeds);
            feeds.push((filter.to_owned(), sender));
            feeds.len()
        };
        let refused = self.0.refused.load(Ordering::Relaxed);
        self.0.push(|out| subscribe_into(out, filter, sid)).await?;
        self.flush().await?;
        if self.0.refused.load(Ordering::Relaxed) > refused {
            anyhow::bail!("'{filter}' is refused: {}", lock(&self.0.reason));
        }
        Ok(NatsFeed { receiver, batch: Vec::new().into_iter() })
    }

    /// Waits until the server has processed everything that was sent.
    pub async fn flush(&self) -> anyhow::Result<()> {
        let (sender, answer) = oneshot::channel();
        let mut sender = Some(sender);
        self.0
            .push(|out| {
                out.extend_from_slice(b"PING\r\n");
                lock(&self.0.pongs).extend(sender.take());
                Ok(())
            })
            .await?;
        match tokio::time::timeout(self.0.options.timeouts.answer, answer).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => anyhow::bail!("the connection was lost: {}", lock(&self.0.reason)),
            Err(_) => anyhow::bail!("the server does not answer"),
        }
    }

    /// Sends a request and waits for its reply.
    pub async fn request(&self, subject: &str, payload: &[u8], timeout: Duration) -> anyhow::Result<Bytes> {
        let number = self.0.next_request.fetch_add(1, Ordering::Relaxed);
        if number == FIRST_REQUEST {
            let filter = format!("{}.*", self.0.inbox);
            self.0.push(|out| subscribe_into(out, &filter, INBOX_SID)).await?;
        }
        let (sender, reply) = oneshot::channel();
        {
            let mut requests = lock(&self.0.requests);
            anyhow::ensure!(requests.len() < CLIENT_REQUESTS_MAX, "too many requests are open");
            requests.insert(number, sender);
        }
        let asked = async {
            self.publish(subject, &format!("{}.{number}", self.0.inbox), payload).await?;
            reply.await.context("no service answers")
        };
        let answer = tokio::time::timeout(timeout, asked).await;
        lock(&self.0.requests).remove(&number);
        answer.context("no reply in time")?
    }

    /// Returns `true` if the connection is closed and will not reconnect.
    pub fn is_closed(&self) -> bool {
        lock(&self.0.out).state == State::Closed
    }

    /// Sends buffered messages and closes.
    pub async fn close(&self) {
        {
            let mut out = lock(&self.0.out);
            out.state = if out.state == State::Open { State::Closing } else { State::Closed };
        }
        self.0.filled.notify_one();
        self.0.changed.notify_waiters();
        let closed = async {
            while !self.is_closed() {
                tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(CLOSE_WAIT, closed).await;
    }
}

fn class_header(class: Class) -> Vec<u8> {
    match class {
        Class::Live => Vec::new(),
        other => {
            let mut block = HEADER_VERSION.to_vec();
            for part in [&b"\r\n"[..], CLASS_HEADER, b": ", other.as_str().as_bytes(), b"\r\n\r\n"] {
                block.extend_from_slice(part);
            }
            block
        }
    }
}

fn subscribe_into(out: &mut BytesMut, filter: &str, sid: usize) -> anyhow::Result<()> {
    let sid = sid.to_string();
    encode_sub_into(out, filter.as_bytes(), b"", sid.as_bytes()).map_err(|error| anyhow::anyhow!("{error}"))
}

impl Shared {
    /// Appends to the send buffer. Waits for space and for a connection.
    async fn push(&self, mut write: impl FnMut(&mut BytesMut) -> anyhow::Result<()>) -> anyhow::Result<()> {
        loop {
            if let Some(done) = self.try_push(&mut write) {
                return done;
            }
            // Register for the notification before the second attempt, so that no change in between is missed.
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if let Some(done) = self.try_push(&mut write) {
                return done;
            }
            changed.await;
        }
    }

    /// Appends to the send buffer. Returns `None` if the caller must wait.
    fn try_push(&self, write: &mut impl FnMut(&mut BytesMut) -> anyhow::Result<()>) -> Option<anyhow::Result<()>> {
        let mut out = lock(&self.out);
        match out.state {
            State::Open if out.bytes.len() < CLIENT_OUTBOX_BYTES_MAX => {}
            State::Open | State::Offline => return None,
            State::Closing | State::Closed => {
                return Some(Err(anyhow::anyhow!("the connection is closed: {}", lock(&self.reason))));
            }
        }
        let was_empty = out.bytes.is_empty();
        let written = write(&mut out.bytes);
        drop(out);
        if was_empty {
            self.filled.notify_one();
        }
        Some(written)
    }

    /// Subscribes again after a reconnect, and lets publishers continue.
    fn reopen(&self, info: ServerInfo) {
        let mut out = lock(&self.out);
        *lock(&self.info) = info;
        if out.state == State::Offline {
            out.state = State::Open;
            out.bytes.clear();
            for (index, (filter, _)) in lock(&self.feeds).iter().enumerate() {
                // This cannot fail, since it succeeded before.
                let _ = subscribe_into(&mut out.bytes, filter, index + 1);
            }
        }
        drop(out);
        self.reconnects.fetch_add(1, Ordering::Relaxed);
        self.filled.notify_one();
        self.changed.notify_waiters();
    }

    /// Records a lost connection, and fails its pending flushes and requests. Returns true if the client reconnects.
    fn record_disconnect(&self, reason: String) -> bool {
        *lock(&self.reason) = reason;
        lock(&self.pongs).clear();
        lock(&self.requests).clear();
        let mut out = lock(&self.out);
        let reconnects = self.reconnect && out.state == State::Open;
        out.state = if reconnects { State::Offline } else { State::Closed };
        out.bytes.clear();
        drop(out);
        self.changed.notify_waiters();
        reconnects
    }
}

/// Runs the reader and the writer of a connection, and reconnects if that is enabled.
async fn supervise(shared: Arc<Shared>, mut connected: Connected) {
    loop {
        let (reader, writer) = tokio::io::split(connected.stream);
        let reason = tokio::select! {
            reason = read_all(&shared, reader, connected.unread) => reason,
            reason = write_all(&shared, writer) => reason,
        };
        if !shared.record_disconnect(format!("{reason:#}")) {
            // Dropping the senders closes all subscriptions.
            lock(&shared.feeds).clear();
            return;
        }
        connected = loop {
            tokio::time::sleep(RECONNECT_DELAY).await;
            if lock(&shared.out).state != State::Offline {
                lock(&shared.feeds).clear();
                return;
            }
            if let Ok((next, info)) = dial(&shared.address, &shared.options).await {
                shared.reopen(info);
                break next;
            }
        };
    }
}

/// Writes the send buffer to the socket until the connection fails or closes.
async fn write_all(shared: &Shared, mut writer: WriteHalf<Stream>) -> anyhow::Error {
    let mut chunk = BytesMut::new();
    loop {
        let is_closing = {
            let mut out = lock(&shared.out);
            std::mem::swap(&mut out.bytes, &mut chunk);
            out.state == State::Closing
        };
        if chunk.is_empty() && is_closing {
            let _ = writer.shutdown().await;
            return anyhow::anyhow!("closed");
        }
        if chunk.is_empty() {
            shared.filled.notified().await;
            continue;
        }
        shared.changed.notify_waiters();
        for part in chunk.chunks(CLIENT_WRITE_BYTES) {
            if let Err(error) = writer.write_all(part).await {
                return error.into();
            }
        }
        if let Err(error) = writer.flush().await {
            return error.into();
        }
        chunk.clear();
    }
}

/// Reads and dispatches operations until the connection fails. `buffer` holds the bytes left over from the handshake.
async fn read_all(shared: &Shared, mut reader: ReadHalf<Stream>, mut buffer: BytesMut) -> anyhow::Error {
    buffer.reserve(READ_BYTES);
    let mut error_text = None;
    loop {
        match reader.read_buf(&mut buffer).await {
            Ok(0) => return anyhow::anyhow!(error_text.unwrap_or_else(|| "the server closed it".to_owned())),
            Ok(_) => {}
            Err(error) => return error.into(),
        }
        let read = match take_operations(&mut buffer) {
            Ok(read) => read,
            Err(error) => return error,
        };
        error_text = error_text.or_else(|| read.errors.last().cloned());
        buffer.reserve(read.missing.max(READ_SPACE_BYTES_MIN));
        dispatch(shared, read).await;
    }
}

/// Delivers the operations of one read; waits while a subscription is full.
async fn dispatch(shared: &Shared, read: Operations) {
    for text in read.refusals {
        shared.refused.fetch_add(1, Ordering::Relaxed);
        *lock(&shared.reason) = text;
    }
    for _ in 0..read.pings {
        // PONGs bypass the limit of the send buffer, because a server pings only every few minutes.
        lock(&shared.out).bytes.extend_from_slice(b"PONG\r\n");
        shared.filled.notify_one();
    }
    for (sid, items) in read.batches {
        if sid == INBOX_SID {
            for item in items {
                let waiting = item.number.and_then(|number| lock(&shared.requests).remove(&number));
                // On a no-responders notice, dropping the sender fails the request.
                if let Some(waiting) = waiting
                    && !item.is_no_responders
                {
                    let _ = waiting.send(item.payload);
                }
            }
            continue;
        }
        let sender = lock(&shared.feeds).get(sid - 1).map(|(_, sender)| sender.clone());
        if let Some(sender) = sender {
            let _ = sender.send(items).await;
        }
    }
    // A PONG follows the messages that were sent before it.
    for _ in 0..read.pongs {
        if let Some(waiter) = lock(&shared.pongs).pop_front() {
            let _ = waiter.send(());
        }
    }
}

/// Messages of one subscription.
#[derive(Debug)]
pub struct NatsFeed {
    receiver: mpsc::Receiver<Vec<Item>>,
    batch: std::vec::IntoIter<Item>,
}

impl NatsFeed {
    /// Returns the next message, or `None` if the subscription is closed.
    pub async fn next(&mut self) -> Option<Item> {
        loop {
            if let Some(item) = self.batch.next() {
                return Some(item);
            }
            self.batch = self.receiver.recv().await?.into_iter();
        }
    }

    /// Returns the next message if it has already arrived.
    pub fn try_next(&mut self) -> Option<Item> {
        loop {
            if let Some(item) = self.batch.next() {
                return Some(item);
            }
            self.batch = self.receiver.try_recv().ok()?.into_iter();
        }
    }
}
