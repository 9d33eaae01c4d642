//! The guarantees of stored MQTT sessions, with the engine and the stores running together in a random mesh.
//!
//! Each seed has outages, crashes, failed commits and devices that sleep. In some seeds, a bundle that adds a store or
//! makes it a site reaches each broker at another time, or a new store is cut off before its first contact with the
//! home.

use glocal_core::time::Time;
use glocal_wire::mqtt::{Qos, Version};

use self::device::Device;
use self::fabric::Fabric;
use self::guarantees::{Fate, Published, SHARE, check_jobs, check_messages, check_values};
use crate::graph;
use crate::oracle::Violation;
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;

mod cases;
mod connection;
mod device;
mod fabric;
mod guarantees;
mod store;

const FILTERS: [&str; 4] = ["#", "#", "job/#", "state/#"];
const JOBS: [&str; 2] = ["job/a", "job/b"];
const STATES: [&str; 2] = ["state/a", "state/b"];
/// Longest times per step, in microseconds: one for races, and one that makes waiting cheap.
const BUSY_PACE_MICROS: usize = 20_000;
const RESTING_PACE_MICROS: usize = 150_000;

/// State of the fabric when the devices begin to publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Start {
    Settled,
    /// Each broker gets the bundle with the session store of this broker within a few seconds.
    LateStore(usize),
    /// The same for a bundle that makes this session store a site.
    LateSite(usize),
    /// This store has never reached another broker.
    NewStore(usize),
}

/// A fault with its broker, edge or device.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The edge is silent towards these of its ends.
    Outage(usize, [bool; 2]),
    Freeze(usize),
    Crash(usize),
    FailingCommits(usize),
    Sleep(usize),
}

impl Fabric {
    fn draw(seed: u64) -> Result<(Self, Start), Violation> {
        let mut random = Random::new(seed);
        let nodes = random.between(2, 4);
        let mut plan = Plan::fixed(&graph::draw(&mut random, nodes), &[1]);
        // The other brokers only relay.
        let last = nodes - 1;
        let stores: Vec<_> = (0..nodes).filter(|node| [0, last].contains(node) || random.chance(70)).collect();
        let starts =
            [Start::Settled, Start::Settled, Start::LateStore(last), Start::LateSite(last), Start::NewStore(last)];
        let start = *random.pick(&starts).unwrap();
        let planned = stores[1..].iter().filter(|node| start != Start::LateStore(**node));
        (plan.sites, plan.session_stores) =
            planned.partition(|node| start != Start::LateSite(**node) && random.chance(40));

        let mut fabric = Self::start(World::of(plan, random)?)?;
        for number in 0..fabric.world.random.between(stores.len(), 6) {
            let random = &mut fabric.world.random;
            let version = *random.pick(&[Version::V3, Version::V5]).unwrap();
            let mut device = Device::new(u32::try_from(number).unwrap(), stores[number % stores.len()], version);
            let subscription = (*random.pick(&FILTERS).unwrap(), *random.pick(&[Qos::One, Qos::Two]).unwrap());
            device.subscription = random.chance(70).then_some(subscription);
            fabric.add(device);
        }
        for _ in 0..fabric.world.random.below(4) {
            let random = &mut fabric.world.random;
            let number = u32::try_from(fabric.devices.len()).unwrap();
            let mut worker = Device::new(number, *random.pick(&stores).unwrap(), Version::V3);
            worker.subscription = Some((SHARE, *random.pick(&[Qos::One, Qos::Two]).unwrap()));
            fabric.add(worker);
        }
        Ok((fabric, start))
    }

    fn stores(&self) -> Vec<usize> {
        let Plan { sites, session_stores, .. } = &self.world.plan;
        [0].iter().chain(sites).chain(session_stores).copied().collect()
    }

    /// Waits for rest, and then counts the subscriptions at these brokers as known everywhere.
    fn rest(&mut self, is_reachable: impl Fn(usize) -> bool) -> Result<(), Violation> {
        self.world.active_faults.pace_micros = RESTING_PACE_MICROS;
        self.settle()?;
        for device in self.devices.iter_mut().filter(|device| is_reachable(device.node)) {
            device.known_since.get_or_insert(self.world.now);
        }
        Ok(())
    }

    /// Lets the devices publish for some time.
    fn publish_for(&mut self, millis: usize) -> Result<(), Violation> {
        let ends_at = self.world.now.plus_millis(millis as u64);
        // A long time passes in long steps.
        self.world.active_faults.pace_micros = (millis * 5).clamp(BUSY_PACE_MICROS, RESTING_PACE_MICROS);
        while self.world.now < ends_at {
            let World { random, now, .. } = &mut self.world;
            for device in self.devices.iter_mut().filter(|device| device.can_publish()) {
                if random.chance(8) {
                    device.publish(draw_message(random, device.version, *now));
                }
            }
            self.step()?;
        }
        Ok(())
    }

