use glocal_fabric::pki::Ca;

use super::*;
use crate::directory::reports::{self, Membership, Report};
use crate::edit::removals;

fn add_plant(fabric: &Fabric) {
    fabric.edit(|draft| draft.add_broker(&broker("plant/b1", "b1.example"), &[id("acme")], None).unwrap()).unwrap();
}

#[test]
fn a_second_broker_keeps_comments_streams_and_its_key_at_home() {
    let fabric = Fabric::new();
    fabric.apply(&fabric.directory.edited_text().unwrap().replace("id = \"acme\"", "id = \"acme\" # pays")).unwrap();
    add_plant(&fabric);
    let text = fabric.directory.edited_text().unwrap();
    let bundle = fabric.directory.bundle().unwrap();
    let acme = bundle.section("acme").unwrap();
    assert!(text.contains("# pays"));
    assert_eq!(
        (&acme.streams.as_ref().unwrap().home, acme.edges.len(), acme.issuers.len()),
        (&node("hq/broker").into(), 1, 2)
    );
    assert!(!fabric.directory.path("nodes/plant-b1").exists());

    add_plant(&fabric);
    assert_eq!(fabric.directory.edited_text().unwrap(), text);
    assert_eq!(fabric.directory.bundle().unwrap().head(), bundle.head(), "nothing is signed again");
    let chain = fabric.enrol(0, &fabric.token("plant/b1"), &key()).unwrap();
    assert!(glocal_pki::names_host(&chain.certificates()[0], &"b1.example".try_into().unwrap()));
}

#[test]
fn a_broker_cannot_pose_as_the_neighbour_whose_host_it_names() {
    let fabric = Fabric::new();
    for (name, host) in [("plant/b1", "192.0.2.1"), ("plant/b2", "192.0.2.2")] {
        fabric.edit(|draft| draft.add_broker(&broker(name, host), &[id("acme")], None).unwrap()).unwrap();
    }
    let chain = fabric.enrol(0, &fabric.token("plant/b2"), &key()).unwrap();
    let leaf = &chain.certificates()[0];
    assert_eq!(glocal_pki::neighbours::from_certificate(leaf), ["192.0.2.1"]);
    let is_accepted = |host: &str| glocal_pki::names_host(leaf, &host.try_into().unwrap());
    assert_eq!(["192.0.2.1", "192.0.2.2"].map(is_accepted), [false, true]);
}

#[test]
fn a_tenant_crosses_only_the_edges_between_its_regions() {
    let fabric = Fabric::new();
    add_plant(&fabric);
    for (name, regions) in [("both", &["hq", "plant"][..]), ("one", &["plant"])] {
        fabric.edit(|draft| draft.add_tenant(&tenant(name, regions)).unwrap()).unwrap();
    }
    let plan = fabric.directory.applied().unwrap();
    assert_eq!(plan.edges[0].tenants, [id("acme"), id("both")]);
    assert_eq!(plan.tenant("one").unwrap().streams.as_ref().unwrap().home, node("plant/b1").into());
    assert_refused(
        fabric.directory.lock_for_change().unwrap().draft().unwrap().remove_broker(&node("plant/b1")),
        "stores the streams of one",
    );

    fabric.edit(|draft| draft.remove_tenant(&id("both"))).unwrap();
    assert_eq!(removals(&plan, &fabric.directory.applied().unwrap()), ["tenant both"]);
}

#[test]
fn an_old_plan_lifts_no_revocation() {
    let fabric = Fabric::new();
    let old_plan = fabric.directory.edited_text().unwrap();
    add_plant(&fabric);
    fabric.revoke("press", now());
    fabric.apply(&old_plan).unwrap();
    assert_eq!(fabric.directory.bundle().unwrap().section("acme").unwrap().revocations.len(), 1);
}

