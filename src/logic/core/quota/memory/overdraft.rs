//! A small reserve beyond a tenant's limit, for `live` messages to sessions that exceed their shares.
//!
//! The accounts charge a message in full to each of its targets, although they share one copy. So a broadcast to
//! thousands of healthy sessions can exceed any limit, while it takes little memory. Refusing those frames would close
//! the sessions. Accepting them unchecked would let stalled sessions hold a different large message each. The overdraft
//! therefore counts the memory that frames really take: bytes that several sessions share count once, until the last
//! session has written them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::{Account, Charge, SetAside, Trim as _};
use crate::limits::QUEUED_FRAME_OVERHEAD_BYTES;

/// Divisor of a tenant's limit: its overdraft is at most that part.
const OVERDRAFT_DIVISOR: usize = 8;
/// Bookkeeping of one buffer, or of one reference to it with its frame, in bytes.
const BOOKKEEPING_BYTES: usize = 2 * QUEUED_FRAME_OVERHEAD_BYTES;

/// Address and length of the bytes from which a buffer was made.
type Origin = (usize, usize);

/// Borrowed memory of one tenant.
#[derive(Debug, Default)]
pub(super) struct Overdraft {
    bytes: AtomicUsize,
    buffers: Mutex<HashMap<Origin, Weak<Buffer>>>,
}

/// Part of an overdraft. It is repaid on drop.
#[derive(Debug)]
struct Debt {
    account: Arc<Account>,
    bytes: usize,
    _aside: SetAside,
}

/// Bytes that any number of frames share.
#[derive(Debug)]
struct Buffer {
    bytes: Bytes,
    origin: Origin,
    debt: Debt,
}

/// Reference of one frame to a buffer.
struct Reference {
    buffer: Arc<Buffer>,
    _debt: Debt,
}

impl Account {
    /// Returns true if the tenant has used more than half of its overdraft.
    pub fn is_overdraft_low(&self) -> bool {
        self.overdraft.bytes.load(Ordering::Relaxed) > self.overdraft_max() / 2
    }

    /// Returns the size of the overdraft in bytes. It shrinks with the number of tenants that have queued messages.
    fn overdraft_max(&self) -> usize {
        (self.max() / OVERDRAFT_DIVISOR).min(self.pool.light_bytes())
    }
}

impl Charge {
    /// Returns a copy of `bytes` that the overdraft pays for, or `None` if the overdraft is used up. This is for a part
    /// of a larger allocation.
    pub(crate) fn borrow_copy(&self, bytes: &Bytes) -> Option<Bytes> {
        self.borrow_with(bytes, || Bytes::copy_from_slice(bytes))
    }

    /// Same as [`Self::borrow_copy`], without a copy. `bytes` must be a whole allocation.
    pub(crate) fn borrow_whole(&self, bytes: &Bytes) -> Option<Bytes> {
        self.borrow_with(bytes, || bytes.clone())
    }

    fn borrow_with(&self, bytes: &Bytes, keep: impl FnOnce() -> Bytes) -> Option<Bytes> {
        let debt = Debt::new(&self.account, BOOKKEEPING_BYTES)?;
        let buffers = &self.account.overdraft.buffers;
        let origin = (bytes.as_ptr().addr(), bytes.len());
        // The lock is released at once, because dropping a buffer takes it, too.
        let known = buffers.lock().get(&origin).and_then(Weak::upgrade);
        let buffer = match known {
            // The origin of a copy may have been freed, and its address may hold another message.
            Some(buffer) if buffer.bytes.as_ptr() == bytes.as_ptr() || buffer.bytes == *bytes => buffer,
            _ => {
                let debt = Debt::new(&self.account, bytes.len() + BOOKKEEPING_BYTES)?;
                let buffer = Arc::new(Buffer { bytes: keep(), origin, debt });
                buffers.lock().insert(origin, Arc::downgrade(&buffer));
                buffer
            }
        };
        Some(Bytes::from_owner(Reference { buffer, _debt: debt }))
    }
}

impl Debt {
    fn new(account: &Arc<Account>, bytes: usize) -> Option<Self> {
        let max = account.overdraft_max();
        let add = |used: usize| if used + bytes <= max { Some(used + bytes) } else { None };
        account.overdraft.bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(Self { account: Arc::clone(account), bytes, _aside: account.pool.set_aside(bytes) })
    }
}

impl Drop for Debt {
    fn drop(&mut self) {
        self.account.overdraft.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let mut buffers = self.debt.account.overdraft.buffers.lock();
        // A later buffer may have the same origin.
        if buffers.get(&self.origin).is_some_and(|buffer| buffer.strong_count() == 0) {
            buffers.remove(&self.origin);
            buffers.trim();
        }
    }
}

impl AsRef<[u8]> for Reference {
    fn as_ref(&self) -> &[u8] {
        &self.buffer.bytes
    }
}
