//! Clients that a rule by purpose keeps to their own consumers, and the filters that a reader needs.

use glocal_core::access::bundle::Extent;

use super::*;

/// Client with the mark, which may read some filters, and ask about the stream `KV_b`.
struct Marked {
    name: &'static str,
    read: &'static [&'static str],
}

fn watcher(name: &'static str) -> Arc<dyn Permissions> {
    Arc::new(Marked { name, read: &["$KV.b.>"] })
}

impl Permissions for Marked {
    fn is_own(&self) -> bool {
        true
    }

    fn may_read(&self, filter: &RawFilter) -> bool {
        self.read.iter().any(|own| RawFilter::parse(own.as_bytes()).unwrap().covers(filter))
    }

    fn may_write(&self, name: RawName<'_>) -> bool {
        name.as_str() == "$JS.API.STREAM.INFO.KV_b"
    }

    fn author(&self) -> Author<'_> {
        Author::Agent(self.name)
    }

    fn readable(&self, filter: &RawFilter) -> Extent {
        if self.may_read(filter) { Extent::All } else { Extent::Nothing }
    }

    fn keeps_to_own(&self) -> bool {
        true
    }
}

fn create(home: &mut Home, stream: &str, config: &Value) -> Value {
    home.ask(&format!("CONSUMER.CREATE.{stream}"), &json!({ "config": config }))["error"].clone()
}

#[test]
fn a_watcher_finds_only_the_consumers_that_it_has_made() {
    let mut home = Home::new();
    home.create("KV_b", json!({ "subjects": ["$KV.b.>"] }));
    home.create("S", json!({ "subjects": ["s"] }));
    home.publish("$KV.b.key", "1");
    assert_eq!(create(&mut home, "KV_b", &json!({ "durable_name": "durable" })), Value::Null);
    home.permissions = watcher("r/anna");
    assert_eq!(create(&mut home, "KV_b", &json!({ "name": "annas" })), Value::Null);

    home.permissions = watcher("r/bert");
    for name in ["durable", "annas"] {
        assert!(home.pull("KV_b", name, 1).is_empty(), "{name}");
        for action in ["INFO", "DELETE"] {
            assert_eq!(home.ask(&format!("CONSUMER.{action}.KV_b.{name}"), &json!({}))["error"]["err_code"], 10014);
        }
        assert_eq!(create(&mut home, "KV_b", &json!({ "name": name, "description": "taken" }))["code"], 403);
    }
    assert_eq!(create(&mut home, "KV_b", &json!({ "durable_name": "berts" }))["code"], 403);
    assert_eq!(home.ask("STREAM.NAMES", &json!({}))["streams"], json!(["KV_b"]));

    home.permissions = watcher("r/anna");
    assert_eq!(payloads(&home.pull("KV_b", "annas", 1)), ["1"]);
    assert_eq!(home.ask("CONSUMER.DELETE.KV_b.annas", &json!({}))["success"], true);
    home.permissions = Arc::new(All);
    assert_eq!(payloads(&home.pull("KV_b", "durable", 1)), ["1"]);
    assert_eq!(home.ask("STREAM.NAMES", &json!({}))["streams"], json!(["KV_b", "S"]));
}

#[test]
fn a_refusal_explains_a_filter_that_misses_a_subject_by_its_wildcard() {
    let mut home = Home::new();
    home.create("BARE", json!({ "subjects": ["bare"] }));
    home.create("S", json!({ "subjects": ["s", "s.>"] }));
    let error = create(&mut home, "BARE", &json!({ "filter_subject": "bare.>" }));
    assert!(
        error["err_code"] == 10093 && error["description"].as_str().unwrap().contains("not 'bare' itself"),
        "{error}"
    );

    home.permissions = Arc::new(Marked { name: "r/anna", read: &["s.>"] });
    let error = create(&mut home, "S", &json!({}));
    assert!(error["code"] == 403 && error["description"].as_str().unwrap().contains("not 's' itself"), "{error}");
}

fn home_with_watcher() -> Home {
    let mut home = Home::new();
    home.create("KV_b", json!({ "subjects": ["$KV.b.>"] }));
    home.permissions = watcher("r/anna");
    home
}

#[test]
fn no_setting_keeps_the_consumer_of_a_watcher_that_is_gone() {
    const FIFTY_YEARS_NS: u64 = 50 * 365 * 86_400 * 1_000_000_000;
    for mut config in [
        json!({ "ack_policy": "none", "inactive_threshold": FIFTY_YEARS_NS }),
        json!({ "ack_policy": "explicit", "ack_wait": FIFTY_YEARS_NS }),
        json!({ "ack_policy": "explicit", "backoff": [FIFTY_YEARS_NS] }),
    ] {
        let mut home = home_with_watcher();
        home.publish("$KV.b.key", "1");
        config["name"] = "w".into();
        assert_eq!(create(&mut home, "KV_b", &config), Value::Null);
        assert_eq!(payloads(&home.pull("KV_b", "w", 1)), ["1"]);
        home.pass(601_000);
        assert!(home.keeper.catalog.consumers.is_empty(), "{config}");
    }
    let paused = json!({ "pause_until": "2200-01-01T00:00:00Z" });
    assert_eq!(create(&mut home_with_watcher(), "KV_b", &paused)["code"], 403);
}

#[test]
fn a_watcher_replaces_its_unused_consumers_and_cannot_use_up_the_quota() {
    let mut home = home_with_watcher();
    home.keeper.quota.consumers = 8;
    for number in 0..20 {
        assert_eq!(create(&mut home, "KV_b", &json!({ "name": format!("w{number}") })), Value::Null);
        home.pass(1);
    }
    assert_eq!(home.keeper.catalog.consumers.len(), 2);
    for name in ["w18", "w19"] {
        home.send(&format!("$JS.API.CONSUMER.MSG.NEXT.KV_b.{name}"), "", "1");
    }
    assert_eq!(create(&mut home, "KV_b", &json!({}))["err_code"], 10026, "both are in use");

    let admitted = ["r/a", "r/b", "r/c", "r/d", "r/e", "r/f"].map(|name| {
        home.permissions = watcher(name);
        create(&mut home, "KV_b", &json!({})).is_null()
    });
    assert_eq!(admitted, [true, true, true, true, true, false]);
    home.permissions = Arc::new(All);
    assert_eq!(create(&mut home, "KV_b", &json!({ "durable_name": "reader" })), Value::Null);
}
