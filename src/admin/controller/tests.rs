//! The controller's decisions on a real directory, at chosen times.

mod certificates;
mod changes;
mod clients;
mod enrollers;
mod fleets;
mod lookups;
mod rekey;
mod rights;
mod single_port;
mod sites;
mod stores;
mod traffic;

use glocal_core::access::bundle::{Occasion, Revocation};
use glocal_core::name::{Label, NodeId, TenantId};
use glocal_core::time::UnixTime;
use glocal_enroll::api::{Extras, Purpose};
use glocal_enroll::{Chain, Token};
use glocal_fabric::apply::now;
use glocal_fabric::bundle::Revocations;
use glocal_fabric::pki::{self, PublicKey};
use glocal_fabric::safeguard::Consent;

use crate::Directory;
use crate::directory::tokens::Creator;
use crate::directory::{Change, ChangeError};
use crate::edit::{Draft, NewBroker, NewTenant, first_plan};
use crate::issuer::{Issuer, Refusal};

const DAY: i64 = 86_400;

/// A fabric with the controller `hq/broker`, and the tenant `acme` with the administrator `hq/admin`.
struct Fabric {
    directory: Directory,
    _temporary: tempfile::TempDir,
}

fn label(text: &str) -> Label {
    Label::parse(text).unwrap()
}

fn node(text: &str) -> NodeId {
    NodeId::parse(text).unwrap()
}

fn id(text: &str) -> TenantId {
    TenantId::parse(text).unwrap()
}

fn tenant(name: &str, regions: &[&str]) -> NewTenant {
    let regions = regions.iter().map(|region| label(region)).collect();
    NewTenant {
        id: id(name),
        name: None,
        regions,
        brokers: Vec::new(),
        administrators: Vec::new(),
        home: None,
        ca: None,
    }
}

fn broker(name: &str, host: &str) -> NewBroker {
    NewBroker {
        id: node(name),
        hosts: vec![host.to_owned()],
        port: None,
        nats_port: None,
        nats_ws_port: None,
        http_port: None,
        mqtt_port: None,
        single_port: None,
        enroll_proxy_port: None,
    }
}

fn key() -> PublicKey {
    PublicKey::of(&pki::new_key().unwrap()).unwrap()
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, impl std::fmt::Display>, reason: &str) {
    let text = result.map_err(|error| error.to_string()).unwrap_err();
    assert!(text.contains(reason), "{text}");
}

impl Fabric {
    fn new() -> Self {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path().join("fabric"), temporary.path().to_owned());
        let acme = NewTenant { administrators: vec![node("hq/admin")], ..tenant("acme", &["hq"]) };
        // The bundle outlasts the times of all tests.
        let plan = "bundle_days = 800\n".to_owned()
            + &first_plan(&label("f"), &broker("hq/broker", "hq.example"), 32020, &[acme]);
        let fabric = Self { directory, _temporary: temporary };
        fabric.apply(&plan).unwrap();
        fabric
    }

    fn apply(&self, plan: &str) -> Result<(), ChangeError> {
        // Tests add these tenants again after their removal.
        let consent = Consent { restore: vec![id("acme"), id("beta")], ..Consent::default() };
        let change = Change { plan: Some(plan.to_owned()), consent, ..Change::default() };
        self.directory.lock_for_change()?.apply(change).map(drop)
    }

    fn edit(&self, edit: impl FnOnce(&mut Draft)) -> Result<(), ChangeError> {
        let mut draft = self.directory.lock_for_change()?.draft()?;
        edit(&mut draft);
        self.apply(&draft.text())
    }

    fn revoke(&self, agent: &str, before: UnixTime) {
        let revocation = Revocation::IssuedBefore { region: label("hq"), agent: Some(label(agent)), before };
        let revocations = Revocations::of_clients(&id("acme"), vec![revocation], Occasion::Theft);
        self.directory.lock_for_change().unwrap().apply(Change { revocations, ..Change::default() }).unwrap();
    }

    /// Runs a decision some seconds from now.
    fn after<T>(&self, seconds: i64, decision: impl FnOnce(Issuer<'_>) -> T) -> T {
        let plan = self.directory.applied().unwrap();
        let bundle = self.directory.bundle().unwrap();
        decision(Issuer { directory: &self.directory, plan: &plan, bundle: &bundle, now: UnixTime(now().0 + seconds) })
    }

    fn token_by(&self, seconds: i64, name: &str, uses: u32, by: Option<Creator>) -> Result<Token, Refusal> {
        let purpose = Purpose { broker: name.matches('/').count() == 1, name: name.to_owned() };
        Ok(self
            .after(seconds, |issuer| issuer.create_token(purpose, uses, 3_600, Extras::default(), by))?
            .token
            .parse()
            .unwrap())
    }

    /// Returns an administrator with a certificate of its region's CA.
    fn administrator(&self, name: &str) -> Creator {
        let issuer = pki::key_id(self.directory.authority(node(name).region()).unwrap().der()).unwrap().0;
        Creator { name: name.to_owned(), issuer, serial: vec![1], not_before: now().0 - 300, not_after: None }
    }

    fn token(&self, name: &str) -> Token {
        self.token_by(0, name, 1, None).unwrap()
    }

    fn enrol(&self, seconds: i64, token: &Token, key: &PublicKey) -> Result<Chain, Refusal> {
        self.after(seconds, |issuer| Ok(issuer.enrol(&token.secret, &token.region, key, "192.0.2.7")?.1))
    }

    fn renew(&self, seconds: i64, old: &Chain, key: &PublicKey) -> Result<Chain, Refusal> {
        let region = old.name().region.clone().unwrap();
        self.after(seconds, |issuer| Ok(issuer.renew(&old.certificates()[0], &region, key, None)?.1))
    }
}
