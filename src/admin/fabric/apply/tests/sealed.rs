//! Applying a plan with a sealed tenant.

use glocal_core::access::bundle::Sealing;
use glocal_pki::tenant_key;
use glocal_pki::wrap::UnwrappingKey;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject as _;

use super::*;

const BOTH: &str = "sealed_at = ['region-b/broker-b', 'region-a/broker-a']\nhome = 'region-b/broker-b'";
const NODES: [&str; 3] = ["global/broker-g", "region-a/broker-a", "region-b/broker-b"];

/// Returns the text of the plan with more keys of tenantA.
fn plan_text(keys: &str) -> String {
    PLAN.replace("id = \"tenantA\"", &format!("id = \"tenantA\"\n{keys}"))
}

fn plan(keys: &str) -> Plan {
    Plan::parse(&plan_text(keys), "p").unwrap()
}

impl Fabric {
    /// Returns the sealing of tenantA, from the bundle of the broker that relays it.
    fn sealing(&self) -> Option<Sealing> {
        self.bundle("nodes/global-broker-g/bundle.glocal").section("tenantA").unwrap().sealing()
    }

    /// Returns for each broker if its key file decrypts the tenant key.
    fn openers(&self) -> [bool; 3] {
        let sealing = self.sealing().unwrap();
        NODES.map(|name| {
            let pem = self.read(&format!("nodes/{}/node.key", name.replace('/', "-")));
            let key = UnwrappingKey::new(&PrivateKeyDer::from_pem_slice(&pem).unwrap()).unwrap();
            tenant_key::unwrap(&self.plan.fabric, &tenant("tenantA"), &sealing, &node(name), &key).is_some()
        })
    }
}

#[test]
fn the_first_apply_gives_the_key_to_the_members_and_the_second_changes_nothing() {
    let fabric = Fabric { directory: tempfile::tempdir().unwrap(), plan: plan(BOTH) };
    let (applied, _) = fabric.apply(&fabric.plan).unwrap();
    assert!(applied.warnings.iter().any(|warning| warning.contains("could make itself a member")));
    assert_eq!(fabric.openers(), [false, true, true]);
    assert!(fabric.apply(&fabric.plan).unwrap().0.is_unchanged());
}

#[test]
fn other_members_a_rotation_and_a_revocation_each_make_a_new_key() {
    let fabric = Fabric::new();
    let mut ids = Vec::new();
    let mut has_new_key_at = |openers: [bool; 3]| {
        let id = fabric.sealing().unwrap().key_id;
        assert!(!ids.contains(&id));
        ids.push(id);
        assert_eq!(fabric.openers(), openers);
    };
    fabric.apply(&plan(BOTH)).unwrap();
    has_new_key_at([false, true, true]);
    fabric.apply(&plan(&BOTH.replace(", 'region-a/broker-a'", ""))).unwrap();
    has_new_key_at([false, false, true]);
    fabric.apply(&plan(BOTH)).unwrap();
    has_new_key_at([false, true, true]);
    let options = Options { rotate: vec![tenant("tenantA")], ..0.into() };
    apply_at(&plan(BOTH), &fabric.out(), options, now(), &mut |_| ()).unwrap();
    has_new_key_at([false, true, true]);

    let revoked = "[[revocation]]\ntenant = 'fabric-ops'\nregion = 'region-a'\nbefore = '2999-01-01T00:00:00Z'\n";
    fabric.apply(&Plan::parse(&format!("{}\n{revoked}", plan_text(BOTH)), "p").unwrap()).unwrap();
    has_new_key_at([false, false, true]);
    let (ended, _) = fabric.apply(&fabric.plan).unwrap();
    assert!(ended.warnings.iter().any(|warning| warning.starts_with("tenantA is not sealed any more")));
    assert_eq!(fabric.sealing(), None);
}

#[test]
fn a_plan_cannot_leave_out_the_home_or_name_a_stranger() {
    let only_b =
        PLAN.replace("id = \"only-b\"", "id = \"only-b\"\nsealed_at = ['region-a/broker-a', 'region-b/broker-b']");
    for (text, mistake) in [
        (plan_text("sealed_at = []"), "list the brokers"),
        (plan_text("sealed_at = ['region-a/nobody']"), "region-a/nobody"),
        (plan_text(&BOTH.replace("'region-b/broker-b', ", "")), "the home of the tenant's streams"),
        (only_b, "does not carry tenant 'only-b'"),
    ] {
        let error = Plan::parse(&text, "p").unwrap_err().to_string();
        assert!(error.contains(mistake), "{error}");
    }
}
