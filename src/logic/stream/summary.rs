//! Builds and reads *summaries*: stored rows from which a search can compute how many messages in a fixed range of
//! sequences (a *span*) match a subject filter, without reading the index.
//!
//! A summary sorts the messages of [`SPAN`] sequences into a few *groups*, and counts each group. With few subjects,
//! each subject is a group. With many subjects, the positions with the most distinct tokens are left *blank*, until few
//! patterns remain: `orders.17.paid` and `orders.52.paid` then form the group `orders..paid`.
//!
//! A group has a *table* for each blank position, with the count of each token. Tokens that do not fit into tables are
//! added to a Bloom filter, as are whole subjects. The count for a filter is therefore exact in three cases: the filter
//! has no literal token at a blank position, it has one literal at a position with a table, or it names a token that is
//! absent. Otherwise, the search must scan the span.

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeMap;
use std::hash::Hasher as _;

use glocal_core::name::RawFilter;
use hashbrown::HashMap;
use siphasher::sip128::{Hasher128 as _, SipHasher13};

use crate::codec::{Read, Write};
use crate::limits::{
    SUMMARY_BLOOM_BYTES_MAX, SUMMARY_GROUPS_MAX, SUMMARY_PATTERNS_BYTES_MAX, SUMMARY_TABLES_BYTES_MAX,
};
use crate::rows::Entry;

/// Maximum number of tokens in the distinct subjects of a summary: one step sorts them all.
const SUMMARY_TOKENS_MAX: usize = 16 * 1024;
/// Maximum total size of the distinct subjects of a summary, in bytes. A span with more gets no summary.
const SUMMARY_SUBJECTS_BYTES_MAX: usize = 256 * 1024;

/// Number of sequences in a span.
pub(crate) const SPAN: u64 = 1024;
/// Bits per entry of a Bloom filter. With [`BLOOM_PROBES`] probes, the false positive rate is below 1 %.
const BLOOM_BITS_PER_TEXT: usize = 10;
const BLOOM_PROBES: u64 = 7;
/// Pseudo-position under which a Bloom filter stores whole subjects. No token has this position.
const WHOLE_SUBJECT: usize = usize::MAX;

/// Bits of a varint's byte that hold its value.
const VARINT_VALUE_MASK: u8 = 0x7f;
/// After a failed grouping, the number of blank positions grows by one, plus their number divided by this.
const BLANK_GROWTH_DIVISOR: usize = 4;
/// Distinct subjects of a span, from which its summary is built.
#[derive(Debug)]
pub(crate) struct SpanSubjects<'e> {
    subjects: Vec<Subject<'e>>,
    latest_ns: u64,
}

/// Distinct subject, with its number of messages.
#[derive(Debug)]
struct Subject<'e> {
    text: &'e [u8],
    tokens: Vec<&'e [u8]>,
    messages: u64,
}

/// Subjects by the pattern of their group.
type Groups<'c> = BTreeMap<Vec<u8>, Vec<&'c Subject<'c>>>;

