//! Choice of the one member of a queue group that gets a message.
//!
//! The *candidates* are the nearest members, and those that are almost as near and in the same region. Messages rotate
//! among them by weighted round robin, in which a broker weighs as much as its members. A broker with an impaired path
//! loses its turn.

use std::sync::Arc;

use smallvec::SmallVec;

use super::{GroupMatch, RemoteMembers};
use crate::hash::mix;
use crate::limits::GROUP_PROBES_MAX;
use crate::mesh::routes::BrokerIndex;
use crate::queue::session::Subscription;

/// The one member of a queue group that gets a message.
#[derive(Clone, Debug)]
pub enum Member<'m> {
    /// A subscription here.
    Local(&'m Arc<Subscription>),
    /// A broker that picks one of its own.
    Remote(BrokerIndex),
}

/// State of the path to a broker with members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// Nothing is known to be wrong.
    Good,
    /// A new message would wait behind a long queue.
    Congested,
    /// There is no route, or an edge of it does not respond.
    Silent,
}

/// Picks the member for one message. `seed` should differ from message to message.
///
/// `is_eligible` filters local members, for instance a publisher that wants no echo. A parked member is the last
/// choice. `health` is called only if there is a choice between brokers.
#[must_use]
pub fn choose<'m>(
    group: &'m GroupMatch,
    seed: u64,
    is_eligible: impl Fn(&Subscription) -> bool,
    health: impl Fn(BrokerIndex) -> Health,
) -> Option<Member<'m>> {
    let turn = group.next_turn(seed);
    let local = local_at(group, turn, &is_eligible);
    let has_local = local.is_some_and(|sub| !sub.session().is_parked());
    let locals = if has_local { group.locals.len() as u64 } else { 0 };
    let rotation = Rotation { group, turn, locals };
    if rotation.candidates().next().is_none() {
        return local.map(Member::Local);
    }

    // The owner of the turn gets the message, unless it is a broker with an impaired path and has a substitute.
    let mut owner = owner_at(turn, locals, rotation.candidates())?;
    if let RotationOwner::Remote(broker) = owner
        && group.is_spread()
    {
        let impairment = health(broker);
        if impairment != Health::Good {
            owner = rotation.substitute(impairment, &health).unwrap_or(owner);
        }
    }

    match owner {
        RotationOwner::Local(position) => local_at(group, position, &is_eligible).map(Member::Local),
        RotationOwner::Remote(broker) => Some(Member::Remote(broker)),
    }
}

/// Picks a member on this broker for a message that another broker has sent here. `seed` is as for [`choose`].
#[must_use]
pub fn choose_local(
    group: &GroupMatch,
    seed: u64,
    is_eligible: impl Fn(&Subscription) -> bool,
) -> Option<&Arc<Subscription>> {
    // The origin may have used the same seed. If both choices followed the same number, some members would get nothing.
    local_at(group, group.next_turn(!seed), is_eligible)
}

/// Round robin of a group, as one message sees it.
struct Rotation<'m> {
    group: &'m GroupMatch,
    /// Position of the message in the rotation.
    turn: u64,
    /// Number of local members that take part. It is zero if none of them can take the message now.
    locals: u64,
}

impl Rotation<'_> {
    fn is_candidate(&self, remote: &RemoteMembers) -> bool {
        if self.locals > 0 { remote.shares_with_locals } else { remote.shares_without_locals }
    }

    fn candidates(&self) -> impl Iterator<Item = &RemoteMembers> + Clone {
        self.group.remotes.iter().filter(move |remote| self.is_candidate(remote))
    }

    /// Returns the member that takes the turn of a broker with this `impairment`: another candidate, or else a farther
    /// broker.
    fn substitute(&self, impairment: Health, health: impl Fn(BrokerIndex) -> Health) -> Option<RotationOwner> {
        // Congestion only delays a message, so it does not justify the cost of a metered path.
        let is_usable = |remote: &&RemoteMembers| {
            (impairment == Health::Silent || !remote.is_metered) && health(remote.broker) == Health::Good
        };
        let others: SmallVec<[_; 4]> = self.candidates().take(GROUP_PROBES_MAX).filter(is_usable).collect();
        // A broker has its turns at regular intervals. Without the hash, they could all go to the same substitute.
        if let Some(owner) = owner_at(mix(self.turn), self.locals, others.iter().copied()) {
            return Some(owner);
        }

        let mut farther = self.group.remotes.iter().filter(|remote| !self.is_candidate(remote)).take(GROUP_PROBES_MAX);
        farther.find(is_usable).map(|remote| RotationOwner::Remote(remote.broker))
    }
}

