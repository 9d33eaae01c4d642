//! Interruptions of up to 25 s in random meshes, whose edges carry different sets of tenants. They only delay the
//! messages of `ctrl` and `bulk`, and the messages for a store.
//!
//! Each broker has a client that publishes and subscribes to `a.>`, and one broker stores `a.job.>`. The simulator has
//! no shutdown of sessions, so a client leaves before its broker stops. The tenant is sealed in some seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use glocal_core::name::Class;
use glocal_core::time::Time;
use glocal_engine::deliver::drain::{Drain, patience_ms};
use glocal_engine::deliver::reliable::closing::{clean_stops, close_stores};
use glocal_engine::driver::Command;
use glocal_engine::session::machine::Machine as _;
use glocal_engine::shared::flows::CleanStop;

use super::books::{Books, TENANT};
use crate::broker::QueuedCommand;
use crate::oracle::{Violation, ensure};

const STALL_MS_MIN: usize = 200;
const STALL_MS_MAX: usize = 25_000;
/// Default of the setting `drain_ms`.
const DRAIN_MS: u64 = 20_000;
/// Time from a broker's start until it stops waiting for its edges.
const STARTUP_MS: u64 = 2_000;
/// Time in which a client gets its acknowledgements, if no queue is full.
const LEAVING_MS: u64 = 500;

/// Time in which a frame crosses an edge.
const FLUSH_MS: u64 = 200;

/// One interruption.
#[derive(Clone, Copy, Debug)]
enum Stall {
    /// A broker stands still.
    Freeze(usize),
    /// Nothing arrives at these ends of an edge.
    Silence(usize, [bool; 2]),
    /// A broker drains, stops, and starts again.
    Stop(usize),
    /// A broker replaces all its bridges, as after the renewal of its certificate.
    Renewal(usize),
}

/// Progress of an interruption.
enum Phase {
    Planned,
    /// The broker's client publishes no more, and leaves at this time.
    Leaving(Time),
    /// The client has left, and the drain begins at this time.
    Left(Time),
    /// The drain ends at this time, at the latest.
    Draining(Drain, Time),
    /// The broker has closed its store, and waits until this time for its last packets.
    Flushing(Drain, Time),
    /// The interruption lasts until its end.
    Lasting,
    /// The broker has started, and its startup phase ends at this time.
    Starting(Time),
    Over,
}

struct Event {
    stall: Stall,
    begins_at: Time,
    ends_at: Time,
    phase: Phase,
}

struct Scene {
    books: Books,
    /// Clients that publish, by their broker.
    publishers: BTreeMap<usize, u32>,
    /// Members of the queue group.
    workers: Vec<u32>,
    /// Messages that a drain has given up.
    given_up: usize,
    /// The file that each stopped broker has written.
    clean_stops: BTreeMap<usize, Vec<CleanStop>>,
    /// True if a broker starts without that file, as after a kill.
    loses_stops: bool,
}

impl Scene {
    /// Draws one interruption, or two that overlap. All of them end within [`STALL_MS_MAX`].
    fn draw_events(&mut self) -> Vec<Event> {
        let world = &mut self.books.world;
        let mut busy = BTreeSet::new();
        let mut events = Vec::new();
        for _ in 0..world.random.between(1, 2) {
            let node = world.random.below(world.plan.nodes.len());
            let edge = world.random.below(world.plan.edges.len());
            let stall = match world.random.below(8) {
                0..2 => Stall::Freeze(node),
                2..5 => Stall::Silence(edge, *world.random.pick(&[[true; 2], [true, false], [false, true]]).unwrap()),
                5 => Stall::Stop(node),
                6 => Stall::Stop(self.books.home),
                _ => Stall::Renewal(node),
            };
            // A drain waits for its targets only for its own time, so interruptions beside it are shorter.
            let longest = *world.random.pick(&[2_000, 6_000, STALL_MS_MAX]).unwrap();
            let millis = world.random.between(STALL_MS_MIN, longest);
            let begins_at = world.now.plus_millis(world.random.between(0, (STALL_MS_MAX - millis).min(2_000)) as u64);
            let ends_at = begins_at.plus_millis(millis as u64);
            let is_free = match stall {
                Stall::Silence(edge, _) => busy.insert((true, edge)),
                Stall::Freeze(node) | Stall::Stop(node) | Stall::Renewal(node) => busy.insert((false, node)),
            };
            if is_free {
                events.push(Event { stall, begins_at, ends_at, phase: Phase::Planned });
            }
        }
        if events.iter().any(|event| matches!(event.stall, Stall::Stop(_))) {
            let latest = world.now.plus_millis(patience_ms(DRAIN_MS) - 3_000);
            events.iter_mut().for_each(|event| event.ends_at = event.ends_at.min(latest));
        }
        events
    }