impl<'e> SpanSubjects<'e> {
    /// Counts the messages of each subject. Returns `None` if the subjects are too large for a summary.
    pub(crate) fn of(entries: &[&'e Entry]) -> Option<Self> {
        // Most spans have few subjects, so they are counted before they are sorted.
        let mut counts = HashMap::<&[u8], u64>::with_capacity(entries.len());
        for entry in entries {
            *counts.entry(entry.subject.as_bytes()).or_default() += 1;
        }
        let counts = sum_by_token(counts.into_iter());
        let bytes: usize = counts.iter().map(|(text, _)| text.len()).sum();
        if bytes > SUMMARY_SUBJECTS_BYTES_MAX {
            return None;
        }
        let subject = |(text, messages)| Subject { text, tokens: tokens(text).collect(), messages };
        let subjects = counts.into_iter().map(subject).collect();
        let span_subjects = Self { subjects, latest_ns: entries.iter().map(|entry| entry.ns).max()? };
        if span_subjects.token_count() <= SUMMARY_TOKENS_MAX { Some(span_subjects) } else { None }
    }

    /// Returns the number of tokens in all distinct subjects. The work of [`Self::encode`] is proportional to it.
    pub(crate) fn token_count(&self) -> usize {
        self.subjects.iter().map(|subject| subject.tokens.len()).sum()
    }

    /// Returns the value of the summary's row. `hasher` has the tenant's key, so that clients cannot choose collisions.
    pub(crate) fn encode(&self, hasher: SipHasher13) -> Vec<u8> {
        let (blanks, groups) = self.group();
        let mut tables = vec![Vec::new(); groups.len()];
        let mut free_bytes = SUMMARY_TABLES_BYTES_MAX;
        let mut hashed = Vec::new();
        // The positions with the fewest tokens get tables first. Filters on these positions match in most spans, so a
        // Bloom filter would not save a scan, but counts do.
        for &position in blanks.iter().rev() {
            let column: Vec<_> = groups.values().map(|group| encode_table(group.iter().copied(), position)).collect();
            match free_bytes.checked_sub(column.iter().map(Vec::len).sum()) {
                Some(left_bytes) => {
                    free_bytes = left_bytes;
                    for (out, table) in tables.iter_mut().zip(column).filter(|(_, table)| !table.is_empty()) {
                        out.number(position as u64).bytes(&table);
                    }
                }
                None => hashed.extend(tokens_at(&self.subjects, position).iter().map(|(token, _)| (position, *token))),
            }
        }
        // Whole subjects rule out literal filters that the tables alone cannot decide.
        if blanks.len() > 1 || !hashed.is_empty() {
            hashed.extend(self.subjects.iter().map(|subject| (WHOLE_SUBJECT, subject.text)));
        }

        let mut out = Vec::new();
        out.number(self.latest_ns).bytes(&bloom_filter(&hashed, hasher));
        for ((pattern, group), tables) in groups.iter().zip(tables) {
            out.bytes(pattern).number(group.iter().map(|subject| subject.messages).sum()).bytes(&tables);
        }
        out
    }

    /// Returns the blank positions, in descending order of their distinct tokens, and the resulting groups.
    fn group(&self) -> (Vec<usize>, Groups<'_>) {
        let length = self.subjects.iter().map(|subject| subject.tokens.len()).max().unwrap_or(0);
        let mut positions: Vec<_> = (0..length).collect();
        positions.sort_by_cached_key(|position| Reverse(tokens_at(&self.subjects, *position).len()));
        let mut count = 0;
        loop {
            let blanks = positions.get(..count).unwrap_or(&positions);
            // If all positions are blank, there is one pattern of dots for each number of tokens.
            if let Some(groups) = self.group_by(blanks, count < length) {
                return (blanks.to_vec(), groups);
            }
            // The growing step limits the attempts for subjects with very many tokens.
            count += 1 + count / BLANK_GROWTH_DIVISOR;
        }
    }

    /// Returns the groups for some blank positions. With `has_limits`, returns `None` if their patterns exceed the
    /// limits.
    fn group_by(&self, blanks: &[usize], has_limits: bool) -> Option<Groups<'_>> {
        let mut groups = Groups::new();
        let mut bytes = 0;
        let mut pattern = Vec::new();
        for subject in &self.subjects {
            pattern.clear();
            for (position, token) in subject.tokens.iter().enumerate() {
                if !blanks.contains(&position) {
                    pattern.extend_from_slice(token);
                }
                pattern.push(b'.');
            }
            pattern.pop();
            if let Some(group) = groups.get_mut(&pattern) {
                group.push(subject);
                continue;
            }
            bytes += pattern.len();
            if has_limits && (groups.len() == SUMMARY_GROUPS_MAX || bytes > SUMMARY_PATTERNS_BYTES_MAX) {
                return None;
            }
            groups.insert(pattern.clone(), vec![subject]);
        }
        Some(groups)
    }
}

fn tokens(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| *byte == b'.')
}

/// Sorts texts, and adds up the counts of equal ones.
fn sum_by_token<'t>(counts: impl Iterator<Item = (&'t [u8], u64)>) -> Vec<(&'t [u8], u64)> {
    let mut counts: Vec<_> = counts.collect();
    counts.sort_unstable_by_key(|(text, _)| *text);
    counts.dedup_by(|(text, count), (kept, sum)| {
        let is_equal = text == kept;
        if is_equal {
            *sum += *count;
        }
        is_equal
    });
    counts
}

/// Returns the distinct tokens at a position, in order, each with its number of messages.
fn tokens_at<'c>(subjects: impl IntoIterator<Item = &'c Subject<'c>>, position: usize) -> Vec<(&'c [u8], u64)> {
    sum_by_token(subjects.into_iter().filter_map(|subject| Some((*subject.tokens.get(position)?, subject.messages))))
}

