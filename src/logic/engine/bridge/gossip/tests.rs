use std::sync::Arc;

use glocal_core::access::bundle::{EncodedSection, SignedHead};
use glocal_core::access::identity::KeyId;
use glocal_core::time::UnixTime;

use super::*;
use crate::fixtures::{head, label, section};

const NOW: Time = Time(0);

fn piece(tenant: &str, edges: &[&str], mark: u8, bytes: usize) -> EncodedSection {
    let mut digest = [mark; 32];
    digest.iter_mut().zip(tenant.bytes()).for_each(|(to, from)| *to = from);
    EncodedSection { section: Arc::new(section(tenant, edges)), digest, bytes: Bytes::from(vec![mark; bytes]) }
}

fn signed(version: u64, mark: u8, pieces: &[EncodedSection]) -> SignedHead {
    let mut head = head(&["g/a", "g/b"], &[("one", 0, 1), ("two", 0, 1)]);
    head.expires = UnixTime(1_000_000);
    head.version = version;
    head.roots = vec![KeyId([9; 32])];
    head.nodes.iter_mut().for_each(|node| node.issuers = vec![KeyId([1; 32])]);
    head.set_sections(pieces.iter().map(|piece| (piece.digest, &*piece.section)));
    SignedHead {
        head,
        digest: [mark; 32],
        bytes: Bytes::from(vec![mark; 100]),
        signature: Bytes::from(vec![0; 64]),
        certificate: Bytes::from_static(b"certificate"),
    }
}

/// One end with its bundle and its exchange. The test knows all heads and sections that may arrive.
struct End {
    holding: HeldBundle,
    gossip: Gossip,
    configured: &'static str,
    arrived: Vec<Arrival>,
}

impl End {
    fn new(version: u64, listed: &[EncodedSection], held: &[EncodedSection]) -> Self {
        let mark = u8::try_from(version).unwrap();
        let holding = HeldBundle::new(signed(version, mark, listed), held.to_vec()).unwrap();
        Self { holding, gossip: Gossip::new(label("one"), NOW), configured: "", arrived: Vec::new() }
    }

    fn allows(tenant: &TenantId, configured: &str) -> bool {
        configured.is_empty() || configured == tenant.as_str()
    }

    fn look(&mut self) {
        let configured = self.configured;
        self.gossip.sync_with_bundle(&self.holding, |tenant| Self::allows(tenant, configured), NOW);
    }

    fn next(&mut self) -> Option<Control> {
        let configured = self.configured;
        self.gossip.next(&self.holding, |tenant| Self::allows(tenant, configured))
    }

    fn take(&mut self, control: Control, heads: &[SignedHead], pieces: &[EncodedSection]) {
        match control {
            Control::BundleNotice(notice) => self.gossip.on_notice(notice, &self.holding, NOW),
            Control::SectionOffer(offer) => self.gossip.on_offer(&offer, &self.holding, NOW),
            Control::BundleGet(get) => self.gossip.on_get(get).unwrap(),
            Control::BundlePart(part) => {
                if let Some(arrival) = self.gossip.on_part(part, NOW).unwrap() {
                    self.arrived.push(arrival.clone());
                    self.holding = if arrival.is_head {
                        let head = heads.iter().find(|head| head.digest == arrival.digest).unwrap().clone();
                        self.holding.renewed(head, Vec::new(), false, UnixTime(0)).unwrap()
                    } else {
                        let piece = pieces.iter().find(|piece| piece.digest == arrival.digest).unwrap();
                        assert_eq!(piece.bytes, arrival.bytes, "as it was signed for");
                        if !Self::allows(&piece.section.tenant, self.configured) {
                            return self.gossip.decline(piece.digest);
                        }
                        self.holding.with_sections([piece.clone()]).unwrap()
                    };
                }
            }
            other => panic!("{}", other.name()),
        }
        self.look();
    }
}

fn run(a: &mut End, b: &mut End, heads: &[SignedHead], pieces: &[EncodedSection]) {
    a.look();
    b.look();
    loop {
        let from_a = a.next();
        let from_b = b.next();
        if from_a.is_none() && from_b.is_none() {
            return;
        }
        from_a.into_iter().for_each(|control| b.take(control, heads, pieces));
        from_b.into_iter().for_each(|control| a.take(control, heads, pieces));
    }
}

#[test]
fn a_newer_bundle_reaches_the_other_end_with_the_sections_of_this_edge_only() {
    let old = [piece("acme", &["one"], 1, 10), piece("beta", &["two"], 1, 10)];
    let new = [piece("acme", &["two"], 2, 100_000), piece("beta", &["two"], 1, 10), piece("come", &["one"], 2, 10)];
    let head = signed(2, 2, &new);
    let mut a = End::new(1, &old, &old);
    let mut b = End::new(1, &old, &old[..1]);
    a.holding = a.holding.renewed(head.clone(), new.to_vec(), true, UnixTime(0)).unwrap();
    run(&mut a, &mut b, std::slice::from_ref(&head), &new);
    let sections: BTreeSet<_> = b.holding.sections().map(|piece| piece.section.tenant.to_string()).collect();
    assert_eq!(sections, ["acme", "come"].map(str::to_owned).into(), "a narrowing and a widening; beta is not for b");
    assert_eq!(b.holding.signed().head.version, 2);
    assert!(!b.holding.bundle().edge_allows(&label("one"), "acme") && b.holding.awaited().next().is_none());
    assert_eq!(b.arrived.len(), 3);
    assert!(a.arrived.is_empty(), "the newer end asks for nothing");
    assert!(b.gossip.has_same_head(&b.holding) && a.gossip.has_same_head(&a.holding));
    let mut again = a.gossip.refused;
    a.look();
    again += u64::from(a.gossip.has_next());
    assert_eq!(again, 0, "and then there is silence");
}

