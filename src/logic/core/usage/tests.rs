use std::collections::BTreeMap;

use super::*;
use crate::time::UnixTime;

fn sample(messages: u64, stored: u64) -> Row {
    let edges = (messages > 0).then(|| ("e".to_owned(), 10 * messages)).into_iter().collect();
    Row { counts: [messages, 0, 0, 0, 0, 0, 0, 0], stored: Some(("home".to_owned(), stored)), edges }
}

fn record(day: i64, messages: u64, stored: u64, ending: RecordEnd) -> Record {
    let mut record = Record::new(Day(day), 7);
    record.add("acme", 0, sample(messages, stored));
    record.take_changes();
    record.heading.ending = ending;
    record
}

fn summary_of(by: GroupBy, records: &[(&str, &Record)]) -> Summary {
    let mut summary = Summary::new(by, None, BTreeMap::new());
    for (broker, record) in records {
        summary.add(broker, record.heading.day, &record.text());
    }
    summary
}

fn gaps(summary: &Summary, last: i64) -> Vec<(GapKind, i64, i64)> {
    let gaps = summary.gaps("a", Day(1).through(Day(last)), Some(Day(last)), Day(last));
    gaps.iter().map(|gap| (gap.kind, gap.from.0, gap.to.0)).collect()
}

#[test]
fn days_are_read_back_and_know_their_months() {
    assert!((0..50_000).map(Day).all(|day| Day::parse(&day.to_string()) == Some(day)));
    for text in ["2027-02-29", "2026-13-01", "2026-00-10", "2026-11", "1969-12-31", "2026-11-01x"] {
        assert_eq!(Day::parse(text), None, "{text}");
    }
    for (day, last) in [("2028-02-29", "2028-02-29"), ("2026-12-01", "2026-12-31"), ("2027-01-31", "2027-01-31")] {
        let month = Day::parse(day).unwrap().month();
        assert_eq!((month.0.to_string(), month.1.to_string()), (format!("{}01", &day[..8]), last.to_owned()));
    }
}

#[test]
fn a_torn_file_has_the_counts_of_its_last_whole_change_and_an_idle_tenant_adds_none() {
    let mut record = Record::new(Day(1), 1);
    let mut versions = vec![(record.text(), record.clone())];
    for messages in [5, 120] {
        record.add("acme", 0, sample(messages, 9));
        let text = versions.last().unwrap().0.clone() + &record.take_changes().unwrap();
        versions.push((text, record.clone()));
    }
    let whole = &versions[2].0;
    for length in versions[0].0.len()..=whole.len() {
        let (_, expected) = versions.iter().rfind(|(text, _)| text.len() <= length).unwrap();
        assert_eq!(&Record::parse(&format!("{}\0\0\n", &whole[..length])).unwrap(), expected);
    }
    record.add("acme", 0, sample(0, 9));
    record.add("idle", 0, sample(0, 0));
    assert_eq!(record.take_changes(), None);
    assert!(matches!(Record::parse(&whole.replace("usage 1", "usage 2")), Err(RecordError::Newer(_))));
    assert_eq!(Vec::from_iter(split_records(&whole.repeat(2))), [whole, whole]);
}

#[test]
fn a_restored_record_never_lowers_the_figures() {
    let backup = record(1, 5, 0, RecordEnd::Killed);
    for (ending, merged) in [(RecordEnd::Open, RecordEnd::Killed), (RecordEnd::Midnight, RecordEnd::Midnight)] {
        let mut later = backup.clone();
        later.add("acme", 0, sample(1, 0));
        later.take_changes();
        later.heading.ending = ending;
        for result in [later.clone().merged(backup.clone()), backup.clone().merged(later.clone())] {
            assert_eq!(result.heading.ending, merged);
            assert_eq!(summary_of(GroupBy::Tenant, &[("a", &result)]).finish()[0].counts[0], 6);
        }
    }
}

#[test]
fn a_store_counts_once_a_day_also_in_a_pause_and_in_a_cell() {
    let stopped = record(1, 5, 100, RecordEnd::Stopped);
    let pause = stopped.fill_downtime(Day(3), || 1);
    let (taken_over, last) = (record(1, 1, 90, RecordEnd::Midnight), record(3, 2, 40, RecordEnd::Open));
    let records = [("a", &stopped), ("b", &taken_over), ("a", &pause[0]), ("a", &last)];
    let summary = summary_of(GroupBy::Tenant, &records);
    assert_eq!(gaps(&summary, 3), []);
    let sum = &summary.finish()[0];
    assert_eq!((sum.counts[0], sum.edge_bytes, sum.peak_stored_bytes, sum.stored_byte_days), (8, 80, 100, 240));
    let parts =
        |by| Vec::from_iter(summary_of(by, &records).finish().into_iter().map(|sum| (sum.part, sum.edge_bytes)));
    assert_eq!(parts(GroupBy::Broker), [("a".to_owned(), 70), ("b".to_owned(), 10)]);
    assert_eq!(parts(GroupBy::Edge), [("e".to_owned(), 80)]);
}