    fn cut_edges_of(&mut self, node: usize) {
        let world = &mut self.books.world;
        for edge in 0..world.plan.edges.len() {
            if world.plan.edges[edge].ends.contains(&node) {
                world.cut(edge);
            }
        }
    }

    fn begin(&mut self, event: &Event) -> Phase {
        let world = &mut self.books.world;
        match event.stall {
            Stall::Freeze(node) => world.freeze(node, event.ends_at),
            Stall::Silence(edge, sides) => world.silence_edge(edge, sides),
            Stall::Renewal(node) => self.cut_edges_of(node),
            Stall::Stop(node) => {
                self.publishers.remove(&node);
                // As in a real shutdown, a member loses its subscription first, and then reads its queue.
                let members = self.workers.iter().filter_map(|worker| world.clients.get(worker));
                for session in members.filter(|member| member.node == node).map(|member| member.session.id()) {
                    let commands = &mut world.brokers[node].as_mut().unwrap().commands;
                    commands.push_back(QueuedCommand::Client(0, Command::CloseSession { session }));
                }
                return Phase::Leaving(world.now.plus_millis(LEAVING_MS));
            }
        }
        Phase::Lasting
    }

    fn advance(&mut self, event: &mut Event) -> Result<(), Violation> {
        let now = self.books.world.now;
        let shared_of = |books: &Books, node: usize| Arc::clone(&books.world.brokers[node].as_ref().unwrap().shared);
        event.phase = match (std::mem::replace(&mut event.phase, Phase::Over), event.stall) {
            (Phase::Planned, _) if now >= event.begins_at => self.begin(event),
            (Phase::Leaving(at), Stall::Stop(node)) if now >= at => {
                self.books.leave(node);
                Phase::Left(now.plus_millis(LEAVING_MS))
            }
            (Phase::Left(at), Stall::Stop(node)) if now >= at => {
                let drain = Drain::begin(&shared_of(&self.books, node), now, now.plus_millis(patience_ms(DRAIN_MS)));
                Phase::Draining(drain, now.plus_millis(DRAIN_MS))
            }
            (Phase::Draining(mut drain, deadline), Stall::Stop(node)) => {
                let shared = shared_of(&self.books, node);
                if !drain.is_done(&shared, now) && now < deadline {
                    Phase::Draining(drain, deadline)
                } else {
                    close_stores(&shared, now);
                    Phase::Flushing(drain, now.plus_millis(FLUSH_MS))
                }
            }
            (Phase::Flushing(drain, at), Stall::Stop(node)) if now >= at => {
                let shared = shared_of(&self.books, node);
                let left = drain.finish(&shared, now);
                self.clean_stops.insert(node, clean_stops(&shared));
                self.given_up += left.iter().map(|left| left.messages).sum::<usize>();
                self.books.store();
                self.cut_edges_of(node);
                self.books.world.kill(node);
                Phase::Lasting
            }
            (Phase::Lasting, Stall::Stop(node)) if now >= event.ends_at => {
                self.books.restart(node)?;
                let clean_stops = self.clean_stops.remove(&node).filter(|_| !self.loses_stops);
                *shared_of(&self.books, node).reliable.clean_stops.write() = clean_stops.unwrap_or_default();
                Phase::Starting(now.plus_millis(STARTUP_MS))
            }
            (Phase::Lasting, stall) if now >= event.ends_at => {
                if let Stall::Silence(edge, _) = stall {
                    self.books.world.restore_edge(edge);
                }
                Phase::Over
            }
            (Phase::Starting(at), Stall::Stop(node)) if now >= at => {
                let broker = self.books.world.brokers[node].as_mut().unwrap();
                broker.commands.push_back(QueuedCommand::Client(0, Command::EndStartup));
                Phase::Over
            }
            (phase, _) => phase,
        };
        Ok(())
    }

    /// Runs the events to their end, and then for three more seconds, while the clients publish.
    fn play(&mut self, events: &mut [Event]) -> Result<(), Violation> {
        let mut quiet_since = self.books.world.now;
        while self.books.world.now < quiet_since.plus_millis(3_000) {
            events.iter_mut().try_for_each(|event| self.advance(event))?;
            if !events.iter().all(|event| matches!(event.phase, Phase::Over)) {
                quiet_since = self.books.world.now;
            }
            for edge in 0..self.books.world.plan.edges.len() {
                self.books.world.dial(edge);
            }
            let publishers: Vec<u32> = self.publishers.values().copied().collect();
            self.books.step(&publishers)?;
        }
        self.books.rest()
    }
}