#[test]
fn a_tenant_or_broker_that_comes_back_has_no_old_certificates() {
    let fabric = Fabric::new();
    add_plant(&fabric);
    fabric.edit(|draft| draft.add_tenant(&tenant("beta", &["hq"])).unwrap()).unwrap();
    let whole = fabric.directory.edited_text().unwrap();
    let joined = ["beta/hq/a", "plant/b1", "acme/hq/a"].map(|name| {
        let own = key();
        (fabric.enrol(0, &fabric.token(name), &own).unwrap(), own)
    });
    fabric.edit(|draft| draft.remove_tenant(&id("beta"))).unwrap();
    fabric.edit(|draft| draft.remove_broker(&node("plant/b1")).unwrap()).unwrap();
    fabric.apply(&whole).unwrap();
    let [of_tenant, of_broker, staying] = joined.map(|(chain, own)| fabric.renew(DAY, &chain, &own));
    assert_refused(of_tenant, "cert-revoked");
    assert_refused(of_broker, "cert-revoked");
    staying.unwrap();
}

#[test]
fn a_refused_change_writes_nothing() {
    let fabric = Fabric::new();
    let text = fabric.directory.edited_text().unwrap();
    let root_key = std::fs::read(fabric.directory.path("root/root.key")).unwrap();
    std::fs::remove_file(fabric.directory.path("root/root.key")).unwrap();
    let mut draft = fabric.directory.lock_for_change().unwrap().draft().unwrap();
    draft.add_broker(&broker("plant/b1", "b1.example"), &[], None).unwrap();
    assert_refused(fabric.apply(&draft.text()), "the private key of the root");
    assert_refused(fabric.apply(&text.replace("enroll_port = 32020", "")), "the controller must stay");
    assert!(fabric.directory.edited_text().unwrap() == text && !fabric.directory.is_unfinished());

    let change = Change { plan: Some(draft.text()), root_key: Some(root_key), ..Change::default() };
    fabric.directory.lock_for_change().unwrap().apply(change).unwrap();
    assert!(!fabric.directory.path("root/root.key").exists());
}

#[test]
fn a_value_in_latin1_is_refused_in_the_controllers_own_plan() {
    let fabric = Fabric::new();
    std::fs::write(fabric.directory.plan_path(), b"# K\xf6ln\nfilter = 'M\xfcller.>'\n").unwrap();
    assert_refused(fabric.directory.edited_text(), "plan.toml:2: filter: has bytes that are not valid text");
}

#[test]
fn a_change_by_hand_waits_for_its_apply_and_stops_no_revocation() {
    let fabric = Fabric::new();
    std::fs::write(fabric.directory.plan_path(), "half an edit").unwrap();
    assert_refused(fabric.edit(|_| {}), "changes that are not applied");
    fabric.revoke("press", now());
    assert_eq!(fabric.directory.edited_text().unwrap(), "half an edit");
}

#[test]
fn a_controller_from_a_backup_does_not_sign_over_sections_that_it_lacks() {
    let fabric = Fabric::new();
    let signed = fabric.directory.path("bundle/bundle.glocal");
    let backup = std::fs::read(&signed).unwrap();
    fabric.revoke("press", now());
    let newest = fabric.directory.path("../newest.glocal");
    std::fs::rename(&signed, &newest).unwrap();
    // A neighbour has brought the newest head, without the section.
    let head = glocal_fabric::bundle::narrow(&glocal_fabric::bundle::read(&newest).unwrap(), &[], None).unwrap();
    std::fs::write(fabric.directory.path("../bundle.glocal"), head.encode().unwrap()).unwrap();
    std::fs::write(&signed, backup).unwrap();

    assert_refused(fabric.edit(|_| {}), "restored from a backup");
    let change = Change { above: Some(glocal_fabric::Above::Bundle(newest)), ..Change::default() };
    fabric.directory.lock_for_change().unwrap().apply(change).unwrap();
    assert_eq!(fabric.directory.bundle().unwrap().section("acme").unwrap().revocations.len(), 1);
}

