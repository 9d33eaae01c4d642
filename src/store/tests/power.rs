//! Power cuts and failed syncs, in commits, commands, creation and recovery. `GLOCAL_POWER_SEEDS` sets the number of histories.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use glocal_stream::store::{CommitError, KeyRange, TenantChanges, Term};

use super::recorder::Platter;
use super::{Model, REPLACE, Random, Site, apply, row, tenant, writes};

const TENANTS: [&str; 2] = ["a", "b"];
type State = [Model; 2];

#[derive(Default)]
struct Trial {
    random: Random,
    /// Number of cuts by their moment.
    cuts: BTreeMap<&'static str, usize>,
}

#[test]
fn every_answered_commit_survives_a_power_cut() {
    let mut trial = Trial::default();
    for seed in 0..seeds() {
        trial.random = Random(seed);
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| trial.history()));
        assert!(result.is_ok(), "repeat with: GLOCAL_POWER_SEEDS={} cargo test -p glocal-store power", seed + 1);
    }
    println!("{} power cuts, nothing lost: {:?}", trial.cuts.values().sum::<usize>(), trial.cuts);
    assert_eq!(trial.cuts.len(), 9, "each moment was tried");
}

#[test]
fn a_compaction_survives_a_power_cut_and_a_failed_sync() {
    // Each sync is the failing one once.
    assert!((0..).find(|good_syncs| compaction(*good_syncs)) > Some(10));
}

/// Returns true if the compaction needs at most `good_syncs`.
fn compaction(good_syncs: u64) -> bool {
    let site = Site::new();
    site.commit(writes("b", Term(0), &Vec::from_iter((0..10).map(|number| row(number, vec![1; 500_000]))))).unwrap();
    let state = [site.fill("a", 20), Model::new()];
    site.commit(TenantChanges { deleted: vec![KeyRange::ALL], ..writes("b", Term(0), &[]) }).unwrap();
    let file = || std::fs::read(site.dir.path().join("streams.redb")).unwrap();
    assert!(file().len() > 5_000_000);
    *site.store.tables.recorder.platter.lock() = Some(Platter::new(file(), good_syncs));
    site.lose_reserve();
    site.store.tend();
    site.store.tables.recorder.with(|platter| platter.skips_cuts = true);
    let is_complete = open_on_a_failing_disk(&site, good_syncs);
    assert!(site.rows("a") == state[0] && (!is_complete || file().len() < 2_000_000));
    let mut trial = Trial::default();
    trial.check_cuts(&site, "compaction", &[&state]);
    let image = site.store.tables.recorder.with(Platter::cut).unwrap();
    trial.check(&site, "compaction", ("streams.redb", image), &[&state]);
    is_complete
}

fn seeds() -> u64 {
    std::env::var("GLOCAL_POWER_SEEDS").map_or(1, |seeds| seeds.parse().unwrap())
}

/// Opens the database again. The sync after `good_syncs` fails. Returns true if there was no such sync.
fn open_on_a_failing_disk(site: &Site, good_syncs: u64) -> bool {
    let recorder = &site.store.tables.recorder;
    let failing = recorder.syncs.load(Ordering::SeqCst) + good_syncs;
    recorder.with(|platter| platter.failing_sync = Some(failing));
    let _ = site.store.tables.open();
    recorder.with(|platter| platter.failing_sync = None);
    recorder.syncs.load(Ordering::SeqCst) <= failing
}

impl Trial {
    fn history(&mut self) {
        let site = Site::new();
        let recorder = &site.store.tables.recorder;
        *recorder.platter.lock() = Some(Platter::new(Vec::new(), self.random.next()));
        let mut state = State::default();
        self.commit(&site, &mut state, "creation");
        let backup = (site.export("a"), state[0].clone());
        for step in 0..16 {
            let before = state.clone();
            match step {
                4 => {
                    site.store.rotate(&tenant("a")).unwrap();
                    site.settle();
                    self.check_cuts(&site, "rotation", &[&state]);
                }
                8 => {
                    site.store.import(&tenant("a"), REPLACE, &mut &backup.0[..]).unwrap();
                    state[0] = backup.1.clone();
                    self.check_cuts(&site, "import", &[&before, &state]);
                }
                12 => {
                    site.store.erase(&tenant("b"), Some(1)).unwrap();
                    site.settle();
                    state[1].clear();
                    self.check_cuts(&site, "erasure", &[&before, &state]);
                }
                14 => {
                    open_on_a_failing_disk(&site, self.random.below(16));
                    assert!(TENANTS.map(|name| site.rows(name)) == state);
                    self.check_cuts(&site, "restart", &[&state]);
                }
                2 | 5 | 9 | 10 => {
                    let failing = recorder.syncs.load(Ordering::SeqCst) + step % 2;
                    recorder.with(|platter| platter.failing_sync = Some(failing));
                    self.commit(&site, &mut state, "failed sync");
                }
                _ => self.commit(&site, &mut state, "commit"),
            }
            let image = recorder.with(Platter::cut).unwrap();
            self.check(&site, "after the answer", ("streams.redb", image), &[&state]);
        }
    }

    /// Commits for both tenants at once, and checks the cuts during this commit.
    fn commit(&mut self, site: &Site, state: &mut State, moment: &'static str) {
        let before = state.clone();
        let term = |name| site.store.own(&tenant(name)).unwrap();
        let changes = TENANTS.map(|name| TenantChanges { term: term(name), ..self.random.changes(name, 40) });
        state.iter_mut().zip(&changes).for_each(|(model, changes)| apply(model, changes));
        let result = site.store.commit(&changes);
        assert_eq!(result.is_err(), moment == "failed sync", "{result:?}");
        if result.is_err() {
            open_on_a_failing_disk(site, self.random.below(6));
        }
        let found = TENANTS.map(|name| site.rows(name));
        match result {
            Ok(()) => assert!(found == *state),
            Err(CommitError::Unknown(_)) => assert!(found == *state || found == before),
            Err(_) => {
                assert!(found == before, "a refused commit was stored");
                *state = before.clone();
            }
        }
        self.check_cuts(site, moment, &[&before, state]);
        *state = found;
    }

    fn check_cuts(&mut self, site: &Site, moment: &'static str, allowed: &[&State]) {
        for cut in site.store.tables.recorder.with(|platter| std::mem::take(&mut platter.cuts)).unwrap_or_default() {
            self.check(site, moment, cut, allowed);
        }
    }

    /// Opens the file that a cut has left, and writes to it. Sometimes the power fails again meanwhile.
    fn check(&mut self, origin: &Site, moment: &'static str, (name, image): (&str, Vec<u8>), allowed: &[&State]) {
        *self.cuts.entry(moment).or_default() += 1;
        let site = Site::new();
        std::fs::copy(origin.key_file(), site.key_file()).unwrap();
        std::fs::write(site.dir.path().join(name), &image).unwrap();
        if name == "streams.redb" && self.random.below(24) == 0 {
            *site.store.tables.recorder.platter.lock() = Some(Platter::new(image, self.random.next()));
        }
        let spaces = site.settle();
        let mut found = TENANTS.map(|name| site.rows(name));
        assert!(allowed.contains(&&found), "a cut during '{moment}' left a state that never existed, or an old one");
        assert_eq!(spaces, found.iter().filter(|rows| !rows.is_empty()).count(), "garbage is left");
        self.check_cuts(&site, "recovery", allowed);
        self.commit(&site, &mut found, "recovery");
    }
}
