//! Changes of a tenant's own rules by its administrators, with real brokers.
//!
//! tier: complete

use std::time::Duration;

use glocal_client::{Identity, PemSource, Publish, RequestError};
use glocal_core::access::bundle::{
    AgentRule, Revocation, TENANT_REQUESTS, TenantAnswer, TenantChange, TenantPart, TenantRequest,
};
use glocal_core::limits::TENANT_REQUEST_SECONDS_MAX;
use glocal_core::name::Class;
use glocal_core::time::UnixTime;
use glocal_fabric::apply::now;
use glocal_node::Listening;
use glocal_node::limits::TENANT_CHANGES_BURST;
use glocal_wire::bundle::{SignedRequest, decode_answer};

use crate::fixtures::{filter, label};
use crate::support::fabric::{Credential, Fabric};
use crate::support::node::{Local, Mesh, REGION_A};
use crate::support::{bounds, eventually, message};

/// Longest wait for one answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a fabric with the re-signer in region A, in which these are administrators of tenantA.
fn administered(administrators: &str) -> Fabric {
    let fabric = Fabric::new();
    fabric.edit_plan(|plan| {
        let plan =
            plan.replace("\noperator = \"operator\"", &format!("\noperator = \"operator\"\nresigner = \"{REGION_A}\""));
        plan.replace("id = \"tenantA\"", &format!("id = \"tenantA\"\nadministrators = [{administrators}]"))
    });
    fabric
}

fn identity(credential: &Credential) -> Identity {
    Identity { certificate: PemSource::Text(credential.pem.clone()), key: PemSource::Text(credential.key_pem.clone()) }
}

/// Returns a signed request.
fn signed(credential: &Credential, at: UnixTime, change: Option<TenantChange>) -> SignedRequest {
    let identity = identity(credential);
    let mut signed = SignedRequest::new(identity.chain().unwrap(), &TenantRequest { at, change }).unwrap();
    signed.signature = identity.sign(&signed.signed_bytes()).unwrap();
    signed
}

/// Sends a request over a session of an agent.
async fn send(
    fabric: &Fabric,
    at: &Listening,
    agent: &str,
    request: &SignedRequest,
) -> Result<Result<TenantAnswer, String>, RequestError> {
    let client = fabric.client(at, agent).await;
    let publish = Publish { class: Some(Class::Ctrl), ..Publish::new(TENANT_REQUESTS, request.encode().unwrap()) };
    let reply = client.request_with(publish, TIMEOUT).await?;
    Ok(decode_answer(reply.payload()).unwrap())
}

/// Waits until the re-signer answers `anna` at this broker. Returns the section in force.
async fn first_answer(fabric: &Fabric, at: &Listening) -> TenantAnswer {
    eventually("the re-signer to answer", async || {
        send(fabric, at, "anna", &signed(&fabric.agent("anna"), now(), None)).await.ok()?.ok()
    })
    .await
}

fn deny_write(agent: &str, names: &str) -> AgentRule {
    AgentRule {
        region: None,
        agent: Some(label(agent)),
        deny: true,
        write: true,
        filter: filter(names),
        fleet: Default::default(),
    }
}

