//! Power cuts, failed syncs and full disks: in commits, checkpoints, commands, creation, upgrade, replay and
//! compaction. `GLOCAL_POWER_SEEDS` sets the number of histories.

use std::collections::{BTreeMap, BTreeSet};

use glocal_stream::store::{CommitError, KeyRange, TenantChanges, Term};

use super::recorder::{Fault, Platter};
use super::versions::downgrade;
use super::{INLINE, Image, Model, REPLACE, Random, SMALL, Site, apply, row, tenant, writes};

const TENANTS: [&str; 2] = ["a", "b"];
type State = [Model; 2];

#[derive(Default)]
struct Trial {
    random: Random,
    /// Number of cuts by their moment.
    cuts: BTreeMap<&'static str, usize>,
}

// tier: complete
#[test]
fn every_answered_commit_survives_a_power_cut() {
    let mut trial = Trial::default();
    for seed in super::seeds_from_first(seeds().into()) {
        trial.random = Random(seed);
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| trial.history()));
        assert!(result.is_ok(), "repeat with: TEST_SEED={seed} cargo test -p glocal-store power");
    }
    println!("{} power cuts, nothing lost: {:?}", trial.cuts.values().sum::<usize>(), trial.cuts);
    assert_eq!(trial.cuts.len(), 10, "each moment was tried");
}

#[test]
fn an_upgrade_survives_a_fault_and_a_power_cut_at_each_sync() {
    for version in [1, 2].into_iter().take(seeds() as usize) {
        let site = Site::with(INLINE);
        let state = [site.fill("a", 3), site.fill("b", 1)];
        let syncs = fail_each_sync("upgrade", &downgrade(site, version), &state, |site| _ = site.store.files().open());
        assert!(syncs >= 5, "{syncs}");
    }
}

#[test]
fn a_replay_survives_a_fault_and_a_power_cut_at_each_sync() {
    let site = Site::with(SMALL);
    site.fill("a", 1);
    site.fill("b", 1);
    // The log gets pointers to a batch, and a large value of its own.
    let state = [site.fill("a", 4), site.fill("b", 2)];
    let syncs = fail_each_sync("replay", &site.kill(), &state, |site| _ = site.store.files().open());
    assert!(syncs >= 4, "{syncs}");
}

/// Returns a store with a frozen memtable, of which some values are large, and the rows of its tenants.
fn with_frozen_memtable() -> (Site, State) {
    let site = Site::with(SMALL);
    site.fill("a", 1);
    site.fill("b", 1);
    let state = [site.fill("a", 2), site.fill("b", 1)];
    while !site.is_checkpoint_due() {
        site.fill("b", 0);
    }
    (site, state)
}

#[test]
fn commits_beside_a_checkpoint_survive_its_faults_and_a_power_cut_at_each_sync() {
    let mut trial = Trial::default();
    for seed in super::seeds_from_first(seeds().into()) {
        // The last round has no fault.
        for (good_syncs, fault) in
            [0, 1, 9].into_iter().flat_map(|number| [Fault::Sync, Fault::Full].map(|fault| (number, fault)))
        {
            let (site, mut state) = with_frozen_memtable();
            // The platter takes all files for synced, and so they are.
            record(&site, seed + good_syncs);
            site.during_checkpoint(|| {
                let before = state.clone();
                let changes = TenantChanges {
                    deleted: vec![KeyRange::new(super::key(0), super::key(1))],
                    ..writes("a", Term(0), &[row(5, "new")])
                };
                apply(&mut state[0], &changes);
                site.commit(changes).unwrap();
                trial.check_cuts(&site, "checkpoint", &[&before, &state]);
                *site.recorder().fault.lock() = Some(fault(site.syncs() + good_syncs));
            });
            *site.recorder().fault.lock() = None;
            trial.check_until_now(&site, "checkpoint", &state);
            site.store.run_maintenance();
            assert!(TENANTS.map(|name| site.rows(name)) == state);
            trial.check_until_now(&site, "checkpoint", &state);
        }
    }
    println!("{} power cuts, nothing lost: {:?}", trial.cuts.values().sum::<usize>(), trial.cuts);
}

#[test]
fn a_compaction_survives_a_fault_and_a_power_cut_at_each_sync() {
    let site = Site::with(SMALL);
    site.fill("b", 12);
    site.delete("b", 4..11);
    let state = [site.fill("a", 2), site.rows("b")];
    let syncs = fail_each_sync("compaction", &site.stop(), &state, |site| {
        while site.store.run_maintenance() {
            site.store.tables.run_due_checkpoint();
        }
        assert!(site.recorder().fault.lock().is_some() || site.segments().values().sum::<u64>() < 90_000);
    });
    assert!(syncs >= 10, "{syncs}");
}

