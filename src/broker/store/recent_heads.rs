//! Holds the metadata changes since the last checkpoint: changes of tenants' records ([heads](crate::heads)), and of
//! the list of key ranges (*spaces*) that are to be deleted.
//!
//! These changes are rows in a reserved space, so that the log and the memtable handle them like any other commit. A
//! checkpoint moves them into their tables. Numbers are big-endian.
//!
//! ```text
//! head   key: stream 0, a hash of the tenant   value: space u64 · generation u32 · flags u8 · length u32 · tenant ·
//! keys mark   key: stream 1, the space              value: 1 for garbage, or 0
//! ```

use aws_lc_rs::digest::{SHA256, digest};
use bytes::{Buf, BufMut, Bytes};
use glocal_core::name::TenantId;
use glocal_stream::key::{Key, Kind};
use glocal_stream::store::{KeyRange, Row};

use crate::edit;
use crate::heads::{HeadsMut, TenantHead};
use crate::memtables::Memtables;

/// Reserved space of these rows. It is never assigned to a tenant.
pub(crate) const SPACE: u64 = u64::MAX;

// Values of the `stream` field of the keys.
const HEADS: u32 = 0;
const MARKS: u32 = 1;
// Bits of a head's flags.
const IS_CLOSED: u8 = 1;
const IS_ROTATING: u8 = 2;

/// View of the metadata changes in the memtables.
#[derive(Clone, Copy)]
pub(crate) struct RecentHeads<'m>(pub(crate) &'m Memtables);

impl RecentHeads<'_> {
    pub(crate) fn find(self, tenant: &TenantId) -> Option<TenantHead> {
        // Most memtables contain no head, so this check avoids computing the hash.
        self.0.rows(SPACE, KeyRange::ALL).next()?;
        let key = head_key(tenant);
        decode_head(key, self.0.value(SPACE, key)?).map(|(_, head)| head)
    }

    /// Returns the heads with the names of their tenants.
    pub(crate) fn all(self) -> impl Iterator<Item = (String, TenantHead)> {
        self.0.rows(SPACE, KeyRange::ALL).filter_map(|(key, value)| decode_head(key, value))
    }

    /// Returns the marked spaces, each with a flag that is true if the space is garbage.
    pub(crate) fn marks(self) -> impl Iterator<Item = (u64, bool)> {
        self.0.rows(SPACE, KeyRange::ALL).filter_map(|(key, value)| decode_mark(key, value))
    }
}

pub(crate) fn head_row(tenant: &TenantId, head: &TenantHead) -> Row {
    let mut value = Vec::new();
    value.put_u64(head.space);
    value.put_u32(head.generation);
    value.put_u8((u8::from(head.is_closed) * IS_CLOSED) | (u8::from(head.is_rotating) * IS_ROTATING));
    value.put_slice(&edit::encode_length(tenant.as_str().len()));
    value.put_slice(tenant.as_str().as_bytes());
    value.put_slice(&head.keys);
    Row { key: head_key(tenant), value: value.into() }
}

pub(crate) fn mark_row(space: u64, is_garbage: bool) -> Row {
    Row { key: Key::new(Kind::Keys, MARKS, space, 0), value: vec![is_garbage.into()].into() }
}

/// Moves rows of [`SPACE`] into their tables.
pub(crate) fn store(tables: &mut HeadsMut<'_>, rows: &[Row]) -> Result<(), redb::Error> {
    for Row { key, value } in rows {
        if let Some((tenant, head)) = decode_head(*key, value) {
            tables.put(&tenant, &head)?;
        } else if let Some((space, is_garbage)) = decode_mark(*key, value) {
            tables.mark(space, is_garbage)?;
        }
    }
    Ok(())
}

fn head_key(tenant: &TenantId) -> Key {
    let hash = digest(&SHA256, tenant.as_str().as_bytes());
    let mut hash = hash.as_ref();
    Key::new(Kind::Keys, HEADS, hash.get_u64(), hash.get_u64())
}

fn decode_head(key: Key, value: &Bytes) -> Option<(String, TenantHead)> {
    if key.stream != HEADS {
        return None;
    }
    let mut rest = value.clone();
    let (space, generation, flags) = (rest.try_get_u64().ok()?, rest.try_get_u32().ok()?, rest.try_get_u8().ok()?);
    let tenant = String::from_utf8(edit::take_length_prefixed(&mut rest)?.into()).ok()?;
    let (is_closed, is_rotating) = (flags & IS_CLOSED != 0, flags & IS_ROTATING != 0);
    Some((tenant, TenantHead { space, generation, is_closed, is_rotating, keys: rest }))
}

fn decode_mark(key: Key, value: &[u8]) -> Option<(u64, bool)> {
    if key.stream == MARKS { Some((key.a, value == [1])) } else { None }
}
