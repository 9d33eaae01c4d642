//! Bundles of both layouts have the contents of their plans.

use glocal_core::access::bundle::{
    AgentRule, EdgeEntry, EdgeTerms, EdgeTraffic, GracePeriods, Grant, HeldBundle, Home, IssuerEntry, LineRate,
    MqttTerms, Revocation, Section, Site, StatedLines, StreamTerms, TrafficByEnd,
};
use glocal_core::access::identity::KeyId;
use glocal_core::name::SiteName;
use glocal_core::quota::rate::RateLimits;
use glocal_core::time::UnixTime;
use glocal_fabric::pki;
use glocal_node::trust::{BundleFile, load_roots, read_bundle_file};
use glocal_wire::bundle::encode_head;

use super::{Sample, V0_1, V0_1_EARLY, V0_5, V0_6, V0_7, V0_8, V0_9, V0_10, V0_11, saved, since};
use crate::fixtures::{filter, grant, label, node, tenant};

const MIB: u64 = 1024 * 1024;
const MBIT: u64 = 1_000_000;
const MAY_2026: UnixTime = UnixTime(1_777_593_600);
const YEAR_2099: UnixTime = UnixTime(4_070_908_800);

impl Sample {
    /// Reads and verifies a bundle file as a broker does.
    pub(super) fn bundle_file(&self, file: &str) -> BundleFile {
        let roots = load_roots(&self.path("root/root.pem"), self.now).unwrap();
        read_bundle_file(&self.path(file), &roots, 0, self.now).unwrap()
    }

    pub(super) fn holding(&self, file: &str) -> HeldBundle {
        let file = self.bundle_file(file);
        HeldBundle::new(file.signed, file.pieces).unwrap().restored(file.earlier, self.now).unwrap()
    }

    fn has_vault(&self) -> bool {
        self.is_since(V0_5)
    }

    fn key(&self, certificate: &str) -> KeyId {
        let chain = pki::certificates(&std::fs::read(self.path(certificate)).unwrap()).unwrap();
        pki::key_id(&chain[0]).unwrap()
    }

    fn issuer(&self, region: &str) -> IssuerEntry {
        IssuerEntry { key: self.key(&format!("regions/{region}/ca.pem")), regions: vec![label(region)] }
    }

    /// Returns a section of the main bundle, with zeros for its random nonce.
    fn section(&self, id: &str) -> Section {
        Section { nonce: [0; 32], ..self.section_with_nonce(id) }
    }

    fn section_with_nonce(&self, id: &str) -> Section {
        self.holding("bundle/bundle.glocal").bundle().section(id).unwrap().clone()
    }

    /// Returns the section of `acme` with the keys that all releases have.
    fn planned_acme(&self) -> Section {
        Section {
            issuers: vec![self.issuer("east"), self.issuer("west")],
            edges: vec![label("hub-east"), label("hub-west")],
            grants: vec![grant("tips", "beta", "write", "tips.*"), grant("weather", "beta", "read", "weather.>")],
            weight: 3,
            sessions_max: 500,
            limits: RateLimits {
                messages_per_s: Some(50_000),
                bytes_per_s: Some(50 * MIB),
                burst_ms: 2000,
                live_percent: 90,
                ctrl_percent: 80,
                session_messages_per_s: Some(10_000),
                session_bytes_per_s: Some(10 * MIB),
            },
            terms: EdgeTerms {
                class_weights: [5, 6, 7, 8],
                bytes_per_s: Some(20 * MIB),
                class_bytes_per_s: [None, None, None, Some(4 * MIB)],
            },
            memory_bytes: Some(256 * MIB),
            revocations: vec![
                Revocation::Serial { issuer: self.issuer("east").key, serial: vec![0x0b, 0xad, 0xc0, 0xde] },
                Revocation::IssuedBefore { region: label("west"), agent: Some(label("thief")), before: MAY_2026 },
            ],
            owner_only_replies: true,
            ..Section::new(tenant("acme"), [0; 32])
        }
    }
}