fn rules(rules: Vec<AgentRule>) -> TenantPart {
    TenantPart { rules, ..TenantPart::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_reaches_all_brokers_and_live_sessions_within_5_s() {
    let fabric = administered("\"region-b/anna\"");
    let Mesh { global, a, b } = Mesh::start(&fabric).await;
    // The administrator is at another broker than the re-signer.
    let held = first_answer(&fabric, b.at()).await;
    let alice = fabric.client(a.at(), "alice").await;
    let anna = fabric.client(b.at(), "anna").await;
    let mut inbox = anna.subscribe("orders.>", None).await.unwrap();
    a.knows_filters("tenantA", 1).await;
    let publish = async || alice.publish_with(Publish { ack: true, ..Publish::new("orders.new", "one") }).await;
    publish().await.unwrap();
    assert_eq!(message(&mut inbox).await.payload(), b"one");
    let change = TenantChange { base: held.digest, part: rules(vec![deny_write("alice", "orders.>")]) };
    let request = signed(&fabric.agent("anna"), now(), Some(change.clone()));
    let began = std::time::Instant::now();
    let answer = send(&fabric, b.at(), "anna", &request).await.unwrap().unwrap();
    assert_eq!((answer.version, &answer.part), (held.version + 1, &change.part));
    eventually("the rule to be enforced", async || publish().await.err()).await;
    for node in [&global, &a, &b] {
        let rules = || {
            let holding = node.0.context().reloader.holding();
            holding.bundle().section("tenantA").map(|section| section.rules.clone())
        };
        eventually("the rule everywhere", async || (rules().as_ref() == Some(&change.part.rules)).then_some(())).await;
    }
    bounds::check!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
    // The same request a second time, and a change of an old version.
    let again = send(&fabric, b.at(), "anna", &request).await.unwrap().unwrap_err();
    assert!(again.contains("have changed since they were read"), "{again}");
    // Other tenants, and other parts of this one, are as before.
    let file = glocal_fabric::bundle::read(&fabric.path().join("bundle/bundle.glocal")).unwrap();
    let before = glocal_fabric::bundle::unverified(&file).unwrap();
    let after = a.0.context().reloader.holding();
    let differences = glocal_fabric::diff::diff(&before, after.bundle());
    assert_eq!(differences, ["+ tenant tenantA: rule deny write orders.> by alice"]);
    // A restart of the re-signer changes nothing.
    a.0.leave().await;
    let a = Local::start(&fabric, REGION_A).await;
    assert_eq!(a.0.context().reloader.holding().bundle().section("tenantA").unwrap().rules, change.part.rules);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_administrators_own_signature_counts() {
    let fabric = administered("\"region-b/anna\", \"region-a/eve\", \"region-a/berta\"");
    let a = Local::start(&fabric, REGION_A).await;
    let held = first_answer(&fabric, a.at()).await;
    let change = || Some(TenantChange { base: held.digest, part: rules(vec![deny_write("alice", ">")]) });
    let refused = async |request: &SignedRequest, reason: &str| {
        let answer = send(&fabric, a.at(), "alice", request).await.unwrap().unwrap_err();
        assert!(answer.contains(reason), "{answer} instead of {reason}");
    };
    // An agent that is not listed, and an agent of another tenant with a listed name.
    refused(&signed(&fabric.agent("alice"), now(), change()), "no administrator").await;
    let berta = fabric.short_lived("region-a", "tenantB", "berta", glocal_fabric::pki::LeafKind::Agent, 600);
    refused(&signed(&berta, now(), change()), "no administrator").await;
    // A request that was changed on its way, and one with the certificate of an administrator and another key.
    let mut changed = signed(&fabric.agent("anna"), now(), change());
    let other = TenantChange { base: held.digest, part: rules(vec![deny_write("bob", ">")]) };
    changed.body = signed(&fabric.agent("anna"), now(), Some(other)).body;
    refused(&changed, "the signature does not belong").await;
    let mut stolen = signed(&fabric.agent("alice"), now(), change());
    stolen.chain = identity(&fabric.agent("anna")).chain().unwrap();
    refused(&stolen, "the signature does not belong").await;
    let nameless = SignedRequest { chain: Vec::new(), ..signed(&fabric.agent("anna"), now(), change()) };
    refused(&nameless, "no certificate").await;
    // A request that was withheld.
    let old = UnixTime(now().0 - TENANT_REQUEST_SECONDS_MAX - 5);
    refused(&signed(&fabric.agent("anna"), old, change()), "from the controller's time").await;
    // Certificates that have expired, of another fabric, or revoked.
    let expired = fabric.short_lived("region-b", "tenantA", "anna", glocal_fabric::pki::LeafKind::Agent, -5);
    refused(&signed(&expired, now(), change()), "has expired").await;
    refused(&signed(&Fabric::new().agent("anna"), now(), change()), "the certificate is refused").await;
    let eve = fabric.short_lived("region-a", "tenantA", "eve", glocal_fabric::pki::LeafKind::Agent, 600);
    let before = Revocation::IssuedBefore { region: label("region-a"), agent: Some(label("eve")), before: now() };
    let part = TenantPart { revocations: vec![before], ..TenantPart::default() };
    let revoke = signed(&eve, now(), Some(TenantChange { base: held.digest, part }));
    let done = send(&fabric, a.at(), "alice", &revoke).await.unwrap().unwrap();
    assert_eq!((done.version, done.part.revocations.len()), (held.version + 1, 1), "from any session of the tenant");
    refused(&signed(&eve, now(), None), "revoked").await;
    // Nothing else was signed. The message has reached nobody but the re-signer.
    assert_eq!(a.0.context().shared.bundle().1, held.version + 1);
    let spy = fabric.client(a.at(), "alice").await;
    assert!(spy.subscribe(TENANT_REQUESTS, None).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_have_a_rate_and_never_replace_each_other() {
    let fabric = administered("\"region-b/anna\"");
    let a = Local::start(&fabric, REGION_A).await;
    let mut held = first_answer(&fabric, a.at()).await;
    let anna = fabric.agent("anna");
    let change = |held: &TenantAnswer, number: u64| {
        let part = rules(vec![deny_write("alice", &format!("x{number}"))]);
        signed(&anna, now(), Some(TenantChange { base: held.digest, part }))
    };
    // Dry runs leave the rate to the changes, also if these would be costly.
    let of_region = Revocation::IssuedBefore { region: label("region-a"), agent: None, before: now() };
    let part = TenantPart { revocations: vec![of_region], ..TenantPart::default() };
    let check = signed(&anna, now(), Some(TenantChange { base: TenantChange::CHECK_ONLY, part }));
    for _ in 0..=TENANT_CHANGES_BURST {
        assert_eq!(send(&fabric, a.at(), "anna", &check).await.unwrap().unwrap().version, held.version);
    }
    // Of two changes of one version, one wins.
    let one = change(&held, 100);
    let two = change(&held, 101);
    let (one, two) = tokio::join!(send(&fabric, a.at(), "alice", &one), send(&fabric, a.at(), "andy", &two));
    let results = [one.unwrap(), two.unwrap()];
    assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 1, "{results:?}");
    held = results.into_iter().find_map(Result::ok).unwrap();
    for number in 1..TENANT_CHANGES_BURST {
        held = send(&fabric, a.at(), "anna", &change(&held, number)).await.unwrap().unwrap();
    }
    let refused = send(&fabric, a.at(), "anna", &change(&held, 0)).await.unwrap().unwrap_err();
    assert!(refused.starts_with("too many changes: try again in "), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_administrators_or_a_reply_subject_nothing_is_answered() {
    let fabric = administered("\"region-b/anna\"");
    let a = Local::start(&fabric, REGION_A).await;
    first_answer(&fabric, a.at()).await;
    // The re-signer may write advisories. It must not do so for a client.
    let alice = fabric.client(a.at(), "alice").await;
    let mut advisories = alice.subscribe("T.tenantA.ctrl.advisory.forged", None).await.unwrap();
    let reply = Some("advisory.forged".to_owned());
    let forged = Publish { class: Some(Class::Ctrl), reply, ..Publish::new(TENANT_REQUESTS, "x") };
    alice.publish_with(forged).await.unwrap();
    first_answer(&fabric, a.at()).await;
    assert!(tokio::time::timeout(Duration::from_millis(10), advisories.next()).await.is_err());
    // The operator removes the administrators.
    fabric.edit_plan(|plan| plan.replace("administrators = [\"region-b/anna\"]", ""));
    a.0.context().reloader.reload(a.0.context()).await;
    let request = signed(&fabric.agent("anna"), now(), None);
    eventually("no answer", async || match send(&fabric, a.at(), "anna", &request).await {
        Err(RequestError::NoResponders(_)) => Some(()),
        _ => None,
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_their_own_revocations_count_against_administrators() {
    let fabric = administered("\"region-b/anna\"");
    let table =
        |selection: String| format!("\n[[revocation]]\ntenant = \"tenantA\"\nregion = \"region-a\"\n{selection}\n");
    let name = |number: u32| format!("{number:060}");
    let serials = (0..1_500).map(|number| table(format!("serial = \"01{number:038x}\"")));
    let names = (0..1_000).map(|number| table(format!("agent = \"{}\"\nbefore = \"2020-01-01\"", name(number))));
    let of_operator: String = serials.chain(names).collect();
    fabric.edit_plan(|plan| format!("{plan}{of_operator}"));
    let a = Local::start(&fabric, REGION_A).await;
    let held = first_answer(&fabric, a.at()).await;
    let count = |answer: &TenantAnswer| answer.revocations().count() as u64 + answer.left_out();
    assert_eq!(count(&held), 2_500);

    // The commands of all releases send the answer back, with their additions.
    let revoke = async |held: &TenantAnswer, numbers: std::ops::Range<u32>| {
        let revocation = |number| Revocation::IssuedBefore {
            region: label("region-b"),
            agent: Some(label(&name(number))),
            before: now(),
        };
        let mut part = held.part.clone();
        part.revocations.extend(numbers.map(revocation));
        let request = signed(&fabric.agent("anna"), now(), Some(TenantChange { base: held.digest, part }));
        send(&fabric, a.at(), "anna", &request).await.unwrap()
    };
    let held = revoke(&held, 0..500).await.unwrap();
    assert_eq!(count(&held), 3_000);
    let refused = revoke(&held, 500..1_000).await.unwrap_err();
    assert!(refused.starts_with("administrators have 65536 bytes"), "{refused}");
}
