//! Revocations and renewals of certificates.

use super::*;
use crate::inspect::date;
use crate::issue::{self, Trust};
use crate::pki::{DAY_SECONDS, LeafKind, LeafRequest};

const ALICE: &str = "agents/tenantA/alice@region-a.pem";
const BROKER: &str = "nodes/region-a-broker-a/node.pem";

fn revocation(tenant: &str, region: &str, keys: &str) -> String {
    format!("\n[[revocation]]\ntenant = '{tenant}'\nregion = '{region}'\n{keys}\n")
}

fn of_agent(region: &str, agent: &str, before: UnixTime) -> String {
    revocation("tenantA", region, &format!("agent = '{agent}'\nbefore = '{}'", date(before)))
}

fn day(number: i64) -> UnixTime {
    UnixTime(now().0 + number * DAY_SECONDS)
}

impl Fabric {
    fn apply_text(&self, text: &str, renew: Renew, at: UnixTime) -> Applied {
        let options = Options { renew, ..0.into() };
        apply_at(&Plan::parse(text, "p").unwrap(), &self.out(), options, at, &mut |_| {}).unwrap()
    }

    fn deny(&self, path: &str, at: UnixTime) -> Option<Deny> {
        explain(&self.chain(path), &self.roots(), &self.envelope("bundle/bundle.glocal"), at).deny()
    }

    /// Issues a certificate of tenantA into a directory, as `glocal pki issue` does.
    fn issue(&self, agent: &str, directory: &str) -> Result<issue::Issued, FileError> {
        let [ca, key, root, bundle] =
            ["regions/region-a/ca.pem", "regions/region-a/ca.key", "root/root.pem", "bundle/bundle.glocal"]
                .map(|path| self.out().join(path));
        let request = LeafRequest {
            tenant: tenant("tenantA"),
            region: label("region-a"),
            agent: label(agent),
            kind: LeafKind::Agent,
            days: 90,
        };
        issue::issue(
            &ca,
            &key,
            &request,
            &self.out().join(directory),
            Trust { bundle: Some(&bundle), root: Some(&root) },
        )
    }
}

fn fabric_with_carol() -> Fabric {
    let fabric = Fabric::new();
    fabric.issue("carol", "agents/tenantA").unwrap();
    fabric
}

#[test]
fn a_revocation_by_serial_warns_of_other_certificates_with_the_key() {
    let fabric = Fabric::new();
    let serial = inspect::inspect(&fabric.chain(BROKER)[0]).unwrap().serial;
    let apply = |region| {
        let plan = format!("{PLAN}{}", revocation("fabric-ops", region, &format!("serial = '{serial}'")));
        fabric.apply_text(&plan, Renew::Nothing, now())
    };
    let missed = apply("region-b");
    assert_eq!(missed.revocations[0].hits, []);
    assert!(missed.warnings[0].contains("did you mean region = \"region-a\"?"), "{:?}", missed.warnings);
    let hit = apply("region-a");
    assert_eq!(hit.revocations[0].hits[0].path.to_str(), Some(BROKER));
    assert!(hit.warnings[0].contains("covers one certificate only"), "{:?}", hit.warnings);
    assert!(hit.warnings.concat().contains("revoked, but still in the plan"), "{:?}", hit.warnings);
}

#[test]
fn a_revocation_of_the_resigner_warns_of_its_bundle_key() {
    let fabric = Fabric::new();
    let table = revocation("fabric-ops", "region-a", &format!("agent = 'broker-a'\nbefore = '{}'", date(now())));
    for (resigner, warns) in [("global/broker-g", false), ("region-a/broker-a", true)] {
        fabric.apply_text(PLAN, Renew::Nothing, now());
        let applied = fabric.apply_text(&format!("resigner = '{resigner}'\n{PLAN}{table}"), Renew::Nothing, now());
        assert_eq!(applied.warnings.concat().contains("hits the re-signer"), warns, "{:?}", applied.warnings);
    }
}