#[test]
fn configuration_keeps_sections_from_crossing() {
    let pieces = [piece("acme", &["one"], 1, 10), piece("beta", &["one"], 1, 10)];
    let mut a = End::new(1, &pieces, &pieces);
    let mut b = End::new(1, &pieces, &[]);
    a.configured = "beta";
    run(&mut a, &mut b, &[], &pieces);
    assert_eq!(b.arrived.iter().map(|arrival| arrival.digest).collect::<Vec<_>>(), [pieces[1].digest]);
}

#[test]
fn requests_for_sections_that_the_edge_may_not_carry_get_nothing() {
    let pieces = [piece("acme", &["two"], 1, 10)];
    let mut a = End::new(1, &pieces, &pieces);
    a.gossip.on_get(BundleGet { digests: vec![pieces[0].digest, [77; 32]] }).unwrap();
    for digest in [pieces[0].digest, [77; 32]] {
        let nothing = BundlePart { digest, total: 0, offset: 0, bytes: Vec::new() };
        assert_eq!(a.next(), Some(nothing.into()), "what is forbidden and what is unknown look alike");
    }
    assert_eq!(a.gossip.refused, 1);
    let many = BundleGet { digests: vec![[1; 32]; BUNDLE_DIGESTS_MAX] };
    a.gossip.on_get(many.clone()).unwrap();
    assert_eq!(a.gossip.on_get(BundleGet { digests: vec![[1; 32]] }), Err(GossipFault::TooMany));
}

#[test]
fn nothing_is_taken_that_was_not_asked_for() {
    let mut a = End::new(1, &[], &[]);
    let part = |digest, total, offset, bytes: usize| BundlePart { digest, total, offset, bytes: vec![0; bytes] };
    assert_eq!(a.gossip.on_part(part([5; 32], 10, 0, 5), NOW), Err(GossipFault::Unrequested));
    a.gossip.on_notice(BundleNotice { epoch: 1, version: 9, digest: [5; 32] }, &a.holding, NOW);
    assert!(a.gossip.is_behind(&a.holding));
    assert_eq!(a.gossip.on_part(part([5; 32], 10, 5, 5), NOW), Err(GossipFault::Unrequested), "out of order");
    let mut a = End::new(1, &[], &[]);
    a.gossip.on_notice(BundleNotice { epoch: 1, version: 9, digest: [5; 32] }, &a.holding, NOW);
    assert_eq!(a.gossip.on_part(part([5; 32], 10, 0, 5), NOW), Ok(None));
    assert_eq!(a.gossip.on_part(part([5; 32], 11, 5, 6), NOW), Err(GossipFault::Unrequested), "another length");
    assert_eq!(a.gossip.on_part(part([5; 32], 10, 5, 0), NOW), Err(GossipFault::Unrequested), "nothing at all");
    assert!(a.gossip.on_part(part([5; 32], 10, 5, 5), NOW).unwrap().unwrap().is_head);
}

#[test]
fn a_refused_head_is_not_requested_again_and_an_older_one_never() {
    let mut a = End::new(5, &[], &[]);
    let asks = |a: &mut End| std::iter::from_fn(|| a.next()).any(|control| matches!(control, Control::BundleGet(_)));
    a.gossip.on_notice(BundleNotice { epoch: 1, version: 4, digest: [4; 32] }, &a.holding, NOW);
    assert!(!asks(&mut a));
    a.gossip.on_notice(BundleNotice { epoch: 1, version: 5, digest: [9; 32] }, &a.holding, NOW);
    assert!(asks(&mut a), "two of one version: the signature tells who lies");
    let whole = BundlePart { digest: [9; 32], total: 1, offset: 0, bytes: vec![1] };
    a.gossip.on_part(whole, NOW).unwrap().unwrap();
    a.gossip.reject([9; 32], NOW);
    a.look();
    a.gossip.on_notice(BundleNotice { epoch: 1, version: 5, digest: [9; 32] }, &a.holding, NOW);
    assert!(!asks(&mut a));
    a.gossip.sync_with_bundle(&a.holding, |_| true, Time::from_millis(BUNDLE_TRANSFER_MS_MAX));
    assert!(asks(&mut a), "after a while it is tried again: what was wrong may have been here");
}

