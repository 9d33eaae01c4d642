//! Measures the cost of each *turn*, the work that a broker does without a pause, for arbitrary input of clients. It
//! runs an [`Input`] on two connected brokers, turn by turn.
//!
//! A [`Meter`] receives every turn and runs it, so it can read a clock or count instructions. Equal inputs have equal
//! turns, in the same order.

use std::collections::BTreeMap;

use glocal_core::limits::{PUBLISHER_IDLE_MS, SUBSCRIPTIONS_ENDED_MAX};
use glocal_core::queue::sched::Drops;
use glocal_core::time::Time;
use glocal_engine::driver::{Command, FAST_TICK_MS, Outcome};

use super::net::Net;
use super::peer::Peer;
use crate::filters::site::COMMANDS_PER_COMMIT;
use crate::oracle::Violation;

mod input;
pub mod store;

use crate::meter::{Kind, Meter};
pub use input::{Input, SessionName};
use input::{Step, Verb};

/// Number of bytes that a session gets at once, unless one operation is larger. Also the maximum size of one write to
/// its client.
const SESSION_BYTES: usize = 64 * 1024;
/// Maximum number of session turns for one input.
const TURNS_MAX: usize = 3_000;
/// Maximum number of waits in one step. Each wait lasts a few milliseconds.
const WAITS_MAX: usize = 300;

struct Session {
    peer: Peer,
    is_reading: bool,
}

/// State of the measurement of one input.
struct Run<'r, 'm> {
    net: Net,
    sessions: BTreeMap<SessionName, Session>,
    follow_at: Time,
    turns: usize,
    meter: &'r mut Meter<'m>,
}

/// Runs an input from the beginning.
///
/// # Errors
/// Fails if brokers violate their own protocol.
pub fn run(input: &Input, meter: &mut Meter<'_>) -> Result<(), Violation> {
    let net = Net::new(2, vec![[0, 1]], 1)?;
    let mut run = Run { follow_at: net.now, net, sessions: BTreeMap::new(), turns: 0, meter };
    input.steps.iter().try_for_each(|step| run.step(step))
}

impl Run<'_, '_> {
    /// Runs one step. A session is opened at its first step.
    fn step(&mut self, step: &Step) -> Result<(), Violation> {
        let who = step.who;
        if !self.sessions.contains_key(&who) {
            let number = self.sessions.len();
            let peer = self.net.sites.get(who.broker).and_then(|site| Peer::new(who.protocol(), site, 0, number));
            let peer = peer.ok_or_else(|| Violation("a session cannot be opened".to_owned()))?;
            self.sessions.insert(who, Session { peer, is_reading: true });
            self.feed(who, &who.protocol().hello()?)?;
        }
        let has = |verb| step.ops.iter().any(|op| op.verb == verb);
        if let Some(session) = self.sessions.get_mut(&who)
            && has(Verb::Deaf)
        {
            session.is_reading = false;
        }
        self.feed(who, &step.bytes())?;
        if has(Verb::Idle) {
            self.idle()?;
        }
        if has(Verb::Close) { self.close(who) } else { Ok(()) }
    }

    /// Passes bytes to a session until it has consumed them all, as a node does.
    fn feed(&mut self, who: SessionName, mut rest: &[u8]) -> Result<(), Violation> {
        let mut offered_bytes = SESSION_BYTES;
        let mut waits = 0;
        while waits < WAITS_MAX && self.turns < TURNS_MAX {
            self.turns += 1;
            let bytes = rest.get(..offered_bytes).unwrap_or(rest);
            let (Some(session), Some(site)) = (self.sessions.get_mut(&who), self.net.sites.get(who.broker)) else {
                return Ok(());
            };
            let effects = &mut self.net.effects;
            let now = self.net.now;
            let mut used = Ok(0);
            (self.meter)(Kind::Bytes, &mut || {
                used = session.peer.on_bytes(bytes, now, effects);
                effects.batch.work.units()
            });
            let units = effects.batch.work.units();
            (self.meter)(Kind::Flush, &mut || {
                effects.flush(&site.shared, now);
                units
            });
            effects.replies.clear();
            effects.denials.clear();
            effects.events.clear();
            effects.allowances.clear();
            let more = effects.more;
            let is_waiting = effects.waits;
            let needs = effects.needs;
            let until = effects.until;
            let commands = std::mem::take(&mut effects.commands);
            let had_commands = !commands.is_empty();
            self.run_commands(who.broker, commands)?;
            self.advance()?;
            let Ok(used) = used else { return self.close(who) };
            rest = rest.get(used..).unwrap_or_default();
            if is_waiting {
                waits += 1;
                self.net.now = self.net.now.max(until.unwrap_or_default());
            } else if !more && used == 0 && !had_commands {
                // The offered bytes end within an operation, so offer more of them.
                if offered_bytes >= rest.len() {
                    return Ok(());
                }
                offered_bytes = needs.max(2 * offered_bytes);
            } else if !more {
                offered_bytes = SESSION_BYTES;
            }
        }
        Ok(())
    }

