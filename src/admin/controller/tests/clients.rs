//! Long lives, chosen names, and the list of clients.

use glocal_core::access::bundle::Connection;
use glocal_core::deny::Deny;
use glocal_fabric::key_files::read_roots;

use super::*;

impl Fabric {
    fn token_with(&self, name: &str, extras: Extras) -> Result<Token, Refusal> {
        let purpose = Purpose { broker: false, name: name.to_owned() };
        let uses = if name.ends_with('*') { 5 } else { 1 };
        Ok(self.after(0, |issuer| issuer.create_token(purpose, uses, 3_600, extras, None))?.token.parse().unwrap())
    }

    fn set_bound(&self, days: u32) {
        let text = self.directory.edited_text().unwrap();
        let rest: Vec<_> = text.lines().filter(|line| !line.starts_with("leaf_days_max")).collect();
        self.apply(&format!("leaf_days_max = {days}\n{}\n", rest.join("\n"))).unwrap();
    }

    /// Returns the name and the state of each client, and true if it has renewed.
    fn listed(&self, seconds: i64, tenant: Option<&str>) -> Vec<String> {
        let clients = self.after(seconds, |issuer| issuer.clients(tenant.map(id).as_ref())).unwrap();
        clients.iter().map(|client| format!("{} {} {}", client.name, client.state, client.renewed.is_some())).collect()
    }
}

fn days_of(chain: &Chain) -> i64 {
    (chain.name().not_after.0 - chain.name().not_before.0) / DAY
}

#[test]
fn a_long_life_needs_the_operators_bound_and_lasts_through_renewals_within_it() {
    let fabric = Fabric::new();
    let long = |days| fabric.token_with("acme/hq/meter", Extras { days: Some(days), ..Extras::default() });
    assert_refused(long(730), "leaf_days_max = 730");
    fabric.set_bound(730);
    assert_refused(long(731), "at most 730 days");
    assert_refused(long(89), "at least 90 days");

    let own = key();
    let first = fabric.enrol(0, &long(730).unwrap(), &own).unwrap();
    let second = fabric.renew(500 * DAY, &first, &own).unwrap();
    assert_eq!([days_of(&first), days_of(&second)], [730, 730]);
    let other = key();
    let usual = fabric.enrol(0, &fabric.token("acme/hq/meter"), &other).unwrap();
    assert_eq!(days_of(&fabric.renew(DAY, &usual, &other).unwrap()), 90, "the life belongs to the key");
    fabric.set_bound(200);
    assert_eq!(days_of(&fabric.renew(501 * DAY, &second, &own).unwrap()), 200);
}

#[test]
fn a_chosen_name_stays_within_its_token() {
    let fabric = Fabric::new();
    let chosen = Extras { chosen_names: true, ..Extras::default() };
    let enrol = |token: &Token, name: &str| {
        fabric.after(9, |issuer| issuer.enrol_as(&token.secret, &token.region, &key(), "", Some(&label(name))))
    };
    assert_refused(fabric.token_with("acme/hq/press", chosen), "ends with '*'");
    let presses = fabric.token_with("acme/hq/press-*", chosen).unwrap();
    assert_eq!(enrol(&presses, "press-7").unwrap().0, "acme/hq/press-7");
    assert_refused(enrol(&presses, "meter-7"), "does not let you choose");
    assert_refused(enrol(&fabric.token("acme/hq/press-*"), "press-7"), "does not let you choose");
    assert_refused(enrol(&fabric.token_with("acme/hq/*", chosen).unwrap(), "admin"), "is an administrator");
    fabric.revoke("press-7", UnixTime(now().0 + 1));
    assert_refused(enrol(&presses, "press-7"), "was revoked after");
}

#[test]
fn the_list_has_the_state_and_the_last_renewal_of_each_client() {
    let fabric = Fabric::new();
    fabric.edit(|draft| draft.add_tenant(&tenant("beta", &["hq"])).unwrap()).unwrap();
    let own = key();
    let first = fabric.enrol(0, &fabric.token("acme/hq/a"), &own).unwrap();
    for name in ["acme/hq/b", "acme/hq/c", "beta/hq/d"] {
        fabric.enrol(0, &fabric.token(name), &key()).unwrap();
    }
    fabric.renew(0, &first, &own).unwrap();
    assert_eq!(fabric.listed(0, None)[..2], ["acme/hq/a valid true", "acme/hq/b valid false"]);
    fabric.renew(61 * DAY, &first, &own).unwrap();
    fabric.revoke("c", UnixTime(now().0 + 1));
    let expected = ["acme/hq/a valid true", "acme/hq/b ending false", "acme/hq/c revoked false"];
    assert_eq!(fabric.listed(70 * DAY, Some("acme")), expected);
    assert_eq!(fabric.listed(DAY, Some("acme"))[0], "acme/hq/a future true", "the clock was set back");
    assert_eq!(fabric.listed(91 * DAY, Some("beta")), ["beta/hq/d expired false"]);

    // Release 0.6.0 writes no first line.
    for name in ["a", "b", "c"] {
        let path = fabric.directory.path(format!("recipients/acme/hq/{name}.pem"));
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, text.split_once('\n').unwrap().1).unwrap();
    }
    std::fs::write(fabric.directory.path("recipients/acme/hq/damaged.pem"), "x").unwrap();
    let (unreadable, others): (Vec<_>, Vec<_>) =
        fabric.listed(70 * DAY, Some("acme")).into_iter().partition(|row| row.contains("damaged"));
    assert_eq!(others, expected);
    assert!(matches!(&unreadable[..], [row] if row.contains("unknown")), "{unreadable:?}");

    fabric.edit(|draft| draft.remove_tenant(&id("beta"))).unwrap();
    fabric.edit(|draft| draft.add_tenant(&tenant("beta", &["hq"])).unwrap()).unwrap();
    assert_eq!(fabric.listed(0, Some("beta")), [""; 0], "these are the clients of another organisation");
}

#[test]
fn a_leaf_alone_is_verified_like_its_chain_once_a_broker_serves_mqtt() {
    let fabric = Fabric::new();
    let roots = read_roots(&fabric.directory.path("root/root.pem")).unwrap();
    let chain = fabric.enrol(0, &fabric.token("acme/hq/press"), &key()).unwrap().certificates();
    let admit = |chain: &[_], seconds| {
        fabric.after(seconds, |issuer| {
            let verified = glocal_pki::verify_client(&roots, issuer.bundle, chain, issuer.now)?;
            issuer.bundle.admit_client(&verified.leaf, verified.issuer, Connection::New, issuer.now).map(|_| verified)
        })
    };
    assert_eq!(admit(&chain[..1], 0), Err(Deny::CertUntrusted));
    let plan = fabric.directory.edited_text().unwrap().replace("enroll_port", "mqtt_port = 8883\nenroll_port");
    fabric.apply(&plan).unwrap();
    assert_eq!(admit(&chain[..1], 0).unwrap(), admit(&chain, 0).unwrap());
    assert_eq!(admit(&chain[..1], 91 * DAY), Err(Deny::CertExpired));

    // All names are the same in this fabric.
    let other = Fabric::new();
    let foreign = other.enrol(0, &other.token("acme/hq/press"), &key()).unwrap().certificates();
    assert_eq!([admit(&foreign[..1], 0), admit(&foreign, 0)], [Err(Deny::CertUntrusted), Err(Deny::CertUntrusted)]);
    fabric.revoke("press", UnixTime(now().0 + 1));
    assert_eq!(admit(&chain[..1], 0), Err(Deny::CertRevoked));
}
