//! The right to write is no right to delete, in a stream of the command line.

use super::stores::{HOME, PLANT, Stores, origin};
use super::*;

const ROLLUP: &str = "Nats-Rollup: sub";
const SCHEDULE: &str = "Nats-Schedule: @every 1s\r\nNats-Schedule-Target: r.press.tick";
const FORBIDDEN: u64 = 403;

fn of_command_line() -> Value {
    json!({ "subjects": ["r.>", "R-scheduled.>"], "allow_msg_schedules": true })
}

/// Returns a home with two readings, whose client may use all subjects but those of the API.
fn written(config: Value) -> Home {
    let mut home = Home::new();
    home.create("R", config);
    home.publish("r.press", "one");
    home.publish("r.press", "two");
    home.permissions = Arc::new(stores::Agent { name: "press", denied: "$JS.API.STREAM.PURGE" });
    home
}

#[test]
fn a_writer_replaces_no_history() {
    let by_metadata =
        json!({ "subjects": ["r.>"], "allow_msg_schedules": true, "metadata": { "glocal.schedules": "true" } });
    for config in [of_command_line(), by_metadata] {
        for header in [ROLLUP, SCHEDULE] {
            let mut home = written(config.clone());
            let error = home.publish_with("r.press", header, "gone")["error"].take();
            assert_eq!(error["code"], FORBIDDEN, "{header}");
            assert!(error["description"].as_str().unwrap().contains("right to purge"), "{error}");
            assert_eq!(home.count("R"), 2);

            home.permissions = Arc::new(All);
            assert_eq!(home.publish_with("r.press", header, "gone")["seq"], 3);
            assert_eq!(home.count("R"), 1);
        }
    }
}

#[test]
fn a_writer_schedules_under_the_subject_for_that_and_the_list_names_it() {
    let mut home = written(of_command_line());
    assert_eq!(home.publish_with("R-scheduled.1", SCHEDULE, "tick")["seq"], 3);
    assert_eq!(home.ask("STREAM.SCHEDULES.R", &json!({}))["schedules"][0]["author"], "press");
    home.pass(1500);
    assert_eq!(home.count("R"), 4);
}

#[test]
fn other_streams_let_writers_roll_up() {
    for setting in ["allow_rollup_hdrs", "allow_msg_schedules"] {
        let mut home = written(json!({ "subjects": ["r.>"], setting: true }));
        assert_eq!(home.publish_with("r.press", ROLLUP, "only")["seq"], 3);
    }
}

#[test]
fn the_metadata_ends_new_schedules_at_the_home_and_at_the_sites() {
    let mut stores = Stores::new(false);
    let mut config = of_command_line();
    config["name"] = "R".into();
    config["sources"] = json!([origin("R", "*")]);
    config["metadata"] = json!({ "glocal.at_sites": "true" });
    stores.create(HOME, "R", config.clone());
    for (setting, code) in [("false", json!(10188)), ("true", Value::Null)] {
        config["metadata"]["glocal.schedules"] = setting.into();
        stores.update(HOME, "R", config.clone());
        assert_eq!(stores.ask(HOME, "STREAM.UPDATE.R", &config)["config"]["metadata"]["glocal.ignored"], Value::Null);
        stores.pass(100);
        for store in [HOME, PLANT] {
            assert_eq!(stores.send(store, "R-scheduled.1", SCHEDULE, "tick")["error"]["err_code"], code);
        }
    }
    config["metadata"]["glocal.schedules"] = "off".into();
    assert_ne!(stores.configure(HOME, "UPDATE", "R", config), Value::Null);
}