#[test]
fn a_tenant_with_its_own_ca_gets_no_tokens() {
    let fabric = Fabric::new();
    add_plant(&fabric);
    std::fs::write(fabric.directory.path("own.pem"), pki::to_pem(Ca::make(&label("own"), None, now()).unwrap().der()))
        .unwrap();
    let own = NewTenant { ca: Some("own.pem".to_owned()), ..tenant("beta", &["plant"]) };
    fabric.edit(|draft| draft.add_tenant(&own).unwrap()).unwrap();
    assert_refused(fabric.token_by(0, "beta/plant/a", 1, None), "has its own CA");
}

#[test]
fn a_directory_from_a_backup_undoes_no_change_by_itself() {
    let fabric = Fabric::new();
    add_plant(&fabric);
    fabric.edit(|draft| draft.add_tenant(&tenant("gone", &["hq"])).unwrap()).unwrap();
    let own = key();
    let of_removed = fabric.enrol(0, &fabric.token("gone/hq/a"), &own).unwrap();
    reports::store(&fabric.directory, &node("plant/b1"), &Report { version: 1, extensions: vec![1] }).unwrap();
    let [directory, backup] = [fabric.directory.path(""), fabric.directory.path("../backup")];
    assert!(std::process::Command::new("cp").arg("-a").args([&directory, &backup]).status().unwrap().success());
    fabric.edit(|draft| draft.remove_tenant(&id("gone"))).unwrap();
    fabric.edit(|draft| draft.add_tenant(&tenant("late", &["hq"])).unwrap()).unwrap();
    let newest = std::fs::read(fabric.directory.path("bundle/bundle.glocal")).unwrap();
    let in_force = backup.canonicalize().unwrap().with_file_name("bundle.glocal");
    std::fs::remove_dir_all(&directory).unwrap();
    std::fs::rename(in_force.with_file_name("backup"), in_force.with_file_name("fabric")).unwrap();

    let renew =
        |is_repair| fabric.directory.lock_for_change().unwrap().apply(Change { is_repair, ..Change::default() });
    assert_refused(renew(true), "was copied or restored");
    // The controller starts, and a neighbour brings the newest bundle.
    std::fs::write(in_force, newest).unwrap();
    fabric.directory.renew_stamp(&fabric.directory.applied().unwrap()).unwrap();
    assert_refused(renew(false), "+ tenant late");
    let missed = fabric.directory.missed(None).unwrap().unwrap();
    assert_eq!(missed.undone_by(&fabric.directory.applied().unwrap()), ["tenant late"]);
    renew(true).unwrap();
    assert_refused(fabric.renew(DAY, &of_removed, &own), "cert-revoked");
}

#[test]
fn a_restored_directory_names_a_removed_administrator_among_its_missed_changes() {
    let fabric = Fabric::new();
    let signed = fabric.directory.path("bundle/bundle.glocal");
    let backup = std::fs::read(&signed).unwrap();
    let plan = fabric.directory.edited_text().unwrap();
    fabric.apply(&plan.replace("\"hq/admin\"", "\"hq/other\"")).unwrap();
    std::fs::rename(&signed, fabric.directory.path("../bundle.glocal")).unwrap();
    std::fs::write(&signed, backup).unwrap();

    let differences = fabric.directory.missed(None).unwrap().unwrap().differences;
    assert!(differences.contains(&"- tenant acme: administrator hq/admin".to_owned()), "{differences:?}");
}

#[test]
fn a_restored_directory_asks_to_repeat_no_revocation() {
    let fabric = Fabric::new();
    let signed = fabric.directory.path("bundle/bundle.glocal");
    let backup = std::fs::read(&signed).unwrap();
    fabric.revoke("press", now());
    let plan = fabric.directory.edited_text().unwrap();
    fabric.apply(&plan.replace("id = \"acme\"", "id = \"acme\"\nweight = 2")).unwrap();
    std::fs::rename(&signed, fabric.directory.path("../bundle.glocal")).unwrap();
    std::fs::write(&signed, backup).unwrap();

    assert_eq!(fabric.directory.missed(None).unwrap().unwrap().differences, ["~ tenant acme: weight: 1 -> 2"]);
}