/// Returns the number of messages that were published.
fn run(seed: u64, loses_stops: bool) -> Result<usize, Violation> {
    let Some(mut books) = Books::new(seed)? else { return Ok(0) };
    let is_sealed = books.world.random.chance(25);
    if is_sealed {
        books.seal();
    }
    let publishers = books.clients.clone();
    let mut nodes: Vec<_> = publishers.keys().copied().collect();
    let mut workers = Vec::new();
    for _ in 0..books.world.random.between(1, 2) {
        let node = nodes.swap_remove(books.world.random.below(nodes.len()));
        workers.push(books.add_worker(node));
    }
    books.rest()?;
    // The other brokers know no filters yet.
    let early: Vec<_> = publishers.values().filter(|_| books.world.random.chance(60)).collect();
    early.into_iter().for_each(|client| books.publish(*client));
    books.rest()?;
    books.world.active_faults.pace_micros = 30_000;
    let bridges_before = books.world.next_bridge;

    let mut scene = Scene { books, publishers, workers, given_up: 0, clean_stops: BTreeMap::new(), loses_stops };
    let mut events = scene.draw_events();
    let story: Vec<_> =
        events.iter().map(|event| (event.stall, event.ends_at.micros_since(event.begins_at) / 1_000)).collect();
    scene.play(&mut events)?;

    let Scene { books, workers, given_up, .. } = scene;
    let plan = &books.world.plan;
    let has_stop = events.iter().any(|event| matches!(event.stall, Stall::Stop(_)));
    let carrying = plan.edges.iter().filter(|edge| edge.effective().contains(&TENANT));
    // Messages of `live` and `tele` that are in transit on the old path arrive too late after a change of the route.
    let has_one_path = carrying.count() < books.clients.len();
    let keeps_all = books.world.next_bridge == bridges_before && has_one_path;
    let has_worker = workers.iter().any(|worker| !books.left.contains(worker));
    let (mut missed, mut missed_by_leavers) = (0, 0);
    for sent in &books.sent {
        let (subscribers, misses_stream) = books.missing(sent);
        let (name, class): (_, Class) = (&sent.name, books.world.oracle.messages[&sent.id].class);
        ensure!(!misses_stream || loses_stops, "{name} has missed its stream in {story:?}");
        ensure!(books.stored.get(name).is_none_or(|count| *count == 1), "{name} is stored twice in {story:?}");
        ensure!(subscribers == 0 || !(class.is_reliable() || keeps_all), "{name} of {class:?} is lost in {story:?}");
        let misses_group = has_worker && !workers.iter().any(|worker| books.has_got(*worker, sent));
        ensure!(!misses_group || !(class.is_reliable() || keeps_all), "{name} has missed the queue group in {story:?}");
        missed += subscribers.max(misses_group.into()) as u64 + u64::from(misses_stream);
        missed_by_leavers += books.left.iter().filter(|client| !books.has_got(**client, sent)).count() as u64;
    }
    let counted = books.counted();
    ensure!(counted >= missed, "{missed} copies are missing, and {counted} are counted, in {story:?}");
    // A client that has left really misses a copy if a second interruption hides its departure from the origin, or if
    // it was the last member of its group.
    let excused = if has_stop && (events.len() > 1 || !has_worker) { missed_by_leavers } else { 0 };
    // A restarted broker really drops `live` and `tele` that were sealed for its last incarnation, or overtaken on
    // another path, even if it has no subscriber.
    let may_be_late = has_stop && (is_sealed || !has_one_path);
    let counted = if may_be_late { books.counted_in(&[Class::Ctrl, Class::Bulk]) } else { counted };
    ensure!(missed > 0 || loses_stops || counted <= excused, "{counted} copies count as lost in {story:?}");
    ensure!(given_up == 0, "a drain has given up {given_up} messages in {story:?}");
    Ok(books.sent.len())
}

fn run_seeds(count: u64, loses_stops: bool) {
    let seeds = super::shifted(0..count);
    let published =
        seeds.map(|seed| run(seed, loses_stops).unwrap_or_else(|violation| panic!("seed {seed}: {violation}")));
    assert!(published.sum::<usize>() > 0);
}

#[test]
fn a_short_interruption_only_delays_messages() {
    run_seeds(super::seeds(), false);
}

#[test]
fn a_home_that_knows_nothing_of_its_stop_stores_no_message_twice() {
    run_seeds(super::seeds() / 2, true);
}
