//! A site's backlog has owners, and a site makes room in time.

use glocal_core::mqtt::REPLY_PREFIX;
use glocal_core::outcome::StoreResource;

use super::devices::{Devices, Packet};
use super::stores::{HOME, PLANT, Stores, origin};
use super::*;
use crate::keeper::bounds::ledger::Resource;
use crate::store::DiskUse;

const QUOTA_BYTES: u64 = 200_000;
const PAYLOAD_BYTES: usize = 1000;
/// Size of a reading with its subject and overhead, at most.
const READING_BYTES: u64 = 1100;
const HOUR_MS: u64 = 3_600_000;

fn marked(subjects: &[&str]) -> Value {
    json!({ "subjects": subjects, "sources": [origin("R", "*")], "metadata": { "glocal.at_sites": "true" } })
}

fn prepare(stores: &mut Stores) {
    stores.homes[PLANT].keeper.quota.bytes = QUOTA_BYTES;
    stores.create(HOME, "R", marked(&["r.>"]));
    stores.pass(100);
}

fn plant() -> Stores {
    let mut stores = Stores::new(false);
    prepare(&mut stores);
    stores
}

impl Stores {
    /// Returns the number of readings that the plant takes before it refuses one.
    fn write(&mut self, name: &'static str, count: usize) -> usize {
        self.write_to(name, &format!("r.{name}"), count)
    }

    fn write_to(&mut self, name: &'static str, subject: &str, count: usize) -> usize {
        let agent = Arc::new(Narrow { name, filter: ">", others: ">" });
        let former = std::mem::replace(&mut self.homes[PLANT].permissions, agent);
        let payload = "x".repeat(PAYLOAD_BYTES);
        let stored =
            (0..count).take_while(|_| self.send(PLANT, subject, "", &payload)["seq"].as_u64() > Some(0)).count();
        self.homes[PLANT].permissions = former;
        stored
    }

    fn free_at_plant(&self) -> u64 {
        QUOTA_BYTES.saturating_sub(self.homes[PLANT].keeper.used_bytes())
    }

    fn skip(&mut self, millis: u64) {
        self.homes.iter_mut().for_each(|home| home.millis += millis);
    }
}

#[test]
fn a_flood_in_a_cut_leaves_the_neighbours_what_they_have_written_in_a_day() {
    for restarts in [[false, false], [true, false], [false, true]] {
        let mut stores = plant();
        assert_eq!(stores.write("press", 12) + stores.write("pump", 8), 20);
        stores.pass(1000);
        stores.skip(23 * HOUR_MS);
        stores.cut = Some(PLANT);
        for restarts in restarts {
            if restarts {
                stores.restart(PLANT, None);
            }
            stores.write("greedy", 1000);
        }
        assert!(stores.free_at_plant() < 25 * READING_BYTES, "the flood gets the rest");
        let now = stores.homes[PLANT].now().time;
        let [refusal] = &stores.homes[PLANT].keeper.survey_refusals(now)[..] else { panic!() };
        assert_eq!(
            (refusal.resource, refusal.is_within_share, &refusal.clients.names[..]),
            (StoreResource::Backlog, false, &["greedy".to_owned()][..])
        );

        assert_eq!(
            [stores.write("press", 12), stores.write("greedy", 1), stores.write("pump", 8)],
            [12, 0, 8],
            "{restarts:?}"
        );
    }
}

#[test]
fn a_camera_among_many_small_writers_gets_its_reserve_and_a_second_flood_does_not() {
    let mut stores = plant();
    stores.homes[PLANT].keeper.quota.bytes = 4 * QUOTA_BYTES;
    let sensors: Vec<&'static str> = (0..100).map(|number| &*format!("s{number}").leak()).collect();
    let write_sensors = |stores: &mut Stores| sensors.iter().map(|name| stores.write(name, 1)).sum::<usize>();
    assert_eq!([stores.write("camera", 48), write_sensors(&mut stores)], [48, 100]);
    stores.pass(1000);
    stores.cut = Some(PLANT);
    stores.write("greedy", 1000);
    assert!(stores.write("newcomer", 1000) < 10);

    // This uses up the sensors' reserves, although it doubles what they have written in a day.
    assert_eq!(write_sensors(&mut stores), 100);
    assert_eq!(stores.write("camera", 48), 48);
    assert!(stores.write("camera", 1000) < 10);
    assert_eq!(stores.write("s0", 1), 1);
}

#[test]
fn the_greedy_name_writes_again_when_the_home_has_collected_everything() {
    let mut stores = plant();
    stores.write("press", 10);
    stores.cut = Some(PLANT);
    let stored = 10 + stores.write("greedy", 1000);
    stores.cut = None;
    stores.pass(20_000);
    assert_eq!(stores.stored(HOME, "R").len(), stored);
    assert_eq!(stores.write("greedy", 300), 300);
    assert!(stores.homes[PLANT].keeper.ledger.total(Resource::Backlog) <= 2 * READING_BYTES);
}

