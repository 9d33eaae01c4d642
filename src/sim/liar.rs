//! Simulates a malicious broker that sends its neighbour forged *lanes*, the flows of one tenant's messages (attacks 12
//! and 28 in `docs/reference/security.md`). They must have no effect.

use bytes::{Bytes, BytesMut};
use glocal_core::name::Class;
use glocal_engine::bridge::lane_reader::{Arrivals, LaneReader};
use glocal_engine::driver::Outcome;
use glocal_wire::control::{AnnounceBroker, AnnounceSender, Control, Presence};
use glocal_wire::data::{DataHead, DataKind};
use glocal_wire::ext::ExtBuilder;
use glocal_wire::slice::{OpenHeader, SliceHeader, SliceKind};

use crate::bridge::Stage;
use crate::broker::incoming;
use crate::oracle::{Violation, ensure};
use crate::world::World;

/// Payload of every forged message, by which its delivery is detected.
const LIE: &[u8] = b"LIE!LIE!LIE!LIE!";
/// Handle of the sender that a forged lane announces.
const SENDER_HANDLE: u32 = 9;
/// First of the broker handles that a forged lane never announces.
const UNANNOUNCED_HANDLE_MIN: u32 = 1_000_000;

/// Target brokers of a forged message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ForgedTargets {
    /// The victim. The lane also has a presence record.
    Victim,
    /// Brokers that were never announced.
    Unannounced,
}

impl World {
    /// Sends one forged lane or random bytes from a peer with an active bridge. Fails if this has an effect.
    pub(crate) fn lie(&mut self) -> Result<(), Violation> {
        let edge = self.random.below(self.bridges.len());
        let side = self.random.below(2);
        let planned = self.plan.edges[edge].clone();
        let up = self.bridges[edge].as_mut().map(|b| b.pair(side).0.stage) == Some(Stage::Up);
        if !up {
            return Ok(());
        }
        let victim = planned.ends[side];
        let [a, b] = planned.ends;
        let peer = if side == 0 { b } else { a };
        let tenants: Vec<usize> = (0..self.plan.tenants.len()).collect();
        let forbidden: Vec<usize> = tenants.into_iter().filter(|t| !planned.effective().contains(t)).collect();
        let allowed: Vec<usize> = planned.effective().into_iter().collect();
        let bytes = match (self.random.below(4), self.random.pick(&forbidden), self.random.pick(&allowed)) {
            // A tenant that the edge does not carry.
            (0, Some(tenant), _) => self.forged_lane(*tenant, victim, peer, ForgedTargets::Victim),
            // The victim itself as the origin.
            (1, _, Some(tenant)) => self.forged_lane(*tenant, victim, victim, ForgedTargets::Victim),
            (2, _, Some(tenant)) => self.forged_lane(*tenant, victim, peer, ForgedTargets::Unannounced),
            _ => {
                let noise: Vec<u8> = (0..self.random.between(1, 200)).map(|_| self.random.byte()).collect();
                Some(BytesMut::from(&noise[..]))
            }
        };
        self.stats.lies += 1;
        let Some((bytes, broker)) = bytes.zip(self.brokers[victim].as_mut()) else {
            return Ok(());
        };
        let Some(incoming) = broker.link(edge).and_then(|link| incoming(&broker.shared, &link)) else { return Ok(()) };
        let mut reader = LaneReader::new(incoming);
        let mut arrivals = Arrivals::default();
        let _ = reader.on_chunk(Bytes::from(bytes), self.now, &mut arrivals);
        arrivals.flush(&broker.shared, self.now);
        for command in arrivals.commands.drain(..) {
            let text = format!("{command:?}");
            let outcome = broker.driver.apply(command);
            ensure!(matches!(outcome, Outcome::RecordRefused(_)), "node {victim} believed a liar: {text}");
        }
        broker.driver.commit(self.now);
        Ok(())
    }

    /// Returns a lane of `tenant` for `victim`, with a message of `origin`.
    fn forged_lane(&mut self, tenant: usize, victim: usize, origin: usize, targets: ForgedTargets) -> Option<BytesMut> {
        let id = self.plan.tenants.get(tenant)?.to_string();
        let class = Class::Ctrl;
        let mut data = BytesMut::new();
        for (handle, node) in (0u32..).zip(&self.plan.nodes) {
            let broker = AnnounceBroker { handle, node: node.to_string(), incarnation: 1 };
            Control::from(broker).encode_into(&mut data).ok()?;
        }
        let sender = AnnounceSender {
            handle: SENDER_HANDLE,
            session: 1,
            tenant: id.clone(),
            region: None,
            agent: None,
            uid: "-".into(),
        };
        Control::from(sender).encode_into(&mut data).ok()?;
        let origin = u32::try_from(origin).ok()?;
        if targets == ForgedTargets::Victim {
            let presence = Presence { origin, incarnation: 1_000_000, seq: 1_000_000, present: true };
            Control::from(presence).encode_into(&mut data).ok()?;
        }
        let mut ext = ExtBuilder::new();
        ext.origin(origin).incarnation(1).sender(SENDER_HANDLE);
        let mut list = ext.targets();
        if targets == ForgedTargets::Victim {
            list.target(u32::try_from(victim).ok()?);
        } else {
            for offset in 0..self.random.between(1, 1_000) {
                list.target(UNANNOUNCED_HANDLE_MIN + u32::try_from(offset).unwrap_or(0));
            }
        }
        drop(list);
        let head = DataHead { seq: Some(1), hops: 1, ..DataHead::new(DataKind::Relay, Some(class)) };
        head.encode_into(&mut data, ext.bytes().ok()?, b"a", b"", b"", LIE).ok()?;
        let open = OpenHeader { class, tenant: &id };
        let mut out = BytesMut::new();
        let len = u32::try_from(data.len() + open.encoded_bytes()).ok()?;
        let kind = if self.random.chance(25) { SliceKind::OpenGranted } else { SliceKind::Open };
        SliceHeader { lane: 1, len, kind }.encode_into(&mut out).ok()?;
        open.encode_into(&mut out).ok()?;
        out.unsplit(data);
        Some(out)
    }
}