/// Owner of a turn in the rotation.
#[derive(Clone, Copy)]
enum RotationOwner {
    /// The local member at this position of their own rotation.
    Local(u64),
    Remote(BrokerIndex),
}

/// Returns the owner of a turn among `locals` local members and the members of `remotes`, or `None` if there are no
/// members.
fn owner_at<'r>(
    turn: u64,
    locals: u64,
    remotes: impl Iterator<Item = &'r RemoteMembers> + Clone,
) -> Option<RotationOwner> {
    let members = locals + remotes.clone().map(|remote| u64::from(remote.members)).sum::<u64>();
    let position = turn.checked_rem(members)?;
    let Some(mut before) = position.checked_sub(locals) else {
        let rounds = turn / members;
        return Some(RotationOwner::Local(rounds * locals + position));
    };
    for remote in remotes {
        match before.checked_sub(u64::from(remote.members)) {
            Some(rest) => before = rest,
            None => return Some(RotationOwner::Remote(remote.broker)),
        }
    }
    None
}

/// Returns the local member whose turn it is, or the next one that is connected.
fn local_at(group: &GroupMatch, turn: u64, is_eligible: impl Fn(&Subscription) -> bool) -> Option<&Arc<Subscription>> {
    let chosen = allowed_at(group, turn, &is_eligible)?;
    if !chosen.session().is_parked() {
        return Some(chosen);
    }
    let probes = 0..group.locals.len().min(GROUP_PROBES_MAX) as u64;
    let mut next = probes.filter_map(|offset| pick(&group.locals, turn.wrapping_add(offset)));
    next.find(|sub| !sub.session().is_parked() && is_eligible(sub)).or(Some(chosen))
}

/// Returns the local member whose turn it is. If it is not eligible, the turn rotates among the eligible members.
fn allowed_at(
    group: &GroupMatch,
    turn: u64,
    is_eligible: impl Fn(&Subscription) -> bool,
) -> Option<&Arc<Subscription>> {
    let first = pick(&group.locals, turn)?;
    if is_eligible(first) {
        return Some(first);
    }
    let allowed: Vec<_> = group.locals.iter().filter(|sub| is_eligible(sub)).collect();
    pick(&allowed, turn).copied()
}

