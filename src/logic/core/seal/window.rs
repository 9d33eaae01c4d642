//! Anti-replay window for the encrypted frames of one sending broker and message class. It records the accepted
//! counters in a ring of words (RFC 6479).

use crate::limits::SEAL_WINDOW_FRAMES;

const WORD_BITS: u64 = u64::BITS as u64;
/// Number of words in the ring. The newest word is only partly used, so there is one more than the window needs.
const WORDS: u64 = SEAL_WINDOW_FRAMES / WORD_BITS + 1;

/// Counters that were accepted in the origin's newest incarnation.
#[derive(Debug, Default)]
pub(super) struct Window {
    incarnation: u64,
    highest: u64,
    /// Empty until the first frame.
    words: Vec<u64>,
}

impl Window {
    /// Records a counter. Returns false if it was recorded before, or is older than the window.
    pub(super) fn accept(&mut self, incarnation: u64, counter: u64) -> bool {
        if incarnation < self.incarnation {
            return false;
        }
        if incarnation > self.incarnation || self.words.is_empty() {
            *self = Self { incarnation, highest: counter, words: (0..WORDS).map(|_| 0).collect() };
        }
        if self.highest.saturating_sub(counter) >= SEAL_WINDOW_FRAMES {
            return false;
        }

        // Clear the words that the window advances over, because they still hold older counters.
        let newest_word = self.highest / WORD_BITS;
        let words_advanced = (counter / WORD_BITS).saturating_sub(newest_word);
        for number in (1..=words_advanced.min(WORDS)).map(|step| newest_word + step) {
            if let Some(word) = self.word(number) {
                *word = 0;
            }
        }
        self.highest = self.highest.max(counter);

        let Some(word) = self.word(counter / WORD_BITS) else { return false };
        let bit = 1 << (counter % WORD_BITS);
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }

    fn word(&mut self, number: u64) -> Option<&mut u64> {
        self.words.get_mut(usize::try_from(number % WORDS).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_new_incarnation_starts_again_and_ends_the_old_one() {
        let mut window = Window::default();
        let offered = [(5, 9), (5, 9), (6, 1), (6, 9), (5, 10), (6, u64::MAX), (6, 2)];
        let accepted = offered.map(|(incarnation, counter)| window.accept(incarnation, counter));
        assert_eq!(accepted, [true, false, true, true, false, true, false]);
    }

    proptest! {
        #[test]
        fn a_counter_is_accepted_exactly_if_it_is_new_and_within_the_window(
            offered in prop::collection::vec((0..4u64, 0..130u64), 1..200),
        ) {
            let mut window = Window::default();
            let mut seen = BTreeSet::new();
            // Counters near multiples of the window's size meet at its edge, and share words of the ring.
            for counter in offered.into_iter().map(|(turn, offset)| turn * SEAL_WINDOW_FRAMES + offset) {
                let is_recent = seen.last().is_none_or(|highest| counter + SEAL_WINDOW_FRAMES > *highest);
                prop_assert_eq!(window.accept(1, counter), is_recent && seen.insert(counter), "{}", counter);
            }
        }
    }
}
