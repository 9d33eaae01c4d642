//! Counts of summaries, compared with the messages that they were made from.

use glocal_core::name::RawName;
use proptest::prelude::*;

use super::*;

fn hasher() -> SipHasher13 {
    SipHasher13::new_with_keys(1, 2)
}

fn summarize(subjects: &[String]) -> Option<Vec<u8>> {
    let entry = |subject: &String| Entry { subject: subject.as_str().into(), ns: 7, ..Entry::default() };
    let entries: Vec<_> = subjects.iter().map(entry).collect();
    Some(SpanSubjects::of(&entries.iter().collect::<Vec<_>>())?.encode(hasher()))
}

fn span(subject: impl Fn(u64) -> String) -> Vec<u8> {
    summarize(&(0..SPAN).map(subject).collect::<Vec<_>>()).unwrap()
}

fn count(value: &[u8], filter: &str) -> Option<u64> {
    Summary::decode(value).unwrap().count(&[RawFilter::parse(filter.as_bytes()).unwrap()], hasher())
}

/// Returns a token like a UUID.
fn unique(number: u64) -> String {
    format!("{:032x}", hasher().hash(&number.to_le_bytes()).as_u128())
}

#[test]
fn few_subjects_have_exact_counts_in_few_bytes() {
    let value = span(|number| format!("orders.{}.{}", ["eu", "us"][usize::from(number % 2 == 1)], number % 4));
    assert!(value.len() < 100, "{}", value.len());
    for (filter, messages) in [("orders.eu.2", 256), ("orders.eu.1", 0), ("*.us.*", 512), (">", 1024), ("orders.*", 0)]
    {
        assert_eq!(count(&value, filter), Some(messages), "{filter}");
    }
}

#[test]
fn short_tokens_have_exact_counts_however_many_there_are() {
    let value =
        span(|number| format!("orders.customer-{}.{}", number % 512, if number < 512 { "new" } else { "paid" }));
    for (filter, messages) in [("orders.*.paid", 512), ("*.customer-7.>", 2), ("orders.customer-51.new", 1)] {
        assert_eq!(count(&value, filter), Some(messages), "{filter}");
    }
    assert_eq!(count(&value, "orders.customer-512.*"), Some(0));
}

#[test]
fn the_bloom_filter_knows_almost_all_absent_tokens_and_subjects() {
    let value = span(|number| format!("orders.{}.{}", unique(number), number % 2));
    assert!(value.len() < 3000, "{}", value.len());
    assert_eq!(count(&value, "orders.*.1"), Some(512));
    assert_eq!(count(&value, &format!("orders.{}.*", unique(5))), None);
    let unknown = |filter: &dyn Fn(u64) -> String| (0..SPAN).filter(|n| count(&value, &filter(*n)).is_none()).count();
    assert!(unknown(&|number| format!("orders.{}.*", unique(SPAN + number))) < 20);
    assert!(unknown(&|number| format!("orders.{}.{}", unique(number), 1 - number % 2)) < 20);
}

#[test]
fn large_subjects_give_a_small_summary_or_none() {
    let subjects = |tokens: u64, bytes: usize| -> Vec<_> {
        let subject = |number| (0..tokens).map(|token| format!("{:0bytes$}", number * (token + 1))).collect::<Vec<_>>();
        (0..SPAN).map(|number| subject(number).join(".")).collect()
    };
    let largest = SUMMARY_PATTERNS_BYTES_MAX + SUMMARY_TABLES_BYTES_MAX + SUMMARY_BLOOM_BYTES_MAX;
    assert!(summarize(&subjects(16, 15)).unwrap().len() < largest);
    assert_eq!(summarize(&subjects(17, 1)), None);
    assert_eq!(summarize(&subjects(1, 257)), None);
}

#[test]
fn a_count_goes_down_to_zero_and_no_further() {
    let mut value = span(|_| "s".to_owned());
    for left in (0..SPAN).rev() {
        value = without_message(&value, "s").unwrap();
        assert_eq!(count(&value, "s"), Some(left));
    }
    assert_eq!(without_message(&value, "s"), None);
}

/// Returns subjects with 1 to 4 tokens. Each position has its own number of different tokens, and long or short ones.
fn subjects() -> impl Strategy<Value = Vec<String>> {
    let column = (prop::sample::select(&[1, 3, 40, 5000][..]), prop::bool::weighted(0.2));
    (prop::collection::vec(column, 4), 1..500_u64, any::<u64>()).prop_map(|(columns, count, seed)| {
        let subject = |number: u64| {
            let random = hasher().hash(&(seed ^ number).to_le_bytes()).as_u128();
            let token = |(position, (different, is_long)): (usize, &(u64, bool))| {
                let number = u64::try_from(random >> (16 * position) & 0xffff).unwrap() % different;
                if *is_long { unique(number) } else { number.to_string() }
            };
            let length = [1, 3, 3, 4][(random >> 126) as usize];
            columns.iter().enumerate().take(length).map(token).collect::<Vec<_>>().join(".")
        };
        (0..count).map(subject).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases / 8))]

    #[test]
    fn a_known_count_is_exact_also_after_deletions(
        mut subjects in subjects(),
        deleted in 0..30_usize,
        filters in prop::collection::vec(prop::collection::vec((0..6_u8, any::<prop::sample::Index>()), 1..5), 12),
    ) {
        let mut value = summarize(&subjects).unwrap();
        let all = subjects.clone();
        for subject in subjects.drain(..deleted.min(all.len())) {
            value = without_message(&value, &subject).unwrap();
        }
        prop_assert_eq!(Summary::decode(&value).unwrap().messages, subjects.len() as u64);
        for choices in filters {
            let token = |(position, (choice, other)): (usize, &(u8, prop::sample::Index))| match choice {
                0 if position + 1 == choices.len() => ">",
                0..3 => "*",
                3 => other.get(&all).split('.').nth(position).unwrap_or("1"),
                _ => choices[0].1.get(&all).split('.').nth(position).unwrap_or("1"),
            };
            let text = choices.iter().enumerate().map(token).collect::<Vec<_>>().join(".");
            let filter = RawFilter::parse(text.as_bytes()).unwrap();
            let matching = subjects.iter().filter(|subject| filter.matches(RawName::parse(subject.as_bytes()).unwrap()));
            let matching = matching.count() as u64;
            prop_assert_eq!(count(&value, &text).unwrap_or(matching), matching, "{}", text);
        }
    }

    #[test]
    fn damaged_values_never_panic(changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..9)) {
        let mut value = summarize(&(0..130).map(|number| format!("s.{number}")).collect::<Vec<_>>()).unwrap();
        for (index, byte) in changes {
            *index.get_mut(&mut value[..24]) = byte;
        }
        if Summary::decode(&value).is_some() {
            let _ = (count(&value, "s.77"), count(&value, "*.1"), without_message(&value, "s.77"));
        }
    }
}