fn pick<T>(list: &[T], turn: u64) -> Option<&T> {
    let len = u64::try_from(list.len()).ok().filter(|len| *len > 0)?;
    list.get(usize::try_from(turn % len).ok()?)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::mesh::edge::{Edge, EdgeKey};
    use crate::mesh::routes::{Brokers, RouteEdge, Routes, compute_hops};
    use crate::name::{Label, NodeId, QueueGroup};

    const OWN: BrokerIndex = BrokerIndex(0);

    /// Neighbour of `a/own`: its name, its members, the cost of its edge, and whether that is metered.
    type Neighbour = (&'static str, u32, u32, bool);

    /// Returns a group without local members. The neighbours must be sorted by name, and get the numbers from 1 on.
    fn group(neighbours: &[Neighbour]) -> GroupMatch {
        let node = |name| NodeId::parse(name).unwrap();
        let brokers = Brokers::new(neighbours.iter().map(|one| node(one.0)).chain([node("a/own")]), &node("a/own"));
        let link = |(&(name, _, cost, is_metered), number): (&Neighbour, u32)| {
            let edge = Edge::new(EdgeKey(number), Label::parse(&format!("e{number}")).unwrap(), node(name));
            RouteEdge { a: OWN, b: BrokerIndex(number), cost, own: Some(Arc::new(edge)), is_metered, is_silent: false }
        };
        let links: Vec<_> = neighbours.iter().zip(1..).map(link).collect();
        let hops = compute_hops(brokers.len(), OWN, &links, None);
        let routes = Routes::new(hops, Arc::default(), Arc::default()).with_brokers(Arc::new(brokers));

        let mut group = GroupMatch::new(QueueGroup::parse("w").unwrap());
        for (neighbour, number) in neighbours.iter().zip(1..) {
            group.add_remote(RemoteMembers::new(BrokerIndex(number), neighbour.1, &routes));
        }
        group.mark_candidates(&routes);
        group
    }

    /// Returns the number of 1,200 messages that each broker gets, while the `impaired` ones have that health.
    fn parts(group: &GroupMatch, impaired: &[(u32, Health)]) -> Vec<(u32, u32)> {
        let health =
            |broker: BrokerIndex| impaired.iter().find(|one| one.0 == broker.0).map_or(Health::Good, |one| one.1);
        let mut parts = BTreeMap::new();
        for seed in 0..1_200 {
            let Some(Member::Remote(broker)) = choose(group, seed, |_| true, health) else { panic!("no member") };
            *parts.entry(broker.0).or_default() += 1;
        }
        parts.into_iter().collect()
    }

    #[test]
    fn the_nearest_region_shares_by_members_within_a_short_unmetered_detour() {
        let neighbours = [("b/1", 1, 2, false), ("b/2", 3, 6, false), ("b/3", 1, 7, false), ("b/4", 1, 3, true)];
        assert_eq!(parts(&group(&neighbours), &[]), [(1, 300), (2, 900)]);
        assert_eq!(parts(&group(&[("b/1", 1, 2, false), ("c/1", 1, 3, false)]), &[]), [(1, 1_200)]);
    }

    #[test]
    fn matches_that_serve_one_message_each_spread_them_for_any_stride_of_seeds() {
        for stride in [1, 2, 4, 1 << 32] {
            let neighbours = [("b/1", 1, 1, false), ("b/2", 1, 1, false)];
            let is_first = |seed: &u64| {
                let group = group(&neighbours);
                matches!(
                    choose(&group, seed * stride, |_| true, |_| Health::Good),
                    Some(Member::Remote(BrokerIndex(1)))
                )
            };
            let first = (0..400).filter(is_first).count();
            assert!((170..=230).contains(&first), "{stride}: {first}");
        }
    }

    #[test]
    fn an_impaired_broker_loses_its_turns_to_the_other_candidates_and_then_to_farther_brokers() {
        let group = group(&[("b/1", 1, 1, false), ("b/2", 1, 1, false), ("b/3", 1, 1, false), ("c/1", 1, 9, false)]);
        let without_first = parts(&group, &[(1, Health::Silent)]);
        assert!(matches!(without_first[..], [(2, 560..=640), (3, 560..=640)]), "{without_first:?}");
        let near = [(1, Health::Silent), (2, Health::Congested), (3, Health::Congested)];
        assert_eq!(parts(&group, &near), [(4, 1_200)]);
        let all = [&near[..], &[(4, Health::Congested)]].concat();
        assert_eq!(parts(&group, &all), [(1, 400), (2, 400), (3, 400)]);
    }

    #[test]
    fn only_silence_diverts_messages_onto_a_metered_path() {
        let group = group(&[("b/1", 1, 1, false), ("c/1", 1, 9, true)]);
        assert_eq!(parts(&group, &[(1, Health::Congested)]), [(1, 1_200)]);
        assert_eq!(parts(&group, &[(1, Health::Silent)]), [(2, 1_200)]);
    }
}
