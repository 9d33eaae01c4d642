//! Lets the home of a debug build audit its commits, if `GLOCAL_AUDIT=1`. See
//! [`glocal_stream::home::Home::audit_from`].

use std::collections::BTreeMap;

use bytes::Bytes;
use glocal_core::limits::STREAM_READ_BYTES;
use glocal_core::name::TenantId;
use glocal_stream::key::{Key, Kind};
use glocal_stream::store::{KeyRange, Store};

/// Returns all rows of a tenant if its commits are to be audited. Returns `None` if auditing is off, or if a row cannot
/// be read.
pub(super) async fn rows_to_audit(store: &impl Store, tenant: &TenantId) -> Option<BTreeMap<Key, Bytes>> {
    if !cfg!(debug_assertions) || std::env::var_os("GLOCAL_AUDIT").is_none_or(|value| value != "1") {
        return None;
    }
    let mut rows = BTreeMap::new();
    let mut ranges = vec![KeyRange::new(Key::new(Kind::Tenant, 0, 0, 0), KeyRange::ALL.end)];
    while !ranges.is_empty() {
        let read = store.read(tenant, &ranges, STREAM_READ_BYTES).await.ok()?;
        rows.extend(read.rows.into_iter().map(|row| (row.key, row.value)));
        ranges = read.rest;
    }
    Some(rows)
}
