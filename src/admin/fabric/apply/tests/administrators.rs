//! Applying a plan after administrators have changed their tenant's section.

use glocal_core::access::bundle::{AgentRule, Revocation, TenantPart};
use glocal_wire::bundle::{decode_head, decode_section, encode_head, encode_section};
use rcgen::SigningKey as _;

use super::*;
use crate::fixtures::filter;

/// Writes the bundle that a re-signer makes after a change of tenantA, with this version, to a file.
pub(super) fn changed(fabric: &Fabric, version: u64, revision: u64, part: &TenantPart) -> PathBuf {
    let envelope = fabric.envelope("nodes/region-a-broker-a/bundle.glocal");
    let mut head = decode_head(&envelope.head).unwrap();
    head.version = version;
    let change = |bytes: &Vec<u8>| {
        let section = decode_section(bytes).unwrap();
        let is_changed = section.tenant == tenant("tenantA");
        let new = if is_changed { section.with_part(part.clone(), revision) } else { section };
        let id = new.id();
        let new = encode_section(&new).unwrap();
        head.replace_section(&glocal_pki::sha256(bytes), glocal_pki::sha256(&new), id);
        new
    };
    let sections: Vec<_> = envelope.sections.iter().map(change).collect();
    let key = String::from_utf8(fabric.read("nodes/region-a-broker-a/bundle-signing.key")).unwrap();
    let certificate = fabric.chain("nodes/region-a-broker-a/bundle-signing.pem").remove(0).to_vec();
    let head = encode_head(&head).unwrap();
    let signature = rcgen::KeyPair::from_pem(&key).unwrap().sign(&head).unwrap();
    let file = fabric.directory.path().join(format!("{version}.glocal"));
    std::fs::write(&file, Envelope::new(certificate, head, signature, sections).encode().unwrap()).unwrap();
    file
}

fn rules(names: &[&str]) -> TenantPart {
    let rule = |names: &&str| AgentRule {
        region: None,
        agent: None,
        deny: true,
        write: true,
        filter: filter(names),
        fleet: Default::default(),
    };
    TenantPart { rules: names.iter().map(rule).collect(), ..TenantPart::default() }
}

#[test]
fn an_apply_keeps_what_administrators_have_changed() {
    let mut fabric = Fabric::new();
    let rule = "\n[[rule]]\ntenant = \"tenantA\"\neffect = \"deny\"\naccess = \"write\"\nfilter = \"planned\"\n";
    let plan = |more: &str, weight: u32| {
        let (text, _) = PLAN.split_once("\n[[grant]]").unwrap();
        let text = format!("resigner = \"region-a/broker-a\"\n{text}{rule}");
        let id = "id = \"tenantA\"\n";
        assert!(text.contains(id));
        Plan::parse(&text.replace(id, &format!("{id}{more}\nsessions_max = {weight}\n")), "p").unwrap()
    };
    let stray = format!("resigner = \"region-b/broker-b\"\n{PLAN}").replace(
        "id = \"tenantB\"\nregions = [\"region-a\", \"region-b\"]",
        "id = \"tenantB\"\nregions = [\"region-a\"]\nadministrators = [\"region-a/bob\"]",
    );
    let text = Plan::parse(&stray, "p").unwrap_err().to_string();
    assert!(
        text.contains("resigner: has neither clients nor edges of tenant 'tenantB', which has administrators"),
        "{text}"
    );
    let administered = "administrators = [\"region-a/alice\"]";
    fabric.plan = plan(administered, 1);
    let in_force = |fabric: &Fabric| fabric.bundle("bundle/bundle.glocal").section("tenantA").unwrap().clone();
    let apply = |fabric: &Fabric, above: Options| apply_at(&fabric.plan, &fabric.out(), above, now(), &mut |_| {});
    assert_eq!(apply(&fabric, 0.into()).unwrap().notes, [""; 0], "at first the plan's rules are in force");
    assert_eq!(in_force(&fabric).part(), rules(&["planned"]));
    // Without the re-signer's file, the operator is told that the re-signer must add the changes.
    let text = "that administrators of tenantA may have changed";
    assert!(apply(&fabric, (STEP + 7).into()).unwrap().warnings[0].contains(text));
    assert!(crate::sign::resign(&fabric.out(), None, 0, now()).unwrap().warnings[0].contains(text));
    let moved = Plan { resigner: Some(node("global/broker-g")), ..fabric.plan.clone() };
    assert!(fabric.conflicts(&moved)[0].contains("a new re-signer would lose the changes"));
    // The operator changes a limit, and the administrator has changed the rules.
    fabric.plan = plan(administered, 2);
    let file = changed(&fabric, 3 * STEP + 7, 1, &rules(&["a", "b"]));
    let applied = apply(&fabric, Above::Bundle(file.clone()).into()).unwrap();
    assert_eq!((applied.bundle_version, applied.notes.len(), applied.warnings.len()), (4 * STEP, 1, 0));
    assert!(applied.notes[0].starts_with("tenant 'tenantA': its administrators have changed"));
    let section = in_force(&fabric);
    assert_eq!((section.part(), section.administrators.revision, section.sessions_max), (rules(&["a", "b"]), 1, 2));
    for above in [Above::Bundle(file).into(), 0.into()] {
        assert!(apply(&fabric, above).unwrap().is_unchanged());
    }
    // An older file does not bring back older changes.
    let old = changed(&fabric, 4 * STEP, 0, &rules(&["old"]));
    apply(&fabric, Above::Bundle(old).into()).unwrap();
    assert_eq!(in_force(&fabric).part(), rules(&["a", "b"]));
    // Without administrators, the plan decides again.
    fabric.plan = plan("", 2);
    let refusal = apply(&fabric, 99.into()).unwrap_err().to_string();
    assert!(refusal.contains("end the rules that its administrators have made"), "{refusal}");
    let consent = crate::safeguard::Consent { no_administrator: vec![tenant("tenantA")], ..Default::default() };
    assert_eq!(apply(&fabric, Options { consent, ..99.into() }).unwrap().notes, [""; 0]);
    assert_eq!(in_force(&fabric).part(), rules(&["planned"]));
}

