use super::*;
use crate::access::identity::{LeafName, Role};
use crate::deny::Deny;
use crate::fixtures::{grant, label, node, nonce, section, tenant};
use crate::limits::{BUNDLE_GRACE_SECONDS, MAX_PAYLOAD_BYTES_CEILING, TENANT_WEIGHT_MAX};
use crate::name::HostPort;

const ISSUED: UnixTime = UnixTime(1_000_000);
const EXPIRES: UnixTime = UnixTime(3_000_000);
const NOW: UnixTime = UnixTime(1_500_000);
const CA_A: KeyId = KeyId([0xa; 32]);
const CA_B: KeyId = KeyId([0xb; 32]);
const DIGEST: SectionDigest = [1; 32];
const DIGEST_2: SectionDigest = [2; 32];

fn entry(digest: SectionDigest, tenant: &str) -> SectionEntry {
    SectionEntry { digest, id: Some(SectionId(*nonce(tenant).first_chunk().unwrap())) }
}

fn node_entry(id: &str, issuer: KeyId) -> NodeEntry {
    NodeEntry::new(node(id), tenant("operator"), vec![issuer])
}

fn edge(name: &str, a: &str, b: &str) -> EdgeEntry {
    EdgeEntry { name: label(name), a: node(a), b: node(b) }
}

fn head() -> Head {
    Head {
        roots: vec![KeyId([1; 32])],
        nodes: vec![node_entry("g/n", CA_A), node_entry("ra/n", CA_A), node_entry("rb/n", CA_B)],
        superusers: vec![tenant("root-org")],
        edges: vec![edge("g-ra", "g/n", "ra/n"), edge("g-rb", "g/n", "rb/n")],
        sections: vec![entry(DIGEST, "acme"), entry(DIGEST_2, "root-org")],
        ..Head::empty(label("demo"), ISSUED, EXPIRES)
    }
}

/// Returns a head with the same brokers and these edges.
pub(super) fn head_for(edges: &[&str]) -> Head {
    let edges = edges.iter().map(|name| edge(name, "g/n", "ra/n")).collect();
    Head { edges, sections: Vec::new(), ..head() }
}

fn acme() -> Section {
    Section {
        issuers: vec![
            IssuerEntry { key: CA_A, regions: vec![label("ra")] },
            IssuerEntry { key: CA_B, regions: vec![label("rb")] },
        ],
        ..section("acme", &["g-ra"])
    }
}

fn root_org() -> Section {
    Section { issuers: vec![IssuerEntry { key: CA_A, regions: vec![label("ra")] }], ..section("root-org", &[]) }
}

fn bundle_of(mut head: Head, section: Section) -> Result<Bundle, BundleError> {
    head.set_sections([(DIGEST, &section)]);
    Bundle::assemble(head, vec![(DIGEST, section)])
}

fn bundle() -> Bundle {
    Bundle::assemble(head(), vec![(DIGEST, acme()), (DIGEST_2, root_org())]).unwrap()
}

fn leaf(tenant_id: &str, region: Option<&str>, agent: Option<&str>) -> LeafName {
    LeafName {
        unusable_name: None,
        tenant: tenant(tenant_id),
        region: region.map(label),
        agent: agent.map(label),
        node: None,
        serial: vec![0x42],
        not_before: UnixTime(1_400_000),
        not_after: UnixTime(5_000_000),
    }
}

fn node_leaf(id: &str) -> LeafName {
    let id = node(id);
    LeafName { node: Some(id.clone()), ..leaf("operator", Some(id.region().as_str()), Some(id.agent().as_str())) }
}