    fn close(&mut self, who: SessionName) -> Result<(), Violation> {
        let session = self.sessions.remove(&who);
        let Some(handle) = session.as_ref().and_then(|session| session.peer.handle()) else { return Ok(()) };
        self.run_commands(who.broker, vec![Command::CloseSession { session: handle.id() }])?;
        handle.inbox().close();
        self.advance()
    }

    /// Runs commands of a session in the control plane of a broker, and waits until they have taken effect.
    fn run_commands(&mut self, broker: usize, mut commands: Vec<Command>) -> Result<(), Violation> {
        let mut awaited = None;
        let mut uncommitted = 0;
        commands.reverse();
        while let (Some(command), Some(site)) = (commands.pop(), self.net.sites.get_mut(broker)) {
            let mut command = Some(command);
            let mut outcome = Outcome::Done;
            (self.meter)(Kind::Command, &mut || {
                outcome = command.take().map_or(Outcome::Done, |command| site.driver.apply(command));
                0
            });
            uncommitted += 1;
            match outcome {
                Outcome::Closing(session) => {
                    commands.push(Command::CloseSession { session });
                    uncommitted += SUBSCRIPTIONS_ENDED_MAX;
                }
                Outcome::Awaits(tenant) => awaited = Some(tenant),
                _ => {}
            }
            if uncommitted >= COMMANDS_PER_COMMIT {
                uncommitted = 0;
                self.commit(broker);
            }
        }
        self.commit(broker);
        let is_ready = |run: &Self| {
            let site = run.net.sites.get(broker);
            awaited.zip(site).is_none_or(|(tenant, site)| site.driver.control().is_ready(tenant))
        };
        for _ in 0..WAITS_MAX {
            if is_ready(self) {
                break;
            }
            self.advance()?;
        }
        Ok(())
    }

    /// Advances the time by a minute.
    fn idle(&mut self) -> Result<(), Violation> {
        let net = &mut self.net;
        net.now = net.now.plus_millis(PUBLISHER_IDLE_MS + 1_000);
        for site in &mut net.sites {
            (self.meter)(Kind::Tick, &mut || {
                site.driver.tick(net.now, 0);
                0
            });
        }
        self.advance()
    }

    fn commit(&mut self, broker: usize) {
        let site = &mut self.net.sites[broker];
        let now = self.net.now;
        (self.meter)(Kind::Commit, &mut || {
            site.commit(now);
            0
        });
    }

    /// Advances the time by a millisecond: clients read their messages, and brokers exchange traffic.
    fn advance(&mut self) -> Result<(), Violation> {
        let net = &mut self.net;
        net.now = net.now.plus_millis(1);
        for session in self.sessions.values().filter(|session| session.is_reading) {
            let Some(handle) = session.peer.handle() else { continue };
            let mut filled = 1;
            while filled > 0 {
                let now = net.now;
                let parts = &mut net.parts;
                (self.meter)(Kind::Write, &mut || {
                    filled = handle.inbox().with(|lanes| lanes.fill(SESSION_BYTES, now, parts, &mut Drops::new()));
                    0
                });
                parts.clear();
            }
        }
        if net.now >= self.follow_at {
            self.follow_at = net.now.plus_millis(FAST_TICK_MS);
            for site in &mut net.sites {
                (self.meter)(Kind::Commit, &mut || {
                    site.driver.fast_tick(net.now);
                    site.commit(net.now);
                    0
                });
            }
        }
        for (node, site) in net.sites.iter().enumerate() {
            net.wires.write(site, node, net.now);
        }
        while let Some(next) = self.net.wires.next_arrival() {
            let net = &mut self.net;
            net.now = net.now.max(next);
            for node in net.wires.read_in_turns(&mut net.sites, net.now, self.meter)? {
                self.commit(node);
                if let Some(site) = self.net.sites.get(node) {
                    self.net.wires.write(site, node, self.net.now);
                }
            }
        }
        Ok(())
    }
}
