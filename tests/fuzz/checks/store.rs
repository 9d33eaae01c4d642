//! Checks of the fuzz targets for the store's files. They need private items, so they are a module of `glocal-store`.

pub mod export;
mod home;
pub mod store_log;

use std::collections::BTreeMap;

use bytes::Bytes;
use glocal_stream::key::Key;
use glocal_stream::store::{KeyRange, Row};

/// Rows of one tenant.
type Model = BTreeMap<Key, Bytes>;

fn apply(model: &mut Model, deleted: &[KeyRange], written: &[Row]) {
    for range in deleted {
        model.retain(|key, _| !range.contains(key));
    }
    model.extend(written.iter().map(|row| (row.key, row.value.clone())));
}

/// Splits an input into parts that each begin with a length of 16 bits. The last one may be shorter than it says.
fn parts(mut data: &[u8]) -> Vec<&[u8]> {
    let mut parts = Vec::new();
    while let Some((length, rest)) = data.split_first_chunk() {
        let (part, rest) = rest.split_at(rest.len().min(u16::from_be_bytes(*length).into()));
        parts.push(part);
        data = rest;
    }
    parts
}

#[cfg(test)]
mod corpus;

#[test]
fn the_corpus_is_replayed() {
    let repository = std::path::Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../.."));
    corpus::replay(repository, "store_log", store_log::check);
    corpus::replay(repository, "export", export::check);
}
