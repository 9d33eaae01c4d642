//! A log at the home keeps rolling when the tenant's quota is reached.

use proptest::prelude::*;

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

    fn storage(&mut self) -> Storage {
        let now = self.now();
        self.keeper.survey(now).0
    }
}

#[test]
fn a_log_deletes_as_much_as_it_adds_and_says_so() {
    for is_cold in [false, true] {
        let mut home = home_with_log(is_cold);
        (0..50).for_each(|_| assert!(home.takes("log", 1000)));
        while home.takes("jobs", 1000) {}
        assert!(!home.storage().is_rolling && !home.storage().is_out_of_capacity);

        let before = home.size_of("LOG");
        (0..30).for_each(|_| assert!(home.takes("log", 1000)));
        assert_eq!((home.size_of("LOG"), home.usage_of("rolled")), (before, 30));
        assert!(home.storage().is_rolling);
        home.restart();
        assert!(home.takes("log", 1000) && !home.takes("jobs", 1000));
    }
}

#[test]
fn a_log_below_its_floor_refuses_and_loses_nothing() {
    let mut home = home_with_log(false);
    (0..30).for_each(|_| assert!(home.takes("log", 1000)));
    while home.takes("jobs", 1000) {}
    assert!(!home.takes("log", 1000));
    assert_eq!((home.count("LOG"), home.usage_of("rolled")), (30, 0));
    let now = home.now().time;
    let refusals = home.keeper.survey_refusals(now);
    assert!(refusals.iter().any(|one| one.stream.as_deref() == Some("LOG") && one.is_within_share && one.is_lasting));

    home.ask("STREAM.UPDATE.LOG", &json!({ "name": "LOG", "subjects": ["log"], "max_bytes": LOG_BYTES / 2 }));
    assert!(home.takes("log", 1000));
    let refusals = home.keeper.survey_refusals(now);
    assert!(!refusals.iter().any(|one| one.stream.as_deref() == Some("LOG") && one.is_lasting));
}

#[test]
fn a_lower_quota_neither_stops_nor_shrinks_a_log() {
    let mut home = home_with_log(false);
    (0..15).for_each(|_| assert!(home.takes("log", 5000)));
    let before = home.size_of("LOG");
    home.keeper.quota.bytes = 10_000;
    (0..300).for_each(|_| assert!(home.takes("log", 100)));
    assert!((before - 5100..=before).contains(&home.size_of("LOG")));
}

#[test]
fn a_site_does_not_roll() {
    let mut stores = Stores::new(false);
    let site = &mut stores.homes[PLANT];
    site.keeper.quota.bytes = QUOTA_BYTES;
    site.create("LOG", json!({ "subjects": ["log"], "max_bytes": LOG_BYTES }));
    site.create("OTHER", json!({ "subjects": ["other"] }));
    (0..50).for_each(|_| assert!(site.takes("log", 1000)));
    while site.takes("other", 1000) {}
    assert!(!site.takes("log", 1000));
}

#[test]
fn abandoned_sessions_do_not_stop_a_full_log_and_show_in_the_usage() {
    let mut devices = Devices::new(false, MqttTerms::default());
    devices.stores.homes[HOME].keeper.quota.bytes = QUOTA_BYTES;
    devices.stores.homes[HOME].create("LOG", json!({ "subjects": ["log"], "max_bytes": LOG_BYTES }));
    (0..80).for_each(|_| assert!(devices.stores.homes[HOME].takes("log", 1000)));
    let abandoned = devices.add_subscriber("office", HOME, "news", 1);
    devices.disconnect(abandoned);
    let press = devices.add("press", HOME);
    let payload = "x".repeat(1000);
    (0..40)
        .for_each(|_| _ = devices.send(press, Packet { name: "news", payload: &payload, qos: 1, ..Packet::default() }));

    let home = &mut devices.stores.homes[HOME];
    assert!(home.usage_of("used_bytes") > QUOTA_BYTES);
    assert_eq!(home.usage_of("used_bytes"), home.usage_of("bytes") + home.usage_of("queued_bytes"));
    (0..20).for_each(|_| assert!(home.takes("log", 1000)));
}

proptest! {
    /// A step is a message for the log or for the work queue, or a new quota.
    #[test]
    fn a_log_stays_between_its_floor_and_the_quota(steps in prop::collection::vec((0..20_u8, 1..9000_usize), 1..200)) {
        let mut home = home_with_log(false);
        (0..45).for_each(|_| assert!(home.takes("log", 1000)));
        let mut highest_quota = QUOTA_BYTES;
        for (kind, bytes) in steps {
            match kind {
                0 => home.keeper.quota.bytes = 12 * bytes as u64,
                1..8 => _ = home.takes("jobs", bytes),
                _ => prop_assert!(home.takes("log", bytes)),
            }
            highest_quota = highest_quota.max(home.keeper.quota.bytes);
            prop_assert!(home.size_of("LOG") >= LOG_BYTES / 2);
            prop_assert!(home.usage_of("used_bytes") <= highest_quota + 2 * 9100);
        }
    }
}
