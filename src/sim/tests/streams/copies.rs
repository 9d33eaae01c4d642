//! Guarantees of sources and mirrors, with three stores whose messages are lost, late and repeated.
//!
//! The site `plant` has the origin, the home has the copy, and the site `mill` mirrors that copy. The checker knows
//! only the requests and answers of clients.

use std::collections::BTreeSet;

use glocal_stream::key;

use super::stores::{HOME, MILL, PLANT, Stores, padding};
use super::*;

/// Kind of origin and copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Log,
    ShortLog,
    WorkQueue,
    Interest,
    Mirror,
    Bucket,
}

#[derive(Clone, Copy, Debug)]
struct Scenario {
    kind: Kind,
    is_filtered: bool,
    restores_copy: bool,
    /// True if the origin is restored, or deleted and created again.
    restores_origin: bool,
}

/// Rows of a store, and the confirmed publishes among them.
#[derive(Clone)]
struct Backup {
    rows: BTreeMap<(TenantKey, Key), Bytes>,
    confirmed: BTreeSet<u64>,
}

struct Trial {
    scenario: Scenario,
    stores: Stores,
    random: Random,
    /// Number of publishes. Each has its number at the beginning of its payload.
    published: u64,
    /// Numbers of unanswered publishes, by their requests.
    unanswered: BTreeMap<u64, u64>,
    /// Confirmed publishes in the origin's present history.
    confirmed: BTreeSet<u64>,
    backups: [Vec<Backup>; 2],
    /// Sequences that the origin's limit has deleted, and that a restore has brought back. The copy may have missed
    /// them for good.
    revived: BTreeSet<u64>,
    /// Number of publishes before the latest first contact. Restores of both ends can undo a contact, and the count
    /// with it.
    before_contact: u64,
}

#[derive(Debug, Default)]
struct Figures {
    copied: u64,
    repeated: u64,
    missed: u64,
    restarts: u64,
    packed_batches: u64,
    packed_parts: u64,
}

impl Scenario {
    fn of(seed: u64) -> Self {
        let kinds = [Kind::Log, Kind::ShortLog, Kind::WorkQueue, Kind::Interest, Kind::Mirror, Kind::Bucket];
        let restores = seed / 6 % 4;
        Self {
            kind: kinds[usize::try_from(seed % 6).unwrap()],
            is_filtered: (seed + seed / 6 + seed / 24) % 2 == 1,
            restores_copy: restores & 1 != 0,
            restores_origin: restores & 2 != 0,
        }
    }

    fn name(self) -> &'static str {
        if self.kind == Kind::Bucket { "KV_s" } else { "S" }
    }

    fn subject(self, number: u64) -> String {
        let half = if number.is_multiple_of(3) { "b" } else { "a" };
        format!("{}.{half}.{}", self.prefix(), number * 7 % 61)
    }

    fn prefix(self) -> &'static str {
        if self.kind == Kind::Bucket { "$KV.s" } else { "s" }
    }

    fn matches(self, number: u64) -> bool {
        !self.is_filtered || !number.is_multiple_of(3)
    }

    fn origin(self) -> Value {
        let mut config = match self.kind {
            Kind::Log | Kind::Mirror => json!({}),
            Kind::ShortLog => json!({ "max_msgs": 12 }),
            Kind::WorkQueue => json!({ "retention": "workqueue" }),
            Kind::Interest => json!({ "retention": "interest" }),
            Kind::Bucket => json!({ "max_msgs_per_subject": 2, "allow_rollup_hdrs": true }),
        };
        config["name"] = self.name().into();
        config["subjects"] = json!([format!("{}.>", self.prefix())]);
        config
    }

    fn copy(self) -> Value {
        let filter = if self.is_filtered { format!("{}.a.*", self.prefix()) } else { String::new() };
        let origin = json!({ "name": self.name(), "external": { "api": "$JS.plant.API" }, "filter_subject": filter });
        if self.is_mirror() {
            json!({ "name": self.name(), "mirror": origin })
        } else {
            json!({ "name": self.name(), "sources": [origin] })
        }
    }

    fn is_mirror(self) -> bool {
        matches!(self.kind, Kind::Mirror | Kind::Bucket)
    }
}

impl Trial {
    fn new(seed: u64) -> Self {
        let scenario = Scenario::of(seed);
        let mut trial = Self {
            scenario,
            stores: Stores::new(seed),
            random: Random::new(!seed),
            published: 0,
            unanswered: BTreeMap::new(),
            confirmed: BTreeSet::new(),
            backups: Default::default(),
            revived: BTreeSet::new(),
            before_contact: 0,
        };
        trial.stores.create(PLANT, &scenario.origin());
        // This backup has no consumer of the copy.
        trial.back_up(PLANT);
        trial.stores.create(HOME, &scenario.copy());
        trial.back_up(HOME);
        let second = json!({ "name": scenario.name(), "external": { "api": "$JS.home.API" } });
        trial.stores.create(MILL, &json!({ "name": scenario.name(), "mirror": second }));
        trial.stores.pass(1000);
        trial
    }