#[test]
fn heads_have_the_contents_of_the_plan() {
    for sample in Sample::all() {
        let head = sample.bundle_file("bundle/bundle.glocal").signed.head;
        assert_eq!((head.fabric.as_str(), head.epoch, head.max_payload_bytes), ("sample", 1, 512 * 1024));
        assert_eq!(head.roots, [sample.key("root/root.pem")]);
        assert_eq!(head.superusers, [tenant("system")]);
        assert_eq!(head.resigner, Some(node("global/hub")));
        assert_eq!(head.expires.0 - head.issued.0, 30 * 86_400);
        assert_eq!(head.sections.len(), if sample.has_vault() { 5 } else { 4 });
        let revoked = Revocation::Serial { issuer: sample.issuer("west").key, serial: vec![0x0d, 0xea, 0xd0] };
        assert_eq!(head.revocations, [revoked]);
        let east = EdgeEntry { name: label("hub-east"), a: node("east/broker"), b: node("global/hub") };
        let west = EdgeEntry { name: label("hub-west"), a: node("global/hub"), b: node("west/broker") };
        assert_eq!(head.edges, [east, west]);

        let brokers: Vec<_> = head.nodes.iter().map(|entry| entry.node.to_string()).collect();
        assert_eq!(brokers, ["east/broker", "global/hub", "west/broker"]);
        for entry in &head.nodes {
            assert_eq!(entry.tenant, tenant("operator"));
            assert_eq!(entry.issuers, [sample.issuer(entry.node.region().as_str()).key]);
        }
        let nats_port = head.nodes[1].clients.nats.as_ref().map(|address| address.port());
        assert_eq!(nats_port, (sample.release != V0_1_EARLY).then_some(31403));
    }
}

#[test]
fn sections_of_the_first_layout_have_the_contents_of_the_plan() {
    let sample = Sample::of(V0_1_EARLY);
    let mut forms: Vec<_> = sample.bundle_file("bundle/bundle.glocal").pieces.iter().map(|p| p.bytes[0]).collect();
    forms.sort_unstable();
    assert_eq!(forms, [1, 1, 2, 3]);
    assert_eq!(sample.section("acme"), sample.planned_acme());
    let beta = Section {
        issuers: vec![sample.issuer("east")],
        edges: vec![label("hub-east")],
        limits: RateLimits { messages_per_s: Some(1000), ..RateLimits::NONE },
        revocations: vec![Revocation::IssuedBefore { region: label("east"), agent: None, before: MAY_2026 }],
        ..Section::new(tenant("beta"), [0; 32])
    };
    assert_eq!(sample.section("beta"), beta);
    let local = Section {
        issuers: vec![sample.issuer("east"), sample.issuer("west")],
        edges: vec![label("hub-east")],
        ..Section::new(tenant("local"), [0; 32])
    };
    assert_eq!(sample.section("local"), local);
}

#[test]
fn sections_of_the_second_layout_have_the_contents_of_the_plan() {
    for release in since(V0_1) {
        has_the_sections_of_the_second_layout(&Sample::of(release));
    }
}

fn has_the_sections_of_the_second_layout(sample: &Sample) {
    let mut acme = sample.planned_acme();
    acme.grants.insert(0, Grant { expires: Some(YEAR_2099), ..grant("chat", "beta", "any", "chat") });
    let deny = AgentRule {
        region: None,
        agent: None,
        deny: true,
        write: true,
        filter: filter("forbidden.>"),
        fleet: Default::default(),
    };
    let allow = AgentRule {
        region: Some(label("west")),
        agent: Some(label("guest")),
        deny: false,
        write: false,
        filter: filter("public.>"),
        fleet: Default::default(),
    };
    acme.rules = vec![deny, allow];
    acme.streams = Some(StreamTerms {
        stream_bytes: 64 * MIB,
        streams_max: 20,
        consumers_max: 50,
        ..StreamTerms::new(node("global/hub"))
    });
    if sample.is_since(V0_6) {
        acme.grants.insert(1, grant("prices", "beta", "request", "prices.>"));
        let broker = StreamTerms::new(node("west/broker"));
        let terms = StreamTerms { stream_bytes: 32 * MIB, streams_max: 10, consumers_max: 30, ..broker };
        acme.set_sites(vec![Site { name: SiteName::parse("plant").unwrap(), terms }]);
        assert_eq!(sample.section("acme").critical_types(), [5]);
    }
    if sample.is_since(V0_7) {
        // These were the defaults of the releases.
        acme.set_mqtt(MqttTerms {
            session_seconds: 30 * 86_400,
            backlog_messages: 100_000,
            backlog_bytes: 64 * MIB,
            queues_percent: 25,
            retained_percent: 25,
            retained_agent_percent: 25,
        });
    }
    if sample.is_since(V0_10) {
        acme.set_edge_traffic(&planned_traffic());
        acme.set_grace_periods(&planned_grace_periods());
    }
    if sample.is_since(V0_11) {
        acme.set_lines(&planned_lines());
    }
    assert_eq!(sample.section("acme"), acme);
    assert_eq!(sample.section("local").administrators.agents, [node("east/lena")]);
}