/// Encodes the tokens at a position with front coding: each token omits the prefix that it shares with the previous
/// one.
fn encode_table<'c>(subjects: impl Iterator<Item = &'c Subject<'c>>, position: usize) -> Vec<u8> {
    let mut out = Vec::new();
    let mut before: &[u8] = &[];
    for (token, messages) in tokens_at(subjects, position) {
        let (shared, rest) = token.split_at(shared_length(before, token));
        out.number(shared.len() as u64).bytes(rest).number(messages);
        before = token;
    }
    out
}

fn shared_length(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

/// Builds a Bloom filter of texts, each with the position of its token.
fn bloom_filter(texts: &[(usize, &[u8])], hasher: SipHasher13) -> Vec<u8> {
    let length = (texts.len() * BLOOM_BITS_PER_TEXT).div_ceil(8).min(SUMMARY_BLOOM_BYTES_MAX);
    let mut bloom = vec![0; length];
    for (index, bit) in texts.iter().flat_map(|(position, text)| probes(length, *position, text, hasher)) {
        if let Some(byte) = bloom.get_mut(index) {
            *byte |= bit;
        }
    }
    bloom
}

/// Returns the bits of a text in a Bloom filter of `length` bytes, each as the index of its byte and a mask.
fn probes(length: usize, position: usize, text: &[u8], mut hasher: SipHasher13) -> impl Iterator<Item = (usize, u8)> {
    hasher.write(&[u8::try_from(position).unwrap_or(u8::MAX)]);
    hasher.write(text);
    let (start, step) = hasher.finish128().as_u64();
    // Double hashing derives all probes from one hash. A multiplication maps each probe to a bit of the filter.
    (0..BLOOM_PROBES).map(move |probe| {
        let hash = start.wrapping_add(probe.wrapping_mul(step));
        let bit = ((hash >> 32) * 8 * length as u64) >> 32;
        ((bit / 8) as usize, 1 << (bit % 8))
    })
}

/// Stored summary. It is searched in its encoded form.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Summary<'v> {
    /// Latest time of a message.
    pub(crate) latest_ns: u64,
    pub(crate) messages: u64,
    pub(crate) group_count: usize,
    bloom: &'v [u8],
    groups: Read<'v>,
}

/// Group of a stored summary.
#[derive(Clone, Copy, Debug)]
struct Group<'v> {
    pattern: &'v [u8],
    messages: Counter,
    tables: Read<'v>,
}

/// Message count in a summary, with the memory address of its encoding, so that [`without_message`] can update it in
/// place.
#[derive(Clone, Copy, Debug)]
struct Counter {
    value: u64,
    address: usize,
}

impl<'v> Summary<'v> {
    pub(crate) fn decode(value: &'v [u8]) -> Option<Self> {
        let mut read = Read(value);
        let mut summary =
            Self { latest_ns: read.number()?, bloom: read.bytes()?, groups: read, messages: 0, group_count: 0 };
        while !read.is_empty() {
            summary.messages = summary.messages.checked_add(Group::read(&mut read)?.messages.value)?;
            summary.group_count += 1;
        }
        Some(summary)
    }

    /// Returns the number of messages that match, or `None` if that needs a scan of the index. Without filters, all
    /// messages match. A message counts once for each filter that matches it.
    pub(crate) fn count(&self, filters: &[RawFilter], hasher: SipHasher13) -> Option<u64> {
        if filters.is_empty() {
            return Some(self.messages);
        }
        let mut sum = 0_u64;
        for filter in filters.iter().map(|filter| filter.as_str().as_bytes()) {
            let is_literal = !tokens(filter).any(is_wildcard);
            if is_literal && !self.may_have(WHOLE_SUBJECT, filter, hasher) {
                continue;
            }
            for group in self.groups().filter(|group| group.messages.value > 0 && group.may_match(filter)) {
                sum = sum.checked_add(self.count_in(&group, filter, hasher)?)?;
            }
        }
        Some(sum)
    }

    /// Returns the number of matching messages in a group that fits the filter, if it is known.
    fn count_in(&self, group: &Group<'_>, filter: &[u8], hasher: SipHasher13) -> Option<u64> {
        let mut count = Some(group.messages.value);
        for (index, (position, token)) in group.blanks(filter).filter(|(_, token)| !is_wildcard(token)).enumerate() {
            let of_token = match group.table(position) {
                Some(table) => Some(look_up(table, token).map_or(0, |counter| counter.value)),
                None if self.may_have(position, token, hasher) => None,
                None => Some(0),
            };
            if of_token == Some(0) {
                return Some(0);
            }
            // Tables do not say which tokens occur together.
            count = if index == 0 { of_token } else { None };
        }
        count
    }