#[test]
fn an_apply_says_what_becomes_of_revocations_by_administrators() {
    let fabric = Fabric::new();
    let plan = |more: &str| {
        let text = PLAN.replace("id = \"tenantA\"\n", &format!("id = \"tenantA\"\n{more}\n"));
        Plan::parse(&format!("resigner = \"region-a/broker-a\"\n{text}"), "p").unwrap()
    };
    let apply = |plan: &Plan, above: Options| apply_at(plan, &fabric.out(), above, now(), &mut |_| {}).unwrap();
    let administered = plan("administrators = [\"region-a/alice\"]");
    apply(&administered, 0.into());

    std::fs::remove_file(fabric.out().join("agents/tenantA/alice@region-a.pem")).unwrap();
    let warnings = apply(&administered, 0.into()).warnings.concat();
    assert!(warnings.contains("the new certificate escapes their revocation"), "{warnings}");

    let thief = Revocation::IssuedBefore { region: label("region-a"), agent: Some(label("thief")), before: now() };
    let file = changed(&fabric, 2 * STEP + 7, 1, &TenantPart { revocations: vec![thief], ..TenantPart::default() });
    let notes = apply(&administered, Above::Bundle(file).into()).notes.concat();
    assert!(notes.contains("'tenantA' keeps revocations that the plan lacks: region-a/thief"), "{notes}");

    let warnings = apply(&plan(""), 0.into()).warnings.concat();
    assert!(warnings.contains("no longer revoked: region-a/thief"), "{warnings}");
    assert!(warnings.contains("'tenantA' has no administrators any more"), "{warnings}");
}

#[test]
fn a_tenant_that_comes_back_before_the_resigner_has_seen_its_removal_inherits_no_rules() {
    let mut fabric = Fabric::new();
    let (text, _) = PLAN.split_once("\n[[grant]]").unwrap();
    let text = format!("resigner = \"region-a/broker-a\"\n{text}");
    let id = "id = \"tenantA\"\n";
    let administered = text.replace(id, &format!("{id}administrators = [\"region-a/alice\"]\n"));
    fabric.plan = Plan::parse(&administered, "p").unwrap();
    let apply = |plan: &Plan, above: Options| apply_at(plan, &fabric.out(), above, now(), &mut |_| {}).unwrap();
    apply(&fabric.plan, 0.into());
    let file = changed(&fabric, 7, 3, &rules(&["earlier"]));

    let without = Plan::parse(&text.replace("tenantA", "tenantZ"), "p").unwrap();
    for plan in [&without, &fabric.plan, &fabric.plan] {
        apply(plan, Above::Bundle(file.clone()).into());
    }
    let bundle = fabric.bundle("bundle/bundle.glocal");
    let section = bundle.section("tenantA").unwrap();
    assert_eq!((section.rules.len(), section.administrators.revision), (0, 4));
}