    fn act(&mut self) {
        let Scenario { kind, restores_copy, restores_origin, .. } = self.scenario;
        let store = self.random.below(3);
        match self.random.below(200) {
            0..4 => self.stores.worlds[store].crash(),
            4..7 => self.stores.toggle_cut(store),
            7..9 => self.stores.toggle_full(HOME),
            9..11 => self.stores.pass(self.random.between(1000, 12_000) as u64),
            11..15 => self.back_up(PLANT),
            15..19 => self.back_up(HOME),
            19..21 if restores_origin => self.restore(PLANT),
            21..23 if restores_copy => self.restore(HOME),
            23 if restores_origin && self.random.chance(30) => self.replace_origin(),
            24..32 if kind == Kind::Bucket => self.purge(),
            32 => self.stores.toggle_compression(store),
            _ => self.publish(),
        }
        if restores_copy && restores_origin && self.has_no_contact() {
            self.before_contact = self.published;
        }
        self.stores.pass(self.random.below(80).saturating_sub(30) as u64);
        for received in std::mem::take(&mut self.stores.worlds[PLANT].received) {
            if let Some(number) = self.unanswered.remove(&received.token)
                && received.json()["error"].is_null()
            {
                self.confirmed.insert(number);
            }
        }
    }

    /// Returns true if the copy's row and the origin's consumers are those of the first backups.
    fn has_no_contact(&self) -> bool {
        [(HOME, key::Kind::Source), (PLANT, key::Kind::Consumer)].into_iter().all(|(store, kind)| {
            let [now, first] = [&self.stores.worlds[store].rows, &self.backups[store][0].rows]
                .map(|rows| rows.iter().filter(move |((_, key), _)| key.kind == kind));
            now.eq(first)
        })
    }

    fn publish(&mut self) {
        self.published += 1;
        let number = self.published;
        let padding_bytes = if self.random.chance(10) { self.random.below(14_000) } else { 0 };
        let header = if self.scenario.kind == Kind::Bucket && self.random.chance(10) { "Nats-Rollup: sub" } else { "" };
        let payload = format!("{number} {}", padding(number, padding_bytes));
        let token = self.stores.send(PLANT, &self.scenario.subject(number), header, &payload);
        self.unanswered.insert(token, number);
    }

    fn purge(&mut self) {
        let subject = self.scenario.subject(self.random.bits() % 1000);
        let body = if self.random.chance(5) { json!({}) } else { json!({ "filter": subject }) };
        self.stores.send(PLANT, "$JS.API.STREAM.PURGE.KV_s", "", &body.to_string());
    }

    fn back_up(&mut self, store: usize) {
        let backup = Backup { rows: self.stores.worlds[store].rows.clone(), confirmed: self.confirmed.clone() };
        self.backups[store].push(backup);
    }

    fn restore(&mut self, store: usize) {
        let backups = &self.backups[store];
        let recent = if self.random.chance(70) { backups.len().saturating_sub(2) } else { 0 };
        let Backup { rows, confirmed } = self.random.pick(&backups[recent..]).unwrap().clone();
        if store == PLANT && self.scenario.kind == Kind::ShortLog {
            let oldest = message_keys(&self.stores.worlds[PLANT].rows).next();
            let is_deleted = |key: &Key| oldest.is_some_and(|oldest| key.stream == oldest.stream && key.a < oldest.a);
            self.revived.extend(message_keys(&rows).filter(is_deleted).map(|key| key.a));
        }
        self.stores.restore(store, rows);
        if store == PLANT {
            self.confirmed = confirmed;
            self.unanswered.clear();
        }
    }

    fn replace_origin(&mut self) {
        let faults = std::mem::take(&mut self.stores.worlds[PLANT].faults);
        self.stores.pass(5000);
        let deletion = self.stores.ask(PLANT, &format!("STREAM.DELETE.{}", self.scenario.name()), &json!({}));
        assert_eq!(deletion["success"], true, "{deletion}");
        self.stores.create(PLANT, &self.scenario.origin());
        self.confirmed.clear();
        self.unanswered.clear();
        self.stores.worlds[PLANT].faults = faults;
    }