#[test]
fn questions_are_answered_from_indexes() {
    let bundle = bundle();
    assert_eq!(bundle.section("acme"), Some(&acme()));
    assert_eq!(bundle.section("beta"), None);
    assert_eq!(bundle.section_digest("acme"), Some(DIGEST));
    let tenants: Vec<_> = bundle.sections().map(|s| s.tenant.as_str()).collect();
    assert_eq!(tenants, ["acme", "root-org"]);
    assert_eq!(bundle.node(&node("ra/n")).map(|n| &n.issuers), Some(&vec![CA_A]));
    assert_eq!(bundle.node(&node("ra/x")), None);
    assert!(bundle.edges_of(&node("rb/n")).eq([&edge("g-rb", "g/n", "rb/n")]));
    let names = |id: &str| bundle.edges_of(&node(id)).map(|e| e.name.to_string()).collect::<Vec<_>>();
    assert_eq!(names("g/n"), ["g-ra", "g-rb"]);
    assert_eq!(names("rb/n"), ["g-rb"]);
    assert!(names("x/n").is_empty());
    assert!(bundle.edge_allows(&label("g-ra"), "acme"));
    assert!(!bundle.edge_allows(&label("g-rb"), "acme"));
    assert!(!bundle.edge_allows(&label("g-ra"), "beta"), "unknown means no");
    assert!(bundle.is_superuser("root-org") && !bundle.is_superuser("acme"));
}

#[test]
fn bundles_age() {
    let bundle = bundle();
    let state = |seconds| bundle.state(UnixTime(seconds));
    assert_eq!(state(0), BundleState::Fresh, "a clock behind the signer's is not an expiry");
    assert_eq!(state(1_999_999), BundleState::Fresh);
    assert_eq!(state(2_000_000), BundleState::Ageing);
    assert_eq!(state(3_000_000), BundleState::Grace);
    assert_eq!(state(3_000_000 + BUNDLE_GRACE_SECONDS - 1), BundleState::Grace);
    assert_eq!(state(3_000_000 + BUNDLE_GRACE_SECONDS), BundleState::Dead);
}

#[test]
fn every_broken_head_names_its_entry() {
    type Case = (fn(&mut Head), BundleError);
    let cases: Vec<Case> = vec![
        (|h| h.epoch = 0, BundleError::ZeroVersion),
        (|h| h.version = 0, BundleError::ZeroVersion),
        (|h| h.expires = h.issued, BundleError::Dates),
        (|h| h.max_payload_bytes = 0, BundleError::MaxPayload(0)),
        (
            |h| h.max_payload_bytes = MAX_PAYLOAD_BYTES_CEILING + 1,
            BundleError::MaxPayload(MAX_PAYLOAD_BYTES_CEILING + 1),
        ),
        (|h| h.tenant_id_form = TenantIdForm::Opaque, BundleError::OpaqueTenantIds),
        (|h| h.roots.clear(), BundleError::NoRoot),
        (|h| h.roots = vec![CA_A, CA_B, CA_A], BundleError::RepeatedRoot(CA_A)),
        (|h| h.roots = vec![CA_A; 17], BundleError::TooMany("roots", 17)),
        (|h| h.superusers = vec![tenant("x"); 65], BundleError::TooMany("superusers", 65)),
        (|h| h.superusers = vec![tenant("x"); 2], BundleError::RepeatedSuperuser(tenant("x"))),
        (|h| h.nodes.push(node_entry("g/n", CA_B)), BundleError::RepeatedNode(node("g/n"))),
        (|h| h.nodes[0].issuers.clear(), BundleError::NodeWithoutIssuer(node("g/n"))),
        (|h| h.nodes[0].issuers.push(CA_A), BundleError::RepeatedNodeIssuer(node("g/n"), CA_A)),
        (|h| h.resigner = Some(node("x/n")), BundleError::UnknownResigner(node("x/n"))),
        (|h| h.edges.push(edge("g-ra", "g/n", "rb/n")), BundleError::RepeatedEdge(label("g-ra"))),
        (|h| h.edges.push(edge("e", "ra/n", "g/n")), BundleError::EdgeOrder(label("e"))),
        (|h| h.edges.push(edge("e", "g/n", "g/n")), BundleError::EdgeOrder(label("e"))),
        (|h| h.edges.push(edge("e", "g/n", "x/n")), BundleError::UnknownEdgeEnd(label("e"), node("x/n"))),
        (|h| h.sections.reverse(), BundleError::DigestOrder),
        (|h| h.sections = vec![entry(DIGEST, "a"), entry(DIGEST, "b")], BundleError::DigestOrder),
        (|h| h.sections = vec![entry(DIGEST, "a"), entry(DIGEST_2, "a")], BundleError::RepeatedSectionId),
        (
            |h| h.revocations = vec![Revocation::Serial { issuer: CA_A, serial: vec![0, 1] }],
            BundleError::Serial("nodes".to_owned()),
        ),
    ];
    for (breaks, expected) in cases {
        let mut head = head();
        breaks(&mut head);
        assert_eq!(Bundle::assemble(head, vec![(DIGEST, acme())]).err(), Some(expected));
    }
}

