//! Simulates a malicious broker that forges routing information on the control stream to its neighbour. It sends link
//! state that is unsigned, signed by the wrong end, old or far ahead, and keys of other brokers (attack 12 in
//! `docs/reference/security.md`). It has only its own key.

use glocal_core::limits::INCARNATION_AHEAD_MS_MAX;
use glocal_core::mesh::topology::{
    Consent, LinkKey, LinkMessage, LinkRecord, LinkState, LinkStatement, NeighbourMessage, Signature,
};
use glocal_core::name::{Label, NodeId};
use glocal_engine::driver::{Command, Outcome};

use crate::bridge::Stage;
use crate::broker::Broker;
use crate::fake_link_crypto::FakeLinkCrypto;
use crate::oracle::{Violation, ensure};
use crate::world::World;

/// Maximum number of recorded link-state messages for replay.
const RECORDED_MAX: usize = 256;

/// Returns a broker's view of all edges and incarnations as text, for comparison before and after an attack.
fn topology_text(broker: &Broker) -> String {
    let topology = broker.driver.control().topology();
    let edges: Vec<_> = topology.edges().map(|(name, _, cost)| (name, cost)).collect();
    format!("{edges:?} {:?}", topology.incarnations().collect::<Vec<_>>())
}

/// Roles in one attack: the malicious broker `node`, and its neighbour `victim`.
#[derive(Clone, Copy, Debug)]
struct Liar {
    node: usize,
    victim: usize,
}

impl World {
    /// Records a link-state message, so that malicious peers can replay it.
    pub(crate) fn record_for_replay(&mut self, message: &LinkMessage) {
        if self.plan.liars && matches!(message, LinkMessage::Record(_)) {
            if self.recorded.len() >= RECORDED_MAX {
                let oldest = self.random.below(RECORDED_MAX);
                self.recorded.swap_remove(oldest);
            }
            self.recorded.push(message.clone());
        }
    }

    /// Sends one false link-state message from a peer with an active bridge. Fails if the victim accepts it.
    pub(crate) fn forge(&mut self) -> Result<(), Violation> {
        let edge = self.random.below(self.bridges.len());
        let side = self.random.below(2);
        let [a, b] = self.plan.edges[edge].ends;
        let [victim, node] = if side == 0 { [a, b] } else { [b, a] };
        let up = self.bridges[edge].as_mut().map(|b| b.pair(side).0.stage) == Some(Stage::Up);
        let liar = Liar { node, victim };
        let lie = if self.random.chance(20) { self.replayed_message(liar) } else { self.forged_message(liar) };
        let Some(lie) = lie else { return Ok(()) };
        if !up {
            return Ok(());
        }
        self.stats.lies += 1;
        let Some(broker) = self.brokers[victim].as_mut() else { return Ok(()) };
        let Some(key) = broker.key(edge) else { return Ok(()) };
        let before = topology_text(broker);
        let text = format!("{lie:?}");
        let outcome = broker.driver.apply(Command::LinkState { edge: key, message: lie });
        ensure!(
            matches!(outcome, Outcome::LinkRefused(_) | Outcome::Done),
            "node {victim} answers {outcome:?}: {text}"
        );
        let after = topology_text(broker);
        broker.driver.commit(self.now);
        ensure!(before == after, "node {victim} believed a liar: {text}\nbefore: {before}\nafter: {after}");
        self.log_event(|| format!("node {} lies to node {victim}, {outcome:?}: {text}", liar.node));
        Ok(())
    }

    /// Returns a recorded message that the victim must treat as stale, for a replay attack.
    fn replayed_message(&mut self, liar: Liar) -> Option<LinkMessage> {
        let message = self.random.pick(&self.recorded).cloned()?;
        let broker = self.brokers[liar.victim].as_ref()?;
        let topology = broker.driver.control().topology();
        let is_old = match &message {
            LinkMessage::Record(LinkRecord::Key(key)) => {
                let number = broker.shared.brokers().index(&key.node)?;
                key.incarnation <= topology.incarnation_of(number)
            }
            LinkMessage::Record(LinkRecord::State { edge, state }) => {
                topology.order_of(edge).is_some_and(|known| state.order() <= known)
            }
            LinkMessage::Record(LinkRecord::Observer(_) | LinkRecord::Home(_) | LinkRecord::Silence(_))
            | LinkMessage::Neighbour(_) => false,
        };
        if is_old { Some(message) } else { None }
    }

