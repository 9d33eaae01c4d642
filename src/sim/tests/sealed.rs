//! Sealed tenants with real cryptography, under all faults. Keys rotate, bundles arrive late, and members are removed.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use glocal_core::access::bundle::{Member, Sealing, Section};
use glocal_core::count::Drop as DropReason;
use glocal_core::name::Class;
use glocal_core::seal::{Digest, FrameCipher, Salt, Tag, TenantSecret};

use crate::act::subscription;
use crate::oracle::{Violation, ensure};
use crate::plan::Plan;
use crate::random::Random;
use crate::test_leaves::Leaves;
use crate::world::World;

/// A frame as its origin has sealed it.
#[derive(Debug)]
struct Frame {
    /// Version of the bundle whose key was used.
    version: usize,
    tenant: usize,
    salt: Salt,
    info: Vec<u8>,
    counter: u64,
    associated: Vec<u8>,
    text: Vec<u8>,
    tag: Tag,
}

type Frames = Arc<Mutex<Vec<Frame>>>;

/// A tenant key that records every frame which it seals.
#[derive(Debug)]
struct Recorded {
    secret: Box<dyn TenantSecret>,
    version: usize,
    tenant: usize,
    frames: Frames,
}

#[derive(Debug)]
struct RecordedCipher {
    cipher: Arc<dyn FrameCipher>,
    version: usize,
    tenant: usize,
    salt: Salt,
    info: Vec<u8>,
    frames: Frames,
}

impl TenantSecret for Recorded {
    fn new_salt(&self) -> Option<Salt> {
        self.secret.new_salt()
    }

    fn derive(&self, salt: &Salt, info: &[u8]) -> Option<Arc<dyn FrameCipher>> {
        let Self { version, tenant, .. } = *self;
        let cipher = self.secret.derive(salt, info)?;
        let frames = Arc::clone(&self.frames);
        Some(Arc::new(RecordedCipher { cipher, version, tenant, salt: *salt, info: info.to_vec(), frames }))
    }

    fn digest(&self, bytes: &[u8]) -> Digest {
        self.secret.digest(bytes)
    }
}

impl FrameCipher for RecordedCipher {
    fn seal(&self, counter: u64, associated: &[u8], text: &mut [u8]) -> Option<Tag> {
        let Self { version, tenant, salt, .. } = *self;
        let tag = self.cipher.seal(counter, associated, text)?;
        let (info, associated, text) = (self.info.clone(), associated.to_vec(), text.to_vec());
        self.frames.lock().unwrap().push(Frame { version, tenant, salt, info, counter, associated, text, tag });
        Some(tag)
    }

    fn open(&self, counter: u64, associated: &[u8], tag: &Tag, text: &mut [u8]) -> bool {
        self.cipher.open(counter, associated, tag, text)
    }
}

impl Frame {
    fn opens_with(&self, secret: &dyn TenantSecret) -> bool {
        let cipher = secret.derive(&self.salt, &self.info).unwrap();
        cipher.open(self.counter, &self.associated, &self.tag, &mut self.text.clone())
    }
}

/// What happened in all seeds.
#[derive(Debug, Default)]
struct Statistics {
    frames: usize,
    rotations: usize,
    crashes: u64,
    /// Deliveries of `ctrl` and `bulk` that had to happen, and did.
    kept: u64,
    /// Frames of these classes that arrived before or after their key.
    without_key: u64,
    /// Frames that a removed member tried to open.
    hidden: usize,
}

struct Sealed {
    world: World,
    leaves: Leaves,
    members: BTreeSet<usize>,
    /// For each version of the bundle, the keys of all tenants but the superusers'.
    bundles: Vec<Vec<Sealing>>,
    /// For each broker, its incarnation when it last took a bundle, and the version.
    installed: Vec<(u64, usize)>,
    /// Removed members, each with the first version without it.
    removed: Vec<(usize, usize)>,
    frames: Frames,
}

impl Sealed {
    fn new(seed: u64) -> Result<Self, Violation> {
        let mut random = Random::new(seed);
        let mut plan = Plan::draw(&mut random);
        (plan.faults, plan.liars, plan.superusers) = (true, false, false);
        let count = plan.nodes.len();
        let members = (0..count).filter(|node| [0, count - 1].contains(node) || random.chance(70)).collect();
        let mut sealed = Self {
            leaves: Leaves::new(plan.nodes.iter().cloned()),
            world: World::of(plan, random)?,
            members,
            bundles: Vec::new(),
            installed: vec![(0, 0); count],
            removed: Vec::new(),
            frames: Frames::default(),
        };
        sealed.rotate();
        sealed.spread(100)?;
        Ok(sealed)
    }

    fn rotate(&mut self) {
        let plan = &self.world.plan;
        let is_member = |name: &_| self.members.iter().any(|node| plan.nodes[*node] == *name);
        self.bundles.push(plan.tenants[..plan.root()].iter().map(|id| self.leaves.seal(id, is_member)).collect());
    }

    fn remove_one(&mut self) {
        let members: Vec<usize> = self.members.iter().copied().collect();
        let Some(node) = self.world.random.pick(&members).copied().filter(|_| members.len() > 2) else { return };
        // The oracle does not know that the clients of a removed member lose their rights.
        self.world.kill(node);
        self.members.remove(&node);
        self.removed.push((node, self.bundles.len()));
        self.rotate();
    }

