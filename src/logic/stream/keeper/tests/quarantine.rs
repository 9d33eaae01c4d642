//! Replicated messages that the home refuses for good. The stores are cold, so each step also misses its rows once.

use glocal_core::origin::Stamp;

use super::confined::confine;
use super::stores::{Agent, HOME, MILL, PLANT, Stores, origin};
use super::*;

fn marked(name: &str, subjects: &[&str], limit_bytes: u64) -> Value {
    let metadata = json!({ "glocal.at_sites": "true", "glocal.quarantine": limit_bytes.to_string() });
    json!({
        "subjects": subjects, "sources": [origin(name, "*")], "metadata": metadata,
        "allow_rollup_hdrs": true, "allow_msg_ttl": true,
    })
}

/// Returns stores whose sites may write `r.<site>.>`, and nothing below `r.old`.
fn collecting(limit_bytes: u64) -> Stores {
    let mut stores = Stores::new(true);
    confine(&mut stores, true, &[]);
    stores.create(HOME, "R", marked("R", &["r.>"], limit_bytes));
    stores.pass(500);
    stores
}

fn publish(stores: &mut Stores, at: usize, subject: &str, words: &str) {
    stores.publish(at, subject, words);
    stores.pass(300);
}

fn ask(stores: &mut Stores, action: &str, body: &Value) -> Value {
    stores.ask(HOME, &format!("STREAM.QUARANTINE.{action}.R"), body)
}

fn release(stores: &mut Stores) -> Value {
    let answer = ask(stores, "RELEASE", &json!({}));
    stores.homes[HOME].audit();
    json!([answer["redriven"], answer["kept"]])
}

fn held(stores: &Stores) -> u64 {
    stores.homes[HOME].keeper.survey_quarantines(9).iter().map(QuarantineReport::messages).sum()
}

#[test]
fn a_forbidden_message_is_set_aside_and_released_once_with_its_identity() {
    let mut stores = collecting(9000);
    publish(&mut stores, PLANT, "r.old.x", "late");
    publish(&mut stores, PLANT, "r.plant.x", "a");
    stores.restart(HOME, None);
    assert_eq!(release(&mut stores), json!([0, { "the site's clients may not write the subject": 1 }]));
    assert_eq!((stores.words(HOME, "R").as_str(), held(&stores)), ("a", 1));

    confine(&mut stores, true, &["r.old.>"]);
    assert_eq!(release(&mut stores), json!([1, {}]));
    stores.restart(HOME, None);
    assert_eq!(release(&mut stores), json!([0, {}]));
    assert_eq!(stores.words(HOME, "R"), "a late");
    let ns = stores.stored(PLANT, "R")[0].1.ns;
    let identity = Stamp { ns, seq: 1, stream: "R", store: "plant", subject: "r.old.x" };
    assert_eq!(Stamp::from_block(&stores.stored(HOME, "R")[1].1.headers), Some(identity));
    assert_eq!(stores.homes[HOME].keeper.catalog.streams.len(), 1);
}

#[test]
fn a_restored_home_sets_aside_what_the_rules_now_forbid() {
    let mut stores = collecting(9000);
    confine(&mut stores, true, &["r.old.>"]);
    let backup = stores.homes[HOME].rows.clone();
    publish(&mut stores, PLANT, "r.old.x", "old");
    publish(&mut stores, PLANT, "r.plant.x", "a");
    confine(&mut stores, true, &[]);
    stores.restart(HOME, Some(&backup));
    stores.pass(1000);
    assert_eq!((stores.words(HOME, "R").as_str(), held(&stores)), ("a", 1));
}

#[test]
fn only_the_site_at_its_limit_waits() {
    for (limit_bytes, quota_bytes, cause) in [(400, 1 << 20, "setting of 400 bytes"), (9000, 4000, "10 % of")] {
        let mut stores = collecting(limit_bytes);
        stores.homes[HOME].keeper.quota.bytes = quota_bytes;
        publish(&mut stores, PLANT, "r.old.x", "1 2 3");
        publish(&mut stores, PLANT, "r.plant.x", "plant");
        publish(&mut stores, MILL, "r.old.x", "4");
        publish(&mut stores, MILL, "r.mill.x", "mill");
        assert_eq!((stores.words(HOME, "R").as_str(), held(&stores)), ("mill", 3));
        assert!(stores.info(HOME, "R").to_string().contains(cause));

        assert_eq!(ask(&mut stores, "DISCARD", &json!({ "site": "plant" }))["purged"], 2);
        stores.pass(6000);
        assert_eq!((stores.words(HOME, "R").as_str(), held(&stores)), ("mill plant", 2));
    }
}

