//! Finds dots and invalid bytes in subjects, eight bytes at a time (SWAR). Subjects are too short for the vector
//! searches of `memchr` and [`str`] to pay off.
//!
//! A *mask* is a word in which only the highest bits of the bytes can be set.

const WORD_BYTES: usize = 8;
const HIGH_BITS: u64 = repeat(0x80);

/// Returns the position of the first dot.
#[inline]
pub(super) fn find_dot(bytes: &[u8]) -> Option<usize> {
    let mut rest = bytes;
    while let Some((word, after)) = rest.split_first_chunk::<WORD_BYTES>() {
        let mask = dot_mask(u64::from_le_bytes(*word));
        if mask != 0 {
            // The lowest set bit lies in the byte of the first dot.
            return Some(bytes.len() - rest.len() + mask.trailing_zeros() as usize / 8);
        }
        rest = after;
    }
    rest.iter().position(|byte| *byte == b'.').map(|dot| bytes.len() - rest.len() + dot)
}

/// Returns the number of dots in a name.
#[must_use]
pub fn count_dots(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks::<WORD_BYTES>();
    // The first shift moves each dot's bit to the bottom of its byte. Multiplying by 0x0101… then sums all bytes of the
    // word into its highest byte, which the second shift extracts.
    let count = |word: &[u8; WORD_BYTES]| (dot_mask(u64::from_le_bytes(*word)) >> 7).wrapping_mul(repeat(1)) >> 56;
    let in_words: u64 = words.iter().map(count).sum();
    let in_rest: usize = rest.iter().map(|byte| usize::from(*byte == b'.')).sum();
    usize::try_from(in_words).unwrap_or(usize::MAX) + in_rest
}

/// Returns true if a text has at least eight bytes, all its bytes are graphic ASCII, and none of its tokens is empty.
#[inline]
pub(super) fn is_plain(bytes: &[u8]) -> bool {
    let Some(last) = bytes.last_chunk::<WORD_BYTES>() else { return false };
    let mut invalid = invalid_mask(u64::from_le_bytes(*last));
    let mut rest = bytes;
    while let Some(word) = rest.first_chunk::<WORD_BYTES>() {
        invalid |= invalid_mask(u64::from_le_bytes(*word));
        // The words overlap, so that each pair of bytes lies in one of them.
        (_, rest) = rest.split_at(WORD_BYTES - 1);
    }
    invalid == 0 && bytes.first() != Some(&b'.') && bytes.last() != Some(&b'.')
}

/// Returns a mask that is not 0 if a word has two dots in a row, or a byte that is not graphic ASCII.
const fn invalid_mask(word: u64) -> u64 {
    // The additions carry into the next byte only from a byte that is already invalid.
    let below = !word.wrapping_add(repeat(0x80 - b'!'));
    let above = word.wrapping_add(repeat(0x7f - b'~')) | word;
    let dots = dot_mask(word);
    ((below | above) & HIGH_BITS) | (dots & (dots >> 8))
}

/// Returns the mask of the dots in a word.
const fn dot_mask(word: u64) -> u64 {
    // Dots become zero bytes. The addition sets the high bit of every byte whose low seven bits are not zero.
    let difference = word ^ repeat(b'.');
    !(((difference & !HIGH_BITS) + !HIGH_BITS) | difference) & HIGH_BITS
}

const fn repeat(byte: u8) -> u64 {
    u64::from_le_bytes([byte; WORD_BYTES])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &[u8]) {
        assert_eq!(find_dot(text), text.iter().position(|byte| *byte == b'.'), "{text:?}");
        assert_eq!(count_dots(text) + 1, text.split(|byte| *byte == b'.').count(), "{text:?}");
        let has_tokens = text.split(|byte| *byte == b'.').all(|token| !token.is_empty());
        let is_graphic = text.iter().all(u8::is_ascii_graphic);
        assert_eq!(is_plain(text), text.len() >= WORD_BYTES && has_tokens && is_graphic, "{text:?}");
    }

    // tier: complete
    #[test]
    fn words_give_the_results_of_single_bytes() {
        for length in 1..=24 {
            for position in 0..length {
                for (byte, next) in (0..=u8::MAX).flat_map(|byte| b"a./!~\xff".map(|next| (byte, next))) {
                    let mut text = vec![b'a'; length + 1];
                    text.splice(position..position + 2, [byte, next]);
                    check(&text);
                }
            }
        }
        for text in [&b""[..], b".", b"a", &[b'.'; 40]] {
            check(text);
        }
    }
}
