//! Effects of headers and requests that reach beyond the subject of their message.

use glocal_core::access::bundle::Extent;

use super::*;
use crate::codec::Write as _;

/// Sender that may read and write only the names of some filters.
struct Only {
    author: Author<'static>,
    filters: Vec<RawFilter>,
}

fn only(author: Author<'static>, filters: &[&str]) -> Arc<dyn Permissions> {
    Arc::new(Only { author, filters: filters.iter().map(|text| RawFilter::parse(text.as_bytes()).unwrap()).collect() })
}

fn agent(name: &'static str, filters: &[&str]) -> Arc<dyn Permissions> {
    only(Author::Agent(name), filters)
}

fn guest(tenant: &'static str) -> Arc<dyn Permissions> {
    only(Author::Guest(tenant), &["s.in.>"])
}

impl Permissions for Only {
    fn is_own(&self) -> bool {
        matches!(self.author, Author::Agent(_))
    }

    fn may_read(&self, filter: &RawFilter) -> bool {
        self.is_own() && self.readable(filter) == Extent::All
    }

    fn may_write(&self, name: RawName<'_>) -> bool {
        self.filters.iter().any(|filter| filter.matches(name))
    }

    fn author(&self) -> Author<'_> {
        self.author
    }

    fn readable(&self, filter: &RawFilter) -> Extent {
        if self.filters.iter().any(|own| own.covers(filter)) {
            Extent::All
        } else if self.filters.iter().any(|own| own.overlaps(filter)) {
            Extent::Part
        } else {
            Extent::Nothing
        }
    }

    fn writes_all(&self, filter: &RawFilter) -> bool {
        self.is_own() && self.readable(filter) == Extent::All
    }
}

fn home() -> Home {
    let mut home = Home { is_cold: true, ..Home::new() };
    home.create("S", json!({ "subjects": ["s.>"], "allow_rollup_hdrs": true }));
    home
}

/// Publishes with an id. Returns the confirmed sequence, and true for a duplicate.
fn publish_id(home: &mut Home, permissions: &Arc<dyn Permissions>, subject: &str, id: &str) -> (u64, bool) {
    home.permissions = Arc::clone(permissions);
    let answer = home.publish_with(subject, &format!("Nats-Msg-Id: {id}"), "");
    (answer["seq"].as_u64().unwrap(), answer["duplicate"] == true)
}

#[test]
fn each_tenant_has_its_own_ids() {
    let mut home = home();
    let senders = [guest("beta"), Arc::new(All), guest("gamma")];
    for is_repeated in [false, true] {
        for (seq, sender) in (1..).zip(&senders) {
            assert_eq!(publish_id(&mut home, sender, "s.in.x", "order-1001"), (seq, is_repeated));
        }
        home.restart();
    }
}

#[test]
fn an_id_of_a_narrow_agent_suppresses_only_what_it_could_write() {
    let mut home = home();
    let wide: Arc<dyn Permissions> = Arc::new(All);
    let [one, other] = ["one", "other"].map(|name| agent(name, &["s.in.>"]));
    assert_eq!(publish_id(&mut home, &one, "s.in.x", "a"), (1, false));
    assert_eq!(publish_id(&mut home, &one, "s.in.y", "a"), (1, true));
    assert_eq!(publish_id(&mut home, &other, "s.in.x", "a"), (1, true));
    assert_eq!(publish_id(&mut home, &wide, "s.in.x", "a"), (1, true));
    assert_eq!(publish_id(&mut home, &wide, "s.secret", "a"), (2, false));

    assert_eq!(publish_id(&mut home, &wide, "s.in.x", "b"), (3, false));
    assert_eq!(publish_id(&mut home, &one, "s.in.y", "b"), (3, true));
    assert_eq!(publish_id(&mut home, &wide, "s.secret", "c"), (4, false));
    assert_eq!(publish_id(&mut home, &one, "s.in.x", "c"), (5, false), "the id of a hidden message is hidden, too");

    home.pass(200_000);
    assert_eq!(home.keeper.ids.bytes(), 0);
}

#[test]
fn ids_of_earlier_releases_count_for_every_sender() {
    let mut home = home();
    publish_id(&mut home, &guest("beta"), "s.in.x", "old");
    // An earlier release writes the plain hash for each sender, and no separator.
    let hash = home.keeper.catalog.hash("old");
    let mut row = Vec::new();
    row.number(1).number(START_NS).number(hash.high).number(hash.low);
    *home.rows.iter_mut().find(|(key, _)| key.kind == Kind::Ids).unwrap().1 = row.into();
    home.restart();

    let owner: Arc<dyn Permissions> = Arc::new(All);
    assert_eq!(publish_id(&mut home, &owner, "s.in.x", "new"), (2, false));
    home.restart();
    for sender in [&owner, &guest("beta"), &agent("one", &["s.in.y"])] {
        assert_eq!(publish_id(&mut home, sender, "s.in.y", "old"), (1, true));
    }
    assert_eq!(publish_id(&mut home, &guest("beta"), "s.in.x", "new"), (3, false));
}