#[test]
fn no_cut_shows_a_value_in_an_upgrade_commit_checkpoint_replay_or_compaction() {
    let secrets = |numbers: std::ops::Range<u64>| {
        let value = |number| b"top-secret".repeat(if number % 2 == 0 { 2 } else { 1000 });
        Vec::from_iter(numbers.map(|number| row(number, value(number))))
    };
    let old = Site::with(INLINE);
    old.commit(writes("a", Term(0), &secrets(0..2))).unwrap();
    let site = downgrade(old, 2).site(SMALL);
    record(&site, 1);
    site.commit(writes("a", Term(0), &secrets(2..30))).unwrap();
    site.commit(writes("a", Term(0), &secrets(30..32))).unwrap();
    site.store.files().open().unwrap();
    site.delete("a", 4..28);
    site.settle();
    assert!(!site.segments().contains_key(&1), "the first segment was compacted");

    let mut cuts = site.recorder().with(|platter| std::mem::take(&mut platter.cuts)).unwrap();
    cuts.push(site.kill());
    let files: BTreeSet<_> = cuts.into_iter().flat_map(|cut| cut.files.into_values()).collect();
    let occurs = |text| files.iter().any(|file| String::from_utf8_lossy(file).contains(text));
    assert!(occurs("checkpoint") && !occurs("top-secret"));
}

// tier: complete
#[test]
fn shrinking_the_database_survives_a_power_cut_and_a_failed_sync() {
    // Each sync is the failing one once.
    assert!((0..).find(|good_syncs| shrink(*good_syncs)) > Some(10));
}

/// Returns true if redb's compaction needs at most `good_syncs`.
fn shrink(good_syncs: u64) -> bool {
    let site = Site::with(INLINE);
    site.commit(writes("b", Term(0), &Vec::from_iter((0..10).map(|number| row(number, vec![1; 500_000]))))).unwrap();
    let state = [site.fill("a", 20), Model::new()];
    site.commit(TenantChanges { deleted: vec![KeyRange::ALL], ..writes("b", Term(0), &[]) }).unwrap();
    let length = || site.path("streams.redb").metadata().unwrap().len();
    assert!(length() > 5_000_000);
    record(&site, good_syncs);
    site.recorder().with(|platter| platter.skips_cuts = true);
    site.lose_reserve();
    site.store.tables.measure();
    let is_complete = !with_fault(&site, Fault::Sync, good_syncs, || _ = site.store.files().open());
    assert!(site.rows("a") == state[0] && (!is_complete || length() < 2_000_000));
    Trial::default().check_until_now(&site, "shrinking", &state);
    is_complete
}

fn seeds() -> u32 {
    std::env::var("GLOCAL_POWER_SEEDS").map_or(1, |seeds| seeds.parse().unwrap())
}

fn record(site: &Site, seed: u64) {
    *site.recorder().platter.lock() = Some(Platter::new(site.dir.path(), seed));
}

/// Does some work with a fault after `good_syncs`. Returns true if the work had more syncs.
fn with_fault(site: &Site, fault: fn(u64) -> Fault, good_syncs: u64, work: impl FnOnce()) -> bool {
    let failing = site.syncs() + good_syncs;
    *site.recorder().fault.lock() = Some(fault(failing));
    work();
    *site.recorder().fault.lock() = None;
    site.syncs() > failing
}

/// Repeats work that changes no row: with cuts in all syncs, and with each fault at each sync. Returns the number of
/// syncs.
fn fail_each_sync(moment: &'static str, image: &Image, state: &State, work: impl Fn(&Site)) -> u64 {
    let mut trial = Trial::default();
    let mut syncs = 0;
    for seed in super::seeds_from_first(seeds().into()) {
        let site = image.site(SMALL);
        record(&site, seed);
        work(&site);
        syncs = site.syncs();
        trial.check_until_now(&site, moment, state);
        for (good_syncs, fault) in (0..syncs).flat_map(|number| [Fault::Sync, Fault::Full].map(|fault| (number, fault)))
        {
            let site = image.site(SMALL);
            record(&site, trial.random.next());
            site.recorder().with(|platter| platter.skips_cuts = true);
            with_fault(&site, fault, good_syncs, || work(&site));
            // The store recovers without a restart, and builds on nothing that the fault has lost.
            site.store.files().open().unwrap();
            site.settle();
            assert!(TENANTS.map(|name| site.rows(name)) == *state, "{:?}", fault(good_syncs));
            trial.check_until_now(&site, moment, state);
        }
    }
    println!("{} power cuts, nothing lost: {:?}", trial.cuts.values().sum::<usize>(), trial.cuts);
    syncs
}