#[test]
fn every_broken_section_names_its_tenant_and_entry() {
    type Case = (fn(&mut Section), BundleError);
    fn to(tenant: &str) -> Grant {
        grant("g1", tenant, "read", "a.>")
    }
    let serial = |serial: Vec<u8>| vec![Revocation::Serial { issuer: CA_A, serial }];
    let acme_id = tenant("acme");
    let owner = "'acme'".to_owned();
    for bad in [vec![], vec![0], vec![0, 1], vec![1; 21]] {
        let section = Section { revocations: serial(bad), ..acme() };
        assert_eq!(bundle_of(head(), section).err(), Some(BundleError::Serial(owner.clone())));
    }
    let cases: Vec<Case> = vec![
        (|s| s.grants = vec![to("beta"), to("gamma")], BundleError::RepeatedGrant(acme_id.clone(), label("g1"))),
        (|s| s.grants = vec![to("acme")], BundleError::GrantToSelf(acme_id.clone(), label("g1"))),
        (|s| s.limits.messages_per_s = Some(0), BundleError::Limits(acme_id.clone())),
        (|s| s.limits.live_percent = 101, BundleError::Limits(acme_id.clone())),
        (|s| s.terms.class_weights[2] = 0, BundleError::Terms(acme_id.clone())),
        (|s| s.terms.bytes_per_s = Some(1), BundleError::Terms(acme_id.clone())),
        (|s| s.memory_bytes = Some(1), BundleError::Memory(acme_id.clone(), 1)),
        (
            |s| s.streams = Some(StreamTerms { generation: 0, ..StreamTerms::new(node("ra/n")) }),
            BundleError::Streams(acme_id.clone()),
        ),
        (|s| s.weight = 0, BundleError::Weight(acme_id.clone(), 0)),
        (|s| s.weight = TENANT_WEIGHT_MAX + 1, BundleError::Weight(acme_id.clone(), TENANT_WEIGHT_MAX + 1)),
        (|s| s.edges.push(label("x")), BundleError::UnknownEdge(acme_id.clone(), label("x"))),
        (|s| s.edges.push(label("g-ra")), BundleError::RepeatedSectionEdge(acme_id.clone(), label("g-ra"))),
        (|s| s.issuers[1].key = CA_A, BundleError::RepeatedIssuer(acme_id.clone(), CA_A)),
        (|s| s.issuers[1].regions.clear(), BundleError::IssuerWithoutRegion(acme_id, CA_B)),
    ];
    for (breaks, expected) in cases {
        let mut section = acme();
        breaks(&mut section);
        assert_eq!(bundle_of(head(), section).err(), Some(expected));
    }
}