fn planned_traffic() -> TrafficByEnd {
    let end = |edge: &str, broker: &str, rate_bits_per_s: Option<u64>, tenant_rate_bits_per_s: Option<u64>, metric| {
        (
            (label(edge), node(broker)),
            EdgeTraffic { rate_bits_per_s, tenant_rate_bits_per_s, metric, is_drained: false },
        )
    };
    TrafficByEnd::from([
        end("hub-east", "east/broker", Some(800 * MBIT), Some(700 * MBIT), 0),
        end("hub-east", "global/hub", Some(900 * MBIT), Some(700 * MBIT), 0),
        end("hub-west", "global/hub", Some(600 * MBIT), None, 5),
        end("hub-west", "west/broker", None, None, 5),
    ])
}

fn planned_grace_periods() -> GracePeriods {
    GracePeriods { fabric_s: 60, brokers_s: [("west/broker".to_owned(), 2 * 86_400)].into() }
}

fn planned_lines() -> StatedLines {
    let hub = LineRate { uplink_bits_per_s: Some(950 * MBIT), downlink_bits_per_s: Some(850 * MBIT) };
    StatedLines { rates: [(node("global/hub"), hub)].into(), own_edges: [label("hub-west")].into() }
}

#[test]
fn lines_and_drains_have_the_contents_of_the_plan() {
    for release in since(V0_11) {
        assert_eq!(Sample::of(release).section("acme").lines(), planned_lines());
        let traffic = Sample::further(release, "relay").section("acme").edge_traffic();
        let drained: Vec<_> = traffic.into_iter().filter(|(_, end)| end.is_drained).map(|(end, _)| end).collect();
        assert_eq!(drained, ["hub-east", "hub-west"].map(|edge| (label(edge), node("global/hub"))));
    }
}

#[test]
fn the_extensions_15_and_20_have_the_contents_of_the_plan() {
    for release in since(V0_10) {
        let acme = Sample::of(release).section("acme");
        assert_eq!(acme.edge_traffic(), planned_traffic());
        assert_eq!(acme.grace_periods(), planned_grace_periods());
    }
}

#[test]
fn a_stored_bundle_keeps_changes_of_administrators_and_awaited_sections() {
    for release in since(V0_1) {
        has_the_change_of_lena(&Sample::of(release));
    }
}

fn has_the_change_of_lena(sample: &Sample) {
    let hub = sample.holding("nodes/global-hub/state/bundle.glocal");
    let changed = hub.bundle().section("local").unwrap();
    assert_eq!(changed.administrators.revision, 1);
    assert_eq!(changed.rules[0].filter, filter("vault.>"));

    let west = sample.holding("nodes/west-broker/state/bundle.glocal");
    let awaited: Vec<_> = west.awaited().map(|section| section.tenant.as_str()).collect();
    assert_eq!(awaited, ["local"]);
    assert_eq!(west.bundle().section("local").unwrap().administrators.revision, 0);
}

#[test]
fn each_broker_has_its_sections_before_and_after_a_renewal() {
    for sample in Sample::all() {
        let configured = sample.holding("nodes/west-broker/bundle.glocal");
        let renewed = sample.holding("nodes/west-broker/state/bundle.glocal");
        assert!(renewed.signed().head.version > configured.signed().head.version);
        for holding in [configured, renewed] {
            let tenants: Vec<_> = holding.bundle().sections().map(|section| section.tenant.as_str()).collect();
            let count = if sample.has_vault() { 4 } else { 3 };
            assert_eq!(tenants, ["acme", "local", "system", "vault"][..count], "{}", sample.release);
        }
    }
}

#[test]
fn sections_with_extensions_have_the_contents_of_the_plan() {
    for release in since(V0_5) {
        has_own_cas_members_and_cells(release);
    }
    let gamma = Sample::further(V0_6, "sites").section("gamma");
    assert_eq!(gamma.excluded_brokers(), [node("east/broker")].into());
}

fn has_own_cas_members_and_cells(release: &str) {
    let cell = Sample::further(release, "cell");
    let (acme, beta, vault) = (cell.section("acme"), cell.section("beta"), Sample::of(release).section("vault"));
    assert_eq!(acme.critical_types(), [1, 2, 3]);
    assert_eq!(beta.critical_types(), [3]);
    assert_eq!(vault.critical_types(), [2]);

    let own_ca = pki::certificates(&std::fs::read(cell.path("own-ca.pem")).unwrap()).unwrap();
    assert_eq!(acme.own_cas(), [&own_ca[0][..]]);
    let issuers: Vec<_> = acme.issuers.iter().map(|issuer| issuer.key).collect();
    assert!(issuers.len() == 2 && issuers.contains(&cell.key("own-ca.pem")), "{issuers:?}");

    for section in [&acme, &beta] {
        assert_eq!(Some(&section.streams.as_ref().unwrap().home), Home::cell(vec![node("east/broker")]).as_ref());
    }
    let is_member = |section: &Section, broker| !section.is_sealed_against(&node(broker));
    assert_eq!(["east/broker", "global/hub", "west/broker"].map(|name| is_member(&vault, name)), [true, false, true]);
    assert_eq!(["east/broker", "west/broker"].map(|name| is_member(&acme, name)), [true, false]);
}

