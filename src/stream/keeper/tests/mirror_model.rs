//! Random accidents of a bucket and its mirror. A mirror that says `current` must equal its origin, and each one heals.

use proptest::prelude::*;

use super::stores::{HOME, PLANT, Stores, origin};
use super::*;

const DAY_NS: u64 = 24 * 3600 * 1_000_000_000;
const KEYS: u8 = 8;
const VALUE_BYTES: usize = 900;
/// Quota of the plant that holds only some of the keys.
const SMALL_QUOTA: u64 = 4000;

#[derive(Clone, Copy, Debug)]
enum Event {
    Put(u8),
    Purge(u8),
    Quota {
        is_small: bool,
    },
    Cut(bool),
    Restart(usize),
    Backup(usize),
    Restore(usize),
    /// The origin loses its disk, and gets the bucket again.
    Replace,
    /// The clock of the plant is days ahead for a moment.
    Jump,
    Look,
}

fn event() -> impl Strategy<Value = Event> {
    let store = || prop_oneof![Just(HOME), Just(PLANT)];
    prop_oneof![
        10 => (0..KEYS).prop_map(Event::Put),
        3 => (0..KEYS).prop_map(Event::Purge),
        2 => any::<bool>().prop_map(|is_small| Event::Quota { is_small }),
        2 => any::<bool>().prop_map(Event::Cut),
        2 => store().prop_map(Event::Restart),
        2 => store().prop_map(Event::Backup),
        2 => store().prop_map(Event::Restore),
        1 => Just(Event::Replace),
        1 => Just(Event::Jump),
        3 => Just(Event::Look),
    ]
}

fn bucket(more: Value) -> Value {
    answers::merged(json!({ "max_msgs_per_subject": 1, "discard": "new", "max_age": DAY_NS }), more)
}

/// Lets both ends have contact for some seconds. Returns true if the mirror is then current, and checks that claim.
fn is_current_after(stores: &mut Stores, seconds: u64) -> bool {
    stores.cut = None;
    stores.pass(seconds * 1000);
    let is_current = stores.shown(PLANT, "KV_c", "state") == "current";
    assert!(!is_current || stores.stored(PLANT, "KV_c") == stores.stored(HOME, "KV_c"), "a current mirror differs");
    is_current
}

fn run(events: &[Event]) {
    let mut stores = Stores::new(false);
    let create = |stores: &mut Stores| stores.create(HOME, "KV_c", bucket(json!({ "subjects": ["$KV.c.>"] })));
    create(&mut stores);
    stores.create(PLANT, "KV_c", bucket(json!({ "mirror": origin("KV_c", "home") })));
    let mut backups = stores.homes.each_ref().map(|home| home.rows.clone());
    let mut quota = stores.homes[PLANT].keeper.quota.bytes;

    for (index, event) in events.iter().enumerate() {
        match *event {
            Event::Put(key) => stores.publish(HOME, &format!("$KV.c.{key}"), &format!("{index:0VALUE_BYTES$}")),
            Event::Purge(key) => {
                drop(stores.ask(HOME, "STREAM.PURGE.KV_c", &json!({ "filter": format!("$KV.c.{key}") })));
            }
            Event::Quota { is_small } => quota = if is_small { SMALL_QUOTA } else { 1 << 20 },
            Event::Cut(is_cut) => stores.cut = is_cut.then_some(PLANT),
            Event::Restart(at) => stores.restart(at, None),
            Event::Backup(at) => backups[at] = stores.homes[at].rows.clone(),
            Event::Restore(at) => stores.restart(at, Some(&backups[at])),
            Event::Replace => {
                stores.restart(HOME, Some(&BTreeMap::new()));
                create(&mut stores);
            }
            Event::Jump => {
                stores.homes[PLANT].start_ns += 2 * DAY_NS;
                stores.pass(100);
                stores.homes[PLANT].start_ns -= 2 * DAY_NS;
            }
            Event::Look => drop(is_current_after(&mut stores, 16)),
        }
        stores.homes[PLANT].keeper.quota.bytes = quota;
    }

    // With a small quota, too, a mirror heals once its origin holds no more than fits.
    for key in 2..KEYS {
        stores.ask(HOME, "STREAM.PURGE.KV_c", &json!({ "filter": format!("$KV.c.{key}") }));
    }
    assert!(is_current_after(&mut stores, 45), "{}", stores.info(PLANT, "KV_c")["mirror"]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases / 2))]

    #[test]
    fn a_mirror_that_says_current_equals_its_origin(events in prop::collection::vec(event(), 1..50)) {
        run(&events);
    }
}
