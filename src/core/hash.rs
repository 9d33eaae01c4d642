//! Hashes that are the same on every broker and in every release, for values on the wire and on disk.
//!
//! They are not cryptographic, and have no secret. Never use them for a map whose keys a peer chooses.

const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const PRIME: u64 = 0x0000_0100_0000_01b3;

const XXH_1: u64 = 0x9e37_79b1_85eb_ca87;
const XXH_2: u64 = 0xc2b2_ae3d_27d4_eb4f;
const XXH_3: u64 = 0x1656_67b1_9e37_79f9;
const XXH_4: u64 = 0x85eb_ca77_c2b2_ae63;
const XXH_5: u64 = 0x27d4_eb2f_1656_67c5;

/// Returns the 64-bit FNV-1a hash of some bytes.
#[inline]
pub fn fnv1a(bytes: impl IntoIterator<Item = u8>) -> u64 {
    bytes.into_iter().fold(OFFSET_BASIS, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(PRIME))
}

/// Returns the hash XXH64 of some bytes. It reads 32 bytes in each step, so it suits whole payloads.
#[must_use]
pub fn xxh64(bytes: &[u8], seed: u64) -> u64 {
    let (stripes, rest) = bytes.as_chunks();
    let (words, rest) = rest.as_chunks();
    let (halves, rest) = rest.as_chunks();
    let mut hash = if stripes.is_empty() { seed.wrapping_add(XXH_5) } else { xxh_stripes(stripes, seed) };
    hash = hash.wrapping_add(bytes.len() as u64);
    for word in words {
        hash ^= xxh_round(0, u64::from_le_bytes(*word));
        hash = hash.rotate_left(27).wrapping_mul(XXH_1).wrapping_add(XXH_4);
    }
    for half in halves {
        hash ^= u64::from(u32::from_le_bytes(*half)).wrapping_mul(XXH_1);
        hash = hash.rotate_left(23).wrapping_mul(XXH_2).wrapping_add(XXH_3);
    }
    for byte in rest {
        hash ^= u64::from(*byte).wrapping_mul(XXH_5);
        hash = hash.rotate_left(11).wrapping_mul(XXH_1);
    }
    hash = (hash ^ hash >> 33).wrapping_mul(XXH_2);
    hash = (hash ^ hash >> 29).wrapping_mul(XXH_3);
    hash ^ hash >> 32
}

fn xxh_stripes(stripes: &[[u8; 32]], seed: u64) -> u64 {
    let mut lanes = [XXH_1.wrapping_add(XXH_2), XXH_2, 0, XXH_1.wrapping_neg()].map(|start| seed.wrapping_add(start));
    for stripe in stripes {
        for (lane, word) in lanes.iter_mut().zip(stripe.as_chunks().0) {
            *lane = xxh_round(*lane, u64::from_le_bytes(*word));
        }
    }
    let turned = lanes.into_iter().zip([1, 7, 12, 18]).map(|(lane, bits)| lane.rotate_left(bits));
    let merge = |hash: u64, lane| (hash ^ xxh_round(0, lane)).wrapping_mul(XXH_1).wrapping_add(XXH_4);
    lanes.into_iter().fold(turned.fold(0, u64::wrapping_add), merge)
}

const fn xxh_round(lane: u64, word: u64) -> u64 {
    lane.wrapping_add(word.wrapping_mul(XXH_2)).rotate_left(31).wrapping_mul(XXH_1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_those_of_fnv_1a() {
        assert_eq!(fnv1a(*b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a(*b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(fnv1a(*b"foobar"), 0x8594_4171_f739_67e8);
    }

    #[test]
    fn hashes_are_those_of_xxh64() {
        assert_eq!(xxh64(b"", 0), 0xef46_db37_51d8_e999);
        assert_eq!(xxh64(b"abc", 0), 0x44bc_2cf5_ad77_0999);
        assert_eq!(xxh64(b"xxhash", 20_141_025), 0xb559_b98d_844e_0635);
        assert_eq!(xxh64(b"Nobody inspects the spammish repetition", 0), 0xfbce_a83c_8a37_8bf1);
        assert_eq!(xxh64(b"The quick brown fox jumps over the lazy dog", 0), 0x0b24_2d36_1fda_71bc);
    }
}