    /// Gives the plan's bundle to one broker after the other, while the devices publish.
    fn spread_bundle(&mut self) -> Result<(), Violation> {
        let mut nodes: Vec<_> = (0..self.disks.len()).collect();
        while !nodes.is_empty() {
            let millis = self.world.random.between(0, 3_000);
            self.publish_for(millis)?;
            let node = nodes.swap_remove(self.world.random.below(nodes.len()));
            self.give_bundle(node);
        }
        self.publish_for(3_000)
    }

    fn begin(&mut self, start: Start) -> Result<(), Violation> {
        match start {
            Start::Settled => {}
            Start::LateStore(node) => {
                self.world.plan.session_stores.push(node);
                self.spread_bundle()?;
            }
            Start::LateSite(node) => {
                self.rest(|_| true)?;
                self.world.plan.session_stores.retain(|other| *other != node);
                self.world.plan.sites.push(node);
                self.spread_bundle()?;
            }
            Start::NewStore(site) => {
                // The last broker of a mesh is never the only path between two others.
                for edge in 0..self.world.plan.edges.len() {
                    if self.world.plan.edges[edge].ends.contains(&site) {
                        self.world.silence_edge(edge, [true; 2]);
                    }
                }
                self.rest(|node| node != site)?;
                self.publish_for(40_000)?;
                self.world.heal();
            }
        }
        self.rest(|_| true)
    }

    fn draw_fault(&mut self) -> Fault {
        let random = &mut self.world.random;
        let node = random.below(self.disks.len());
        match random.below(8) {
            0..2 => {
                let ends = *random.pick(&[[true, true], [true, true], [true, false], [false, true]]).unwrap();
                Fault::Outage(random.below(self.world.plan.edges.len()), ends)
            }
            2 => Fault::Freeze(node),
            3..5 => Fault::Crash(node),
            5..7 => Fault::FailingCommits(node),
            _ => Fault::Sleep(random.below(self.devices.len())),
        }
    }

    /// Causes one or two faults while the devices publish, and repairs them.
    fn disturb(&mut self) -> Result<(), Violation> {
        let longest = *self.world.random.pick(&[500, 5_000, 60_000]).unwrap();
        let millis = self.world.random.between(1, longest);
        let ends_at = self.world.now.plus_millis(millis as u64);
        for _ in 0..self.world.random.between(1, 2) {
            let fault = self.draw_fault();
            self.world.log_event(|| format!("{fault:?} for {millis} ms"));
            match fault {
                Fault::Outage(edge, ends) => self.world.silence_edge(edge, ends),
                Fault::Freeze(node) => self.world.freeze(node, ends_at),
                Fault::Crash(node) => self.kill(node),
                Fault::FailingCommits(node) => self.disks[node].failure_percent = self.world.random.between(5, 100),
                Fault::Sleep(device) => {
                    self.disconnect(device);
                    self.awake_at[device] = ends_at;
                }
            }
        }
        self.publish_for(millis)?;
        self.world.heal();
        for node in 0..self.disks.len() {
            self.disks[node].failure_percent = 0;
            self.restart(node)?;
        }
        Ok(())
    }

    /// Adds a new subscriber to all topics at each store.
    fn add_probes(&mut self) {
        for node in self.stores() {
            let mut probe = Device::new(u32::try_from(self.devices.len()).unwrap(), node, Version::V5);
            (probe.is_clean, probe.subscription) = (true, Some(("#", Qos::One)));
            self.add(probe);
        }
    }

    /// Returns the number of deliveries that were owed.
    fn play(&mut self, start: Start) -> Result<usize, Violation> {
        self.begin(start)?;
        for _ in 0..4 {
            let millis = self.world.random.between(0, 2_000);
            self.publish_for(millis)?;
            self.disturb()?;
        }
        self.rest(|_| true)?;
        self.add_probes();
        self.rest(|_| false)?;
        check_values(&self.devices, self.devices.last().unwrap())?;
        check_jobs(&self.devices)?;
        self.devices.iter().map(|device| check_messages(&self.devices, device)).sum()
    }
}

fn draw_message(random: &mut Random, version: Version, now: Time) -> Published {
    let is_retained = random.chance(25);
    let expires = !is_retained && version == Version::V5 && random.chance(20);
    Published {
        topic: random.pick(if is_retained { &STATES } else { &JOBS }).unwrap(),
        qos: *random.pick(&[Qos::One, Qos::Two]).unwrap(),
        is_retained,
        expiry_seconds: expires.then(|| u32::try_from(random.between(1, 4)).unwrap()),
        sent_at: now,
        fate: Fate::Open,
    }
}

#[test]
fn stored_sessions_keep_their_five_guarantees() {
    let mut owed = 0;
    for seed in super::shifted(0..super::seeds().div_ceil(3)) {
        let (mut fabric, start) = Fabric::draw(seed).unwrap();
        fabric.world.event_log = Some(Vec::new());
        owed += fabric.play(start).unwrap_or_else(|violation| {
            let story = fabric.world.event_log.take().unwrap().join("\n");
            let places: Vec<_> = fabric.devices.iter().map(|device| (device.node, device.version)).collect();
            panic!("{story}\nseed {seed}: {violation}, after {start:?}, with devices at {places:?}")
        });
    }
    assert!(owed > 0);
}
