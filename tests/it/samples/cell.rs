//! A broker takes over the restored dump of a cell, and gives the answers that its release gave.
//!
//! tier: complete

use serde_json::Value;

use super::database::Database;
use super::device::Port;
use super::running::Running;
use super::{
    Sample, V0_5, V0_6, V0_7, V0_8, V0_9, V0_10, V0_11, assert_keeps, features, large_value, saved_json, sessions,
};

const TURN_PORT: u16 = 31459;
const DATABASE_PORT: u16 = 31456;
const MQTT_PORT: u16 = 31457;
const STATE: &str = "nodes/east-broker/state";

fn request(cell: &Running, subject: &str, body: &str) -> String {
    cell.text(&["request", subject, body, "--raw", "--timeout", "60", "--context", "alice"])
}

#[test]
fn on_postgres_a_dump_has_its_contents_and_continues_at_the_time_of_the_sample() {
    needs!("faketime", "openssl", "postgres");
    for (release, schema) in
        [(V0_5, "1"), (V0_6, "2"), (V0_7, "3"), (V0_8, "3"), (V0_9, "3"), (V0_10, "3"), (V0_11, "3")]
    {
        let mut cell = Running::new(Sample::further(release, "cell"), TURN_PORT);
        let database = Database::restore(&cell, "cell.sql.gz", DATABASE_PORT);
        let store = format!("stream_store={}", database.url);
        assert_eq!(database.query("SELECT version FROM glocal_owner"), schema);
        cell.start(&["-c", "nodes/east-broker/node.toml", "-D", &store]);
        cell.await_success(&["stream", "list", "--context", "alice"]);

        if release != V0_5 {
            features::have_their_contents(&cell, &saved_json(release, "cell-features.json"));
        }
        has_its_contents_and_continues(&cell);
        if release != V0_5 {
            features::a_local_source_continues(&cell);
        }
        if cell.sample.is_since(V0_7) {
            let port = Port { mesh: &cell, number: MQTT_PORT, agent: "alice" };
            sessions::continue_at(port, "home", &saved_json(release, "cell-devices.json"));
        }
    }
}

fn has_its_contents_and_continues(cell: &Running) {
    let recorded = saved_json(&cell.sample.release, "cell.json");
    for exchange in recorded["answers"].as_array().unwrap() {
        let name = exchange["request"].as_str().unwrap();
        let answer = request(cell, &format!("$JS.API.{name}"), exchange["body"].as_str().unwrap());
        assert_keeps(&exchange["answer"], &serde_json::from_str(&answer).unwrap(), name);
    }
    assert!(cell.text(&["stream", "get", "events", "2", "--json", "--context", "bob"]).contains(r"299\n300\n"));
    assert_eq!(cell.text(&["kv", "get", "config", "level", "--context", "alice"]).trim(), "debug");
    assert_eq!(cell.text(&["object", "get", "files", "numbers", "--output", "-", "--context", "alice"]), large_value());
    cell.text(&["stream", "check", "--state-dir", STATE]);

    request(cell, recorded["lease"].as_str().unwrap(), "+ACK");
    let leased: Value = serde_json::from_str(&request(cell, "$JS.API.STREAM.MSG.GET.orders", r#"{"seq":3}"#)).unwrap();
    assert_eq!(leased["error"]["err_code"], 10037, "{leased}");
    assert_eq!(cell.json(&["stream", "put", "events.door", "open", "--id", "4711", "--context", "alice"])["seq"], 1);

    // The extensions of the section are in force.
    let olga = ["whoami", "--context", "alice", "--cert", "olga.pem", "--key", "olga.key"];
    assert_eq!(cell.json(&olga)["agent"], "olga");
    let status = cell.json(&["status", "--state-dir", STATE]);
    let acme = status["tenants"].as_array().unwrap().iter().find(|tenant| tenant["tenant"] == "acme");
    assert_eq!(acme.unwrap()["sealed"], "member", "{status}");
}