    /// Gives the newest bundle to all brokers that have just started, and to each other one with this chance.
    fn spread(&mut self, percent: usize) -> Result<(), Violation> {
        let version = self.bundles.len() - 1;
        let World { brokers, incarnations, random, plan, now, .. } = &mut self.world;
        for (node, broker) in brokers.iter().enumerate() {
            let Some(broker) = broker else { continue };
            let (incarnation, held) = self.installed[node];
            if incarnation == incarnations[node] && (held == version || !random.chance(percent)) {
                continue;
            }
            self.installed[node] = (incarnations[node], version);
            let mut sections = plan.sections();
            for (section, sealing) in sections.iter_mut().zip(&self.bundles[version]) {
                Section::set_sealing(Arc::make_mut(section), sealing);
            }
            ensure!(broker.tenants.renew(sections).is_ok(), "node {node} refuses the bundle");
            broker.tenants.unlock(&plan.nodes[node], *now, |id, sealing| {
                let secret = self.leaves.unwrap(&plan.nodes[node], id, sealing)?;
                let tenant = plan.tenants.iter().position(|one| one == id)?;
                Some(Box::new(Recorded { secret, version, tenant, frames: Arc::clone(&self.frames) }))
            });
        }
        Ok(())
    }

    fn step(&mut self) -> Result<(), Violation> {
        match self.world.random.below(200) {
            0..4 => self.rotate(),
            4 => self.remove_one(),
            _ => self.world.act()?,
        }
        let elsewhere = self.world.clients.values().filter(|client| !self.members.contains(&client.node));
        for number in elsewhere.map(|client| client.number).collect::<Vec<_>>() {
            self.world.disconnect(number);
        }
        self.spread(5)?;

        let before = self.frames.lock().unwrap().len();
        self.world.pump(false)?;
        for frame in &self.frames.lock().unwrap()[before..] {
            let info = String::from_utf8_lossy(&frame.info);
            let origin = self.world.plan.nodes.iter().position(|node| info.contains(&format!(" {node} "))).unwrap();
            ensure!(frame.version == self.installed[origin].1, "node {origin} seals with a replaced key");
        }
        Ok(())
    }

    fn rest(&mut self) -> Result<u64, Violation> {
        (0..self.installed.len()).try_for_each(|node| self.world.restart(node))?;
        self.spread(100)?;
        // These clients make most messages of the next phase cross edges.
        for node in &self.members {
            let number = self.world.next_client;
            self.world.connect_to(*node, 0, false);
            self.world.subscribe_to(number, ">", subscription(">".to_owned(), Some(0)));
        }
        self.world.rest()?;
        self.world.check()?;
        let kept = self.world.oracle.check_none_lost(&self.world.incarnations)?;
        self.world.oracle.rest();
        Ok(kept)
    }

    /// Returns all keys of a tenant that the leaf of a broker decrypts. It also tries the copies of other members.
    fn loot(&self, node: usize, tenant: usize) -> Vec<Box<dyn TenantSecret>> {
        let (name, id) = (&self.world.plan.nodes[node], &self.world.plan.tenants[tenant]);
        let copies = self.bundles.iter().map(|bundle| &bundle[tenant]).flat_map(|sealing| {
            let renamed = |member: &Member| vec![Member { node: name.clone(), ..member.clone() }];
            sealing.members.iter().map(move |member| Sealing { key_id: sealing.key_id, members: renamed(member) })
        });
        copies.filter_map(|sealing| self.leaves.unwrap(name, id, &sealing)).collect()
    }

    fn check_frames(&self, statistics: &mut Statistics) -> Result<(), Violation> {
        let frames = self.frames.lock().unwrap();
        let nonces: BTreeSet<_> = frames.iter().map(|f| (f.version, f.tenant, f.salt, &f.info, f.counter)).collect();
        ensure!(nonces.len() == frames.len(), "a nonce was used twice with one key");
        statistics.frames += frames.len();

        for &(node, since) in &self.removed {
            let loot: Vec<_> = (0..self.world.plan.root()).map(|tenant| self.loot(node, tenant)).collect();
            for frame in &*frames {
                let opens = loot[frame.tenant].iter().any(|secret| frame.opens_with(&**secret));
                ensure!(opens == (frame.version < since), "node {node}, removed in {since}, opens {frame:?}: {opens}");
                statistics.hidden += usize::from(!opens);
            }
        }
        Ok(())
    }
}

fn run(seed: u64, statistics: &mut Statistics) -> Result<(), Violation> {
    let mut sealed = Sealed::new(seed)?;
    sealed.rest()?;
    for _ in 0..2 {
        sealed.world.draw_pace();
        sealed.world.draw_rates(seed);
        (0..200).try_for_each(|_| sealed.step())?;
        statistics.kept += sealed.rest()?;
    }

    statistics.rotations += sealed.bundles.len() - 1;
    statistics.crashes += sealed.world.stats.crashes;
    for tenant in sealed.world.counters.iter().flat_map(|tenants| tenants.iter()) {
        let drops = |reason, class| tenant.counters().class(class).drops(reason);
        statistics.without_key += drops(DropReason::NoKey, Class::Ctrl) + drops(DropReason::NoKey, Class::Bulk);
        for reason in [DropReason::BadSeal, DropReason::Unsealed, DropReason::Replayed] {
            ensure!(Class::ALL.iter().all(|class| drops(reason, *class) == 0), "an honest frame is {reason:?}");
        }
    }
    sealed.check_frames(statistics)
}

#[test]
fn rotations_and_restarts_lose_nothing_repeat_no_nonce_and_lock_removed_members_out() {
    let mut statistics = Statistics::default();
    for seed in super::shifted(0..super::seeds() / 2) {
        run(seed, &mut statistics).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
    println!("{statistics:?}");
    let Statistics { frames, rotations, crashes, kept, without_key, hidden } = statistics;
    assert!(frames > 0 && rotations > 0 && crashes > 0 && kept > 0 && without_key > 0 && hidden > 0);
}
