//! Random publishes, limits and purges of one stream, compared with a plain list.

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Change {
    Publish { subject: u8, count: usize, rollup: &'static str },
    Limit { all: usize, per_subject: usize },
    Purge { subject: Option<u8>, keep: usize },
    Delete(prop::sample::Index),
    Last(u8),
    Restart,
}

fn change() -> impl Strategy<Value = Change> {
    let rollup = prop_oneof![12 => Just(""), 2 => Just("sub"), 1 => Just("all")];
    let limit = || prop_oneof![Just(0), 1..5_usize, 60..90_usize];
    prop_oneof![
        6 => (0..3_u8, prop_oneof![4 => 1..4_usize, 1 => 60..80_usize], rollup)
            .prop_map(|(subject, count, rollup)| Change::Publish { subject, count, rollup }),
        1 => (limit(), limit()).prop_map(|(all, per_subject)| Change::Limit { all: 2 * all, per_subject }),
        1 => (prop::option::of(0..3_u8), limit()).prop_map(|(subject, keep)| Change::Purge { subject, keep }),
        1 => any::<prop::sample::Index>().prop_map(Change::Delete),
        2 => (0..3_u8).prop_map(Change::Last),
        1 => Just(Change::Restart),
    ]
}

/// Keeps the newest messages of one subject, or of all. Returns the number of deleted messages.
fn keep_newest(list: &mut Vec<(u64, u8)>, subject: Option<u8>, keep: usize) -> usize {
    let fits = |message: &(u64, u8)| subject.is_none_or(|subject| subject == message.1);
    let surplus = list.iter().filter(|message| fits(message)).count().saturating_sub(keep);
    list.extract_if(.., |message| fits(message)).take(surplus).count()
}

fn run(changes: Vec<Change>, is_cold: bool) {
    let mut home = Home { is_cold, read_bytes: 100, ..Home::new() };
    let mut config = json!({ "name": "S", "subjects": ["s.*"], "allow_rollup_hdrs": true });
    home.create("S", config.clone());
    home.ask("CONSUMER.CREATE.S.c", &json!({ "config": { "durable_name": "c", "filter_subject": "s.1" } }));
    let mut list = Vec::new();
    let mut limits = (0, 0);
    let trim = |list: &mut Vec<_>, (all, each)| {
        for (subject, keep) in [(Some(0), each), (Some(1), each), (Some(2), each), (None, all)] {
            keep_newest(list, subject, if keep == 0 { usize::MAX } else { keep });
        }
    };
    for change in changes {
        match change {
            Change::Publish { subject, count, rollup } => {
                for _ in 0..count {
                    let answer = home.publish_with(&format!("s.{subject}"), &format!("Nats-Rollup: {rollup}"), "");
                    list.push((answer["seq"].as_u64().unwrap(), subject));
                    keep_newest(
                        &mut list,
                        (rollup == "sub").then_some(subject),
                        if rollup.is_empty() { usize::MAX } else { 1 },
                    );
                    trim(&mut list, limits);
                }
            }
            Change::Limit { all, per_subject } => {
                limits = (all, per_subject);
                config["max_msgs"] = all.into();
                config["max_msgs_per_subject"] = per_subject.into();
                trim(&mut list, limits);
                assert_eq!(home.ask("STREAM.UPDATE.S", &config)["state"]["messages"], list.len());
            }
            Change::Purge { subject, keep } => {
                let request = json!({ "filter": subject.map(|subject| format!("s.{subject}")), "keep": keep });
                assert_eq!(home.ask("STREAM.PURGE.S", &request)["purged"], keep_newest(&mut list, subject, keep));
            }
            Change::Delete(_) if list.is_empty() => {}
            Change::Delete(index) => {
                home.ask("STREAM.MSG.DELETE.S", &json!({ "seq": list.remove(index.index(list.len())).0 }));
            }
            Change::Last(subject) => {
                let answer = home.ask("STREAM.MSG.GET.S", &json!({ "last_by_subj": format!("s.{subject}") }));
                assert_eq!(
                    answer["message"]["seq"].as_u64(),
                    list.iter().rfind(|last| last.1 == subject).map(|last| last.0)
                );
            }
            Change::Restart => home.restart(),
        }
        home.audit();
        let stored: Vec<_> = home.rows.keys().filter(|key| key.kind == Kind::Message).map(|key| key.a).collect();
        assert_eq!(stored, list.iter().map(|(seq, _)| *seq).collect::<Vec<_>>());
    }
    assert_eq!(home.pull("S", "c", 9999).len(), list.iter().filter(|(_, subject)| *subject == 1).count());
    home.ask("STREAM.DELETE.S", &json!({}));
    assert_eq!(home.rows.len(), 1, "only the row of the tenant stays");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases / 4))]

    #[test]
    fn a_stream_keeps_exactly_the_messages_of_a_list(
        changes in prop::collection::vec(change(), 1..20),
        is_cold in prop::bool::weighted(0.1),
    ) {
        run(changes, is_cold);
    }
}
