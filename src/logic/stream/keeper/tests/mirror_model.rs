//! Random accidents of streams and their copies.
//!
//! A mirror that says `current` must equal its origin, and each one heals. `missed` of a source counts each lost
//! message that the source knew of, and no other. With a filter, `maybe_missed` covers the lost messages that it could
//! not know of.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::stores::{HOME, PLANT, Stores, origin};
use super::*;
use crate::limits::{COPY_FULL_REQUEST_INTERVAL_MS, RESUMPTIONS_MAX};

const HOUR_NS: u64 = 3600 * 1_000_000_000;
const KEYS: u8 = 8;
const VALUE_BYTES: usize = 900;
/// Quota of the plant that holds only some of the messages.
const SMALL_QUOTA: u64 = 4000;

type Backup = BTreeMap<Key, Bytes>;

#[derive(Clone, Copy, Debug)]
enum Event {
    Put(u8),
    Purge(u8),
    Quota {
        is_small: bool,
    },
    Cut(bool),
    Restart(usize),
    /// A store gets another setting for compression.
    Switch(usize),
    /// The origin starts more often than a position has lives, and stores a message each time.
    Restarts,
    Backup(usize),
    Restore(usize),
    /// The origin loses its disk, and gets the stream again.
    Replace,
    /// The origin loses the consumer of the copy.
    LoseConsumer,
    /// The clock of a store is off by so many days from now on.
    Clock(usize, i8),
    /// The clock of a store is days ahead for a moment.
    Jump(usize),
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
        1 => store().prop_map(Event::Switch),
        1 => Just(Event::Restarts),
        2 => store().prop_map(Event::Backup),
        2 => store().prop_map(Event::Restore),
        1 => Just(Event::Replace),
        2 => Just(Event::LoseConsumer),
        2 => (store(), -1..=1_i8).prop_map(|(at, sign)| Event::Clock(at, 2 * sign)),
        1 => store().prop_map(Event::Jump),
        3 => Just(Event::Look),
    ]
}

/// The origin `KV_c` at the home, and its copy of the same name at the plant.
struct World {
    stores: Stores,
    origin: Value,
    backups: [Backup; 3],
    quota: u64,
    /// Key of each message. The numbers of messages begin with 1.
    keys: Vec<u8>,
}

impl World {
    fn new(origin: Value, copy: Value) -> Self {
        let origin = answers::merged(origin, json!({ "subjects": ["$KV.c.>"] }));
        let mut stores = Stores::new(false);
        stores.create(HOME, "KV_c", origin.clone());
        stores.create(PLANT, "KV_c", copy);
        let backups = stores.homes.each_ref().map(|home| home.rows.clone());
        Self { stores, origin, backups, quota: 1 << 20, keys: Vec::new() }
    }

    /// Stores a message that differs from all others.
    fn put(&mut self, key: u8) {
        self.keys.push(key);
        self.stores.publish(HOME, &format!("$KV.c.{key}"), &format!("{:0VALUE_BYTES$}", self.keys.len()));
    }

    /// Returns the numbers of the messages that a store has.
    fn numbers(&self, at: usize) -> Vec<usize> {
        self.stores.words(at, "KV_c").split_whitespace().map(|word| word.parse().unwrap()).collect()
    }

    fn purge(&mut self, body: &Value) {
        self.stores.ask(HOME, "STREAM.PURGE.KV_c", body);
    }

