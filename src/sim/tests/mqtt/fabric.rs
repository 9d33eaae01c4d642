//! A simulated mesh with a home, sites and MQTT devices.

use std::sync::Arc;

use glocal_core::time::Time;
use glocal_engine::driver::Command;
use glocal_engine::session::mqtt::ParkedSessions;

use super::connection::Connection;
use super::device::Device;
use super::store::{Disk, Store};
use crate::oracle::{Violation, ensure};
use crate::world::World;

/// Time from a broker's start until it stops waiting for its edges, in milliseconds.
const STARTUP_MS: u64 = 2_000;
/// Time without a delivery after which the mesh is at rest, in milliseconds. It exceeds all pauses between retries.
const QUIET_MS: u64 = 12_000;
/// Longest time until the mesh is at rest, in milliseconds.
const SETTLING_MS_MAX: u64 = 180_000;

pub(super) struct Fabric {
    pub(super) world: World,
    pub(super) disks: Vec<Disk>,
    pub(super) devices: Vec<Device>,
    /// For each device, the time from which it connects.
    pub(super) awake_at: Vec<Time>,
    /// The open connection of each device.
    connections: Vec<Option<Connection>>,
    /// Sessions that have outlasted their connections.
    remainders: Vec<Connection>,
    processes: Vec<Option<Process>>,
}

/// The parts of a running broker that the world lacks.
struct Process {
    store: Store,
    parked: Arc<ParkedSessions>,
    startup_ends_at: Option<Time>,
}

impl Fabric {
    pub(super) fn start(world: World) -> Result<Self, Violation> {
        let nodes = 0..world.plan.nodes.len();
        let disks = nodes.clone().map(|_| Disk::default()).collect();
        let processes = nodes.clone().map(|_| None).collect();
        let (devices, awake_at, connections, remainders) = Default::default();
        let mut fabric = Self { world, disks, devices, awake_at, connections, remainders, processes };
        nodes.into_iter().try_for_each(|node| fabric.restart(node))?;
        Ok(fabric)
    }

    pub(super) fn add(&mut self, device: Device) {
        self.devices.push(device);
        self.awake_at.push(Time::IMMEDIATELY);
        self.connections.push(None);
    }

    pub(super) fn restart(&mut self, node: usize) -> Result<(), Violation> {
        if self.processes[node].is_some() {
            return Ok(());
        }
        let world = &mut self.world;
        world.restart(node)?;
        let broker = world.brokers[node].as_ref().unwrap();
        // The ids of messages derive from the numbers of sessions, which must differ between brokers.
        broker.shared.numbers.set_secret(world.random.bits());
        self.processes[node] = Some(Process {
            store: Store::start(broker, world.now, world.random.bits()),
            parked: Arc::default(),
            startup_ends_at: Some(world.now.plus_millis(STARTUP_MS)),
        });
        Ok(())
    }

    pub(super) fn kill(&mut self, node: usize) {
        let Some(process) = self.processes[node].take() else { return };
        self.world.kill(node);
        process.store.crash(&mut self.disks[node], &mut self.world.random);
        self.remainders.retain(|connection| connection.node != node);
        for (device, connection) in self.devices.iter_mut().zip(&mut self.connections) {
            if device.node == node {
                (device.is_connected, *connection) = (false, None);
            }
        }
    }

    /// Gives one broker the bundle of the plan.
    pub(super) fn give_bundle(&mut self, node: usize) {
        self.world.log_event(|| format!("node {node} gets the new bundle"));
        self.world.brokers[node].as_ref().unwrap().tenants.renew(self.world.plan.sections()).unwrap();
        self.processes[node].as_mut().unwrap().store.follow_bundle();
    }

    pub(super) fn disconnect(&mut self, device: usize) {
        self.devices[device].is_connected = false;
        if let Some(mut connection) = self.connections[device].take() {
            connection.close(self.world.now);
            self.remainders.push(connection);
        }
    }

    /// Lets a moment pass, in which each task may run.
    pub(super) fn step(&mut self) -> Result<(), Violation> {
        (0..self.world.plan.edges.len()).for_each(|edge| self.world.dial(edge));
        self.world.pump(true)?;
        let now = self.world.now;
        for node in 0..self.processes.len() {
            if !self.runs(node) {
                continue;
            }
            let process = self.processes[node].as_mut().unwrap();
            process.store.step(&mut self.world, node, &mut self.disks[node]);
            if process.startup_ends_at.take_if(|at| *at <= now).is_some() {
                self.world.brokers[node].as_mut().unwrap().queue_commands(0, vec![Command::EndStartup]);
            }
        }
        for device in 0..self.devices.len() {
            if self.runs(self.devices[device].node) {
                self.move_device(device)?;
            }
        }
        for index in 0..self.remainders.len() {
            let node = self.remainders[index].node;
            if self.runs(node) {
                self.remainders[index].turn(self.world.brokers[node].as_mut().unwrap(), now);
            }
        }
        self.remainders.retain_mut(|connection| !connection.is_over());
        Ok(())
    }

    /// Runs until all devices are idle, and nothing arrives any more.
    pub(super) fn settle(&mut self) -> Result<(), Violation> {
        let began = self.world.now;
        let mut quiet_since = began;
        while self.world.now < quiet_since.plus_millis(QUIET_MS) {
            self.step()?;
            let busy = self.devices.iter().find(|device| !device.is_idle()).map(|device| device.number);
            let deliveries = self.devices.iter().filter_map(|device| device.received.last());
            quiet_since = deliveries.map(|delivery| delivery.at).fold(quiet_since, Time::max);
            if busy.is_some() {
                quiet_since = self.world.now;
            }
            ensure!(self.world.now < began.plus_millis(SETTLING_MS_MAX), "the mesh never rests; busy device: {busy:?}");
        }
        Ok(())
    }

    /// Returns true if a task of this broker gets the processor now.
    fn runs(&mut self, node: usize) -> bool {
        let world = &mut self.world;
        self.processes[node].is_some() && !world.active_faults.is_frozen(node, world.now) && world.random.chance(80)
    }

    fn move_device(&mut self, index: usize) -> Result<(), Violation> {
        let Self { world, devices, connections, processes, .. } = self;
        let (device, now) = (&mut devices[index], world.now);
        if now < self.awake_at[index] {
            return Ok(());
        }
        let connection = connections[index].get_or_insert_with(|| {
            device.connect();
            Connection::open(world, device.node, device.number, &processes[device.node].as_ref().unwrap().parked)
        });
        let received = device.received.len();
        device.read(&connection.output.split(), connection.written_at)?;
        for delivery in &device.received[received..] {
            world.log_event(|| format!("device {index} gets {:?}", delivery.message));
        }
        if !connection.is_open {
            world.log_event(|| format!("the broker disconnects device {index}"));
            self.disconnect(index);
            return Ok(());
        }
        connection.write(&device.output.split());
        connection.turn(world.brokers[device.node].as_mut().unwrap(), now);
        Ok(())
    }
}
