use super::*;
use crate::access::bundle::{NodeEntry, Site, StreamTerms};
use crate::fixtures::{label, node};
use crate::mesh::exposure::Exposure;
use crate::name::{SiteName, TenantId};
use crate::time::UnixTime;

const TIERS: [[&str; 2]; 4] =
    [["hq/hub", "north/relay"], ["north/relay", "plant/b"], ["north/relay", "ship/b"], ["hq/hub", "west/b"]];

/// Returns a fabric with these edges, and a tenant with its home at `hq/hub` and these confined sites.
fn fabric(edges: &[[&str; 2]], sites: &[&str]) -> (Head, Section) {
    let tenant = TenantId::parse("acme").unwrap();
    let mut head = Head::empty(label("f"), UnixTime(0), UnixTime(1));
    let mut section = Section::new(tenant.clone(), [0; 32]);
    for (number, [a, b]) in edges.iter().enumerate() {
        let name = label(&format!("e{number}"));
        section.edges.push(name.clone());
        head.edges.push(EdgeEntry { name, a: node(a), b: node(b) });
    }
    let brokers: BTreeSet<_> = edges.iter().flatten().map(|name| node(name)).collect();
    head.nodes = brokers.into_iter().map(|broker| NodeEntry::new(broker, tenant.clone(), Vec::new())).collect();
    section.streams = Some(StreamTerms::new(node("hq/hub")));
    let site = |broker: NodeId| Site::new(SiteName::parse(broker.region().as_str()).unwrap(), broker);
    section.set_sites(sites.iter().map(|name| site(node(name))).collect());
    section.confine_sites();
    (head, section)
}

fn blocked(edges: &[[&str; 2]], sites: &[&str]) -> Vec<String> {
    let (head, section) = fabric(edges, sites);
    blocked_by_confinement(&head, &section).iter().map(ToString::to_string).collect()
}

#[test]
fn a_site_in_the_region_of_a_relay_cuts_off_the_brokers_behind_it() {
    assert_eq!(blocked(&TIERS, &["plant/b", "ship/b", "west/b"]), [""; 0]);
    assert_eq!(
        blocked(&TIERS, &["north/other", "west/b"]),
        ["plant/b, ship/b from hq/hub for 'acme', because the confined region north relays nothing"]
    );
}

#[test]
fn a_path_does_not_pass_through_its_own_region_after_it_has_left() {
    let (head, section) = fabric(&[["plant/a", "hq/hub"], ["hq/hub", "plant/b"], ["plant/b", "west/b"]], &["plant/a"]);
    let [a, b, west] = ["plant/a", "plant/b", "west/b"].map(node);
    let graph = Graph::of_tenant(&head, &section);
    assert!(graph.connects(&a, &b) && graph.connects(&b, &west));
    assert!(!graph.connects(&a, &west) && !graph.connects(&west, &a));
}

#[test]
fn only_brokers_that_relay_nothing_are_proposed_as_sites() {
    let (head, section) = fabric(&TIERS, &["plant/b"]);
    let exposure = Exposure::of(&head, &section, |_| true);
    let warning = exposure.warning().unwrap();
    assert!(warning.contains("confine ship/b, west/b, so") && warning.ends_with("add site acme ship/b'"), "{warning}");
    assert!(exposure.note().unwrap().ends_with(": north/relay"));
}