#[test]
fn a_rollup_of_all_needs_the_right_to_purge() {
    let mut home = home();
    home.publish("s.other", "");
    home.permissions = agent("sensor", &["s.sensor", "$JS.API.STREAM.PURGE.OTHER"]);
    assert_eq!(home.publish_with("s.sensor", "Nats-Rollup: all", "")["error"]["code"], 403);
    assert_eq!(home.publish_with("s.sensor", "Nats-Rollup: sub", "")["seq"], 2);
    assert_eq!(home.count("S"), 2);
    home.permissions = agent("sensor", &["s.sensor", "$JS.API.STREAM.PURGE.S"]);
    assert_eq!(home.publish_with("s.sensor", "Nats-Rollup: all", "")["seq"], 3);
    assert_eq!(home.count("S"), 1);
}

#[test]
fn conditions_tell_sequences_only_to_readers() {
    let mut home = home();
    home.publish("s.in.x", "");
    home.publish("s.secret", "");
    let about = |subject: &str| {
        format!("Nats-Expected-Last-Subject-Sequence: 9\r\nNats-Expected-Last-Subject-Sequence-Subject: {subject}")
    };
    for sender in [guest("beta"), agent("one", &["s.in.>"])] {
        home.permissions = sender;
        let mut error = |header: &str| home.publish_with("s.in.y", header, "")["error"]["description"].clone();
        assert_eq!(error(&about("s.in.*")), "wrong last sequence: 1");
        assert_eq!(error("Nats-Expected-Last-Sequence: 9"), "wrong last sequence");
        for subject in ["s.secret", "s.absent", "s.*", ">", "elsewhere"] {
            assert_eq!(error(&about(subject)), "permission denied for the subjects behind this request", "{subject}");
        }
    }
}

#[test]
fn a_filter_may_be_wider_than_its_stream() {
    let mut home = home();
    home.publish("s.in.x", "");
    let mut code = |filters: &[&str], which: Value| {
        home.permissions = agent("one", filters);
        home.ask("STREAM.MSG.GET.S", &which)["error"]["code"].as_u64()
    };
    assert_eq!(code(&["s.in.>"], json!({ "last_by_subj": "*.in.x" })), None);
    assert_eq!(code(&["s.in.>"], json!({ "last_by_subj": "*.in.y" })), Some(404));
    assert_eq!(code(&["s.in.>"], json!({ "last_by_subj": "s.*.x" })), Some(403));
    assert_eq!(code(&["s.in.>"], json!({ "next_by_subj": ">" })), None);
    assert_eq!(code(&["s.in.>"], json!({ "next_by_subj": ">", "seq": 2 })), Some(404));
    assert_eq!(code(&["t.>"], json!({ "next_by_subj": ">", "seq": 2 })), Some(403));
    assert_eq!(code(&["t.>"], json!({ "seq": 2 })), Some(403));
}

#[test]
fn the_list_of_schedules_has_each_one_once_and_no_expiring_message() {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["s.>"], "allow_msg_schedules": true, "allow_msg_ttl": true }));
    let count = crate::limits::SCHEDULE_PAGE_MAX;
    for number in 0..count {
        home.publish_with(&format!("s.later.{number}"), "Nats-Schedule: @every 1h\r\nNats-Schedule-Target: s.now", "");
        home.publish_with("s.expiring", if number % 8 == 0 { "Nats-TTL: 1h" } else { "" }, "");
    }
    home.restart();
    let first = home.ask("STREAM.SCHEDULES.S", &json!({}));
    let second = home.ask("STREAM.SCHEDULES.S", &json!({ "seq": first["next_seq"] }));
    assert!(first["next_seq"].is_u64() && second["next_seq"].is_null());
    let listed: Vec<_> = [&first, &second].into_iter().flat_map(|page| page["schedules"].as_array().unwrap()).collect();
    let sequences: Vec<_> = listed.iter().map(|schedule| schedule["seq"].as_u64().unwrap()).collect();
    assert_eq!(sequences, (1..).step_by(2).take(count).collect::<Vec<u64>>());
    let [created, next] = [START_NS, START_NS + 3_600_000_000_000].map(crate::clock::format_rfc3339);
    let expected = json!({
        "seq": 1, "subject": "s.later.0", "schedule": "@every 1h", "target": "s.now", "created": created, "next": next,
        "author": null, "revoked": false,
    });
    assert_eq!(*listed[0], expected);

    home.permissions = agent("one", &["s.later.1"]);
    assert_eq!(home.ask("STREAM.SCHEDULES.S", &json!({}))["error"]["code"], 403);
    assert_eq!(home.ask("STREAM.SCHEDULES.S", &json!({ "filter": "s.later.1" }))["schedules"][0]["seq"], 3);
}
