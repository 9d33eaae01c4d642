//! `glocal dev --dir` continues the directory of a release. `tests/upgrade/dev.py` has made it.
//!
//! tier: complete

use std::process::Command;

use super::running::Running;
use super::{Sample, V0_11, since};
use crate::support::eventually_blocking;

const TURN_PORT: u16 = 31749;
/// MQTT port of the second tenant, `beta`.
const BETA_MQTT_PORT: &str = "31745";

#[test]
fn the_directory_of_dev_keeps_its_tenants_streams_and_sessions() {
    needs!("faketime", "mosquitto_pub");
    for release in since(V0_11) {
        let mut dev = Running::new(Sample::further(release, "dev"), TURN_PORT);
        dev.sample.unpack("dev", "data");
        dev.spawn(&["dev", "--dir", "data", "--port", "31740", "--mqtt-port", "31744"]);

        let orders = eventually_blocking("the stream of acme", || {
            let mut get = dev.command(&["stream", "get", "orders", "--context", "acme"]);
            let output = get.env("GLOCAL_CONFIG_DIR", dev.sample.path("data")).output().unwrap();
            output.status.success().then_some(output.stdout)
        });
        assert_eq!(String::from_utf8(orders).unwrap(), "1 orders.new one coffee\n");
        assert_eq!(first_message(&["-t", "kitchen/#"]), "one tea\n");
        assert_eq!(first_message(&["-c", "-i", "sleeper", "-t", "wake"]), "up\n");
    }
}

fn first_message(arguments: &[&str]) -> String {
    eventually_blocking("a message of beta", || {
        let mut subscriber = Command::new("mosquitto_sub");
        subscriber.args(["-h", "127.0.0.1", "-p", BETA_MQTT_PORT, "-q", "1", "-C", "1", "-W", "30"]).args(arguments);
        String::from_utf8(subscriber.output().unwrap().stdout).ok().filter(|message| !message.is_empty())
    })
}