    fn check(&mut self, figures: &mut Figures) {
        let Scenario { kind, is_filtered, restores_copy, restores_origin } = self.scenario;
        let name = self.scenario.name();
        let origin = self.stores.ask(PLANT, &format!("STREAM.INFO.{name}"), &json!({}))["state"].take();
        let info = self.stores.ask(HOME, &format!("STREAM.INFO.{name}"), &json!({}));
        let state = if self.scenario.is_mirror() { &info["mirror"] } else { &info["sources"][0] };
        assert_eq!((&state["state"], &state["lag"]), (&json!("current"), &json!(0)), "{state}");
        let [missed, maybe_missed, restarts] =
            ["missed", "maybe_missed", "restarts"].map(|key| state[key].as_u64().unwrap());
        assert!(is_filtered || maybe_missed == 0, "{state}");
        let missed = missed + maybe_missed;

        let copy = self.stores.messages(HOME, name);
        assert_eq!(self.stores.messages(MILL, name), copy, "the second mirror differs");
        let numbers: BTreeSet<_> = copy.iter().map(|(_, number)| *number).collect();
        let mut held = self.stores.messages(PLANT, name);
        held.retain(|(_, number)| self.scenario.matches(*number));
        assert!(numbers.iter().all(|number| self.scenario.matches(*number)));
        match kind {
            Kind::Mirror | Kind::Bucket => assert_eq!(copy, held, "the mirror differs"),
            Kind::WorkQueue | Kind::Interest => assert_eq!(held, [], "copied messages stay"),
            Kind::Log | Kind::ShortLog => {
                let gap: Vec<_> = held.iter().filter(|(_, number)| !numbers.contains(number)).collect();
                let is_counted = gap.iter().all(|(seq, _)| self.revived.contains(seq)) && gap.len() as u64 <= missed;
                assert!(is_counted, "the copy lacks {gap:?} of {held:?}: {state}");
            }
        }

        let wanted =
            self.confirmed.iter().filter(|number| **number > self.before_contact && self.scenario.matches(**number));
        let lacking: Vec<_> = wanted.filter(|number| !numbers.contains(number)).collect();
        assert!(kind == Kind::Bucket || lacking.len() as u64 <= missed, "{lacking:?} are skipped in silence: {state}");
        if !restores_origin {
            assert!(copy.is_sorted_by(|a, b| a.1 < b.1), "a message is repeated or out of order: {copy:?}");
            assert!(restarts == 0 || (kind == Kind::Bucket && restores_copy), "{state}");
            let may_miss =
                kind == Kind::ShortLog || (restores_copy && matches!(kind, Kind::WorkQueue | Kind::Interest));
            assert!(may_miss || missed == 0, "{state}");
            let stored = origin["last_seq"].as_u64().unwrap();
            assert!(is_filtered || kind == Kind::Bucket || copy.len() as u64 + missed == stored, "{state} {origin}");
        }
        figures.copied += copy.len() as u64;
        figures.repeated += (copy.len() - numbers.len()) as u64;
        figures.missed += missed;
        figures.restarts += restarts;
        figures.packed_batches += self.stores.packed[0];
        figures.packed_parts += self.stores.packed[1];
    }
}

fn message_keys(rows: &BTreeMap<(TenantKey, Key), Bytes>) -> impl Iterator<Item = Key> {
    rows.keys().map(|(_, key)| *key).filter(|key| key.kind == key::Kind::Message)
}

fn run(seed: u64, figures: &mut Figures) {
    let mut trial = Trial::new(seed);
    trial.stores.set_faults(trial.random.between(1, 9));
    for _ in 0..400 {
        trial.act();
    }
    trial.stores.heal();
    trial.stores.pass(90_000);
    trial.check(figures);
}

/// The default seeds have each kind of copy with each kind of restore. `GLOCAL_STREAM_SEEDS=<first>..<end>` chooses
/// others.
// tier: complete
#[test]
fn copies_keep_their_guarantees_for_many_seeds() {
    let seeds = seeds_or("0..24");
    let mut figures = Figures::default();
    let mut replays = String::new();
    for seed in seeds.clone() {
        if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run(seed, &mut figures))).is_err() {
            let command = format!("GLOCAL_STREAM_SEEDS={seed}..{} cargo test -p glocal-sim copies_keep", seed + 1);
            replays = format!("{replays}\n{:?}: {command}", Scenario::of(seed));
        }
    }
    println!("seeds {seeds:?}: {figures:?}");
    assert!(replays.is_empty(), "replay:{replays}");
    let Figures { copied, missed, restarts, packed_batches, packed_parts, .. } = figures;
    assert!(seeds.count() < 24 || ![copied, missed, restarts, packed_batches, packed_parts].contains(&0));
}
