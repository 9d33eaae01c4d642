//! Encodes, decodes and queues the link-state messages with which a broker advertises to its neighbours which edges are
//! up.

use bytes::{Bytes, BytesMut};
use glocal_core::mesh::topology::{
    Consent, Digest, HomeRecord, LinkKey, LinkMessage, LinkRecord, LinkState, Load, NeighbourMessage, ObserverRecord,
    SilenceNotice,
};
use glocal_core::name::{Label, NodeId};
use glocal_core::queue::inbox::Lanes;
use glocal_wire::control as wire;
use glocal_wire::control::Control;

use crate::limits::LINK_RECORDS_AT_ONCE;
use crate::message::encoder::append;

/// Queue of frames for the control stream of a bridge. It is short: further messages wait in the topology, where newer
/// states replace older ones.
#[derive(Debug, Default)]
pub struct Outbox(Vec<Bytes>);

impl Lanes for Outbox {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Outbox {
    /// Returns the number of frames that still fit into the queue.
    pub fn free_capacity(&self) -> usize {
        LINK_RECORDS_AT_ONCE.saturating_sub(self.0.len())
    }

    /// Appends one message.
    pub fn push(&mut self, message: LinkMessage) {
        let mut frame = BytesMut::new();
        append(&mut frame, &to_wire(message));
        self.0.push(frame.freeze());
    }

    /// Takes all frames.
    pub fn take(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.0)
    }

    /// Drops all frames after the loss of the bridge.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

/// Converts a message to a frame.
#[must_use]
pub fn to_wire(message: LinkMessage) -> Control {
    match message {
        LinkMessage::Neighbour(NeighbourMessage::Propose { epoch, metric }) => {
            wire::LinkPropose { epoch, metric }.into()
        }
        LinkMessage::Neighbour(NeighbourMessage::Agree { epoch, end }) => {
            wire::LinkAgree { epoch, incarnation: end.incarnation, signature: end.signature }.into()
        }
        LinkMessage::Neighbour(NeighbourMessage::Digest { digest, answer }) => {
            wire::LinkDigest { root: digest.root, buckets: digest.buckets, answer }.into()
        }
        LinkMessage::Neighbour(NeighbourMessage::Inventory { hashes }) => wire::LinkInventory { hashes }.into(),
        LinkMessage::Neighbour(NeighbourMessage::Load(load)) => {
            let token = match load {
                Load::Idle => 0,
                Load::Nearby => 1,
                Load::Saturated => 2,
            };
            // The load is sent as a `Pong`, because bridges have no other use for that frame, and only one control
            // frame type is still unassigned.
            wire::Pong { token }.into()
        }
        LinkMessage::Neighbour(NeighbourMessage::Presence { root }) => wire::PresenceRoot { root }.into(),
        LinkMessage::Record(LinkRecord::Key(LinkKey { node, incarnation, key, chain, signature })) => {
            wire::LinkKey { node: node.to_string(), incarnation, key, chain, signature }.into()
        }
        LinkMessage::Record(LinkRecord::State { edge, state }) => state_to_wire(edge.to_string(), state),
        LinkMessage::Record(LinkRecord::Observer(ObserverRecord { node, seq, present, end })) => {
            let Consent { incarnation, signature } = end;
            wire::LinkObserver { node: node.to_string(), incarnation, seq, present, signature }.into()
        }
        LinkMessage::Record(LinkRecord::Home(HomeRecord { node, seq, term, end })) => {
            let Consent { incarnation, signature } = end;
            wire::LinkHome { node: node.to_string(), incarnation, seq, term, signature }.into()
        }
        LinkMessage::Record(LinkRecord::Silence(SilenceNotice { edge, epoch, by, number, end })) => {
            let Consent { incarnation, signature } = end;
            let by = u8::try_from(by).unwrap_or(u8::MAX);
            wire::LinkSilence { edge: edge.to_string(), epoch, by, number, incarnation, signature }.into()
        }
    }
}

fn state_to_wire(edge: String, state: LinkState) -> Control {
    match state {
        LinkState::Up { epoch, revision, cost, ends: [a, b] } => wire::LinkUp {
            edge,
            epoch,
            revision,
            cost,
            incarnations: [a.incarnation, b.incarnation],
            signatures: [a.signature, b.signature],
        }
        .into(),
        LinkState::Down { epoch, by, end } => {
            let by = u8::try_from(by).unwrap_or(u8::MAX);
            wire::LinkDown { edge, epoch, by, incarnation: end.incarnation, signature: end.signature }.into()
        }
    }
}

/// Converts a frame to a message.
///
/// # Errors
/// The outer error is the frame itself, if it does not belong to link state. The inner one names the field that cannot
/// be parsed.
pub fn from_wire(control: Control) -> Result<Result<LinkMessage, &'static str>, Box<Control>> {
    let neighbour = |message| Ok(Ok(LinkMessage::Neighbour(message)));
    match control {
        Control::LinkPropose(wire::LinkPropose { epoch, metric }) => {
            neighbour(NeighbourMessage::Propose { epoch, metric })
        }
        Control::LinkAgree(wire::LinkAgree { epoch, incarnation, signature }) => {
            neighbour(NeighbourMessage::Agree { epoch, end: Consent { incarnation, signature } })
        }
        Control::LinkDigest(wire::LinkDigest { root, buckets, answer }) => {
            neighbour(NeighbourMessage::Digest { digest: Digest { root, buckets }, answer })
        }
        Control::LinkInventory(wire::LinkInventory { hashes }) => neighbour(NeighbourMessage::Inventory { hashes }),
        Control::Pong(wire::Pong { token }) => {
            // The token encodes the load; see `to_wire`.
            let load = match token {
                0 => Load::Idle,
                1 => Load::Nearby,
                _ => Load::Saturated,
            };
            neighbour(NeighbourMessage::Load(load))
        }
        Control::PresenceRoot(wire::PresenceRoot { root }) => neighbour(NeighbourMessage::Presence { root }),
        Control::LinkKey(wire::LinkKey { node, incarnation, key, chain, signature }) => {
            Ok(node_record(&node, |node| LinkRecord::Key(LinkKey { node, incarnation, key, chain, signature })))
        }
        Control::LinkObserver(wire::LinkObserver { node, incarnation, seq, present, signature }) => {
            let end = Consent { incarnation, signature };
            Ok(node_record(&node, |node| LinkRecord::Observer(ObserverRecord { node, seq, present, end })))
        }
        Control::LinkHome(wire::LinkHome { node, incarnation, seq, term, signature }) => {
            let end = Consent { incarnation, signature };
            Ok(node_record(&node, |node| LinkRecord::Home(HomeRecord { node, seq, term, end })))
        }
        Control::LinkUp(wire::LinkUp { edge, epoch, revision, cost, incarnations, signatures: [first, second] }) => {
            let ends = [
                Consent { incarnation: incarnations[0], signature: first },
                Consent { incarnation: incarnations[1], signature: second },
            ];
            Ok(edge_record(&edge, LinkState::Up { epoch, revision, cost, ends }))
        }
        Control::LinkDown(wire::LinkDown { edge, epoch, by, incarnation, signature }) => {
            let end = Consent { incarnation, signature };
            Ok(edge_record(&edge, LinkState::Down { epoch, by: usize::from(by), end }))
        }
        Control::LinkSilence(wire::LinkSilence { edge, epoch, by, number, incarnation, signature }) => {
            let end = Consent { incarnation, signature };
            let record = |edge| LinkRecord::Silence(SilenceNotice { edge, epoch, by: usize::from(by), number, end });
            Ok(Label::parse(&edge).map(|edge| LinkMessage::Record(record(edge))).map_err(|_| "edge"))
        }
        other => Err(Box::new(other)),
    }
}

