//! Clients that a rule by purpose keeps to their own consumers, and the filters that a reader needs.

use glocal_core::access::bundle::Extent;

use super::*;

/// Client with the mark, which may read some filters, and ask about the stream `KV_b`.
struct Marked {
    name: &'static str,
    read: &'static [&'static str],
}

fn watcher(name: &'static str) -> Arc<dyn Rights> {
    Arc::new(Marked { name, read: &["$KV.b.>"] })
}

impl Rights for Marked {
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
    home.rights = watcher("r/anna");
    assert_eq!(create(&mut home, "KV_b", &json!({ "name": "annas" })), Value::Null);

    home.rights = watcher("r/bert");
    for name in ["durable", "annas"] {
        assert!(home.pull("KV_b", name, 1).is_empty(), "{name}");
        for action in ["INFO", "DELETE"] {
            assert_eq!(home.ask(&format!("CONSUMER.{action}.KV_b.{name}"), &json!({}))["error"]["err_code"], 10014);
        }
        assert_eq!(create(&mut home, "KV_b", &json!({ "name": name, "description": "taken" }))["code"], 403);
    }
    assert_eq!(create(&mut home, "KV_b", &json!({ "durable_name": "berts" }))["code"], 403);
    assert_eq!(home.ask("STREAM.NAMES", &json!({}))["streams"], json!(["KV_b"]));

    home.rights = watcher("r/anna");
    assert_eq!(payloads(&home.pull("KV_b", "annas", 1)), ["1"]);
    assert_eq!(home.ask("CONSUMER.DELETE.KV_b.annas", &json!({}))["success"], true);
    home.rights = Arc::new(All);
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

    home.rights = Arc::new(Marked { name: "r/anna", read: &["s.>"] });
    let error = create(&mut home, "S", &json!({}));
    assert!(error["code"] == 403 && error["description"].as_str().unwrap().contains("not 's' itself"), "{error}");
}