#[test]
fn a_restored_directory_names_a_region_whose_ca_is_lost() {
    let fabric = Fabric::new();
    let signed = fabric.directory.path("bundle/bundle.glocal");
    let backup = std::fs::read(&signed).unwrap();
    add_plant(&fabric);
    std::fs::rename(&signed, fabric.directory.path("../bundle.glocal")).unwrap();
    std::fs::write(&signed, backup).unwrap();
    std::fs::remove_dir_all(fabric.directory.path("regions/plant")).unwrap();

    let differences = fabric.directory.missed(None).unwrap().unwrap().differences;
    assert!(differences[0].starts_with("+ region plant, whose CA is lost"), "{differences:?}");
    assert!(!differences[1].starts_with("+ region"), "{differences:?}");
}

#[test]
fn a_restored_directory_knows_no_state_of_clients_until_their_rules_have_arrived() {
    let fabric = Fabric::new();
    fabric.enrol(0, &fabric.token("acme/hq/press"), &key()).unwrap();
    let signed = fabric.directory.path("bundle/bundle.glocal");
    let backup = std::fs::read(&signed).unwrap();
    fabric.revoke("other", now());
    let mut newest = glocal_fabric::bundle::read(&signed).unwrap();
    newest.sections.clear();
    std::fs::write(fabric.directory.path("../bundle.glocal"), newest.encode().unwrap()).unwrap();
    std::fs::write(&signed, backup).unwrap();

    assert_eq!(fabric.after(0, |issuer| issuer.clients(None)).unwrap()[0].state, "unknown");
}

#[test]
fn a_restored_directory_counts_the_new_tenants_whose_rules_have_not_arrived() {
    let fabric = Fabric::new();
    let signed = fabric.directory.path("bundle/bundle.glocal");
    let backup = std::fs::read(&signed).unwrap();
    fabric.edit(|draft| draft.add_tenant(&tenant("late", &["hq"])).unwrap()).unwrap();
    let mut newest = glocal_fabric::bundle::read(&signed).unwrap();
    newest.sections.clear();
    std::fs::write(fabric.directory.path("../bundle.glocal"), newest.encode().unwrap()).unwrap();
    std::fs::write(&signed, backup).unwrap();

    let differences = fabric.directory.missed(None).unwrap().unwrap().differences;
    assert_eq!(differences, ["+ tenants whose names and rules only other brokers have (1 in all)"]);
}

#[test]
fn a_removal_names_the_brokers_that_it_cuts_off() {
    let fabric = Fabric::new();
    add_plant(&fabric);
    let behind = broker("lab/b2", "b2.example");
    fabric.edit(|draft| draft.add_broker(&behind, &[id("acme")], Some(&node("plant/b1"))).unwrap()).unwrap();
    let turn = fabric.directory.lock_for_change().unwrap();
    let mut draft = turn.draft().unwrap();
    draft.remove_broker(&node("plant/b1")).unwrap();
    let warnings = turn.apply(Change { plan: Some(draft.text()), ..Change::default() }).unwrap().applied.warnings;
    assert_eq!(warnings[0], "this change cuts off lab/b2 from hq/broker for 'acme'");
    assert!(
        warnings.len() == 2 && warnings[1].starts_with("no path leads from lab/b2 to hq/broker for acme;"),
        "{warnings:?}"
    );
}

