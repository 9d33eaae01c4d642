//! The tenants that each broker serves.

use glocal_fabric::plan::tenants_of;
use glocal_fabric::words::join;

use super::*;
use crate::edit::removals;

fn add_broker(fabric: &Fabric, name: &str, tenant: &str) {
    let host = name.replace('/', ".");
    fabric.edit(|draft| draft.add_broker(&broker(name, &host), &[id(tenant)], None).unwrap()).unwrap();
}

fn add_tenant(fabric: &Fabric, tenant: &NewTenant) {
    fabric.edit(|draft| draft.add_tenant(tenant).unwrap()).unwrap();
}

fn served(fabric: &Fabric, broker: &str) -> String {
    join(tenants_of(&fabric.directory.applied().unwrap(), &node(broker)).iter())
}

/// Returns a fabric in which `plant/b1` serves `beta`, and `plant/x` serves `acme`.
fn shared_region() -> Fabric {
    let fabric = Fabric::new();
    add_tenant(&fabric, &tenant("beta", &["hq"]));
    add_broker(&fabric, "plant/b1", "beta");
    add_broker(&fabric, "plant/x", "acme");
    fabric
}

/// Returns the plan without the key `tenants` of its brokers, as earlier releases write it.
fn without_lists(fabric: &Fabric) -> String {
    let mut plan: toml_edit::DocumentMut = fabric.directory.edited_text().unwrap().parse().unwrap();
    for table in plan["node"].as_array_of_tables_mut().unwrap().iter_mut() {
        table.remove("tenants");
    }
    plan.to_string()
}

#[test]
fn a_broker_serves_only_the_tenants_that_the_operator_names() {
    let fabric = shared_region();
    let both = || ["plant/b1", "plant/x"].map(|broker| served(&fabric, broker));
    assert_eq!(both(), ["beta", "acme"]);
    let excluded = fabric.directory.bundle().unwrap().section("beta").unwrap().excluded_brokers();
    assert_eq!(excluded, [node("plant/x")].into());

    add_tenant(&fabric, &tenant("beta", &["hq", "plant"]));
    assert_eq!(both(), ["beta", "acme"], "regions that a tenant has give it no further broker");
    add_tenant(&fabric, &NewTenant { brokers: vec![node("plant/x")], ..tenant("gamma", &["plant"]) });
    add_tenant(&fabric, &tenant("delta", &["hq", "plant"]));
    assert_eq!(both(), ["beta, delta", "acme, gamma, delta"]);
    assert_eq!(fabric.directory.applied().unwrap().tenant("gamma").unwrap().home_brokers(), [node("plant/x")]);

    fabric.edit(|draft| draft.remove_tenant(&id("delta"))).unwrap();
    add_tenant(&fabric, &NewTenant { brokers: vec![node("plant/x")], ..tenant("beta", &[]) });
    assert_eq!(both(), ["beta", "acme, beta, gamma"]);
}

#[test]
fn a_plan_without_lists_keeps_its_meaning() {
    let fabric = shared_region();
    let with_lists = fabric.directory.applied().unwrap();
    fabric.apply(&without_lists(&fabric)).unwrap();
    assert_eq!(served(&fabric, "plant/x"), "acme, beta");
    assert_eq!(fabric.directory.bundle().unwrap().section("beta").unwrap().extensions, []);
    let lost = removals(&fabric.directory.applied().unwrap(), &with_lists);
    assert_eq!(lost, ["acme from broker plant/b1", "beta from broker plant/x"]);

    add_tenant(&fabric, &tenant("gamma", &["hq"]));
    add_broker(&fabric, "plant/y", "gamma");
    assert_eq!(["plant/x", "plant/y"].map(|broker| served(&fabric, broker)), ["acme, beta", "gamma"]);
}

#[test]
fn a_list_without_effect_is_named() {
    let fabric = shared_region();
    add_tenant(&fabric, &tenant("gamma", &["hq"]));
    let plan = without_lists(&fabric);
    let with = |broker: &str, list: &str| {
        let name = format!("name = \"{broker}\"");
        fabric.directory.parse(&plan.replace(&name, &format!("{name}\ntenants = [\"{list}\"]")))
    };
    assert_refused(with("hq/broker", "acme"), "the controller has the rules of all tenants");
    assert_refused(with("plant/x", "acne"), "unknown tenant 'acne'");
    assert!(with("plant/x", "gamma").unwrap().warnings[0].to_string().contains("lacks the region 'plant'"));
    assert!(with("plant/x", "*").unwrap().warnings.is_empty());
}

#[test]
fn the_hub_splits_each_tenant_with_two_sites_until_an_edge_joins_them() {
    let fabric = shared_region();
    add_broker(&fabric, "lab/b2", "acme");
    let plan = fabric.directory.applied().unwrap();
    assert_eq!(plan.single_points_of_failure(), [(&node("hq/broker"), vec![&id("acme")])].into());
    fabric.edit(|draft| draft.add_edge(&node("lab/b2"), &node("plant/x"), &[id("acme")]).unwrap()).unwrap();
    assert!(fabric.directory.applied().unwrap().single_points_of_failure().is_empty());
}

#[test]
fn a_change_that_splits_a_tenant_names_the_edge_that_repairs_it() {
    let fabric = shared_region();
    let warnings = |edit: &dyn Fn(&mut Draft)| {
        let turn = fabric.directory.lock_for_change().unwrap();
        let mut draft = turn.draft().unwrap();
        edit(&mut draft);
        turn.apply(Change { plan: Some(draft.text()), ..Change::default() }).unwrap().applied.warnings
    };
    let [hub, via] = ["hq/broker", "plant/x"].map(node);
    let both = [id("acme"), id("beta")];
    assert_eq!(
        warnings(&|draft| draft.add_broker(&broker("lab/l", "l.example"), &both, Some(&via)).unwrap()),
        [
            "no path leads from lab/l to hq/broker for beta; 'glocal fabric add edge plant/x hq/broker --tenants beta' adds one"
        ]
    );
    assert_eq!(warnings(&|draft| draft.add_edge(&via, &hub, &[id("beta")]).unwrap()), [""; 0]);
    // The broker between them must not get the tenant.
    assert_eq!(
        warnings(&|draft| draft.add_tenant(&tenant("gamma", &["hq", "lab"])).unwrap()),
        [
            "no path leads from lab/l to hq/broker for gamma; 'glocal fabric add edge lab/l hq/broker --tenants gamma' adds one"
        ]
    );
}
