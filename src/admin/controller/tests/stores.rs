//! Sites and long cuts in a running fabric.

use glocal_core::name::SiteName;
use glocal_fabric::plan::Away;

use super::*;
use crate::directory::agents::short_lived;
use crate::edit::{NewSite, removals};

fn site(name: &str, broker: &str) -> NewSite {
    let name = SiteName::parse(name).unwrap();
    NewSite { name, broker: node(broker), stream_bytes: None, streams_max: None, consumers_max: None }
}

#[test]
fn no_command_moves_or_drops_a_site_by_accident() {
    let fabric = Fabric::new();
    let acme = id("acme");
    for name in ["plant/b1", "lab/b2"] {
        let broker = broker(name, &name.replace('/', "."));
        fabric.edit(|draft| draft.add_broker(&broker, std::slice::from_ref(&acme), None).unwrap()).unwrap();
    }
    fabric.edit(|draft| draft.add_tenant(&tenant("later", &["hq"])).unwrap()).unwrap();
    let add = |site: NewSite| fabric.edit(|draft| draft.add_site(&acme, &site).unwrap());
    add(NewSite { stream_bytes: Some(20 << 30), ..site("plant", "plant/b1") }).unwrap();
    add(NewSite { streams_max: Some(7), ..site("plant", "plant/b1") }).unwrap();
    let text = fabric.directory.edited_text().unwrap();
    let table =
        "[[tenant.site]]\nname = \"plant\"\nbroker = \"plant/b1\"\nstream_bytes = \"20 GiB\"\nstreams_max = 7\n";
    assert!(text.contains(table), "{text}");
    add(NewSite { stream_bytes: Some(1_000), ..site("lab", "lab/b2") }).unwrap();
    let bundle = fabric.directory.bundle().unwrap();
    let sizes = bundle.section("acme").unwrap().sites().iter().map(|site| site.terms.stream_bytes);
    assert_eq!(sizes.collect::<Vec<_>>(), [1_000, 20 << 30]);

    let draft = || fabric.directory.lock_for_change().unwrap().draft().unwrap();
    assert_refused(draft().add_site(&acme, &site("hall", "plant/b1")), "is already the site 'plant'");
    assert_refused(draft().add_site(&acme, &site("plant", "hq/broker")), "is on plant/b1");
    assert_refused(draft().remove_broker(&node("plant/b1")), "'glocal fabric remove site acme plant'");
    assert_refused(draft().seal(&acme, &[node("hq/broker"), node("lab/b2")]), "plant/b1 is the site 'plant'");
    assert_refused(draft().remove_site(&acme, &site("hall", "a/b").name), "its sites are: lab, plant");
    let edge = label("plant-b1--hq-broker");
    // A removal only warns, although a site loses its path.
    fabric.edit(|draft| draft.remove_edge(&edge).unwrap()).unwrap();

    let before = fabric.directory.applied().unwrap();
    for name in ["plant", "lab"] {
        fabric.edit(|draft| draft.remove_site(&acme, &SiteName::parse(name).unwrap()).unwrap()).unwrap();
    }
    let lost = removals(&before, &fabric.directory.applied().unwrap());
    assert_eq!(lost, ["site lab of tenant acme on lab/b2", "site plant of tenant acme on plant/b1"]);
    assert!(fabric.directory.bundle().unwrap().section("acme").unwrap().critical_types().is_empty());
}

#[test]
fn a_certificate_outlasts_a_cut_that_begins_just_before_its_latest_renewal() {
    let fabric = Fabric::new();
    let own = key();
    let mut chain = fabric.enrol(0, &fabric.token("acme/hq/press"), &own).unwrap();
    let short = || fabric.after(0, |at| short_lived(at.directory, at.plan, at.now).unwrap());
    for days in [27, 60, 240] {
        fabric.edit(|draft| draft.set_away(Away::new(days))).unwrap();
        assert_eq!(short(), ["acme/hq/press"]);
        chain = fabric.renew(0, &chain, &own).unwrap();
        assert_eq!(short(), [""; 0]);
        // The time of renewal is random, so several certificates are tried.
        for _ in 0..20 {
            let renewed = fabric.renew(0, &chain, &own).unwrap();
            assert!(renewed.ends().0 - renewed.due().0 > i64::from(days) * DAY, "{days}");
        }
    }
}