#[test]
fn a_section_that_configuration_kept_off_is_asked_for_when_that_changes() {
    let pieces = [piece("acme", &["one"], 1, 10)];
    let mut a = End::new(1, &pieces, &pieces);
    let mut b = End::new(1, &pieces, &[]);
    b.configured = "beta";
    run(&mut a, &mut b, &[], &pieces);
    assert_eq!((b.arrived.len(), b.holding.sections().count()), (1, 0));
    run(&mut a, &mut b, &[], &pieces);
    assert_eq!(b.arrived.len(), 1, "once is enough");
    b.configured = "";
    b.gossip.retry_declined();
    run(&mut a, &mut b, &[], &pieces);
    assert_eq!(b.holding.sections().count(), 1);
}

#[test]
fn missing_parts_are_requested_again() {
    let mut a = End::new(1, &[], &[]);
    let asks = |a: &mut End| std::iter::from_fn(|| a.next()).any(|control| matches!(control, Control::BundleGet(_)));
    a.gossip.on_notice(BundleNotice { epoch: 1, version: 2, digest: [2; 32] }, &a.holding, NOW);
    assert!(asks(&mut a));
    a.look();
    assert!(!asks(&mut a), "once is enough while there is hope");
    a.gossip.sync_with_bundle(&a.holding, |_| true, Time::from_millis(BUNDLE_TRANSFER_MS_MAX));
    assert!(asks(&mut a));
}

#[test]
fn a_busy_peer_may_answer_a_request_and_its_repetition() {
    let mut a = End::new(1, &[], &[]);
    let part = |offset| BundlePart { digest: [2; 32], total: 10, offset, bytes: vec![0; 5] };
    a.gossip.on_notice(BundleNotice { epoch: 1, version: 2, digest: [2; 32] }, &a.holding, NOW);
    assert_eq!(a.gossip.on_part(part(0), NOW), Ok(None));
    let later = Time::from_millis(BUNDLE_TRANSFER_MS_MAX);
    a.gossip.tick(&a.holding, later);
    let arrived = [5, 0, 5, 0, 5].map(|offset| a.gossip.on_part(part(offset), later).unwrap().is_some());
    assert_eq!(arrived, [false, false, true, false, false]);
    assert_eq!(a.gossip.on_part(BundlePart { digest: [3; 32], ..part(0) }, later), Err(GossipFault::Unrequested));
}

#[test]
fn a_peer_that_changes_its_head_and_reads_nothing_fills_no_queue() {
    let pieces = [piece("acme", &["one"], 1, 10)];
    let mut end = End::new(1, &pieces, &pieces);
    let epoch = end.holding.signed().head.epoch;
    for mark in 2..100 {
        end.take(BundleNotice { epoch, version: 2, digest: [mark; 32] }.into(), &[], &[]);
        end.take(BundlePart { digest: [mark; 32], total: 0, offset: 0, bytes: Vec::new() }.into(), &[], &[]);
        end.take(BundleNotice { epoch, version: 1, digest: [1; 32] }.into(), &[], &[]);
    }
    let queued: Vec<_> = std::iter::from_fn(|| end.next()).map(|control| control.name()).collect();
    assert_eq!(queued, ["BundleNotice", "BundleGet", "SectionOffer"]);
}

/// Returns the bytes that a sender answers to a request.
fn answered(gossip: &mut Gossip, holding: &HeldBundle, digest: [u8; 32]) -> Bytes {
    gossip.on_get(BundleGet { digests: vec![digest] }).unwrap();
    let frames = std::iter::from_fn(|| gossip.next(holding, |_| true));
    frames.flat_map(|frame| if let Control::BundlePart(part) = frame { part.bytes } else { Vec::new() }).collect()
}

#[test]
fn a_section_is_patched_once_and_only_against_a_base_of_this_edge() {
    for (edge_before, is_patched) in [("one", true), ("two", false)] {
        let [old, new] = [piece("acme", &[edge_before], 1, 50_000), piece("acme", &["one"], 2, 50_000)];
        let before = Arc::new(End::new(1, std::slice::from_ref(&old), std::slice::from_ref(&old)).holding);
        let head = signed(2, 2, std::slice::from_ref(&new));
        let after = before.renewed(head.clone(), vec![new.clone()], false, UnixTime(0)).unwrap();
        let awaiting = before.renewed(head, Vec::new(), false, UnixTime(0)).unwrap();

        let mut sender = Gossip::new(label("one"), NOW);
        sender.on_notice(BundleNotice { epoch: 1, version: 1, digest: [1; 32] }, &before, NOW);
        sender.note_base(&before);
        let bytes = answered(&mut sender, &after, new.digest);
        assert_eq!(bytes.len() < 200, is_patched);

        let mut receiver = Gossip::new(label("one"), NOW);
        let arrival = Arrival { digest: new.digest, is_head: false, bytes };
        assert_eq!(receiver.restore(arrival.clone(), &awaiting).unwrap().bytes, new.bytes);
        let without_base = End::new(2, std::slice::from_ref(&new), &[]).holding;
        assert_eq!(receiver.restore(arrival, &without_base).is_none(), is_patched);
        assert_eq!(receiver.wanted.contains(&new.digest), is_patched);
        assert_eq!(answered(&mut sender, &after, new.digest), new.bytes);
    }
}