    fn apply(&mut self, event: Event) {
        let stores = &mut self.stores;
        match event {
            Event::Put(key) => self.put(key),
            Event::Purge(key) => self.purge(&json!({ "filter": format!("$KV.c.{key}") })),
            Event::Quota { is_small } => self.quota = if is_small { SMALL_QUOTA } else { 1 << 20 },
            Event::Cut(is_cut) => stores.cut = is_cut.then_some(PLANT),
            Event::Restart(at) => stores.restart(at, None),
            Event::Switch(at) => stores.homes[at].keeper.quota.compresses ^= true,
            Event::Restarts => (0..RESUMPTIONS_MAX + 2).for_each(|_| {
                self.stores.restart(HOME, None);
                self.put(0);
            }),
            Event::Backup(at) => self.backups[at] = stores.homes[at].rows.clone(),
            Event::Restore(at) => stores.restart(at, Some(&self.backups[at])),
            Event::Replace => {
                stores.restart(HOME, Some(&BTreeMap::new()));
                stores.create(HOME, "KV_c", self.origin.clone());
            }
            Event::LoseConsumer => {
                let consumer = stores.shown(PLANT, "KV_c", "consumer");
                stores.ask(HOME, &format!("CONSUMER.DELETE.KV_c.{}", consumer.as_str().unwrap()), &json!({}));
            }
            Event::Clock(at, days) => {
                stores.homes[at].start_ns =
                    START_NS.saturating_add_signed(i64::from(days) * 24 * HOUR_NS.cast_signed());
                stores.info(at, "KV_c");
            }
            Event::Jump(at) => {
                stores.homes[at].start_ns += 48 * HOUR_NS;
                stores.info(at, "KV_c");
                stores.homes[at].start_ns -= 48 * HOUR_NS;
            }
            Event::Look => stores.cut = None,
        }
        self.stores.homes[PLANT].keeper.quota.bytes = self.quota;
    }

    /// Lets both ends have contact for some seconds. Returns true if the copy is then current.
    fn is_current_after(&mut self, seconds: u64) -> bool {
        self.stores.cut = None;
        self.stores.pass(seconds * 1000);
        self.stores.shown(PLANT, "KV_c", "state") == "current"
    }
}

fn run_mirror(events: &[Event]) {
    let bucket = json!({ "max_msgs_per_subject": 1, "discard": "new", "max_age": 24 * HOUR_NS });
    let mut world = World::new(bucket.clone(), answers::merged(bucket, json!({ "mirror": origin("KV_c", "home") })));
    let is_equal = |world: &World| world.stores.stored(PLANT, "KV_c") == world.stores.stored(HOME, "KV_c");
    for event in events {
        world.apply(*event);
        if matches!(event, Event::Look) && world.is_current_after(16) {
            assert!(is_equal(&world), "a current mirror has {:?} of {:?}", world.numbers(PLANT), world.numbers(HOME));
        }
    }

    // With a small quota, too, a mirror heals once its origin holds no more than fits.
    (2..KEYS).for_each(|key| world.apply(Event::Purge(key)));
    assert!(world.is_current_after(45), "{}", world.stores.info(PLANT, "KV_c")["mirror"]);
    assert!(is_equal(&world), "a current mirror has {:?} of {:?}", world.numbers(PLANT), world.numbers(HOME));
}

/// Messages that a source must know of, by their numbers.
#[derive(Clone, Debug, Default)]
struct Knowledge {
    known: BTreeSet<usize>,
    lost: BTreeSet<usize>,
    /// Its figures `missed` and `maybe_missed` at the last check.
    figures: [usize; 2],
}

impl Knowledge {
    /// Lets both ends have contact, and checks the source. `history` has all messages that the origin has stored, as
    /// far as it knows.
    fn check(&mut self, world: &mut World, history: &[usize], is_filtered: bool) {
        // A full source asks again only after a pause.
        let is_current = world.is_current_after(16) || world.is_current_after(COPY_FULL_REQUEST_INTERVAL_MS / 1000);
        let matches = |number: &usize| !is_filtered || world.keys[number - 1].is_multiple_of(2);
        let copied = world.numbers(PLANT);
        let held: Vec<_> = world.numbers(HOME).into_iter().filter(matches).collect();
        assert!(copied.is_sorted_by(|a, b| a < b), "a message was repeated: {copied:?}");
        let is_newly_lost =
            |number: &&usize| !copied.contains(number) && !held.contains(number) && !self.lost.contains(number);
        let known_losses = self.known.iter().filter(is_newly_lost).count();
        self.known.extend(history.iter().copied().filter(matches));
        let losses: Vec<_> = self.known.iter().filter(is_newly_lost).copied().collect();
        self.lost.extend(&losses);

        let shown = ["missed", "maybe_missed"]
            .map(|key| usize::try_from(world.stores.shown(PLANT, "KV_c", key).as_u64().unwrap()).unwrap());
        let [missed, maybe_missed] = [shown[0] - self.figures[0], shown[1] - self.figures[1]];
        let scene = format!("{shown:?} after {self:?}, with {losses:?}: {copied:?} of {held:?}");
        assert!((known_losses..=losses.len()).contains(&missed), "{scene}");
        assert!(missed + maybe_missed >= losses.len() && (is_filtered || maybe_missed == 0), "{scene}");
        self.figures = shown;
        assert!(!is_current || held.iter().all(|number| copied.contains(number) || self.lost.contains(number)));
    }
}

