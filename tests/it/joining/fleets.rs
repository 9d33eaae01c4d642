//! An administrator confines a fleet, and the commands explain it.

use super::machine::{Hub, Machine};
use crate::support::eventually_blocking;

const RULES: &str = "\
[[rule]]
agent = 'press-*'
effect = 'allow'
access = 'write'
topic = 'spBv1.0/{region}/{agent}/#'
";

#[test]
fn an_administrators_rule_confines_each_device() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let operator = &hub.machine;
    let site = Machine::new();
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    let file = operator.path("rules.toml");
    std::fs::write(&file, RULES).unwrap();
    let apply = ["tenant", "apply", file.to_str().unwrap(), "--yes", "--context", "admin"];
    let is_answering =
        || operator.command(&["tenant", "show", "--context", "admin"]).output().unwrap().status.success();
    eventually_blocking("the re-signer", || is_answering().then_some(()));

    let _broker = site.run_site();
    hub.broker.shows("status", "/brokers/0/state", "ok");
    let _enrolled = ["oven-1", "press-6"].map(|name| hub.joined_agent(name));
    let warned = operator.remarks(0, &[&apply[..], &["--wait"]].concat());
    assert!(warned.contains("no rule for a fleet confines acme/hq/oven-1 (read and write); if"), "{warned}");
    assert!(warned.contains("so each device may read all names"), "{warned}");
    // The operator's next change keeps the rule.
    operator.ok(&["fabric", "add", "tenant", "beta", "--regions", "hq"]);
    assert_eq!(operator.json(&["tenant", "show", "--json", "--context", "admin"])["rules"][0]["agent"], "press-*");

    let press = hub.joined_agent("press-7");
    press.ok(&["pub", "--topic", "spBv1.0/hq/press-7", "1", "--class", "ctrl", "--ack"]);
    for topic in ["spBv1.0/hq/press-8", "spBv1.0/plant/press-7/x", "spBv1.0/{region}/{agent}"] {
        assert!(press.remarks(1, &["pub", "--topic", topic, "1"]).contains("not-in-allow-list"), "{topic}");
    }
    let trace = |machine: &Machine, topic, more: &[&str]| {
        let output = machine.command(&[&["trace", "--topic", topic], more].concat()).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let explained = "the rule 'allow write spBv1//0.{region}.{agent} by press-*' gives it spBv1//0.hq.press-7";
    for (topic, verdict) in [("spBv1.0/hq/press-7", "may write"), ("spBv1.0/hq/press-8", "may not write")] {
        let shown = trace(operator, topic, &["--as", "hq/press-7", "--context", "admin"]);
        assert!(shown.contains(explained) && shown.contains(verdict), "{shown}");
    }
    let own = trace(&press, "spBv1.0/hq/press-8", &[]);
    assert!(own.contains("may not write") && !own.contains("press-*"), "{own}");

    let warned = operator.remarks(0, &["token", "create", "--agent", "acme/hq/sensor", "--context", "admin"]);
    assert!(warned.contains("no rule for a fleet confines acme/hq/sensor"), "{warned}");
}
