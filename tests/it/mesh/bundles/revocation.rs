//! A revocation takes effect, or `glocal status` says that it has not. Operators' commands and brokers are processes
//! here, and bundles reach a broker only when they are copied.
//!
//! tier: complete

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use glocal_core::limits::BUNDLE_VERSION_STEP;
use glocal_core::time::UnixTime;
use glocal_fabric::apply::now;
use glocal_fabric::inspect::date;
use serde_json::Value;

use crate::support::eventually_blocking;
use crate::support::fabric::Fabric;
use crate::support::node::{GLOBAL, Process, REGION_A};

const DAY: i64 = 86_400;

/// The operator's directory, and a copy from which the brokers run.
struct Site {
    operator: Fabric,
    brokers: Fabric,
    plan: String,
}

impl Site {
    /// Makes a fabric with the re-signer in region A, and these further keys of tenantA.
    fn new(keys: &str) -> Self {
        let operator = Fabric::new();
        let mut plan = String::new();
        operator.edit_plan(|text| {
            let text = text.replace("id = \"tenantA\"", &format!("id = \"tenantA\"\n{keys}"));
            plan = format!("resigner = \"{REGION_A}\"\n{text}");
            plan.clone()
        });
        Self { brokers: operator.fork(), operator, plan }
    }

    /// Revokes an agent of tenantA in region A with `glocal fabric apply`. Returns its JSON.
    fn revoke(&mut self, agent: &str) -> Value {
        self.plan += &format!("\n[[revocation]]\ntenant = \"tenantA\"\n{}", revocation(agent));
        let file = self.operator.path().join("fabric.toml");
        std::fs::write(&file, &self.plan).unwrap();
        let output = glocal(&["fabric", "apply", text(&file), "--out", text(self.operator.path()), "--json"]);
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    }

    fn copy_bundle(&self, node: &str) {
        self.install(node, &std::fs::read(self.operator.node_dir(node).join("bundle.glocal")).unwrap());
    }

    fn install(&self, node: &str, bundle: &[u8]) {
        let directory = self.brokers.node_dir(node);
        std::fs::write(directory.join("next.glocal"), bundle).unwrap();
        std::fs::rename(directory.join("next.glocal"), directory.join("bundle.glocal")).unwrap();
    }

    fn state(&self, node: &str) -> PathBuf {
        self.brokers.node_dir(node).join("state")
    }

    /// Runs a command for the operators' socket of a broker.
    fn ask(&self, node: &str, command: &[&str]) -> Output {
        glocal(&[command, &["--state-dir", text(&self.state(node))]].concat())
    }

    /// Runs the check that the documents recommend.
    fn is_revoked(&self, node: &str, agent: &str) -> bool {
        self.ask(node, &["status", "--revoked", text(&self.brokers.agent_files(agent).0)]).status.success()
    }

    /// Runs a command as an agent.
    fn as_agent(&self, broker: &Process, agent: &str, command: &[&str]) -> Output {
        let (certificate, key) = self.brokers.agent_files(agent);
        let root = self.brokers.path().join("root/root.pem");
        let server = broker.at.native_tcp.to_string();
        let options = ["--server", &server, "--root", text(&root), "--cert", text(&certificate), "--key", text(&key)];
        glocal(&[command, &options].concat())
    }

    /// Waits until the broker says that the agent is revoked, and checks that it refuses the agent.
    fn refuses(&self, node: &str, broker: &Process, agent: &str) {
        eventually_blocking("the revocation", || self.is_revoked(node, agent).then_some(()));
        let output = self.as_agent(broker, agent, &["whoami"]);
        assert!(String::from_utf8_lossy(&output.stderr).contains("it is revoked"), "{output:?}");
    }

    /// Lets the re-signer renew at once: it gets its bundle again, with the next version and old dates.
    fn renew(&self, resigner: &Process) {
        let aged = version(resigner) + 1;
        self.brokers.sign_heads(|head| {
            head.version = aged;
            // A re-signer waits for an eighth of the validity after its start.
            head.issued = UnixTime(now().0 - 32);
            head.expires = UnixTime(now().0 + 32);
        });
        eventually_blocking("a renewal", || (version(resigner) > aged).then_some(()));
    }
}

