//! A full quota deletes nothing, and limits that exceed it together are refused or reported.

use super::devices::{Devices, Packet};
use super::stores::{HOME, PLANT, Stores};
use super::*;

const QUOTA_BYTES: u64 = 100_000;
const LOG_BYTES: u64 = 80_000;

fn home_with_log(is_cold: bool) -> Home {
    let mut home = Home { is_cold, ..Home::new() };
    home.keeper.quota.bytes = QUOTA_BYTES;
    home.create("LOG", json!({ "subjects": ["log"], "max_bytes": LOG_BYTES }));
    home.create("JOBS", json!({ "subjects": ["jobs"], "retention": "workqueue", "discard": "new" }));
    home
}

impl Home {
    fn takes(&mut self, subject: &str, bytes: usize) -> bool {
        self.publish_with(subject, "", &"x".repeat(bytes))["seq"].as_u64() > Some(0)
    }

    fn size_of(&mut self, stream: &str) -> u64 {
        self.ask(&format!("STREAM.INFO.{stream}"), &json!({}))["state"]["bytes"].as_u64().unwrap()
    }

    fn usage_of(&mut self, key: &str) -> u64 {
        self.ask("USAGE", &json!({}))[key].as_u64().unwrap()
    }

    fn overbooking(&mut self) -> Option<Overbooking> {
        let now = self.now();
        self.keeper.survey(now).0.overbooking
    }

    /// Creates or updates a stream whose subject is its name. Returns the error, or null.
    fn limit(&mut self, action: &str, name: &str, max_bytes: i64) -> Value {
        let config = json!({ "name": name, "subjects": [name], "max_bytes": max_bytes });
        self.ask(&format!("STREAM.{action}.{name}"), &config)["error"].take()
    }
}

#[test]
fn a_log_below_its_limit_refuses_and_deletes_nothing_when_another_stream_fills_the_quota() {
    for is_cold in [false, true] {
        let mut home = home_with_log(is_cold);
        (0..50).for_each(|_| assert!(home.takes("log", 1000)));
        while home.takes("jobs", 1000) {}
        let before = home.size_of("LOG");
        (0..30).for_each(|_| assert!(!home.takes("log", 1000)));
        home.restart();
        assert!(!home.takes("log", 1000));
        assert_eq!((home.count("LOG"), home.size_of("LOG")), (50, before));
        let now = home.now().time;
        let refusals = home.keeper.survey_refusals(now);
        assert!(refusals.iter().any(|one| one.stream.as_deref() == Some("LOG") && one.is_lasting));

        home.ask("STREAM.PURGE.JOBS", &json!({}));
        assert!(home.takes("log", 1000));
        assert_eq!(home.count("LOG"), 51);
    }
}

#[test]
fn limits_must_fit_the_quota_together_at_the_home_and_at_a_site() {
    for store in [HOME, PLANT] {
        let mut stores = Stores::new(false);
        let home = &mut stores.homes[store];
        home.keeper.quota.bytes = 1000;
        for (action, name, max_bytes, allowed) in [
            ("CREATE", "a", 600, None),
            ("CREATE", "a", 600, None),
            ("CREATE", "b", 401, Some(400)),
            ("CREATE", "b", -1, None),
            ("UPDATE", "b", 401, Some(400)),
            ("UPDATE", "b", 400, None),
            ("UPDATE", "a", i64::MAX, Some(600)),
            ("UPDATE", "b", -1, None),
            ("UPDATE", "a", 1000, None),
        ] {
            let error = home.limit(action, name, max_bytes);
            assert_eq!(error["err_code"].as_u64(), allowed.map(|_| 10047), "{action} {name} {max_bytes}: {error}");
            assert!(allowed.is_none_or(|bytes: u64| error.to_string().contains(&format!("at most {bytes} bytes"))));
        }
        home.ask("STREAM.DELETE.a", &json!({}));
        assert_eq!(home.limit("CREATE", "c", 1000), Value::Null);
        assert_eq!(home.overbooking(), None);
    }
}

#[test]
fn a_lowered_quota_is_reported_deletes_nothing_and_is_repaired_in_steps() {
    let mut home = home_with_log(false);
    assert_eq!(home.limit("CREATE", "small", 20_000), Value::Null);
    (0..15).for_each(|_| assert!(home.takes("log", 1000)));
    home.keeper.quota.bytes = 50_000;
    home.restart();
    assert!(home.takes("log", 1000) && home.count("LOG") == 16);
    let largest = vec![("LOG".to_owned(), LOG_BYTES), ("small".to_owned(), 20_000)];
    assert_eq!(home.overbooking(), Some(Overbooking { streams_bytes: 100_000, mqtt_bytes: 0, largest }));

    assert_eq!(home.limit("UPDATE", "small", 20_001)["err_code"], 10047);
    for (action, name, max_bytes) in [("CREATE", "small", 20_000), ("UPDATE", "LOG", 70_000), ("CREATE", "free", -1)] {
        assert_eq!(home.limit(action, name, max_bytes), Value::Null);
        assert!(home.overbooking().is_some());
    }
    assert_eq!(home.limit("UPDATE", "LOG", 30_000), Value::Null);
    assert_eq!(home.overbooking(), None);
}

#[test]
fn a_log_that_fits_beside_the_shares_of_mqtt_is_not_stopped_by_abandoned_sessions() {
    let mut devices = Devices::new(false, MqttTerms::default());
    let home = &mut devices.stores.homes[HOME];
    home.keeper.quota.bytes = QUOTA_BYTES;
    assert_eq!(home.limit("CREATE", "log", 50_001)["err_code"], 10047);
    assert_eq!(home.limit("CREATE", "log", 50_000), Value::Null);
    let abandoned = devices.add_subscriber("office", HOME, "news", 1);
    devices.disconnect(abandoned);
    let payload = "x".repeat(1000);
    for name in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        let press = devices.add(name, HOME);
        for number in 0..10 {
            for (name, is_retained) in [("news", false), (format!("state.{name}.{number}").as_str(), true)] {
                devices.send(press, Packet { name, payload: &payload, qos: 1, is_retained, ..Packet::default() });
            }
        }
    }

    let home = &mut devices.stores.homes[HOME];
    assert!(home.usage_of("queued_bytes") > 20_000 && home.usage_of("retained_bytes") > 10_000);
    assert_eq!(home.usage_of("used_bytes"), home.usage_of("bytes") + home.usage_of("queued_bytes"));
    (0..200).for_each(|_| assert!(home.takes("log", 1000)));
    assert_eq!(home.overbooking(), None);
    home.keeper.quota.bytes = 80_000;
    assert_eq!(home.overbooking().map(|found| found.mqtt_bytes), Some(40_000));
}

#[test]
fn an_import_keeps_limits_that_exceed_the_quota_together() {
    let mut home = home_with_log(false);
    home.permissions = Arc::new(super::migration::Administrator);
    let config = json!({ "name": "old", "subjects": ["old"], "max_bytes": LOG_BYTES });
    let answer = home.ask("MIGRATE.BEGIN.old", &json!({ "origin": "export", "config": config }));
    assert_eq!(answer["error"], Value::Null);
    assert_eq!(home.overbooking().map(|found| found.streams_bytes), Some(2 * LOG_BYTES));
}
