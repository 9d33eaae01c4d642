//! A controller, a joined broker and joined agents continue with their files, and each token keeps its state.
//!
//! tier: complete

use glocal_config::Config;

use super::running::{Running, move_paths};
use super::{Sample, V0_5, V0_6, V0_8, assert_keeps, factory, saved_json, since};

const TURN_PORT: u16 = 31439;

fn identity(fabric: &Running, context: &str) -> String {
    let shown = fabric.json(&["whoami", "--context", context]);
    ["tenant", "region", "agent"].map(|field| shown[field].as_str().unwrap()).join("/")
}

fn tokens_keep_their_states(fabric: &Running) {
    let recorded = saved_json(&fabric.sample.release, "joined.json");
    assert_keeps(&recorded["list"], &fabric.json_lines(&["token", "list"]), "token list");

    let token = |name: &str| recorded["tokens"][name].as_str().unwrap();
    let usable =
        [("open", "acme/plant/new"), ("half used", "acme/plant/sensor-"), ("of an administrator", "beta/hq/worker")];
    for (number, (name, agent)) in usable.into_iter().enumerate() {
        let context = format!("joined-{number}");
        fabric.text(&["join", token(name), "--name", &context]);
        assert!(identity(fabric, &context).starts_with(agent), "{name}");
    }
    for name in ["half used", "used"] {
        let error = fabric.error(&["join", token(name), "--name", "late"]);
        assert!(error.contains("token"), "{name}: {error}");
    }
    let broker = fabric.json(&["join", token("of a broker"), "--dir", "b2", "--no-start"]);
    assert_eq!(broker["broker"], "plant/b2");
}

#[test]
fn a_joined_fabric_continues_at_the_time_of_the_sample() {
    needs!("faketime");
    for release in since(V0_5) {
        continues(Running::new(Sample::further(release, "joined"), TURN_PORT));
    }
}

#[test]
fn a_joined_broker_keeps_the_address_of_its_tunnel() {
    let sample = Sample::further(V0_6, "joined");
    move_paths(&sample);
    let config = Config::load(&sample.path("b1/node.toml"), &[], []).unwrap().config;
    let tunnels: Vec<_> = config.fetched_tunnels.iter().map(|(edge, address)| format!("{edge} {address}")).collect();
    assert_eq!(tunnels, ["plant-b1--hq-broker 127.0.0.1:31433"]);
}

fn continues(mut fabric: Running) {
    fabric.start(&["-c", "hq/node.toml"]);
    fabric.start(&["-c", "b1/node.toml"]);
    // The controller answers an administrator once it has heard its neighbour.
    fabric.await_success(&["token", "list", "--context", "boss"]);
    fabric.await_success(&["whoami", "--context", "press"]);
    assert_eq!(identity(&fabric, "press"), "acme/plant/press");
    assert_eq!(identity(&fabric, "boss"), "beta/hq/boss");
    assert!(fabric.error(&["whoami", "--context", "thief"]).contains("revoked"));

    tokens_keep_their_states(&fabric);
    if fabric.sample.is_since(V0_8) {
        factory::its_export_is_imported(&fabric);
    }

    let certificate = || std::fs::read(fabric.sample.path("contexts/keys/press/agent.pem")).unwrap();
    let before = certificate();
    fabric.text(&["renew", "press", "--force"]);
    assert_ne!(certificate(), before);
    assert_eq!(identity(&fabric, "press"), "acme/plant/press");

    // The directory takes a change, and the joined broker fetches it.
    fabric.text(&["fabric", "add", "tenant", "beta", "--regions", "plant"]);
    fabric.await_success(&["whoami", "--context", "boss", "--server", "127.0.0.1:31440"]);
    assert!(fabric.error(&["whoami", "--context", "thief"]).contains("revoked"));
}