fn revocation(agent: &str) -> String {
    format!("region = \"region-a\"\nagent = \"{agent}\"\nbefore = \"{}\"\n", date(now()))
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn glocal(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_glocal")).env_clear().args(arguments).output().unwrap()
}

fn bundle(broker: &Process) -> Value {
    broker.status().unwrap()["bundle"].clone()
}

fn version(broker: &Process) -> u64 {
    bundle(broker)["version"].as_u64().unwrap()
}

#[test]
fn a_revocation_takes_effect_before_and_after_a_renewal() {
    let mut site = Site::new("");
    let broker = Process::start(&site.brokers, REGION_A);
    assert!(!site.is_revoked(REGION_A, "alice"));
    let applied = site.revoke("alice");
    assert_eq!(applied["revocations"][0]["hits"][0]["path"], "agents/tenantA/alice@region-a.pem");
    site.copy_bundle(REGION_A);
    site.refuses(REGION_A, &broker, "alice");

    // The re-signer renews the old bundle before the apply, and again before the new bundle is copied.
    site.renew(&broker);
    let applied = site.revoke("andy");
    site.renew(&broker);
    assert!(!site.is_revoked(REGION_A, "andy") && site.as_agent(&broker, "andy", &["whoami"]).status.success());
    site.copy_bundle(REGION_A);
    site.refuses(REGION_A, &broker, "andy");
    assert_eq!(bundle(&broker)["version"], applied["bundle"]["version"]);
    assert!(site.ask(REGION_A, &["reload"]).status.success());
    assert_eq!(bundle(&broker)["refused"], Value::Array(Vec::new()));
    assert!(!broker.log().contains("alarm"));
}

/// A directory from a backup, like an earlier release, signs versions that are in use.
#[test]
fn status_names_a_bundle_that_is_not_in_force_also_after_a_restart() {
    for (ahead, reason) in [(0, "equivocation"), (3, "older")] {
        let mut site = Site::new("");
        site.brokers.sign_heads(|head| head.version += BUNDLE_VERSION_STEP + ahead);
        let state = site.state(REGION_A);
        std::fs::create_dir(&state).unwrap();
        std::fs::copy(site.brokers.node_dir(REGION_A).join("bundle.glocal"), state.join("bundle.glocal")).unwrap();
        let in_force = std::fs::read(state.join("bundle.glocal")).unwrap();
        let mut broker = Process::start(&site.brokers, REGION_A);
        site.revoke("alice");
        site.copy_bundle(REGION_A);
        assert!(!site.ask(REGION_A, &["reload"]).status.success());
        for _ in ["while it runs", "after a restart"] {
            assert_eq!(bundle(&broker)["refused"][0]["reason"], reason);
            let shown = String::from_utf8(site.ask(REGION_A, &["status"]).stdout).unwrap();
            assert!(shown.contains("\nwarning: refused bundle from ") && shown.contains(reason), "{shown}");
            assert!(!site.is_revoked(REGION_A, "alice"));
            broker.kill();
            broker = Process::start(&site.brokers, REGION_A);
        }
        site.install(REGION_A, &in_force);
        assert!(site.ask(REGION_A, &["reload"]).status.success());
        assert_eq!(bundle(&broker)["refused"], Value::Array(Vec::new()));
    }
}

#[test]
fn a_file_that_was_renewed_is_not_refused_even_if_it_has_expired() {
    let site = Site::new("");
    let state = site.state(REGION_A);
    std::fs::create_dir(&state).unwrap();
    site.operator.sign_heads(|head| head.version += 3);
    std::fs::copy(site.operator.node_dir(REGION_A).join("bundle.glocal"), state.join("bundle.glocal")).unwrap();
    site.brokers.sign_heads(|head| {
        head.issued = UnixTime(now().0 - 30 * DAY);
        head.expires = UnixTime(now().0 - 1);
    });
    let broker = Process::start(&site.brokers, REGION_A);
    assert_eq!(bundle(&broker)["refused"], Value::Array(Vec::new()));
    assert!(site.ask(REGION_A, &["reload"]).status.success());
}

#[test]
fn an_apply_keeps_the_revocations_of_a_tenants_administrator() {
    let mut site = Site::new("administrators = [\"region-b/anna\"]");
    let mut global = Process::start(&site.brokers, GLOBAL);
    site.brokers.point(REGION_A, global.at.bridge);
    let mut resigner = Process::start(&site.brokers, REGION_A);
    let rules = site.brokers.path().join("rules.toml");
    std::fs::write(&rules, format!("[[revocation]]\n{}", revocation("andy"))).unwrap();
    eventually_blocking("the desk", || {
        site.as_agent(&resigner, "anna", &["tenant", "show"]).status.success().then_some(())
    });
    let changed = site.as_agent(&resigner, "anna", &["tenant", "apply", text(&rules), "--yes"]);
    assert!(changed.status.success(), "{changed:?}");
    site.refuses(GLOBAL, &global, "andy");

    // The re-signer is stopped, so the other broker can only say that the administrator's change is missing.
    resigner.kill();
    let applied = site.revoke("alice");
    assert!(applied["warnings"].to_string().contains("administrators of tenantA"), "{applied}");
    site.copy_bundle(GLOBAL);
    site.refuses(GLOBAL, &global, "alice");
    eventually_blocking("a notice", || (bundle(&global)["undone"][0] == "tenantA").then_some(()));

    // The re-signer gets the bundle from its neighbour.
    resigner = Process::start(&site.brokers, REGION_A);
    let amended = applied["bundle"]["version"].as_u64().unwrap() + 1;
    eventually_blocking("the amended bundle", || (version(&global) == amended).then_some(()));
    for agent in ["andy", "alice"] {
        site.refuses(GLOBAL, &global, agent);
        site.refuses(REGION_A, &resigner, agent);
    }
    eventually_blocking("the notice to end", || bundle(&global)["undone"][0].is_null().then_some(()));
    assert!(site.ask(GLOBAL, &["reload"]).status.success());

    // The re-signer finds the next bundle at its start.
    global.kill();
    resigner.kill();
    site.revoke("carol");
    site.copy_bundle(REGION_A);
    resigner = Process::start(&site.brokers, REGION_A);
    site.refuses(REGION_A, &resigner, "andy");
    eventually_blocking("the amended bundle", || (version(&resigner) == amended + BUNDLE_VERSION_STEP).then_some(()));
}