#[test]
fn sections_are_those_the_head_lists() {
    let assemble = |sections| Bundle::assemble(head(), sections).err();
    assert_eq!(assemble(vec![([9; 32], acme())]), Some(BundleError::UnlistedSection(tenant("acme"))));
    let twin = Section { tenant: tenant("acme"), ..root_org() };
    assert_eq!(assemble(vec![(DIGEST, acme()), (DIGEST_2, twin)]), Some(BundleError::RepeatedSection(tenant("acme"))));
    assert_eq!(assemble(vec![(DIGEST, acme()), (DIGEST, acme())]), Some(BundleError::RepeatedDigest(tenant("acme"))));
    assert_eq!(assemble(vec![(DIGEST, root_org())]), Some(BundleError::OtherSectionId(tenant("root-org"))));
    assert_eq!(assemble(vec![]), None, "a partial bundle is a bundle");
}

#[test]
fn clients_are_admitted_by_issuer_and_region() {
    let bundle = bundle();
    let admit = |leaf: &LeafName, issuer| bundle.admit_client(leaf, issuer, Connection::New, NOW);
    assert_eq!(admit(&leaf("acme", Some("ra"), Some("x")), CA_A), Ok(Role::Tenant));
    assert_eq!(admit(&leaf("root-org", Some("ra"), Some("x")), CA_A), Ok(Role::Superuser));
    assert_eq!(admit(&leaf("acme", Some("ra"), Some("x")), CA_B), Err(Deny::IssuerBinding), "another region's CA");
    assert_eq!(admit(&leaf("root-org", Some("rb"), Some("x")), CA_B), Err(Deny::IssuerBinding), "a forged superuser");
    assert_eq!(admit(&leaf("acme", Some("rx"), Some("x")), CA_A), Err(Deny::IssuerBinding), "an unknown region");
    assert_eq!(admit(&leaf("acme", Some("ra"), None), CA_A), Ok(Role::Tenant));
    assert_eq!(admit(&leaf("acme", None, None), CA_B), Ok(Role::Tenant), "nameless, by any bound key");
    assert_eq!(admit(&leaf("root-org", None, None), CA_B), Err(Deny::IssuerBinding), "nameless, by an unbound key");
    assert_eq!(admit(&leaf("beta", Some("ra"), Some("x")), CA_A), Err(Deny::UnknownTenant));
    assert_eq!(admit(&node_leaf("ra/n"), CA_A), Err(Deny::NodeOnClientPort));
}

#[test]
fn nodes_are_admitted_by_the_head() {
    let bundle = bundle();
    let admit = |leaf: &LeafName, issuer| bundle.admit_node(leaf, issuer, Connection::New, NOW);
    assert_eq!(admit(&node_leaf("ra/n"), CA_A), Ok(node("ra/n")));
    assert_eq!(admit(&node_leaf("ra/n"), CA_B), Err(Deny::IssuerBinding), "another region's CA");
    assert_eq!(admit(&node_leaf("ra/other"), CA_A), Err(Deny::UnknownNode));
    assert_eq!(admit(&leaf("operator", Some("ra"), Some("n")), CA_A), Err(Deny::ClientOnBridgePort));
    let unverified_client = LeafName { tenant: tenant("acme"), ..node_leaf("ra/n") };
    assert_eq!(admit(&unverified_client, CA_A), Err(Deny::IssuerBinding), "another tenant's node");
}