    /// Returns false only if the Bloom filter proves that a text is absent from a position.
    fn may_have(&self, position: usize, text: &[u8], hasher: SipHasher13) -> bool {
        let is_set = |(index, bit): (usize, u8)| self.bloom.get(index).is_none_or(|byte| byte & bit != 0);
        self.bloom.is_empty() || probes(self.bloom.len(), position, text, hasher).all(is_set)
    }

    fn groups(&self) -> impl Iterator<Item = Group<'v>> + use<'v> {
        let mut read = self.groups;
        std::iter::from_fn(move || Group::read(&mut read))
    }
}

/// Returns the encoded summary with one message of `subject` subtracted, or `None` if it counts no such message.
pub(crate) fn without_message(value: &[u8], subject: &str) -> Option<Vec<u8>> {
    let subject = subject.as_bytes();
    let group = Summary::decode(value)?.groups().find(|group| group.may_match(subject))?;
    let mut out = value.to_vec();
    let mut lower = |counter: Counter| {
        if counter.value == 0 {
            return None;
        }
        let bytes = out.get_mut(counter.address - value.as_ptr().addr()..)?;
        decrement(bytes);
        Some(())
    };
    lower(group.messages)?;
    for (position, token) in group.blanks(subject) {
        if let Some(table) = group.table(position) {
            lower(look_up(table, token)?)?;
        }
    }
    Some(out)
}

/// Subtracts 1 from the positive varint at the beginning of `bytes`, without changing the length of its encoding.
fn decrement(bytes: &mut [u8]) {
    for byte in bytes {
        if *byte & VARINT_VALUE_MASK != 0 {
            *byte -= 1;
            return;
        }
        // Borrow from the next byte.
        *byte |= VARINT_VALUE_MASK;
    }
}

impl<'v> Group<'v> {
    fn read(read: &mut Read<'v>) -> Option<Self> {
        Some(Self { pattern: read.bytes()?, messages: Counter::read(read)?, tables: Read(read.bytes()?) })
    }

    /// Returns true if a filter matches the group's subjects, apart from their blank positions.
    fn may_match(&self, filter: &[u8]) -> bool {
        let mut pattern = tokens(self.pattern);
        let mut wanted = tokens(filter);
        loop {
            match (wanted.next(), pattern.next()) {
                (Some(b">"), Some(_)) | (None, None) => return true,
                (Some(wanted), Some(token)) if wanted == b"*" || token.is_empty() || wanted == token => {}
                _ => return false,
            }
        }
    }

    /// Returns the tokens of a filter or subject at the blank positions.
    fn blanks<'t>(&self, text: &'t [u8]) -> impl Iterator<Item = (usize, &'t [u8])> {
        let pairs = tokens(self.pattern).zip(tokens(text)).enumerate();
        pairs.filter(|(_, (in_pattern, _))| in_pattern.is_empty()).map(|(position, (_, token))| (position, token))
    }

    /// Returns the table of a blank position, if the group has one.
    fn table(&self, position: usize) -> Option<Read<'v>> {
        let mut read = self.tables;
        loop {
            let is_wanted = read.number()? == position as u64;
            let table = read.bytes()?;
            if is_wanted {
                return Some(Read(table));
            }
        }
    }
}

impl Counter {
    fn read(read: &mut Read<'_>) -> Option<Self> {
        Some(Self { address: read.0.as_ptr().addr(), value: read.number()? })
    }
}

fn is_wildcard(token: &[u8]) -> bool {
    token == b"*" || token == b">"
}

/// Finds a token in a front-coded table, without reconstructing the other tokens.
fn look_up(mut table: Read<'_>, token: &[u8]) -> Option<Counter> {
    // Length of the prefix that `token` shares with the previous entry, which sorts before `token`.
    let mut matched = 0;
    loop {
        let shared = table.number()?;
        let rest = table.bytes()?;
        let counter = Counter::read(&mut table)?;
        match shared.cmp(&(matched as u64)) {
            // This entry differs from `token` in the same byte as the previous entry, so it cannot match.
            Ordering::Greater => {}
            Ordering::Less => return None,
            Ordering::Equal => {
                let wanted = token.get(matched..)?;
                if rest == wanted {
                    return Some(counter);
                }
                matched += shared_length(rest, wanted);
            }
        }
    }
}

#[cfg(test)]
mod tests;
