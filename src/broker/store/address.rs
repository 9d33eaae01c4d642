//! Defines the keys of the database's table of rows. An *address* is the number of a *space*, which holds the rows of
//! one tenant, and then a [`Key`].

use std::ops::Range;

use glocal_stream::key::{Key, Kind};
use glocal_stream::store::KeyRange;

/// Size of the space number with which every address begins.
const SPACE_BYTES: usize = size_of::<u64>();

pub(crate) const ADDRESS_BYTES: usize = SPACE_BYTES + Key::BYTES;
pub(crate) type Address = [u8; ADDRESS_BYTES];

/// Range with the address of every row.
pub(crate) const ALL_ADDRESSES: Range<Address> = [0; ADDRESS_BYTES]..[u8::MAX; ADDRESS_BYTES];

pub(crate) fn address(space: u64, key: Key) -> Address {
    let mut address = [0; ADDRESS_BYTES];
    let (front, back) = address.split_at_mut(SPACE_BYTES);
    front.copy_from_slice(&space.to_be_bytes());
    back.copy_from_slice(&key.encode());
    address
}

pub(crate) fn addresses(space: u64, range: KeyRange) -> Range<Address> {
    address(space, range.start)..address(space, range.end)
}

/// Returns the next higher address, for use as the exclusive end of a range.
pub(crate) fn after(mut address: Address) -> Address {
    for byte in address.iter_mut().rev() {
        *byte = byte.wrapping_add(1);
        if *byte != 0 {
            return address;
        }
    }
    ALL_ADDRESSES.end
}

pub(crate) fn space_of(address: &Address) -> u64 {
    address.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

/// Returns the key of an address, or `None` if the address is not a valid key in `space`.
pub(crate) fn key_in(space: u64, address: &Address) -> Option<Key> {
    Key::decode(address.strip_prefix(&space.to_be_bytes())?)
}

/// Returns the keys of a space whose addresses are in a range. The result is empty if there are none.
pub(crate) fn keys_in(space: u64, range: &Range<Address>) -> KeyRange {
    // An address outside the space maps to the nearer end of its keys.
    let nearest = |address: &Address| {
        key_in(space, address).unwrap_or(if space_of(address) < space {
            KeyRange::ALL.start
        } else {
            KeyRange::ALL.end
        })
    };
    KeyRange::new(nearest(&range.start), nearest(&range.end))
}

/// Returns the kind of the rows in a range, if all have the same space, kind and stream.
pub(crate) fn sole_kind(range: &Range<Address>) -> Option<Kind> {
    let space = space_of(&range.start);
    let (start, end) = (key_in(space, &range.start)?, key_in(space, &range.end)?);
    if (start.kind, start.stream) == (end.kind, end.stream) { Some(start.kind) } else { None }
}