#[test]
fn dates_of_leaf_and_bundle_count() {
    let bundle = bundle();
    let client = leaf("acme", Some("ra"), Some("x"));
    let broker = node_leaf("ra/n");
    let early = UnixTime(1_399_999);
    assert_eq!(bundle.admit_client(&client, CA_A, Connection::New, early), Err(Deny::CertNotYetValid));
    assert_eq!(bundle.admit_node(&broker, CA_A, Connection::New, early), Err(Deny::CertNotYetValid));
    let short = |leaf: &LeafName| LeafName { not_after: UnixTime(1_499_999), ..leaf.clone() };
    assert_eq!(bundle.admit_client(&short(&client), CA_A, Connection::New, NOW), Err(Deny::CertExpired));
    assert_eq!(bundle.admit_node(&short(&broker), CA_A, Connection::New, NOW), Err(Deny::CertExpired));
    let grace = EXPIRES;
    let dead = UnixTime(EXPIRES.0 + BUNDLE_GRACE_SECONDS);
    assert_eq!(bundle.admit_client(&client, CA_A, Connection::New, grace), Err(Deny::BundleExpired));
    assert_eq!(bundle.admit_node(&broker, CA_A, Connection::New, grace), Err(Deny::BundleExpired));
    assert_eq!(bundle.admit_client(&client, CA_A, Connection::Existing, grace), Ok(Role::Tenant));
    assert_eq!(bundle.admit_node(&broker, CA_A, Connection::Existing, grace), Ok(node("ra/n")));
    assert_eq!(bundle.admit_client(&client, CA_A, Connection::Existing, dead), Err(Deny::BundleExpired));
    assert_eq!(bundle.admit_node(&broker, CA_A, Connection::Existing, dead), Err(Deny::BundleExpired));
}

#[test]
fn serials_are_revoked_per_issuer() {
    let revocations = vec![Revocation::Serial { issuer: CA_A, serial: vec![0x42] }];
    let bundle = bundle_of(head(), Section { revocations, ..acme() }).unwrap();
    let admit = |leaf: &LeafName, issuer| bundle.admit_client(leaf, issuer, Connection::New, NOW);
    assert_eq!(admit(&leaf("acme", Some("ra"), Some("x")), CA_A), Err(Deny::CertRevoked));
    assert_eq!(admit(&leaf("acme", Some("rb"), Some("x")), CA_B), Ok(Role::Tenant), "same serial, other issuer");
    let other = LeafName { serial: vec![0x42, 0], ..leaf("acme", Some("ra"), Some("x")) };
    assert_eq!(admit(&other, CA_A), Ok(Role::Tenant));
}

#[test]
fn a_sender_of_another_broker_is_revoked_like_a_client_of_this_one() {
    use crate::access::identity::{Credential, Fingerprint, Principal};

    let by_date =
        Revocation::IssuedBefore { region: label("ra"), agent: Some(label("y")), before: UnixTime(1_400_001) };
    let revocations = vec![Revocation::Serial { issuer: CA_A, serial: vec![0x42] }, by_date];
    let bundle = bundle_of(head(), Section { revocations, ..acme() }).unwrap();
    for (agent, serial, issuer, is_revoked) in
        [("x", 0x42, CA_A, true), ("x", 0x42, CA_B, false), ("x", 0x43, CA_A, false), ("y", 0x43, CA_A, true)]
    {
        let leaf = LeafName { serial: vec![serial], ..leaf("acme", Some("ra"), Some(agent)) };
        let names = Principal::announced(leaf.tenant.clone(), leaf.region.clone(), leaf.agent.clone());
        let uid = Principal::from_leaf(leaf, Role::Tenant, issuer, Fingerprint([1; 32])).announced_uid();
        let author = Credential::decode(&Credential::encode_announced(&names, &uid), NOW).unwrap();
        assert_eq!(bundle.revokes(&author.leaf, author.issuer), is_revoked, "{agent} {serial} {issuer}");
    }
}

#[test]
fn a_renewed_stolen_certificate_is_revoked_by_date() {
    let before = |region: &str, agent: Option<&str>, at| Revocation::IssuedBefore {
        region: label(region),
        agent: agent.map(label),
        before: UnixTime(at),
    };
    let revocations =
        vec![before("ra", Some("x"), 1_400_001), before("ra", Some("x"), 5), before("rb", None, 1_400_001)];
    let bundle = bundle_of(head(), Section { revocations, ..acme() }).unwrap();
    let admit = |leaf: LeafName, issuer| bundle.admit_client(&leaf, issuer, Connection::New, NOW);
    let renewed = LeafName { serial: vec![9], ..leaf("acme", Some("ra"), Some("x")) };
    assert_eq!(admit(renewed.clone(), CA_A), Err(Deny::CertRevoked), "whatever its serial; the later date counts");
    let replaced = LeafName { not_before: UnixTime(1_400_001), ..renewed };
    assert_eq!(admit(replaced, CA_A), Ok(Role::Tenant));
    assert_eq!(admit(leaf("acme", Some("ra"), Some("y")), CA_A), Ok(Role::Tenant));
    assert_eq!(admit(leaf("acme", Some("rb"), Some("y")), CA_B), Err(Deny::CertRevoked), "the whole region");
    assert_eq!(admit(leaf("acme", Some("rb"), None), CA_B), Err(Deny::CertRevoked));
    assert_eq!(admit(leaf("acme", None, None), CA_A), Err(Deny::CertRevoked), "a missing region is any region");
}