fn run_source(events: &[Event], is_filtered: bool) {
    let even_keys: Vec<_> = (0..KEYS).step_by(2).map(|key| json!({ "src": format!("$KV.c.{key}") })).collect();
    let source =
        answers::merged(origin("KV_c", "home"), json!({ "subject_transforms": is_filtered.then_some(even_keys) }));
    let mut world = World::new(json!({ "max_msgs": 14 }), json!({ "sources": [source] }));
    let (mut knowledge, mut saved_knowledge) = (Knowledge::default(), Knowledge::default());
    let (mut history, mut saved_history) = (Vec::new(), Vec::new());
    for event in events.iter().copied().chain([Event::Quota { is_small: false }, Event::Look]) {
        // A source without room hears of new messages only now and then, so its knowledge is certain only after a wait.
        let has_contact = world.stores.cut.is_none();
        let needs_knowledge = matches!(
            event,
            Event::Cut(true) | Event::Backup(PLANT) | Event::Restore(HOME) | Event::Replace | Event::LoseConsumer
        );
        if has_contact && needs_knowledge {
            knowledge.check(&mut world, &history, is_filtered);
        }
        let before = world.keys.len();
        match event {
            Event::Purge(keep) => world.purge(&json!({ "keep": keep })),
            _ => world.apply(event),
        }
        history.extend(before + 1..=world.keys.len());
        match event {
            Event::Backup(HOME) => saved_history.clone_from(&history),
            Event::Restore(HOME) => history.clone_from(&saved_history),
            Event::Backup(_) => saved_knowledge = knowledge.clone(),
            Event::Restore(_) => knowledge = saved_knowledge.clone(),
            // The backup of the earlier stream would bring back messages that have counted as lost.
            Event::Replace => {
                history.clear();
                saved_history.clear();
                world.apply(Event::Backup(HOME));
            }
            Event::Look => knowledge.check(&mut world, &history, is_filtered),
            _ => {}
        }
    }
    assert!(world.is_current_after(0));
}

#[test]
fn a_filtered_source_tells_known_losses_from_gaps_when_its_origin_has_lost_the_count() {
    let source = answers::merged(origin("KV_c", "home"), json!({ "filter_subject": "$KV.c.0" }));
    let mut world = World::new(json!({}), json!({ "sources": [source] }));
    world.apply(Event::Quota { is_small: true });
    [0, 1].repeat(8).into_iter().for_each(|key| world.put(key));
    assert!(!world.is_current_after(COPY_FULL_REQUEST_INTERVAL_MS / 1000));
    let lag = world.stores.shown(PLANT, "KV_c", "lag").as_u64().unwrap();
    assert!(lag > 1);

    // The source never hears of the last five messages, and the origin keeps only two.
    world.apply(Event::Cut(true));
    world.apply(Event::LoseConsumer);
    [1, 0, 1, 0, 1].into_iter().for_each(|key| world.put(key));
    world.purge(&json!({ "keep": 2 }));
    world.apply(Event::Quota { is_small: false });
    assert!(world.is_current_after(16));
    world.apply(Event::Restart(PLANT));
    assert!(world.is_current_after(16));
    assert_eq!(["missed", "maybe_missed"].map(|key| world.stores.shown(PLANT, "KV_c", key)), [lag, 3]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases / 2))]

    #[test]
    fn a_mirror_that_says_current_equals_its_origin(events in prop::collection::vec(event(), 1..50)) {
        run_mirror(&events);
    }

    #[test]
    fn missed_counts_each_lost_message_that_the_copy_knew_of_and_no_other(events in prop::collection::vec(event(), 1..50)) {
        run_source(&events, false);
    }

    #[test]
    fn with_filters_missed_counts_no_message_that_has_not_matched(events in prop::collection::vec(event(), 1..50)) {
        run_source(&events, true);
    }
}
