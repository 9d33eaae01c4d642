//! Connects the simulated brokers of a deterministic load, carries the bytes between them, and keeps their clock.

use bytes::Bytes;
use glocal_core::queue::sched::Drops;
use glocal_core::queue::session::SessionHandle;
use glocal_core::time::Time;
use glocal_engine::driver::FAST_TICK_MS;
use glocal_engine::session::native::Effects;

use super::peer::Peer;
use crate::filters::site::{Site, sites};
use crate::filters::wires::Wires;
use crate::graph::Ends;
use crate::oracle::{Violation, ensure};
use crate::random::Random;

/// Size of the pieces for a bridge's reader, in bytes: the payload of a common packet.
const PIECE_BYTES: usize = 1_400;
/// Maximum number of rounds until all brokers are idle.
const ROUNDS_MAX: usize = 200;
/// Number of bytes taken from a session's lanes for one write, as in a node.
const WRITE_BYTES: usize = 64 * 1024;

/// Brokers with all bridges up.
#[derive(Debug)]
pub(super) struct Net {
    pub(super) sites: Vec<Site>,
    pub(super) wires: Wires,
    pub(super) now: Time,
    /// Output of a session's turn; empty between turns.
    pub(super) effects: Effects,
    /// Bytes that were last read from a session's lanes.
    pub(super) parts: Vec<Bytes>,
}

impl Net {
    /// Returns `count` brokers joined by `edges`, which carry all tenants.
    pub(super) fn new(count: usize, edges: Vec<Ends>, tenants: usize) -> Result<Self, Violation> {
        let mut sites = sites(count, &edges, tenants)?;
        let mut wires = Wires::new(&edges, &mut sites, &mut Random::new(1))?;
        wires.set_piece_bytes_max(PIECE_BYTES);
        let now = Time::from_millis(1);
        let effects = Effects::default();
        let mut net = Self { sites, wires, now, effects, parts: Vec::new() };
        net.run_until_idle()?;
        Ok(net)
    }

    /// Reads all bytes for a session into `parts`. Returns their number.
    pub(super) fn read(&mut self, handle: &SessionHandle) -> u64 {
        self.parts.clear();
        let mut bytes = 0;
        let mut drops = Drops::new();
        loop {
            match handle.inbox().with(|lanes| lanes.fill(WRITE_BYTES, self.now, &mut self.parts, &mut drops)) {
                0 => return bytes,
                filled => bytes += filled as u64,
            }
        }
    }

    /// Returns the last read bytes in one piece.
    pub(super) fn last_read_bytes(&self) -> Vec<u8> {
        self.parts.concat()
    }

    /// Passes bytes to a session until it has consumed them all, as a node does.
    pub(super) fn feed(&mut self, peer: &mut Peer, at: usize, bytes: &Bytes) -> Result<(), Violation> {
        let mut rest = bytes.clone();
        let mut rounds = ROUNDS_MAX;
        while rounds > 0 {
            let used = peer.on_bytes(&rest, self.now, &mut self.effects)?;
            let _ = rest.split_to(used);
            if let Some(site) = self.sites.get_mut(at) {
                self.effects.flush(&site.shared, self.now);
                for command in self.effects.commands.drain(..) {
                    site.driver.apply(command);
                }
                site.commit(self.now);
            }
            self.effects.replies.clear();
            let refused = self.effects.denials.first();
            ensure!(refused.is_none(), "{refused:?}");
            if self.effects.more {
                continue;
            }
            if rest.is_empty() {
                return Ok(());
            }
            rounds -= 1;
            self.run_until_idle()?;
        }
        Err(Violation(format!("a session has left {} bytes", rest.len())))
    }

    pub(super) fn run_until_idle(&mut self) -> Result<(), Violation> {
        for _ in 0..ROUNDS_MAX {
            self.now = self.now.plus_millis(FAST_TICK_MS);
            for (node, site) in self.sites.iter_mut().enumerate() {
                site.driver.fast_tick(self.now);
                site.commit(self.now);
                self.wires.write(site, node, self.now);
            }
            self.deliver_in_transit()?;
            if self.sites.iter().all(Site::is_quiet) && self.wires.next_arrival().is_none() {
                return Ok(());
            }
        }
        Err(Violation("the brokers do not come to rest".to_owned()))
    }

    /// Delivers everything in transit, and the traffic that follows from it.
    pub(super) fn deliver_in_transit(&mut self) -> Result<(), Violation> {
        while let Some(next) = self.wires.next_arrival() {
            self.now = self.now.max(next);
            for node in self.wires.read(&mut self.sites, self.now)? {
                let site = &mut self.sites[node];
                site.commit(self.now);
                self.wires.write(site, node, self.now);
            }
        }
        Ok(())
    }
}
