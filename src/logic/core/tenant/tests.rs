use super::*;
use crate::fixtures::section;

fn tenants(ids: &[&str]) -> Tenants {
    Tenants::new(ids.iter().map(|id| Arc::new(section(id, &[]))))
}

#[test]
fn a_tenant_has_as_many_sessions_as_its_section_allows() {
    let places = ConnectionLimits { handshakes: 0, sessions: 10_000 };
    let others = tenants(&["beta"]);
    let mut section = section("acme", &[]);
    let free = Tenant::new(TenantKey(0), Arc::new(section.clone()), &Arc::default(), &Arc::default());
    assert!((0..1000).all(|open| free.enter(places, open, &others)), "zero is no limit");
    section.sessions_max = 2;
    let tenant = Tenant::new(TenantKey(0), Arc::new(section), &Arc::default(), &Arc::default());
    assert_eq!([0, 1, 2].map(|open| tenant.enter(places, open, &others)), [true, true, false]);
    tenant.leave();
    assert_eq!([1, 2].map(|open| tenant.enter(places, open, &others)), [true, false]);
}

#[test]
fn numbers_and_handles_outlive_changes_of_the_bundle() {
    let first = tenants(&["acme", "beta", "zeta"]);
    let beta = Arc::clone(first.by_id("beta").unwrap());
    let mut heavier = section("beta", &[]);
    heavier.weight = 9;
    heavier.memory_bytes = Some(1 << 20);
    let second = first.renew([section("alpha", &[]), heavier].map(Arc::new)).unwrap();
    assert!(Arc::ptr_eq(&beta, second.by_id("beta").unwrap()), "the same handle, so sessions need not be told");
    assert_eq!((beta.section().weight, beta.memory().max()), (9, 1 << 20));
    assert_eq!(second.by_id("alpha").unwrap().key(), TenantKey(3), "never the number of one that has gone");
    assert!(second.by_id("acme").is_none() && second.by_id("zeta").is_none());
    assert_eq!(second.iter().count(), 2);
    assert_eq!(second.by_key(TenantKey(0)).unwrap().id().as_str(), "acme", "what is on its way can still be counted");
    let third = second.renew([section("zeta", &[]), section("acme", &[])].map(Arc::new)).unwrap();
    assert_eq!(third.by_id("acme").unwrap().key(), TenantKey(0), "a name that comes back has its number again");
    assert_eq!(third.by_id_with_removed("beta").unwrap().key(), TenantKey(1));
    assert!(third.by_id_with_removed("nobody").is_none());
}

// tier: complete
#[test]
fn a_node_numbers_a_bounded_number_of_tenants() {
    let mut held = tenants(&["acme"]);
    let limit = TENANT_KEYS_MAX - 1;
    let many = (0..limit).map(|n| Arc::new(section(&format!("t{n}"), &[])));
    held = held.renew(many).unwrap();
    let before = held.by_id("t0").unwrap().section().weight;
    let mut other = section("t0", &[]);
    other.weight = before + 1;
    let refused = held.renew([Arc::new(other), Arc::new(section("one-more", &[]))]);
    assert_eq!(refused.unwrap_err(), TooManyTenants);
    assert_eq!(held.by_id("t0").unwrap().section().weight, before, "nothing has changed");
}

#[test]
fn memory_accounts_and_bounds_survive_changes_of_the_bundle() {
    let bounds = MemoryLimits { node_bytes: 1 << 30, tenant_bytes: 1 << 20 };
    let first = tenants(&["acme"]).with_memory_limits(bounds);
    let mut charge = crate::quota::memory::Charge::new(Arc::clone(first.by_id("acme").unwrap().memory()));
    charge.set_held(1 << 20);
    let second = first.renew([section("acme", &[]), section("beta", &[])].map(Arc::new)).unwrap();
    assert_eq!((second.memory().limits(), second.memory().used()), (bounds, 1 << 20));
    assert_eq!(second.by_id("acme").unwrap().memory().used(), 1 << 20);
    let mut new = crate::quota::memory::Charge::new(Arc::clone(second.by_id("beta").unwrap().memory()));
    new.set_held(1 << 20);
    assert_eq!(second.memory().used(), 2 << 20, "a tenant that is new has an account in the same pool");
}

#[test]
fn both_handles_of_a_tenant_share_everything_but_key_and_loss_reports() {
    let tenants = tenants(&["a"]);
    let own = tenants.by_id("a").unwrap();
    assert_eq!(own.handles().count(), 1, "none is made in advance");
    let granted = tenants.by_key(own.key().granted()).unwrap();
    assert!(Arc::ptr_eq(granted, own.granted()) && Arc::ptr_eq(granted, granted.granted()));
    assert_eq!((granted.key().own(), granted.id(), own.handles().count()), (own.key(), own.id(), 2));
    assert!(std::ptr::eq(granted.counters(), own.counters()) && Arc::ptr_eq(granted.memory(), own.memory()));
    assert!(!std::ptr::eq(granted.loss_reports(), own.loss_reports()));
}

#[test]
fn a_sweep_runs_twice_after_a_request_and_never_without_one() {
    let sweep = Sweep::default();
    assert!(!sweep.take());
    sweep.request();
    assert_eq!([(); 3].map(|()| sweep.take()), [true, true, false]);
}

#[test]
fn a_tenant_counts_its_returns_to_the_bundle() {
    let acme = || [Arc::new(section("acme", &[]))];
    let stayed = Tenants::new(acme()).renew(acme()).unwrap();
    assert_eq!(stayed.by_id("acme").unwrap().readditions(), 0);
    let returned = stayed.renew([]).unwrap().renew(acme()).unwrap().renew(acme()).unwrap();
    assert_eq!(returned.by_id("acme").unwrap().readditions(), 1);
}
