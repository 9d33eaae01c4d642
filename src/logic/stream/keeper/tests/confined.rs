//! A home whose sites are confined, and do not know it. Most tests also run without the key, where the site gets what
//! it wants.

use glocal_core::access::bundle::{AgentRule, Fleet, MqttTerms, Section, Site, StreamTerms};
use glocal_core::count::Drop as DropReason;
use glocal_core::name::{NodeId, TenantId};

use super::devices::Devices;
use super::stores::{Agent, HOME, MILL, PLANT, Stores, origin, site};
use super::*;
use crate::protocol::{Request, RequestPurpose};

/// Lets each region write `r.<region>.>` and read `o.<region>.>`, and everybody write the `more` names.
pub(super) fn confine(stores: &mut Stores, is_confined: bool, more: &[&str]) {
    let broker = |region: &str| NodeId::parse(&format!("{region}/b")).unwrap();
    let rule = |write, names: &str| {
        let filter = RawFilter::parse(names.as_bytes()).unwrap();
        AgentRule { region: None, agent: None, deny: false, write, filter, fleet: Fleet::default() }.for_fleet(false)
    };
    let mut section = Section::new(TenantId::parse("acme").unwrap(), [0; 32]);
    section.streams = Some(StreamTerms::new(broker("hq")));
    section.set_sites(
        [PLANT, MILL].map(|at| site(at).unwrap()).map(|name| Site::new(name.clone(), broker(name.as_str()))).to_vec(),
    );
    section.rules = vec![rule(true, "r.{region}.>"), rule(false, "o.{region}.>")];
    section.rules.extend(more.iter().map(|names| rule(true, names)));
    section.confine_sites();
    stores.confinement = section.confinement().filter(|_| is_confined).map(Arc::new);
    stores.set_sites(&[PLANT, MILL]);
}

fn collecting(is_confined: bool) -> Stores {
    let mut stores = Stores::new(false);
    confine(&mut stores, is_confined, &[]);
    let marked =
        json!({ "subjects": ["r.>"], "sources": [origin("R", "*")], "metadata": { "glocal.at_sites": "true" } });
    stores.create(HOME, "R", marked);
    stores.pass(100);
    stores
}

#[test]
fn a_forged_subject_stops_the_copy_and_nothing_is_lost() {
    for is_confined in [true, false] {
        let mut stores = collecting(is_confined);
        for (at, subject, word) in
            [(PLANT, "r.plant.x", "a"), (PLANT, "r.mill.x", "b"), (PLANT, "r.plant.x", "c"), (MILL, "r.mill.x", "d")]
        {
            stores.publish(at, subject, word);
            stores.pass(200);
        }
        assert_eq!(stores.words(HOME, "R"), if is_confined { "a d" } else { "a b c d" });
        assert_eq!(stores.info(HOME, "R").to_string().contains("the site 'plant' is confined"), is_confined);
        // An honest site has acknowledged the message under older rules.
        confine(&mut stores, is_confined, &["r.>"]);
        stores.pass(35_000);
        assert_eq!(stores.stored(HOME, "R").len(), 4);
    }
}

#[test]
fn a_site_copies_from_the_home_only_for_its_own_clients() {
    for (is_confined, creator, words) in [(true, "hq/admin", ""), (true, "plant/press", "d"), (false, "hq/admin", "d")]
    {
        let mut stores = collecting(is_confined);
        stores.publish(MILL, "r.mill.x", "d");
        stores.homes[PLANT].permissions = Arc::new(Agent { name: creator, denied: " " });
        stores.create(PLANT, "LOOT", json!({ "sources": [origin("R", "home")] }));
        stores.pass(1000);
        assert_eq!(stores.words(PLANT, "LOOT"), words, "{creator}");
    }
}

#[test]
fn a_definition_lets_a_site_keep_one_mirror_of_its_bucket() {
    for is_confined in [true, false] {
        let mut stores = Stores::new(false);
        confine(&mut stores, is_confined, &[]);
        let bucket =
            json!({ "subjects": ["$KV.c.>"], "max_msgs_per_subject": 1, "metadata": { "glocal.at_sites": "true" } });
        stores.create(HOME, "KV_c", bucket);
        stores.publish(HOME, "$KV.c.speed", "7");
        stores.pass(1000);
        assert_eq!(stores.words(PLANT, "KV_c"), "7");

        let consumers = |stores: &mut Stores| stores.info(HOME, "KV_c")["state"]["consumer_count"].as_u64().unwrap();
        let send = |stores: &mut Stores, request: Request| {
            let target = Target::Store { site: None, stream: "KV_c".to_owned() };
            stores.carry(PLANT, vec![Answer { reply: "9-9-9".to_owned(), ..Answer::new(target, request.encode()) }]);
        };
        let copy = Request {
            store: "plant".to_owned(),
            stream: "KV_c".to_owned(),
            creator: "alice".to_owned(),
            mode: crate::protocol::Mode::Bucket,
            number: Request::REQUIRED,
            ..Request::default()
        };
        // The mill's name, further mirrors, and a purge in the name of the definition's author.
        send(
            &mut stores,
            Request {
                store: "mill".to_owned(),
                created_ns: u64::MAX,
                purpose: RequestPurpose::Messages,
                ..copy.clone()
            },
        );
        let mill = stores.ask(HOME, "CONSUMER.LIST.KV_c", &json!({})).to_string();
        assert_eq!(mill.contains(&crate::protocol::consumer_name("mill", "KV_c", 0)), !is_confined);
        (1..5).for_each(|number| send(&mut stores, Request { copy: number, ..copy.clone() }));
        assert_eq!(consumers(&mut stores) == 2, is_confined);
    }
}