#[test]
fn quarantines_and_a_log_that_reserves_the_whole_quota_do_not_stop_each_other() {
    let mut stores = collecting(9000);
    stores.homes[HOME].keeper.quota.bytes = 10_000;
    let mut config = marked("R", &["r.>"], 9000);
    (config["name"], config["max_bytes"]) = ("R".into(), 10_000.into());
    assert_eq!(stores.ask(HOME, "STREAM.UPDATE.R", &config)["error"], Value::Null);
    for (round, site) in [(1, PLANT), (2, MILL)] {
        publish(&mut stores, site, "r.old.x", "1 2 3");
        publish(&mut stores, PLANT, "r.plant.x", &["reading"; 100].join(" "));
        assert_eq!(held(&stores), 3 * round);
        assert_eq!(stores.info(HOME, "R")["state"]["last_seq"], 100 * round);
    }
}

#[test]
fn the_home_takes_only_the_subjects_of_the_stream() {
    for (limit_bytes, subject) in [(9000, "advisory.x"), (9000, "alarms.x"), (0, "advisory.x"), (0, "alarms.x")] {
        let mut stores = Stores::new(true);
        confine(&mut stores, true, &["alarms.>"]);
        stores.create(PLANT, "R", json!({ "subjects": ["r.>", subject] }));
        stores.create(HOME, "R", marked("R", &["r.>"], limit_bytes));
        publish(&mut stores, PLANT, subject, "forged");
        publish(&mut stores, PLANT, "r.plant.x", "a");
        if limit_bytes == 0 {
            assert_eq!(stores.words(HOME, "R"), "");
            assert!(stores.info(HOME, "R").to_string().contains("does not have the subject of its message 1"));
        } else {
            confine(&mut stores, false, &[]);
            assert_eq!(release(&mut stores), json!([0, { "the stream does not take the subject": 1 }]));
            assert_eq!(stores.words(HOME, "R"), "a");
        }
    }
}

#[test]
fn a_subject_that_moves_during_an_outage_never_enters_its_old_stream() {
    for limit_bytes in [0, 9000] {
        let mut stores = collecting(limit_bytes);
        stores.cut = Some(PLANT);
        publish(&mut stores, PLANT, "r.plant.y", "moved");
        publish(&mut stores, PLANT, "r.plant.x", "a");
        stores.update(HOME, "R", marked("R", &["r.*.x"], limit_bytes));
        stores.create(HOME, "Y", marked("Y", &["r.*.y"], 0));
        stores.cut = None;
        stores.restart(HOME, None);
        stores.pass(1000);
        if limit_bytes == 0 {
            assert_eq!(stores.words(HOME, "R"), "");
            assert!(stores.info(HOME, "R").to_string().contains("give the stream a quarantine"));
            stores.update(HOME, "R", marked("R", &["r.*.x"], 9000));
            stores.pass(6000);
        }
        assert_eq!(release(&mut stores), json!([1, {}]));
        assert_eq!(["R", "Y"].map(|stream| stores.words(HOME, stream)), ["a", "moved"]);
    }
}

#[test]
fn nothing_of_a_revoked_or_removed_site_is_released() {
    let broker = |revoked_before| SiteBroker { name: "plant/b".to_owned(), revoked_before, revoked_serials: None };
    let mut stores = collecting(9000);
    for (revoked_before, word) in [(None, "thief"), (Some(7), "successor")] {
        stores.brokers.insert("plant".to_owned(), broker(revoked_before));
        stores.set_sites(&[PLANT, MILL]);
        publish(&mut stores, PLANT, "r.old.x", word);
    }
    publish(&mut stores, MILL, "r.old.x", "removed");
    confine(&mut stores, false, &[]);
    stores.set_sites(&[PLANT]);
    let kept = json!({ "the site's broker was revoked or replaced": 1, "the site was removed": 1 });
    assert_eq!(release(&mut stores), json!([1, kept]));
    assert_eq!(stores.words(HOME, "R"), "successor");
    assert_eq!(ask(&mut stores, "DISCARD", &json!({ "site": "mill" }))["purged"], 1);
}

#[test]
fn a_release_executes_no_header() {
    let mut stores = collecting(9000);
    publish(&mut stores, MILL, "r.mill.x", "a");
    for header in ["Nats-Rollup: all", "Nats-TTL: 2", "Nats-Expected-Last-Sequence: 2"] {
        stores.send(PLANT, "r.old.x", header, "h");
        stores.pass(300);
    }
    stores.pass(3000);
    confine(&mut stores, true, &["r.old.>"]);
    assert_eq!(release(&mut stores), json!([3, {}]));
    stores.pass(3000);
    assert_eq!(stores.words(HOME, "R"), "a h h h");
    for (_, message) in stores.stored(HOME, "R") {
        let headers = String::from_utf8_lossy(&message.headers);
        assert!(["Rollup", "TTL", "Expected"].iter().all(|name| !headers.contains(name)), "{headers}");
    }
}