    /// Returns a newly forged message.
    fn forged_message(&mut self, liar: Liar) -> Option<LinkMessage> {
        let epoch = *self.random.pick(&[1, self.now.0 + 1_000_000, u64::MAX - 1, u64::MAX])?;
        let other = self.random.below(self.plan.edges.len());
        let planned = self.plan.edges.get(other)?.clone();
        let name = Label::parse(&planned.name).ok()?;
        let own_end = planned.ends.iter().position(|end| *end == liar.node);
        let record = |state| Some(LinkMessage::Record(LinkRecord::State { edge: name.clone(), state }));
        match self.random.below(7) {
            0 => self.foreign_key(liar).map(|key| LinkMessage::Record(LinkRecord::Key(key))),
            1 => Some(LinkMessage::Neighbour(NeighbourMessage::Propose { epoch: u64::MAX, metric: u32::MAX })),
            // Signed for the other end of the edge, or for an end that does not exist.
            2 => {
                let by = match own_end {
                    Some(end) => 1 - end,
                    None => self.random.below(4),
                };
                record(LinkState::Down { epoch, by, end: self.sign_as_liar(liar, &name, epoch, LinkStatement::Down)? })
            }
            // The attacker's edge with the highest epoch, which would block all later updates.
            3 => {
                let by = own_end?;
                let end = self.sign_as_liar(liar, &name, u64::MAX, LinkStatement::Down)?;
                record(LinkState::Down { epoch: u64::MAX, by, end })
            }
            // An edge that is up, with both signatures made by this peer.
            4 | 5 => {
                let cost = u32::try_from(self.random.below(3)).unwrap_or(0);
                let statement = LinkStatement::Cost { revision: 0, cost };
                let ends = [
                    self.sign_as_liar(liar, &name, epoch, statement)?,
                    self.sign_as_liar(liar, &name, epoch, LinkStatement::Up)?,
                ];
                record(LinkState::Up { epoch, revision: 0, cost, ends })
            }
            _ => {
                let end = Consent { incarnation: self.random.bits(), signature: self.random_signature() };
                record(LinkState::Down { epoch, by: self.random.below(2), end })
            }
        }
    }

    /// Signs a statement with the peer's own key, although another broker should have signed it.
    fn sign_as_liar(&self, liar: Liar, edge: &Label, epoch: u64, statement: LinkStatement) -> Option<Consent> {
        let (incarnation, node) = self.incarnations.get(liar.node).zip(self.plan.nodes.get(liar.node))?;
        let bytes = statement.signed_bytes(&Label::parse("sim").ok()?, edge, epoch, *incarnation);
        Some(Consent { incarnation: *incarnation, signature: FakeLinkCrypto::boxed(node, *incarnation).sign(&bytes) })
    }

    /// Returns an invalid key: of an unknown broker, certified by the wrong broker, with an incarnation far ahead (also
    /// for the peer itself), or of the victim.
    fn foreign_key(&mut self, liar: Liar) -> Option<LinkKey> {
        let other = self.random.below(self.plan.nodes.len());
        let node = self.plan.nodes.get(other)?.clone();
        let victim = self.plan.nodes.get(liar.victim)?.clone();
        let incarnation = self.incarnations.get(other)? + 1;
        let key = |node: &NodeId, incarnation| FakeLinkCrypto::boxed(node, incarnation).own_key();
        if other == liar.node {
            // The attacker's key, with an incarnation so far ahead that it would block later keys.
            return Some(key(&node, self.now.as_millis() + INCARNATION_AHEAD_MS_MAX + self.random.bits() / 2));
        }
        Some(match self.random.below(4) {
            0 => key(&NodeId::parse("r99/n99").ok()?, 1),
            1 => LinkKey { node, ..key(&self.plan.nodes.get(liar.node)?.clone(), incarnation) },
            2 => LinkKey { incarnation: u64::MAX, ..key(&node, incarnation) },
            _ => key(&victim, self.incarnations.get(liar.victim)? + 1),
        })
    }

    fn random_signature(&mut self) -> Signature {
        std::array::from_fn(|_| self.random.byte())
    }
}