#[test]
fn a_member_of_a_sealed_tenant_gets_the_key_after_it_has_joined() {
    let fabric = Fabric::new();
    add_plant(&fabric);
    let [hq, plant] = ["hq/broker", "plant/b1"].map(node);
    let draft = || fabric.directory.lock_for_change().unwrap().draft().unwrap();
    assert_refused(draft().seal(&id("acme"), std::slice::from_ref(&plant)), "so it must be a member");
    fabric.edit(|draft| draft.seal(&id("acme"), &[hq.clone(), plant.clone()]).unwrap()).unwrap();
    assert_refused(draft().remove_broker(&plant), "is a member of the sealed tenant");

    let copies = || {
        let sealing = fabric.directory.bundle().unwrap().section("acme").unwrap().sealing().unwrap();
        sealing.members.iter().filter(|member| member.copy.is_some()).count()
    };
    let lacks = || fabric.after(0, |issuer| reports::lacks_tenant_key(issuer.directory, issuer.plan, issuer.bundle));
    assert_eq!((copies(), lacks()), (1, false));
    let chain = fabric.enrol(0, &fabric.token("plant/b1"), &key()).unwrap();
    assert!(reports::store_certificate(&fabric.directory, &plant, &chain.certificates()[0], now()).unwrap());
    assert!(lacks());
    fabric.edit(|_| ()).unwrap();
    assert_eq!((copies(), lacks()), (2, false));

    let sealed = fabric.directory.applied().unwrap();
    fabric.edit(|draft| draft.seal(&id("acme"), &[]).unwrap()).unwrap();
    let lost = removals(&sealed, &fabric.directory.applied().unwrap());
    assert!(matches!(lost.as_slice(), [only] if only.starts_with("the sealing of tenant acme")), "{lost:?}");
}

fn standing(fabric: &Fabric, name: &str) -> Membership {
    fabric.after(0, |at| reports::membership(at.directory, at.plan, at.bundle, at.plan.node(&node(name)).unwrap()))
}

#[test]
fn after_a_restore_a_broker_without_a_report_may_run() {
    let fabric = Fabric::new();
    add_plant(&fabric);
    assert_eq!(standing(&fabric, "plant/b1"), Membership::NotJoined);
    std::fs::write(fabric.directory.path("stamp"), "of another disk").unwrap();
    assert_refused(fabric.edit(|_| {}), "was copied or restored");
    assert_eq!(standing(&fabric, "plant/b1"), Membership::Silent);

    fabric.directory.renew_stamp(&fabric.directory.applied().unwrap()).unwrap();
    fabric.edit(|draft| draft.add_broker(&broker("plant/new", "new.example"), &[id("acme")], None).unwrap()).unwrap();
    assert_eq!(
        ["plant/b1", "plant/new"].map(|name| standing(&fabric, name)),
        [Membership::Silent, Membership::NotJoined]
    );
    reports::store(&fabric.directory, &node("plant/b1"), &Report { version: 7, extensions: Vec::new() }).unwrap();
    assert_eq!(standing(&fabric, "plant/b1"), Membership::Reported(7));

    // The operator repeats a broker that was added after the backup.
    let turn = fabric.directory.lock_for_change().unwrap();
    let mut draft = turn.draft().unwrap();
    draft.add_broker(&broker("plant/late", "late.example"), &[id("acme")], None).unwrap();
    turn.apply(Change { plan: Some(draft.text()), is_repair: true, ..Change::default() }).unwrap();
    assert_eq!(standing(&fabric, "plant/late"), Membership::Silent);
}

#[test]
fn a_revocation_from_a_clock_that_was_ahead_is_named_with_its_date() {
    let fabric = Fabric::new();
    let end = UnixTime(now().0 + 70 * DAY);
    fabric.revoke("press", end);
    assert_refused(fabric.token_by(0, "acme/hq/press", 1, None), &format!("until {end}"));
    fabric.token_by(0, "acme/hq/other", 1, None).unwrap();
    fabric.token_by(70 * DAY, "acme/hq/press", 1, None).unwrap();
}
