//! `glocal fabric apply` continues the directories of all releases.

use glocal_core::access::bundle::Bundle;
use glocal_fabric::{Action, Applied, Plan, apply_at, bundle};

use super::{Sample, V0_1_EARLY, V0_6};

/// The settings with which the upgrade steps keep the limits of the releases up to 0.11.0.
const FORMER_MQTT_DEFAULTS: &str = "{ session_expiry = '30 days', backlog_bytes = '64 MiB', \
                                    backlog_messages = 100000, retained_agent_percent = 25 }";

impl Sample {
    /// Applies a plan without the root key. Checks that no key or certificate is written.
    fn apply(&self, plan: &str) -> Applied {
        let _ = std::fs::remove_file(self.path("root/root.key"));
        let plan = Plan::parse(plan, "fabric.toml").unwrap();
        let applied = apply_at(&plan, self.dir(), 0, self.now, &mut |event| {
            let is_credential = event.path.extension().is_some_and(|kind| kind == "key" || kind == "pem");
            assert!(!is_credential || event.action == Action::Kept, "{event}");
        });
        applied.unwrap_or_else(|error| panic!("{}: {error}", self.release))
    }

    fn contents(&self, file: &str) -> Bundle {
        bundle::unverified(&bundle::read(&self.path(file)).unwrap()).unwrap()
    }
}

#[test]
fn an_unchanged_plan_gives_the_same_rules_above_the_renewals() {
    for sample in Sample::all() {
        let plan = std::fs::read_to_string(sample.path("fabric.toml")).unwrap();
        let plan = plan.replace("{ stored = true }", FORMER_MQTT_DEFAULTS);
        let before = sample.contents("bundle/bundle.glocal");
        let applied = sample.apply(&plan);
        let renewed = sample.contents("nodes/global-hub/state/bundle.glocal").head().version;
        assert!(before.head().version < renewed && renewed < applied.bundle_version, "{}", sample.release);
        let mut differences = glocal_fabric::diff::diff(&before, &sample.contents("bundle/bundle.glocal"));
        if sample.release == V0_1_EARLY {
            // Its bundles lack the addresses for NATS clients.
            differences.retain(|line| !line.starts_with("~ node "));
        }
        // Releases up to 0.6.0 have not given these to brokers with an mqtt_port.
        differences.retain(|line| !(line.starts_with("+ ") && line.contains("CA certificate of region")));
        // Releases up to 0.11.0 have given no home to the tenants of such a broker.
        differences.retain(|line| !(plan.contains("mqtt_port") && line.contains("streams: none -> on global/hub")));
        assert_eq!(differences, [""; 0], "{}", sample.release);
        assert!(sample.apply(&plan).is_unchanged());
    }
}

/// Only `bundle/stores` remembers the removed site of `beta`, whose streams the broker may still have.
#[test]
fn a_new_site_gets_a_generation_above_that_of_a_removed_one() {
    for (has_file, generation) in [(true, 2), (false, 1)] {
        let sample = Sample::further(V0_6, "sites");
        if !has_file {
            std::fs::remove_file(sample.path("bundle/stores")).unwrap();
        }
        let plan = std::fs::read_to_string(sample.path("fabric.toml")).unwrap();
        // The last table 'tenant' is that of beta.
        sample.apply(&format!("{plan}[[tenant.site]]\nname = 'next'\nbroker = 'east/broker'\n"));
        let bundle = sample.contents("bundle/bundle.glocal");
        let generations = ["acme", "beta"].map(|id| bundle.section(id).unwrap().sites()[0].terms.generation);
        assert_eq!(generations, [1, generation]);
    }
}

#[test]
fn a_section_of_the_first_layout_stays_in_force_until_its_successor_arrives() {
    let sample = Sample::of(V0_1_EARLY);
    let held = sample.holding("nodes/west-broker/state/bundle.glocal");
    sample.apply(&std::fs::read_to_string(sample.path("fabric.toml")).unwrap());
    let next = sample.bundle_file("nodes/west-broker/bundle.glocal");

    let with_head = held.renewed(next.signed, Vec::new(), false, sample.now).unwrap();
    assert_eq!(with_head.awaited().count(), 3);
    assert_eq!(with_head.bundle().section("acme"), held.bundle().section("acme"));

    let complete = with_head.with_sections(next.pieces).unwrap();
    assert_eq!(complete.awaited().count(), 0);
    let mut successor = complete.bundle().section("acme").unwrap().clone();
    successor.nonce[16..].fill(0);
    assert_eq!(Some(&successor), held.bundle().section("acme"));
}