#[test]
fn only_days_with_unknown_counts_are_marked() {
    let killed = record(1, 5, 0, RecordEnd::Killed);
    let unknown = killed.fill_downtime(Day(4), || 1);
    let (known, late) = (record(2, 1, 0, RecordEnd::Midnight), record(6, 1, 0, RecordEnd::Open));
    let summary = summary_of(
        GroupBy::Tenant,
        &[("a", &killed), ("a", &known), ("a", &unknown[0]), ("a", &unknown[1]), ("a", &late)],
    );
    assert_eq!(gaps(&summary, 6), [(GapKind::Marked, 1, 1), (GapKind::Marked, 3, 3), (GapKind::Missing, 4, 5)]);
}

#[test]
fn a_tenant_sees_neither_another_nor_a_removed_one_with_its_name() {
    let mut record = record(1, 5, 0, RecordEnd::Open);
    record.add("acme", 50, sample(1, 0));
    record.add("acme2", 0, sample(9, 0));
    let seen = |only: Option<&str>| {
        let mut summary =
            Summary::new(GroupBy::Tenant, only.map(str::to_owned), [("acme".to_owned(), UnixTime(50))].into());
        summary.add("a", Day(1), &record.text());
        Vec::from_iter(summary.finish().into_iter().map(|sum| (sum.is_removed, sum.counts[0])))
    };
    assert_eq!(seen(None), [(false, 1), (true, 5), (false, 9)]);
    assert_eq!(seen(Some("acme")), [(false, 1)]);
}

#[test]
fn only_requests_to_stores_do_not_count() {
    assert!(["a", "$KV.b.k", "$JS.plant.API.$KV.b.k", "_INBOX.x"].into_iter().all(is_counted));
    assert!(
        ["$JS.data.x", "$JS.EVENT.x", "$JS.API", "$JS.data.x.API.y", "$JS.plant.ACK.x"].into_iter().all(is_counted)
    );
    let requests = ["$JS.API.DIRECT.GET.KV_b.$KV.b.k", "$JS.ACK.s.c", "$JS.FC.CREDIT", "$JS.plant.API.INFO"];
    assert!(!requests.into_iter().any(is_counted));
}

/// Returns the stored byte-days of a broker whose clock shows these days in turn, each with its highest and its last
/// size.
fn byte_days(days: &[(i64, u64, u64)]) -> u64 {
    let today = Day(days.last().unwrap().0);
    let mut calendar = Calendar::default();
    let mut records = Vec::new();
    for (index, &(day, peak, last)) in days.iter().enumerate() {
        let ended = record(day, 1, peak, RecordEnd::Midnight);
        match days.get(index + 1) {
            Some(next) => {
                records.extend(calendar.change_day(ended, &record(day, 0, last, RecordEnd::Open), Day(next.0), || 1));
            }
            None => records.push(ended),
        }
    }
    records.sort_by_key(|record| record.heading.day);
    let mut summary = Summary::default();
    summary.set_today(today);
    for record in records {
        summary.add("a", record.heading.day, &record.text());
    }
    let sum = summary.finish().remove(0);
    assert_eq!(sum.counts[0], days.len() as u64, "no message is lost");
    sum.stored_byte_days
}

#[test]
fn a_clock_that_was_ahead_bills_nothing_for_the_days_after_a_deletion() {
    let deleted = [(100, 7, 7), (118, 7, 7), (100, 7, 0)];
    let each_day = Vec::from_iter((101..=120).map(|day| (day, 0, 0)));
    for later in [&[][..], &each_day[..], &[(118, 0, 0)][..], &[(120, 0, 0)][..]] {
        assert_eq!(byte_days(&[&deleted[..], later].concat()), 7, "{later:?}");
    }
    assert_eq!(byte_days(&[(100, 7, 7), (118, 7, 7), (100, 7, 7), (120, 7, 7)]), 21 * 7, "nothing was deleted");
}

#[test]
fn a_clock_that_was_behind_bills_nothing_for_earlier_days() {
    assert_eq!(byte_days(&[(99, 1, 1), (100, 7, 7), (82, 7, 7), (100, 7, 7), (101, 7, 7)]), 1 + 7 + 7);
}

#[test]
fn a_pause_carries_the_last_size_and_not_the_peak() {
    assert_eq!(byte_days(&[(1, 100, 2), (4, 2, 2)]), 100 + 3 * 2);
}