#[test]
fn a_plan_that_lifts_revocations_names_them() {
    let fabric = Fabric::new();
    let broker = revocation("fabric-ops", "region-a", "serial = '0bad'");
    fabric.apply_text(&format!("{PLAN}{}{broker}", of_agent("region-a", "thief", now())), Renew::Nothing, now());
    let warnings = fabric.apply_text(PLAN, Renew::Nothing, now()).warnings;
    assert_eq!(warnings[0], "brokers that are no longer revoked: serial 0bad");
    assert!(warnings[1].starts_with("clients of 'tenantA' that are no longer revoked: region-a/thief"), "{warnings:?}");
    assert_eq!(fabric.apply_text(PLAN, Renew::Nothing, now()).warnings, [""; 0]);
}

// tier: complete
#[test]
fn a_new_revocation_lists_its_hits_or_warns() {
    let now = now();
    for (table, hits, warning) in [
        (of_agent("region-a", "Alice", now), vec![], "hits no known certificate; did you mean agent = \"alice\"?"),
        (of_agent("region-b", "alice", now), vec![], "did you mean region = \"region-a\"?"),
        (of_agent("region-b", "alcie", now), vec![], "did you mean region = \"region-a\", agent = \"alice\"?"),
        (of_agent("region-a", "bob", now), vec![], "did you mean tenant = \"tenantB\"?"),
        (of_agent("region-a", "zacharias", now), vec![], "hits no known certificate; check the names"),
        (of_agent("region-a", "alice", day(-1)), vec![], "alice@region-a.pem is valid from"),
        (of_agent("region-a", "carol", day(1)), vec!["agents/tenantA/carol@region-a.pem"], "ends in the future"),
        (of_agent("region-a", "carol", now), vec!["agents/tenantA/carol@region-a.pem"], ""),
        (of_agent("region-a", "alice", now), vec![ALICE], "revoked, but still in the plan"),
    ] {
        let fabric = fabric_with_carol();
        let plan = format!("{PLAN}{table}");
        let applied = fabric.apply_text(&plan, Renew::Nothing, now);
        let found: Vec<_> = applied.revocations[0].hits.iter().map(|hit| hit.path.to_str().unwrap()).collect();
        assert_eq!(found, hits, "{table}");
        assert_eq!(applied.warnings.len(), usize::from(!warning.is_empty()), "{table}{:?}", applied.warnings);
        assert!(applied.warnings.concat().contains(warning), "{table}{:?}", applied.warnings);
        assert_eq!(fabric.apply_text(&plan, Renew::Nothing, now).revocations, [], "it is not new any more");
    }
}

#[test]
fn a_name_that_was_just_revoked_gets_a_valid_certificate() {
    let fabric = Fabric::new();
    let brokers = revocation("fabric-ops", "region-a", &format!("before = '{}'", date(now())));
    let plan = format!("{PLAN}{}{brokers}", of_agent("region-a", "alice", now()));
    fabric.apply_text(&plan, Renew::Nothing, now());
    fabric.issue("alice", "new").unwrap();
    assert_eq!(fabric.deny("new/alice@region-a.pem", now()), None);
    for (path, old) in [(ALICE, "alice.pem"), (BROKER, "broker.pem")] {
        std::fs::rename(fabric.out().join(path), fabric.out().join(old)).unwrap();
    }
    std::fs::remove_file(fabric.out().join("nodes/region-a-broker-a/node.key")).unwrap();
    let warnings = fabric.apply_text(&plan, Renew::Nothing, now()).warnings;
    assert!(
        warnings.len() == 1 && warnings[0].starts_with(&format!("{ALICE}: certifies the existing key")),
        "{warnings:?}"
    );
    for (path, old) in [(ALICE, "alice.pem"), (BROKER, "broker.pem")] {
        assert_eq!((fabric.deny(path, now()), fabric.deny(old, now())), (None, Some(Deny::CertRevoked)), "{path}");
    }
    fabric.apply_text(&format!("{plan}{}", of_agent("region-a", "eve", day(1))), Renew::Nothing, now());
    let error = fabric.issue("eve", "new").unwrap_err().to_string();
    assert!(error.contains("the name is revoked until"), "{error}");
}

