//! A broker takes over the restored dump of a cell, and gives the answers that its release gave.

use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use super::device::Port;
use super::running::Running;
use super::{FIFTH, FOURTH, SIXTH, Sample, THIRD, assert_keeps, features, large_value, saved, saved_json, sessions};
use crate::tidy::root;

const TURN_PORT: u16 = 31459;
const MQTT_PORT: u16 = 31457;
const STATE: &str = "nodes/east-broker/state";

/// The broker verifies the server's certificate at the sample's time, so `openssl` gets that clock, too.
const RESTORE: &str = r#"
    openssl() { "$REPO/run/faketime.sh" -f "$OFFSET" openssl "$@"; }
    postgres_create "$DB" 'fsync = off'
    gzip --decompress <"$DUMP" | postgres_psql "$DB" glocal >/dev/null
    postgres_url "$DB""#;

/// A PostgreSQL server, which ends with this value.
struct Server {
    dir: PathBuf,
    offset_s: i64,
}

impl Server {
    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("bash");
        command.arg("-c").arg(format!("set -eo pipefail; source run/lib.sh; source run/lib/postgres.sh\n{script}"));
        command.current_dir(root()).env("DB", &self.dir).env("OFFSET", format!("{:+}", self.offset_s - 60));
        command
    }

    /// Starts the server with the dump, and returns its URL.
    fn restore(&self, release: &str) -> String {
        let output = self.shell(RESTORE).env("DUMP", saved(release, "cell.sql.gz")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    fn schema(&self) -> String {
        let query = r#"postgres_psql "$DB" glocal --command 'SELECT version FROM glocal_owner'"#;
        String::from_utf8(self.shell(query).output().unwrap().stdout).unwrap().trim().to_owned()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.shell(r#"postgres_stop "$DB" immediate"#).status();
    }
}

fn request(cell: &Running, subject: &str, body: &str) -> String {
    cell.text(&["request", subject, body, "--raw", "--timeout", "60", "--context", "alice"])
}

#[test]
fn on_postgres_a_dump_has_its_contents_and_continues_at_the_time_of_the_sample() {
    for (release, schema) in [(THIRD, "1"), (FOURTH, "2"), (FIFTH, "3"), (SIXTH, "3")] {
        let mut cell = Running::new(Sample::further(release, "cell"), TURN_PORT);
        let server = Server { dir: cell.sample.path("database"), offset_s: cell.offset_s };
        let store = format!("stream_store={}", server.restore(release));
        assert_eq!(server.schema(), schema);
        cell.start(&["-c", "nodes/east-broker/node.toml", "-D", &store]);
        cell.await_success(&["stream", "list", "--context", "alice"]);

        if release != THIRD {
            features::have_their_contents(&cell, &saved_json(release, "cell-features.json"));
        }
        has_its_contents_and_continues(&cell);
        if release != THIRD {
            features::a_local_source_continues(&cell);
        }
        if [FIFTH, SIXTH].contains(&release) {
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