#[test]
fn a_mirror_of_a_confined_site_purges_only_for_its_own_clients() {
    for is_confined in [true, false] {
        let mut stores = Stores::new(false);
        confine(&mut stores, is_confined, &[]);
        stores.create(HOME, "KV_c", json!({ "subjects": ["$KV.c.>"], "metadata": { "glocal.at_sites": "true" } }));
        stores.publish(HOME, "$KV.c.speed", "7");
        stores.pass(1000);
        stores.ask(PLANT, "STREAM.PURGE.KV_c", &json!({ "filter": "$KV.c.speed" }));
        stores.pass(1000);
        assert_eq!(stores.words(HOME, "KV_c"), if is_confined { "7" } else { "" });
    }
}

fn devices(is_confined: bool) -> Devices {
    let mut devices = Devices::new(false, MqttTerms::default());
    confine(&mut devices.stores, is_confined, &[]);
    devices.pass(1000);
    devices
}

#[test]
fn the_queue_of_a_site_carries_only_its_own_messages() {
    /// Credential of `acme/hq/admin`.
    const ADMIN: &str = "\x04acme\x02hq\x05admin\x00";
    for is_confined in [true, false] {
        let mut devices = devices(is_confined);
        let reader = devices.add_subscriber("reader", HOME, ">", 1);
        let [press, admin] = ["press", ADMIN].map(|name| devices.add(name, PLANT));
        devices.pass(1000);
        devices.publish(press, "r.plant.x", "own");
        devices.publish(admin, "r.plant.x", "author");
        devices.retain(press, "o.mill.x", "order");
        devices.pass(1000);
        assert_eq!(devices.words(reader), if is_confined { "own" } else { "own author order" });
        assert_eq!(devices.table(HOME).is_empty(), is_confined);
        assert_eq!(devices.dropped(DropReason::Confined), if is_confined { 2 } else { 0 });
    }
}

#[test]
fn a_site_gets_neither_the_messages_nor_the_values_of_another() {
    for is_confined in [true, false] {
        let mut devices = devices(is_confined);
        let admin = devices.add("admin", HOME);
        devices.retain(admin, "o.mill.x", "value");
        let thief = devices.add_subscriber("thief", PLANT, ">", 1);
        let press = devices.add_subscriber("press", PLANT, "o.plant.x", 1);
        devices.pass(5000);
        // The home answers a write that it does not take with its own value.
        devices.retain(press, "o.mill.x", "guess");
        devices.publish(admin, "o.mill.x", "other");
        devices.publish(admin, "o.plant.x", "own");
        devices.pass(5000);
        assert_eq!(devices.words(press), "own");
        let seen = devices.words(thief);
        assert_eq!([seen.contains("value"), seen.contains("other")], [!is_confined; 2], "{seen}");
    }
}

#[test]
fn a_site_hears_nothing_of_a_subscription_that_it_cannot_serve() {
    for is_confined in [true, false] {
        let mut devices = devices(is_confined);
        let press = devices.add("press", PLANT);
        devices.stores.cut = Some(MILL);
        devices.subscribe(press, "o.plant.x", 1);
        devices.pass(1000);
        let of_mill = devices.stores.homes[HOME]
            .rows
            .values()
            .filter(|row| row.windows(9).any(|part| part == b"o.plant.x"))
            .count();
        // One row is the demand of the plant. The other one is in the queue for the mill.
        assert_eq!(of_mill, if is_confined { 1 } else { 2 });
    }
}

#[test]
fn the_key_ends_a_running_copy_between_sites_at_once() {
    let mut stores = collecting(false);
    stores.create(MILL, "SPARE", json!({ "sources": [origin("R", "plant")] }));
    stores.publish(PLANT, "r.plant.x", "a");
    stores.pass(1000);
    confine(&mut stores, true, &[]);
    let tell = |stores: &mut Stores, at: usize| {
        let all = [PLANT, MILL].into_iter().filter_map(site).collect();
        stores.homes[at].keeper.set_sites(Sites {
            own: site(at),
            all,
            confinement: stores.confinement.clone(),
            ..Sites::default()
        });
    };
    // The mill does not cooperate, and its requests no longer arrive.
    stores.loses = |from, _| from == MILL;
    tell(&mut stores, PLANT);
    stores.publish(PLANT, "r.plant.x", "b");
    stores.pass(1000);
    assert_eq!(stores.words(MILL, "SPARE"), "a");
    tell(&mut stores, MILL);
    stores.pass(6000);
    assert_eq!(stores.words(MILL, "SPARE"), "a");
    assert_eq!(stores.shown(MILL, "SPARE", "state"), "refused");
}