#[test]
fn a_message_that_is_too_large_is_set_aside_from_any_source() {
    let config = |max_bytes: u64| {
        let source = json!({ "name": "S", "subject_transforms": [{ "src": "s.>", "dest": "t.>" }] });
        json!({ "sources": [source], "max_msg_size": max_bytes, "metadata": { "glocal.quarantine": "9000" } })
    };
    let mut stores = Stores::new(true);
    stores.create(HOME, "S", json!({ "subjects": ["s.>"] }));
    stores.create(HOME, "R", config(3));
    publish(&mut stores, HOME, "s.x", "large a");
    assert_eq!(release(&mut stores), json!([0, { "the message is too large for the stream": 1 }]));
    stores.update(HOME, "R", config(5));
    assert_eq!(release(&mut stores), json!([1, {}]));
    assert_eq!(stores.words(HOME, "R"), "a large");
    assert_eq!(&*stores.stored(HOME, "R")[1].1.subject, "t.x");
}

#[test]
fn a_quarantine_is_hidden_counts_for_the_quota_and_ends_with_its_stream() {
    let mut stores = collecting(9000);
    publish(&mut stores, PLANT, "r.old.x", "secret");
    assert_eq!(stores.ask(HOME, "STREAM.NAMES", &json!({}))["streams"], json!(["R"]));
    assert_eq!(stores.info(HOME, "quarantine of R for plant")["error"]["code"], 404);
    let usage = stores.ask(HOME, "USAGE", &json!({}));
    assert!(usage["used_bytes"] != 0 && usage["used_bytes"] == usage["quarantined_bytes"], "{usage}");
    assert_eq!(ask(&mut stores, "LIST", &json!({}))["messages"][0]["data"], "c2VjcmV0");

    confine(&mut stores, true, &["r.old.>"]);
    stores.homes[HOME].permissions = Arc::new(Agent { name: "bob", denied: "r.old" });
    let listed = ask(&mut stores, "LIST", &json!({}))["messages"].to_string();
    assert!(listed.contains("not shown") && !listed.contains("r.old") && !listed.contains("data"), "{listed}");
    assert_eq!(release(&mut stores), json!([0, { "this client may not read and write the subject": 1 }]));

    stores.ask(HOME, "STREAM.DELETE.R", &json!({}));
    assert!(stores.homes[HOME].keeper.catalog.streams.is_empty());
    assert_eq!(stores.ask(HOME, "USAGE", &json!({}))["used_bytes"], 0);
}

// tier: complete
#[test]
fn pages_select_messages_and_end_although_the_site_keeps_sending() {
    let mut stores = collecting(1 << 20);
    publish(&mut stores, PLANT, "r.old.kept", "k");
    publish(&mut stores, PLANT, "r.old.x", &["x"; 300].join(" "));
    for mistake in [json!({ "subject": "r.old.x" }), json!({ "site": "plnat" }), json!({ "filter": "r..x" })] {
        assert!(ask(&mut stores, "DISCARD", &mistake)["error"].is_object(), "{mistake}");
    }
    let first = ask(&mut stores, "DISCARD", &json!({ "filter": "r.old.x" }));
    publish(&mut stores, PLANT, "r.old.x", "later");
    publish(&mut stores, MILL, "r.old.x", "later");
    let second = ask(&mut stores, "DISCARD", &json!({ "filter": "r.old.x", "cursor": first["cursor"] }));
    assert_eq!(json!([first["purged"], second["purged"], second["cursor"]]), json!([255, 45, null]));
    assert_eq!(held(&stores), 3);
}

#[test]
fn the_setting_is_refused_where_it_cannot_work() {
    let mut stores = Stores::new(false);
    let mirror = json!({ "mirror": origin("R", "plant") });
    for (mut config, size) in [(json!({}), "much"), (mirror, "9"), (json!({ "allow_msg_counter": true }), "9")] {
        config["metadata"] = json!({ "glocal.quarantine": size });
        assert!(stores.configure(HOME, "CREATE", "M", config).to_string().contains("glocal.quarantine"));
    }
}

#[test]
fn a_blocked_reader_learns_the_sequence() {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["s", "x"] }));
    home.publish("s", "a");
    home.publish("x", "b");
    home.ask("STREAM.UPDATE.S", &json!({ "name": "S", "subjects": ["s"] }));
    home.ask("CONSUMER.CREATE.S.c", &json!({ "stream_name": "S", "config": { "durable_name": "c" } }));
    home.permissions = Arc::new(Agent { name: "bob", denied: "x" });
    let answers = home.send("$JS.API.CONSUMER.MSG.NEXT.S.c", "", "2");
    let status = b"NATS/1.0 403 Permission Denied: this client may not read message 2\r\n";
    assert!(answers.iter().any(|answer| answer.headers.starts_with(status)), "{answers:?}");
}
