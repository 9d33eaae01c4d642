use glocal_core::limits::AGENT_KEYS_MAX;

use super::*;

fn find(fabric: &Fabric, seconds: i64, tenant: &str, agent: &str) -> Result<Vec<Chain>, Refusal> {
    fabric.after(seconds, |issuer| issuer.certificates_of(&id(tenant), &node(agent)))
}

#[test]
fn a_lookup_follows_renewal_expiry_and_revocation() {
    let fabric = Fabric::new();
    let own = key();
    let first = fabric.enrol(0, &fabric.token("acme/hq/press"), &own).unwrap();
    assert_eq!(find(&fabric, 0, "acme", "hq/press").unwrap()[0].name(), first.name());
    assert_refused(find(&fabric, 91 * DAY, "acme", "hq/press"), "no valid certificate");

    let renewed = fabric.renew(61 * DAY, &first, &own).unwrap();
    let found = find(&fabric, 91 * DAY, "acme", "hq/press").unwrap();
    assert_eq!(found.iter().map(Chain::name).collect::<Vec<_>>(), [renewed.name()]);

    fabric.revoke("press", UnixTime(now().0 + 62 * DAY));
    assert_refused(find(&fabric, 91 * DAY, "acme", "hq/press"), "no valid certificate");
}

#[test]
fn a_lookup_finds_only_agents_of_one_tenant() {
    let fabric = Fabric::new();
    let plan = fabric.directory.edited_text().unwrap()
        + "\n[[tenant]]\nid = \"beta\"\nregions = [\"hq\"]\n[[agent]]\nname = \"bob\"\nregion = \"hq\"\ntenant = \"beta\"\n";
    fabric.apply(&plan).unwrap();
    assert_eq!(find(&fabric, 0, "beta", "hq/bob").unwrap().len(), 1, "the plan has made this certificate");

    let misplaced = std::fs::read(fabric.directory.path("agents/beta/bob@hq.pem")).unwrap();
    crate::directory::write(&fabric.directory.path("recipients/acme/hq/bob.pem"), &misplaced).unwrap();
    for name in ["hq/bob", "hq/broker", "hq/nobody"] {
        assert_refused(find(&fabric, 0, "acme", name), "no valid certificate");
    }
}

#[test]
fn an_agent_keeps_its_newest_keys() {
    let fabric = Fabric::new();
    let join = |minute| fabric.enrol(60 * minute, &fabric.token("acme/hq/press"), &key()).unwrap().key();
    let mut keys: Vec<_> = (0..=i64::try_from(AGENT_KEYS_MAX).unwrap()).map(join).collect();
    keys.reverse();
    let found: Vec<_> = find(&fabric, DAY, "acme", "hq/press").unwrap().iter().map(Chain::key).collect();
    assert_eq!(found, keys[..AGENT_KEYS_MAX]);
}

#[test]
fn a_renewal_repairs_the_record_and_does_not_depend_on_it() {
    let fabric = Fabric::new();
    let own = key();
    let chain = fabric.enrol(0, &fabric.token("acme/hq/press"), &own).unwrap();
    let record = fabric.directory.path("recipients/acme/hq/press.pem");
    std::fs::write(&record, "damaged").unwrap();
    assert!(matches!(find(&fabric, 0, "acme", "hq/press"), Err(Refusal::File(_))));
    fabric.renew(0, &chain, &own).unwrap();
    find(&fabric, 0, "acme", "hq/press").unwrap();

    std::fs::remove_file(&record).unwrap();
    std::fs::create_dir(&record).unwrap();
    fabric.renew(DAY, &chain, &own).unwrap();
}

#[test]
fn only_an_agents_key_of_p256_is_for_key_agreement() {
    let fabric = Fabric::new();
    let agrees = |name: &str, key: PublicKey| {
        let chain = fabric.enrol(0, &fabric.token(name), &key).unwrap();
        glocal_fabric::inspect::inspect(&chain.certificates()[0]).unwrap().usages.contains(&"keyAgreement".to_owned())
    };
    assert!(agrees("acme/hq/press", key()));
    assert!(!agrees("acme/hq/other", PublicKey::of(&pki::new_bundle_key().unwrap()).unwrap()));
}
