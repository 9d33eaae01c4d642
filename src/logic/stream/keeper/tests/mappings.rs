//! `subject_transform` and `republish`.

use super::*;

/// Rights of a store that republishes.
struct Store;

impl Permissions for Store {
    fn is_own(&self) -> bool {
        true
    }

    fn may_read(&self, _: &RawFilter) -> bool {
        true
    }

    fn may_write(&self, _: RawName<'_>) -> bool {
        true
    }

    fn comes_from_store(&self) -> bool {
        true
    }
}

fn republished(home: &mut Home) -> Vec<(Arc<str>, Answer)> {
    let with_subject = |answer: Answer| match &answer.target {
        Target::Republished(subject) => Some((Arc::clone(subject), answer)),
        _ => None,
    };
    home.events.drain(..).filter_map(with_subject).collect()
}

/// Gives the republished messages back to the home, as the mesh does, until none is left.
fn circulate(home: &mut Home) {
    for _ in 0..20 {
        for (subject, Answer { headers, payload, .. }) in republished(home) {
            home.run(Some(&Operation {
                subject,
                headers,
                payload,
                reply: None,
                permissions: Arc::new(Store),
                mqtt: None,
            }));
        }
    }
    assert!(republished(home).is_empty(), "a message goes round for ever");
}

#[test]
fn each_new_message_is_republished_once_with_the_one_before_it() {
    let mut home = Home::new();
    home.is_cold = true;
    let mut config = json!({ "name": "S", "subjects": ["s.*"], "max_msgs_per_subject": 1 });
    home.create("S", config.clone());
    home.publish("s.a", "old");
    config["republish"] = json!({ "src": "s.*", "dest": "seen.$1" });
    home.ask("STREAM.UPDATE.S", &config);
    home.publish("s.a", "2");
    home.restart();
    home.publish("s.b", "3");
    let summary = |(subject, answer): &(Arc<str>, Answer)| {
        let previous = headers::raw_value(&answer.headers, "Nats-Last-Sequence").unwrap();
        format!("{subject} {} after {}", answer.payload.escape_ascii(), previous.escape_ascii())
    };
    assert_eq!(
        republished(&mut home).iter().map(summary).collect::<Vec<_>>(),
        ["seen.a 2 after 1", "seen.b 3 after 0"]
    );
}

#[test]
fn two_streams_that_republish_to_each_other_have_each_message_once() {
    let mut home = Home::new();
    home.create("A", json!({ "subjects": ["a.*"], "republish": { "src": "a.*", "dest": "b.$1" } }));
    home.create("B", json!({ "subjects": ["b.*"], "republish": { "src": "b.*", "dest": "a.$1" } }));
    home.publish("a.x", "1");
    circulate(&mut home);
    assert_eq!((home.count("A"), home.count("B"), home.keeper.lost.refused), (1, 1, 1));
}

#[test]
fn the_headers_of_a_republished_message_have_no_effect_on_the_next_stream() {
    let mut home = Home::new();
    home.create("A", json!({ "allow_rollup_hdrs": true, "republish": { "src": "A", "dest": "B" } }));
    home.create("B", json!({ "allow_rollup_hdrs": true }));
    home.publish("B", "kept");
    home.publish_with("A", "Nats-Rollup: all\r\nNats-Msg-Id: 7", "x");
    circulate(&mut home);
    assert_eq!(home.publish_with("B", "Nats-Msg-Id: 7", "not suppressed")["seq"], 3);
    assert_eq!(home.count("B"), 3);
    // The path of a client is no way around its conditions.
    let forged = home.publish_with("B", "Glocal-Path: A@home\r\nNats-Expected-Last-Sequence: 1", "x");
    assert_eq!(forged["error"]["err_code"], 10071);
    assert_eq!(home.publish_with("B", "A: b\rGlocal-Path: A@south", "x")["error"]["code"], 400);
    assert_eq!(home.count("B"), 3);
}

#[test]
fn a_transform_renames_matching_subjects_for_limits_and_readers() {
    let mut home = Home::new();
    home.is_cold = true;
    let transform = json!({ "src": "in.*", "dest": "out.$1" });
    home.create("S", json!({ "subjects": ["in.>"], "subject_transform": transform, "max_msgs_per_subject": 1 }));
    for subject in ["in.a", "in.a.b", "in.a"] {
        home.publish(subject, subject);
    }
    assert_eq!((home.count("S"), home.stored("S", 2).0, home.stored("S", 3).0), (2, "in.a.b".into(), "out.a".into()));
    home.ask("CONSUMER.CREATE.S.c", &json!({ "config": { "durable_name": "c", "filter_subject": "out.>" } }));
    assert_eq!(payloads(&home.pull("S", "c", 5)), ["in.a"]);
}

#[test]
fn a_mapping_needs_the_rights_of_its_agent_for_as_long_as_it_exists() {
    let mut home = Home::new();
    home.permissions = Arc::new(Narrow { name: "eve", filter: "eve.>", others: ">" });
    for setting in ["republish", "subject_transform"] {
        for (src, dest) in [("secret", "eve.leak"), ("eve.x", "forged")] {
            let config = json!({ "name": "S", "subjects": [src], setting: { "src": src, "dest": dest } });
            assert_eq!(home.ask("STREAM.CREATE.S", &config)["error"]["code"], 403, "{config}");
        }
    }
    let config =
        json!({ "name": "S", "subjects": ["eve.a"], "subject_transform": { "src": "eve.a", "dest": "eve.b" } });
    home.create("S", config.clone());
    home.permissions = Arc::new(Narrow { name: "anna", filter: ">", others: "eve.b" });
    home.keeper.set_permissions(Arc::clone(&home.permissions));
    assert_eq!(home.publish_with("eve.a", "", "x")["error"]["code"], 403);
    home.ask("STREAM.UPDATE.S", &config);
    home.restart();
    assert_eq!(home.publish("eve.a", "x"), 1);
}