fn node_record(node: &str, record: impl FnOnce(NodeId) -> LinkRecord) -> Result<LinkMessage, &'static str> {
    NodeId::parse(node).map(|node| LinkMessage::Record(record(node))).map_err(|_| "node")
}

fn edge_record(edge: &str, state: LinkState) -> Result<LinkMessage, &'static str> {
    let edge = Label::parse(edge).map_err(|_| "edge")?;
    Ok(LinkMessage::Record(LinkRecord::State { edge, state }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{label, node};

    #[test]
    fn messages_come_back_as_they_were() {
        let consent = |n: u8| Consent { incarnation: u64::from(n), signature: [n; 64] };
        let key = LinkKey {
            node: node("r/n"),
            incarnation: 4,
            key: [1; 32],
            chain: vec![vec![1], vec![2]],
            signature: vec![3],
        };
        let edge = label("e");
        let up = LinkState::Up { epoch: 1, revision: 2, cost: 3, ends: [consent(1), consent(2)] };
        let observer = ObserverRecord { node: node("r/n"), seq: 2, present: true, end: consent(5) };
        let messages = [
            LinkMessage::Record(LinkRecord::Observer(observer)),
            LinkMessage::Record(LinkRecord::Silence(SilenceNotice {
                edge: label("e"),
                epoch: 1,
                by: 1,
                number: 3,
                end: consent(5),
            })),
            LinkMessage::Record(LinkRecord::Home(HomeRecord { node: node("r/n"), seq: 2, term: 3, end: consent(5) })),
            LinkMessage::Neighbour(NeighbourMessage::Propose { epoch: 1, metric: 2 }),
            LinkMessage::Neighbour(NeighbourMessage::Agree { epoch: 1, end: consent(7) }),
            LinkMessage::Neighbour(NeighbourMessage::Presence { root: 9 }),
            LinkMessage::Neighbour(NeighbourMessage::Digest {
                digest: Digest { root: 1, buckets: vec![2; 64] },
                answer: true,
            }),
            LinkMessage::Record(LinkRecord::Key(key)),
            LinkMessage::Record(LinkRecord::State { edge: edge.clone(), state: up }),
            LinkMessage::Record(LinkRecord::State {
                edge,
                state: LinkState::Down { epoch: 1, by: 1, end: consent(3) },
            }),
        ];
        for message in messages {
            assert_eq!(from_wire(to_wire(message.clone())), Ok(Ok(message)));
        }
        assert!(from_wire(wire::Ping { token: 1 }.into()).is_err());
    }
}
