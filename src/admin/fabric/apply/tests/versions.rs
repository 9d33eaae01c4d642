//! Versions of the operator's bundles, and of the formats of files.

use super::*;

#[test]
fn a_version_above_the_one_in_force_is_signed_where_it_is_given() {
    let fabric = Fabric::new();
    let above = |version| apply_at(&fabric.plan, &fabric.out(), version, now(), &mut |_| {});
    assert_eq!(above(0).unwrap().bundle_version, 1);
    assert_eq!(above(7).unwrap().bundle_version, STEP, "though nothing else has changed");
    assert_eq!(above(7).unwrap().bundle_version, STEP, "it is above already");
    let signed = crate::sign::resign(&fabric.out(), None, 5 * STEP + 11, now()).unwrap();
    assert_eq!(signed.version, 6 * STEP);
    assert_eq!(fabric.bundle("nodes/region-a-broker-a/bundle.glocal").head().version, 6 * STEP);
    assert!(above(u64::MAX).unwrap_err().to_string().contains("there is no higher version"));
}

#[test]
fn applies_in_one_second_and_with_a_wrong_clock_are_a_step_apart() {
    let fabric = Fabric::new();
    let start = now();
    let mut plan = fabric.plan.clone();
    for (step, days) in (1..).zip([0, 0, 20, 0]) {
        plan.max_payload_bytes += 1;
        let applied =
            apply_at(&plan, &fabric.out(), 0, UnixTime(start.0 + days * pki::DAY_SECONDS), &mut |_| {}).unwrap();
        assert_eq!(applied.bundle_version, step * STEP);
        assert_eq!(applied.warnings.concat().contains("the clock shows"), step == 4, "{:?}", applied.warnings);
    }
}

/// An earlier release has signed version 2, which the re-signer may have signed, too.
#[test]
fn a_version_that_brokers_may_have_refused_is_replaced_although_the_plan_is_unchanged() {
    use rcgen::SigningKey as _;
    let fabric = Fabric::new();
    let mut envelope = fabric.envelope("bundle/bundle.glocal");
    let head = glocal_core::access::bundle::Head { version: 2, ..fabric.bundle("bundle/bundle.glocal").head().clone() };
    let key = pki::key_from_pem(&String::from_utf8(fabric.read("bundle/bundle.key")).unwrap()).unwrap();
    envelope.head = glocal_wire::bundle::encode_head(&head).unwrap();
    envelope.signature = key.sign(&envelope.head).unwrap();
    std::fs::write(fabric.out().join("bundle/bundle.glocal"), envelope.encode().unwrap()).unwrap();
    assert_eq!(fabric.apply(&fabric.plan).unwrap().0.bundle_version, STEP);
}

#[test]
fn a_lost_bundle_never_causes_a_second_one_of_the_same_version() {
    let fabric = Fabric::new();
    let lose = || std::fs::remove_file(fabric.out().join("bundle/bundle.glocal")).unwrap();
    lose();
    assert_eq!(fabric.apply(&fabric.plan).unwrap().0.bundle_version, STEP);
    lose();
    let plan = Plan { max_payload_bytes: 4096, ..fabric.plan.clone() };
    assert!(fabric.conflicts(&plan)[0].ends_with("apply with --above 1000000"));
}

#[test]
fn files_of_a_later_release_are_refused_by_name_and_change_nothing() {
    let newer = "has format version 2; this release reads up to version 1; a later release wrote it: upgrade glocal";
    let error = Plan::parse("format = 2\nnew_key = 1\n", "p").unwrap_err().to_string();
    assert_eq!(error, format!("p {newer}"));
    assert_eq!(crate::plan::parse_part("format = 2", "p").unwrap_err().to_string(), error);
    let fabric = Fabric::new();
    let changed = Plan::parse(&format!("format = 1\n{PLAN}[[tenant]]\nid = 'new'\nregions = []"), "p").unwrap();
    for (path, text) in [
        ("bundle/homes", "format 3\nanything"),
        ("bundle/default-homes", "format 2\n"),
        ("bundle/salt", "format 2\n01234567890123456789012"),
        ("nodes/global-broker-g/node.toml", "format = 2\n"),
    ] {
        let file = fabric.out().join(path);
        let saved = std::fs::read(&file);
        std::fs::write(&file, text).unwrap();
        let newer = if path == "bundle/homes" { newer.replace('2', "3").replace('1', "2") } else { newer.to_owned() };
        assert_eq!(fabric.conflicts(&changed), [format!("{path}: {newer}")]);
        saved.map_or_else(|_| std::fs::remove_file(&file), |saved| std::fs::write(&file, saved)).unwrap();
    }
    std::fs::write(fabric.out().join("bundle/homes"), "format 1\ntenantA region-a/broker-a 4\n").unwrap();
    fabric.apply(&changed).unwrap();
    assert_eq!(fabric.read("bundle/homes"), b"tenantA region-a/broker-a 4\n");
}
