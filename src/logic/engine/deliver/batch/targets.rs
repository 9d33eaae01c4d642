//! Per-target buffers of a batch of outgoing frames. A target is a client's session or a link to another broker.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use glocal_core::name::Class;
use hashbrown::HashMap;

use super::item::Item;

/// Number of targets for which a batch at rest keeps memory.
const KEEP_TARGETS: usize = 16;

/// Target with its collected frames.
#[derive(Debug)]
pub(super) struct Target<T, H> {
    pub(super) to: Arc<T>,
    /// Bytes of all frames in a row. `items` has their sizes.
    pub(super) chunk: BytesMut,
    pub(super) items: Vec<Item<H>>,
    /// Bytes per reliable class: `reserved` are collected, and `free` more are known to fit.
    reserved: [usize; 2],
    free: [usize; 2],
}

impl<T, H> Target<T, H> {
    fn new(to: &Arc<T>, expected: usize) -> Self {
        Self {
            to: Arc::clone(to),
            chunk: BytesMut::with_capacity(expected),
            items: Vec::new(),
            reserved: [0; 2],
            free: [0; 2],
        }
    }

    /// Takes the chunk and its entries. The chunk holds at most twice the memory that it needs.
    pub(super) fn take(&mut self) -> (Bytes, Vec<Item<H>>) {
        (shrunk(std::mem::take(&mut self.chunk)), std::mem::take(&mut self.items))
    }

    /// Notes that a collected frame of a reliable class takes `bytes` of its lane's capacity.
    #[inline]
    pub(super) const fn reserve(&mut self, class: Class, bytes: usize) {
        let (reserved, free) = self.reliable(class);
        *reserved += bytes;
        *free = free.saturating_sub(bytes);
    }

    /// Returns the elements of `reserved` and `free` for a reliable class.
    pub(super) const fn reliable(&mut self, class: Class) -> (&mut usize, &mut usize) {
        let [ctrl_reserved, bulk_reserved] = &mut self.reserved;
        let [ctrl_free, bulk_free] = &mut self.free;
        match class {
            Class::Bulk => (bulk_reserved, bulk_free),
            _ => (ctrl_reserved, ctrl_free),
        }
    }
}

/// Freezes a chunk. If it uses less than half of its memory, it is copied instead.
pub(super) fn shrunk(chunk: BytesMut) -> Bytes {
    let spacious = chunk.capacity() / 2 > chunk.len();
    if spacious { Bytes::copy_from_slice(&chunk) } else { chunk.freeze() }
}

/// All targets of one kind.
#[derive(Debug)]
pub(super) struct Targets<T, H> {
    list: Vec<Target<T, H>>,
    /// Positions in `list`, by the address of [`Target::to`]. `list` holds that `Arc`, so the address is not reused.
    index: HashMap<usize, usize>,
    /// Position of the last requested target.
    last: usize,
}

impl<T, H> Default for Targets<T, H> {
    fn default() -> Self {
        Self { list: Vec::new(), index: HashMap::new(), last: 0 }
    }
}

impl<T, H> Targets<T, H> {
    pub(super) const fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns a target, and adds it if it is new. `expected` is the capacity in bytes for the first chunk.
    #[inline(always)]
    pub(super) fn of(&mut self, to: &Arc<T>, expected: &mut usize) -> Option<&mut Target<T, H>> {
        // Consecutive messages mostly go to the same targets in the same order. So the last position and the next one
        // are tried before the hash table.
        let is_at = |at: usize| self.list.get(at).is_some_and(|target| Arc::ptr_eq(&target.to, to));
        if !is_at(self.last) {
            let next = if self.last + 1 < self.list.len() { self.last + 1 } else { 0 };
            self.last = if is_at(next) { next } else { self.look_up(to, expected) };
        }
        self.list.get_mut(self.last)
    }

    #[inline(never)]
    fn look_up(&mut self, to: &Arc<T>, expected: &mut usize) -> usize {
        *self.index.entry(Arc::as_ptr(to).addr()).or_insert_with(|| {
            self.list.push(Target::new(to, std::mem::take(expected)));
            self.list.len() - 1
        })
    }

    /// Frees the memory that a batch with many targets has left.
    pub(super) fn rest(&mut self) {
        if self.is_empty() && self.list.capacity() > KEEP_TARGETS {
            *self = Self::default();
        }
    }

    /// Removes and returns all targets.
    pub(super) fn drain(&mut self) -> std::vec::Drain<'_, Target<T, H>> {
        self.index.clear();
        self.last = 0;
        self.list.drain(..)
    }
}