#[test]
fn brokers_are_revoked_by_head_or_section() {
    let revocation = Revocation::IssuedBefore { region: label("ra"), agent: Some(label("n")), before: NOW };
    let revoked = Head { revocations: vec![revocation.clone()], ..head() };
    let bundle = bundle_of(revoked, acme()).unwrap();
    assert_eq!(bundle.admit_node(&node_leaf("ra/n"), CA_A, Connection::New, NOW), Err(Deny::CertRevoked));
    assert_eq!(bundle.admit_node(&node_leaf("rb/n"), CA_B, Connection::New, NOW), Ok(node("rb/n")));
    let operator = Section { revocations: vec![revocation], ..section("operator", &[]) };
    let bundle = bundle_of(head(), operator).unwrap();
    assert_eq!(bundle.admit_node(&node_leaf("ra/n"), CA_A, Connection::New, NOW), Err(Deny::CertRevoked));
}

#[test]
fn anonymous_tenants_are_ordinary_and_have_no_issuer() {
    let public = Section { issuers: vec![], ..section("public", &[]) };
    let mut listing = head();
    listing.set_sections([(DIGEST, &acme()), (DIGEST_2, &public)]);
    let bundle = Bundle::assemble(listing, vec![(DIGEST, acme()), (DIGEST_2, public)]).unwrap();
    assert_eq!(bundle.admit_anonymous("public", Connection::New, NOW), Ok(()));
    assert_eq!(bundle.admit_anonymous("acme", Connection::New, NOW), Err(Deny::Role));
    assert_eq!(bundle.admit_anonymous("beta", Connection::New, NOW), Err(Deny::UnknownTenant));
    assert_eq!(bundle.admit_anonymous("public", Connection::New, EXPIRES), Err(Deny::BundleExpired));
    assert_eq!(bundle.admit_anonymous("public", Connection::Existing, EXPIRES), Ok(()));
    assert_eq!(bundle.admit_anonymous("acme", Connection::Existing, EXPIRES), Err(Deny::Role));
    let head = Head { superusers: vec![tenant("public")], ..head() };
    let public = section("public", &[]);
    assert_eq!(bundle_of(head, public).unwrap().admit_anonymous("public", Connection::New, NOW), Err(Deny::Role));
}

#[test]
fn clients_get_the_addresses_of_brokers_behind_their_tenants_edges() {
    let wide = section("wide", &["g-ra", "g-rb"]);
    let narrow = section("narrow", &["g-ra"]);
    let mut head = head();
    head.set_sections([(DIGEST, &wide), (DIGEST_2, &narrow)]);
    for (entry, port) in head.nodes.iter_mut().zip([1, 2, 3]) {
        entry.clients.nats = HostPort::new("localhost", port).ok();
    }
    let bundle = Bundle::assemble(head, vec![(DIGEST, wide), (DIGEST_2, narrow)]).unwrap();
    let told = |here: &str, tenant: &str| -> Vec<u16> {
        let here = node(here);
        bundle.addresses_elsewhere(&here, tenant, |clients| clients.nats.as_ref()).iter().map(|a| a.port()).collect()
    };
    assert_eq!(told("ra/n", "wide"), [1, 3], "nearest first");
    assert_eq!(told("g/n", "wide"), [2, 3]);
    assert_eq!((told("ra/n", "narrow"), told("rb/n", "narrow")), (vec![1], vec![]));
    assert_eq!(told("ra/n", "unknown"), []);
    let here = node("ra/n");
    assert!(bundle.addresses_elsewhere(&here, "wide", |clients| clients.nats_ws.as_ref()).is_empty());
}

