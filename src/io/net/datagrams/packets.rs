//! Splits a datagram that has several coalesced QUIC packets (RFC 9000, sections 12.2 and 17), and zeroes its trailing
//! garbage.
//!
//! quinn then keeps each part in a separate allocation, so a small packet that waits for earlier ones cannot pin a
//! large datagram.

/// Bit in the first byte of a packet that marks a long header.
const LONG_HEADER: u8 = 0x80;
/// Bits in the first byte of a long header that hold the packet type: `INITIAL`, `HANDSHAKE` or another.
const TYPE_BITS: u8 = 0x30;
const INITIAL: u8 = 0x00;
const HANDSHAKE: u8 = 0x20;
/// Position of the length of the connection id in a long header, after the first byte and the version.
const ID_LENGTH_OFFSET: usize = 5;

/// Returns the length of the first part of a datagram. The caller treats the rest as a separate datagram.
///
/// A part ends only before a Handshake packet or a packet with a short header. The first datagram of a connection
/// therefore keeps its padding, without which quinn would refuse it. Trailing bytes that are not a packet of the same
/// connection count as padding, and are set to zero.
pub(super) fn separate(datagram: &mut [u8]) -> usize {
    let mut end = 0;
    while let Some(rest) = datagram.get(end..)
        && let Some(length) = long_packet_bytes(rest)
    {
        end += length;
        let Some((first, next)) = datagram.split_at_mut_checked(end) else { break };
        let id = long_header_id(first).unwrap_or_default();
        match next.split_first() {
            // A following packet belongs to the same connection if it has the same destination connection id.
            Some((form, rest)) if form & LONG_HEADER == 0 && rest.starts_with(id) => return end,
            Some((form, _)) if form & LONG_HEADER != 0 && long_header_id(next) == Some(id) => {
                if form & TYPE_BITS == HANDSHAKE {
                    return end;
                }
            }
            _ => next.fill(0),
        }
    }
    datagram.len()
}

fn long_header_id(packet: &[u8]) -> Option<&[u8]> {
    let (length, rest) = packet.get(ID_LENGTH_OFFSET..)?.split_first()?;
    rest.get(..usize::from(*length))
}

/// Returns the total length of a packet with a long header. Returns `None` for a short header, whose packet fills the
/// rest of the datagram.
fn long_packet_bytes(packet: &[u8]) -> Option<usize> {
    let form = packet.first().filter(|form| *form & LONG_HEADER != 0)?;
    let mut rest = packet.get(ID_LENGTH_OFFSET..)?;
    // Skip the destination and source connection ids.
    for _ in 0..2 {
        let (length, after) = rest.split_first()?;
        rest = after.get(usize::from(*length)..)?;
    }
    if form & TYPE_BITS == INITIAL {
        // Skip the token, which only Initial packets have.
        rest = skip_field(rest)?;
    }
    Some(packet.len() - skip_field(rest)?.len())
}

/// Returns the bytes after a field that begins with its length as a variable-length integer.
fn skip_field(bytes: &[u8]) -> Option<&[u8]> {
    let (first, rest) = bytes.split_first()?;
    // The two highest bits encode the size of the integer: 1, 2, 4 or 8 bytes (RFC 9000, section 16).
    let (more, rest) = rest.split_at_checked((1 << (first >> 6)) - 1)?;
    let length = more.iter().fold(u64::from(first & 0x3f), |length, byte| length << 8 | u64::from(*byte));
    rest.get(usize::try_from(length).ok()?..)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ID: [u8; 8] = [7; 8];

    /// Returns a packet with 300 bytes after its header.
    fn long(kind: u8) -> Vec<u8> {
        let token: &[u8] = if kind == INITIAL { &[2, 5, 5] } else { &[] };
        [&[0xc0 | kind, 0, 0, 0, 1, 8][..], &ID, &[1, 6], token, &[0x41, 44], &[9; 300]].concat()
    }

    fn short(id: [u8; 8]) -> Vec<u8> {
        [&[0x40][..], &id, &[9; 30]].concat()
    }

    fn parts(packets: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let mut datagram = packets.concat();
        let mut parts = Vec::new();
        while !datagram.is_empty() {
            let length = separate(&mut datagram);
            parts.push(datagram.drain(..length).collect());
        }
        parts
    }

    #[test]
    fn packets_of_an_existing_connection_are_separated() {
        let packets = [long(INITIAL), long(HANDSHAKE), long(HANDSHAKE), short(ID)];
        assert_eq!(parts(&packets), packets);
    }

    #[test]
    fn the_first_datagram_keeps_its_length_and_hides_no_packet_in_its_padding() {
        let first = [long(INITIAL), long(INITIAL), vec![0; 39]];
        assert_eq!(parts(&first), [first.concat()]);
        assert_eq!(parts(&[long(INITIAL), long(INITIAL), short([8; 8])]), [first.concat()]);
    }

    proptest! {
        #[test]
        fn any_damage_leaves_the_length_and_never_panics(damage in prop::collection::vec((0..25usize, any::<u8>()), 0..6), length in 1..678usize) {
            let mut datagram = [long(INITIAL), long(HANDSHAKE), short(ID)].concat();
            for (at, byte) in damage {
                datagram[at] = byte;
            }
            datagram.truncate(length);
            prop_assert_eq!(parts(&[datagram]).concat().len(), length);
        }
    }
}