#[test]
fn equal_writers_or_one_alone_fill_the_whole_quota() {
    for names in [&["gateway"][..], &["press", "pump"], &["a", "b", "c", "d", "e"]] {
        let mut stores = plant();
        stores.cut = Some(PLANT);
        while names.iter().all(|name| stores.write(name, 1) == 1) {}
        assert!(stores.free_at_plant() < READING_BYTES, "{names:?}");
    }
}

#[test]
fn the_reserve_is_a_quarter_at_most_and_ends_after_a_day() {
    let mut stores = plant();
    assert_eq!(stores.write("press", 300), 300);
    stores.pass(1000);
    stores.cut = Some(PLANT);
    stores.write("greedy", 1000);
    assert!((QUOTA_BYTES / 4..QUOTA_BYTES / 4 + READING_BYTES).contains(&stores.free_at_plant()));
    stores.skip(31 * HOUR_MS);
    stores.write("greedy", 1000);
    assert!(stores.free_at_plant() < READING_BYTES);
}

#[test]
fn the_reserve_also_holds_in_a_log_with_a_limit_and_against_other_streams() {
    let mut stores = plant();
    stores.create(PLANT, "OWN", json!({ "subjects": ["own"] }));
    let mut config = stores.info(PLANT, "R")["config"].take();
    config["max_bytes"] = 100_000.into();
    stores.update(PLANT, "R", config);
    stores.write("press", 10);
    stores.cut = Some(PLANT);
    assert!(stores.write("greedy", 1000) > 70);
    assert!(stores.write_to("greedy", "own", 1000) > 70);
    assert_eq!(stores.write("press", 10), 10);
}

#[test]
fn queues_and_retained_messages_of_the_greedy_name_take_no_reserve() {
    let mut devices = Devices::new(false, MqttTerms::default());
    prepare(&mut devices.stores);
    let abandoned = devices.add_subscriber("office", PLANT, "r.>", 1);
    devices.disconnect(abandoned);
    let greedy = devices.add("greedy", PLANT);
    devices.stores.write("press", 10);
    devices.cut(Some(PLANT));
    devices.stores.write("greedy", 1000);

    let payload = "x".repeat(PAYLOAD_BYTES);
    for index in 0..40 {
        let name = format!("r.greedy.{index}");
        devices.send(greedy, Packet { name: &name, payload: &payload, qos: 1, is_retained: true, id: None });
    }
    assert_eq!(devices.stores.free_at_plant(), 0);
    assert_eq!(devices.stores.write("press", 10), 10);
}

#[test]
fn a_deleted_log_leaves_no_account() {
    let mut stores = plant();
    stores.cut = Some(PLANT);
    stores.write("press", 5);
    stores.ask(PLANT, "STREAM.DELETE.R", &json!({}));
    stores.create(PLANT, "OWN", json!({ "subjects": ["own"] }));
    assert!(stores.write_to("press", "own", 1000) > 180);
    assert_eq!(stores.homes[PLANT].keeper.ledger.accounts().len(), 0);
}

#[test]
fn a_site_trims_before_a_small_disk_is_full() {
    const DISK_BYTES: u64 = 90_000;
    let mut stores = plant();
    for _ in 0..30 {
        // The files take twice the size of the messages, and show it late.
        let keeper = &mut stores.homes[PLANT].keeper;
        let used_bytes = 2 * keeper.used_bytes();
        assert!(used_bytes < DISK_BYTES);
        keeper.measure_disk(DiskUse { used_bytes, room_bytes: DISK_BYTES - used_bytes });
        assert_eq!(stores.write("press", 10), 10);
    }
    stores.pass(1000);
    assert_eq!(stores.stored(HOME, "R").len(), 300);
    assert!(stores.stored(PLANT, "R").len() > 10, "a restored home needs the latest readings");
}

/// Rights of a site whose broker knows that the home stores the subjects below `moved`.
struct Informed;

impl Permissions for Informed {
    fn is_own(&self) -> bool {
        true
    }

    fn may_read(&self, _: &RawFilter) -> bool {
        true
    }

    fn may_write(&self, _: RawName<'_>) -> bool {
        true
    }

    fn subjects_of_home(&self) -> Arc<[RawFilter]> {
        [RawFilter::parse(b"moved.>").unwrap()].into()
    }
}

#[test]
fn a_site_refuses_a_message_whose_subject_has_left_for_the_home() {
    let mut stores = plant();
    stores.homes[PLANT].keeper.set_permissions(Arc::new(Informed));
    let mut answer_to = |subject: &str| {
        let reply = Some(Address { inbox: format!("{REPLY_PREFIX}1").into(), origin: BrokerIndex(1), token: 2 });
        let (headers, payload) = (Bytes::new(), Bytes::new());
        let publish =
            Operation { subject: subject.into(), headers, payload, reply, permissions: Arc::new(All), mqtt: None };
        String::from_utf8(stores.homes[PLANT].run(Some(&publish)).remove(0).payload.into()).unwrap()
    };
    assert!(answer_to("moved.x").contains("send it again"));
    assert_eq!(answer_to("other"), "", "no stream is no refusal");
}