#[test]
fn old_certificates_cause_one_warning_and_one_command_renews_them() {
    for (age, state) in [(61, "past two thirds of their lifetime"), (95, "expired, the first at")] {
        let fabric = Fabric::new();
        fabric.issue("carol", "agents/tenantA").unwrap();
        let carol = "agents/tenantA/carol@region-a.pem";
        let plan = format!("{PLAN}{}", of_agent("region-a", "alice", now()));
        let apply = |renew, at| fabric.apply_text(&plan, renew, at).warnings;
        assert_eq!(apply(Renew::Planned, day(59)).len(), 1, "only that alice is revoked");
        let before = fabric.snapshot();
        let warnings = apply(Renew::Nothing, day(age));
        assert!(warnings.len() == 2 && warnings[1].contains(state), "{warnings:?}");
        assert!(warnings[1].ends_with("--renew-all, as the plan does not name 1 of them"), "{warnings:?}");
        // Keys of brokers and agents may be elsewhere.
        std::fs::remove_file(fabric.out().join("nodes/region-a-broker-a/node.key")).unwrap();
        assert!(apply(Renew::Planned, day(age))[1].contains(&format!("({carol})")));
        assert_eq!(apply(Renew::All, day(age)).len(), 1);
        assert_eq!(fabric.read(ALICE), before[&fabric.out().join(ALICE)], "a revoked certificate stays as it is");
        for path in [BROKER, carol, "agents/tenantB/bob@region-a.pem"] {
            assert_eq!(fabric.deny(path, day(age + 10)), None, "{path}");
            let old = pki::certificates(&before[&fabric.out().join(path)]).unwrap();
            let [old, new] = [&old[0], &fabric.chain(path)[0]].map(|der| inspect::inspect(der).unwrap());
            assert_eq!((new.key_id, &new.names), (old.key_id, &old.names));
            assert!(new.not_after >= day(age + 89), "{path}");
        }
        assert!(fabric.apply_text(&plan, Renew::All, day(age)).is_unchanged());
    }
}

#[test]
fn a_renewal_does_not_escape_a_revocation_that_only_brokers_know() {
    let fabric = Fabric::new();
    let plan = PLAN.replace("id = \"tenantA\"\n", "id = \"tenantA\"\nadministrators = ['region-b/amy']\n");
    let start = inspect::inspect(&fabric.chain(ALICE)[0]).unwrap().not_before;
    for age in [61, 122, 183, 244] {
        fabric.apply_text(&plan, Renew::Planned, day(age));
        let renewed = inspect::inspect(&fabric.chain(ALICE)[0]).unwrap();
        assert!(renewed.not_before == start && renewed.not_after >= day(age + 89), "{age}");
        let warnings = fabric.apply_text(&plan, Renew::Nothing, day(age + 59)).warnings.concat();
        assert!(!warnings.contains("need a renewal"), "{warnings}");
    }
}

#[test]
fn a_renewal_needs_the_keys_of_the_cas_and_old_cas_cause_a_warning() {
    let fabric = Fabric::new();
    let warnings = fabric.apply_text(PLAN, Renew::Planned, day(1300)).warnings.concat();
    assert!(
        warnings.contains("regions/region-a/ca.pem: expires at") && warnings.contains("bundle-key.pem: expires at")
    );
    std::fs::remove_file(fabric.out().join("regions/region-a/ca.key")).unwrap();
    let options = Options { renew: Renew::Planned, ..0.into() };
    let error = apply_at(&fabric.plan, &fabric.out(), options, day(1370), &mut |_| {}).unwrap_err().to_string();
    assert!(error.ends_with("ca.key: is missing, but the CA of region 'region-a' must renew certificates"), "{error}");
    assert_eq!(error.lines().count(), 1);
}

#[test]
fn copies_of_the_root_with_other_line_ends_are_kept() {
    let fabric = Fabric::new();
    let windows = String::from_utf8(fabric.read("root/root.pem")).unwrap().replace('\n', "\r\n");
    let copy = "nodes/region-a-broker-a/root.pem";
    for path in ["root/root.pem", copy] {
        std::fs::write(fabric.out().join(path), &windows).unwrap();
    }
    assert_eq!(fabric.apply(&fabric.plan).unwrap().0.made, 0);
    assert_eq!(fabric.read(copy), windows.as_bytes());
    std::fs::write(fabric.out().join(copy), Fabric::new().read(copy)).unwrap();
    assert!(fabric.apply(&fabric.plan).is_err());
}