impl Trial {
    fn history(&mut self) {
        let site = Site::with(SMALL);
        record(&site, self.random.next());
        let mut state = State::default();
        self.commit(&site, &mut state, "creation", None);
        let backup = (site.export("a"), state[0].clone());
        for step in 0..18 {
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
                    with_fault(&site, Fault::Sync, self.random.below(10), || _ = site.store.files().open());
                    assert!(TENANTS.map(|name| site.rows(name)) == state);
                    self.check_cuts(&site, "restart", &[&state]);
                }
                2 | 5 | 9 | 10 => self.commit(&site, &mut state, "failed sync", Some(Fault::Sync)),
                6 | 16 => self.commit(&site, &mut state, "full disk", Some(Fault::Full)),
                _ => self.commit(&site, &mut state, "commit", None),
            }
            if self.random.below(2) == 0 {
                self.move_frozen(&site, &state);
            }
            let image = site.recorder().with(Platter::cut).unwrap();
            self.check("after the answer", &image, &[&state]);
        }
    }

    /// Runs the checkpoint that is due, sometimes with a fault.
    fn move_frozen(&mut self, site: &Site, state: &State) {
        let fault = self.random.pick::<fn(u64) -> Fault>(&[Fault::Sync, Fault::Full]);
        if with_fault(site, fault, self.random.below(10), || site.store.tables.run_due_checkpoint()) {
            // Maintenance notices a failure, and the next use opens the store again.
            site.store.run_maintenance();
        }
        assert!(TENANTS.map(|name| site.rows(name)) == *state);
        self.check_cuts(site, "commit", &[state]);
    }

    /// Commits for both tenants at once, and checks the cuts during this commit.
    fn commit(&mut self, site: &Site, state: &mut State, moment: &'static str, fault: Option<fn(u64) -> Fault>) {
        let before = state.clone();
        let term = |name| site.store.own(&tenant(name)).unwrap();
        let mut changes = TENANTS.map(|name| TenantChanges { term: term(name), ..self.random.changes(name, 40) });
        // Most commits should be too small for a batch in a segment.
        let rows_max = self.random.pick(&[1, 2, usize::MAX]);
        for (model, changes) in state.iter_mut().zip(&mut changes) {
            changes.written.truncate(rows_max);
            apply(model, changes);
        }
        let mut result = Ok(());
        let mut commit = || result = site.store.commit(&changes);
        match fault {
            Some(fault) => {
                let has_met_fault = with_fault(site, fault, self.random.pick(&[0, 0, 1, 2]), commit);
                assert!(result.is_err() || !has_met_fault, "a failed sync was confirmed");
            }
            None => commit(),
        }
        if result.is_err() {
            assert!(fault.is_some(), "{result:?}");
            with_fault(site, Fault::Sync, self.random.below(8), || _ = site.store.files().open());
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

    fn check_until_now(&mut self, site: &Site, moment: &'static str, state: &State) {
        self.check_cuts(site, moment, &[state]);
        self.check(moment, &site.recorder().with(Platter::cut).unwrap(), &[state]);
    }

    fn check_cuts(&mut self, site: &Site, moment: &'static str, allowed: &[&State]) {
        for cut in site.recorder().with(|platter| std::mem::take(&mut platter.cuts)).unwrap_or_default() {
            self.check(moment, &cut, allowed);
        }
    }

    /// Opens the files that a cut has left, and writes to them. Sometimes the power fails again meanwhile.
    fn check(&mut self, moment: &'static str, image: &Image, allowed: &[&State]) {
        *self.cuts.entry(moment).or_default() += 1;
        let site = image.site(SMALL);
        if moment != "recovery" && self.random.below(40) == 0 {
            record(&site, self.random.next());
        }
        let spaces = site.settle();
        let mut found = TENANTS.map(|name| site.rows(name));
        assert!(allowed.contains(&&found), "a cut during '{moment}' left a state that never existed, or an old one");
        assert_eq!(spaces, found.iter().filter(|rows| !rows.is_empty()).count(), "garbage is left");
        site.recount();
        self.check_cuts(&site, "recovery", allowed);
        self.commit(&site, &mut found, "recovery", None);
    }
}
