//! Choice of the one member of a queue group that gets a message.

use std::sync::Arc;

use super::GroupMatch;
use crate::limits::GROUP_PARKED_PROBES_MAX;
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

/// Picks the member for one message: a local one if possible, otherwise one of the nearest brokers, in proportion to their
/// members. `turn` spreads the choice. `may` filters local members, for instance a publisher that wants no echo. A parked member is the
/// last choice.
#[must_use]
pub fn choose<'m>(group: &'m GroupMatch, turn: u64, may: impl Fn(&Subscription) -> bool) -> Option<Member<'m>> {
    let local = choose_local(group, turn, may);
    let remote = || {
        let cost = group.remotes.first()?.cost;
        let mut nearest = group.remotes.iter().take_while(|remote| remote.cost == cost);
        let members = nearest.clone().map(|remote| u64::from(remote.members)).sum::<u64>().max(1);
        let mut before = turn % members;
        let chosen = nearest.find(|remote| {
            let is_chosen = before < u64::from(remote.members);
            before = before.saturating_sub(u64::from(remote.members));
            is_chosen
        });
        chosen.map(|remote| Member::Remote(remote.broker))
    };
    match local {
        Some(sub) if !sub.session().is_parked() => Some(Member::Local(sub)),
        parked => remote().or_else(|| parked.map(Member::Local)),
    }
}

/// Picks a member on this broker for a message that another broker has sent here.
#[must_use]
pub fn choose_local(group: &GroupMatch, turn: u64, may: impl Fn(&Subscription) -> bool) -> Option<&Arc<Subscription>> {
    let chosen = choose_allowed(group, turn, &may)?;
    if !chosen.session().is_parked() {
        return Some(chosen);
    }
    let probes = 0..group.locals.len().min(GROUP_PARKED_PROBES_MAX) as u64;
    let mut next = probes.filter_map(|offset| pick(&group.locals, turn.wrapping_add(offset)));
    next.find(|sub| !sub.session().is_parked() && may(sub)).or(Some(chosen))
}

fn choose_allowed(group: &GroupMatch, turn: u64, may: impl Fn(&Subscription) -> bool) -> Option<&Arc<Subscription>> {
    let first = pick(&group.locals, turn)?;
    if may(first) {
        return Some(first);
    }
    let allowed: Vec<_> = group.locals.iter().filter(|s| may(s)).collect();
    pick(&allowed, turn).copied()
}

fn pick<T>(list: &[T], turn: u64) -> Option<&T> {
    let len = u64::try_from(list.len()).ok().filter(|len| *len > 0)?;
    list.get(usize::try_from(turn % len).ok()?)
}