#[test]
fn the_extensions_6_to_11_have_the_contents_of_the_plan() {
    for release in since(V0_7) {
        has_the_extensions_6_to_11(release);
    }
}

fn has_the_extensions_6_to_11(release: &str) {
    let sample = Sample::further(release, "devices");
    let removed = sample.section_with_nonce("gamma").predecessor_removed(&tenant("gamma")).unwrap();
    assert!((0..3600).contains(&(sample.now.0 - removed.0)), "{removed:?}");

    let acme = sample.section("acme");
    assert_eq!(acme.extensions.iter().map(|extension| extension.kind).collect::<Vec<_>>(), [5, 7, 8, 9, 10, 11]);
    assert_eq!(acme.critical_types(), [5, 8]);
    let terms = acme.mqtt();
    assert_eq!((terms.session_seconds, terms.backlog_messages, terms.backlog_bytes), (7 * 86_400, 5000, 8 * MIB));
    assert_eq!([terms.queues_percent, terms.retained_percent, terms.retained_agent_percent], [30, 20, 40]);
    let [rule] = &acme.rules[..] else { panic!("{:?}", acme.rules) };
    assert!(rule.is_for_fleet() && rule.selects(Some("east"), Some("press-9")), "{rule:?}");
    assert_eq!(rule.filter.as_str(), "fleet.{agent}");
    assert_eq!(acme.region_cas().count(), 2);
    for (region, certificate) in acme.region_cas() {
        let file = std::fs::read(sample.path(&format!("regions/{region}/ca.pem"))).unwrap();
        assert_eq!(certificate, &pki::certificates(&file).unwrap()[0][..]);
    }
    assert_eq!(acme.metered_edges().collect::<Vec<_>>(), ["hub-east"]);
    // Both differ from their defaults, because the tenant of the cell is sealed.
    assert!(!acme.compresses() && Sample::further(release, "cell").section("acme").compresses());
}

#[test]
fn a_site_stays_paused_for_its_removal() {
    let file = glocal_fabric::bundle::read(&saved(V0_9, "factory-paused.glocal")).unwrap();
    let bundle = glocal_fabric::bundle::unverified(&file).unwrap();
    let end = bundle.section("acme").unwrap().pause_of(&SiteName::parse("plant").unwrap()).unwrap();
    assert!((0..=120).contains(&(end.0 - Sample::of(V0_9).now.0)), "{end:?}");
}

#[test]
fn the_extensions_13_and_14_have_the_contents_of_the_plan() {
    let beta = Sample::further(V0_9, "devices").section("beta");
    assert_eq!([beta.mqtt().retained_percent, beta.mqtt().retained_agent_percent], [15, 35]);
    assert!(beta.confines_sites());
}

#[test]
fn a_tenant_that_the_plan_has_closed_allows_nothing() {
    let rules = Sample::further(V0_8, "devices").section("gamma").rules;
    let rules: Vec<_> = rules.iter().map(|rule| (rule.deny, rule.write, rule.filter.as_str())).collect();
    assert_eq!(rules, [(false, false, "$JS.FC.NOBODY"), (false, true, "$JS.FC.NOBODY")]);
}

#[test]
fn retired_cas_stay_known_as_stolen() {
    let file = glocal_fabric::bundle::read(&saved(V0_8, "rekey-stolen.glocal")).unwrap();
    let bundle = glocal_fabric::bundle::unverified(&file).unwrap();
    let stolen: Vec<_> = bundle.section("acme").unwrap().revocations.iter().filter_map(Revocation::stolen_ca).collect();
    assert_eq!(stolen.len(), 2, "one for each region");
    assert!(stolen.into_iter().all(|issuer| bundle.is_stolen(&tenant("acme"), issuer)));
}

/// A re-signer encodes the head that it has read, with new dates.
#[test]
fn heads_are_written_again_in_their_own_layout() {
    for sample in Sample::all() {
        let signed = sample.bundle_file("bundle/bundle.glocal").signed;
        assert_eq!(encode_head(&signed.head).unwrap(), signed.bytes, "{}", sample.release);
    }
}