#[test]
fn clients_fail_over_within_their_region_if_it_has_another_broker_of_their_tenant() {
    let wide = section("wide", &["g-ra", "g-ra2", "g-rb"]);
    let narrow = section("narrow", &["g-ra", "g-rb"]);
    let mut head = head();
    head.nodes.insert(2, node_entry("ra/n2", CA_A));
    head.edges.insert(1, edge("g-ra2", "g/n", "ra/n2"));
    head.set_sections([(DIGEST, &wide), (DIGEST_2, &narrow)]);
    for (entry, port) in head.nodes.iter_mut().zip([1, 2, 3, 4]) {
        entry.clients.nats = HostPort::new("localhost", port).ok();
    }
    let bundle = Bundle::assemble(head, vec![(DIGEST, wide), (DIGEST_2, narrow)]).unwrap();
    let told = |here: &str, tenant: &str| -> Vec<u16> {
        let here = node(here);
        bundle.addresses_elsewhere(&here, tenant, |clients| clients.nats.as_ref()).iter().map(|a| a.port()).collect()
    };
    assert_eq!((told("ra/n", "wide"), told("ra/n2", "wide")), (vec![3], vec![2]));
    assert_eq!(told("ra/n", "narrow"), [1, 4], "the other broker of the region does not serve it");
}

#[test]
fn clients_fail_over_neither_to_a_site_nor_from_it() {
    let mut wide = section("wide", &["g-ra", "g-rb"]);
    wide.set_streams(Some(StreamTerms::new(node("rb/n"))));
    wide.set_sites(vec![Site::new(crate::name::SiteName::parse("plant").unwrap(), node("g/n"))]);
    let mut head = head();
    head.set_sections([(DIGEST, &wide)]);
    for (entry, port) in head.nodes.iter_mut().zip([1, 2, 3]) {
        entry.clients.nats = HostPort::new("localhost", port).ok();
    }
    let bundle = Bundle::assemble(head, vec![(DIGEST, wide)]).unwrap();
    for (here, ports) in [("ra/n", vec![3]), ("g/n", vec![])] {
        let here = node(here);
        let told = bundle.addresses_elsewhere(&here, "wide", |clients| clients.nats.as_ref());
        assert_eq!(told.iter().map(|address| address.port()).collect::<Vec<_>>(), ports);
    }
}

#[test]
fn a_grant_ends_on_its_date_and_the_rest_stay() {
    let ending = Grant { expires: Some(NOW), ..grant("ends", "beta", "any", "a.>") };
    let mut section = acme();
    section.grants = vec![ending.clone(), grant("stays", "beta", "read", "b.>")];
    let bundle = bundle_of(head(), section).unwrap();
    let at = |now| -> Vec<String> {
        let sections: Vec<_> = bundle.sections_at(now).collect();
        sections.iter().flat_map(|section| &section.grants).map(|grant| grant.name.to_string()).collect()
    };
    assert_eq!(at(UnixTime(NOW.0 - 1)), ["ends", "stays"]);
    assert_eq!(at(NOW), ["stays"]);
    assert_eq!(bundle.section("acme").unwrap().grants.len(), 2, "the bundle itself does not change");
    let ends = |now| crate::tenant::Tenants::new(bundle.sections_at(now)).next_grant_expiry();
    assert_eq!((ends(UnixTime(0)), ends(NOW)), (Some(NOW), None));
    assert_eq!(ending.to_string(), "any a.> by beta until 1970-01-18T08:40:00Z");
}
