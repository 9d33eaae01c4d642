//! Deficit-weighted round robin (Shreedhar and Varghese, 1996) with normalised quanta. It orders the tenants of an edge
//! or a line, and the classes of a tenant.
//!
//! In each round, the heaviest backlogged member may send one *quantum*, and every other member its proportion of that.
//! So only the ratio of the weights matters, and no weight makes a turn long. A light member may send more than its
//! credit, such as a whole packet, and pays for the excess with later rounds.
//!
//! The heaviest weight changes whenever a member comes or goes, so a debt cannot be counted in rounds. Instead, each
//! member has a position on a common scale of *bytes per weight*, and a round is an interval of that scale. A member's
//! credit is its distance from the end of the round. A member beyond the end is *parked* until a round reaches it.
//! Rounds in which nobody has credit are skipped, so a turn costs O(log n) for n members.
//!
//! As in DRR++ and fq_codel (RFC 8290), a new member is served before the others. A member without a backlog keeps its
//! place until its debt is paid, and at least until the round ends. So it cannot gain by leaving and joining again.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use crate::keys::TenantKey;
use crate::limits::GRANTED_SHARE_DIVISOR;

/// Returns the weight of a tenant's key in a round. Own messages have [`GRANTED_SHARE_DIVISOR`] times the weight of
/// granted ones.
pub(super) const fn round_weight_of(tenant: TenantKey, weight: u32) -> u32 {
    if tenant.is_granted() { weight } else { weight.saturating_mul(GRANTED_SHARE_DIVISOR) }
}

/// Position in bytes per weight, times [`SCALE`].
type Position = u128;

/// Scale of the fixed-point positions. With the greatest weight, the rounding error is below 0.001 %.
const SCALE: u64 = 1 << 40;

/// Permission for one member to send.
#[derive(Clone, Copy, Debug)]
pub(super) struct Credit<K> {
    pub(super) key: K,
    /// Bytes that are left of its turn, at least one.
    pub(super) bytes: usize,
}

/// Members with a backlog or a debt. The caller keeps their queues, and must not add a member twice.
#[derive(Debug)]
pub(super) struct Round<K> {
    /// Member whose turn it is, with the distance that one of its bytes advances it.
    current: Option<(Member<K>, u64)>,
    /// Members that have not had their turn in this round. The first `newcomers` of them are new.
    waiting: VecDeque<Member<K>>,
    newcomers: usize,
    /// Members that wait for a later round. None of them is before `ends`.
    parked: BinaryHeap<Reverse<Member<K>>>,
    /// Interval of this round. `ends` is zero before the first round.
    begins: Position,
    ends: Position,
    /// Bytes that the heaviest member may send in this round.
    quantum: usize,
    /// Last value of [`Member::ticket`].
    tickets: u64,
    /// True if the next round must cancel all debts.
    must_forgive_debts: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Member<K> {
    position: Position,
    /// Keeps members with equal positions in the order of their last turns.
    ticket: u64,
    key: K,
}

impl<K: Ord> Default for Round<K> {
    fn default() -> Self {
        Self {
            current: None,
            waiting: VecDeque::new(),
            newcomers: 0,
            parked: BinaryHeap::new(),
            begins: 0,
            ends: 0,
            quantum: 0,
            tickets: 0,
            must_forgive_debts: false,
        }
    }
}

impl<K: Copy + Ord> Round<K> {
    pub(super) fn len(&self) -> usize {
        usize::from(self.current.is_some()) + self.waiting.len() + self.parked.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds a member that is served before those that have been backlogged for longer.
    pub(super) fn join_first(&mut self, key: K) {
        if self.ends == 0 {
            return self.park(key, 0);
        }
        self.waiting.insert(self.newcomers, Member { position: self.begins, ticket: 0, key });
        self.newcomers += 1;
    }

    /// Adds a member at the tail of the round.
    pub(super) fn join_last(&mut self, key: K) {
        if self.ends == 0 {
            return self.park(key, 0);
        }
        self.waiting.push_back(Member { position: self.begins, ticket: 0, key });
    }

    /// Returns the member that may send now, or `None` if no member is ready.
    ///
    /// `weight_of` returns `None` for a member that is not ready. Such a member leaves when its debt is paid, and is
    /// then passed to `on_leave`.
    pub(super) fn next(
        &mut self,
        quantum: usize,
        weight_of: impl Fn(K) -> Option<u32>,
        mut on_leave: impl FnMut(K),
    ) -> Option<Credit<K>> {
        if let Some((member, step)) = self.current {
            if member.position < self.ends && weight_of(member.key).is_some() {
                return Some(self.credit_of(member, step));
            }
            self.current = None;
            self.park(member.key, member.position);
        }

        // The previous turn is over. The next one goes to the first waiting member that is ready.
        loop {
            if self.waiting.is_empty() {
                self.begin_round(quantum, &weight_of, &mut on_leave);
            }
            let mut member = self.waiting.pop_front()?;
            self.newcomers = self.newcomers.saturating_sub(1);
            let Some(weight) = weight_of(member.key) else {
                self.park(member.key, member.position);
                continue;
            };
            // A member that has joined during the round may be heavier than those for which the round was made.
            let step = step_of(weight);
            member.position = member.position.max(self.ends.saturating_sub(distance(self.quantum, step)));
            self.current = Some((member, step));
            return Some(self.credit_of(member, step));
        }
    }

    /// Charges sent bytes to `key`, if it is the member whose turn it is.
    pub(super) fn charge(&mut self, key: K, bytes: usize) {
        if let Some((member, step)) = &mut self.current
            && member.key == key
        {
            member.position += distance(bytes, *step);
        }
    }

    /// Cancels all debts with the next round. A change of the weights requires this, because it changes the scale.
    pub(super) const fn forgive_debts(&mut self) {
        self.must_forgive_debts = true;
    }

    /// Removes all members, and passes each to `on_leave`. Keeps the memory for `kept_members`.
    pub(super) fn clear(&mut self, kept_members: usize, mut on_leave: impl FnMut(K)) {
        let current = self.current.take().map(|(member, _)| member);
        let parked = self.parked.drain().map(|Reverse(member)| member);
        for member in current.into_iter().chain(self.waiting.drain(..)).chain(parked) {
            on_leave(member.key);
        }

        self.waiting.shrink_to(kept_members);
        self.parked.shrink_to(kept_members);
        self.newcomers = 0;
        self.ends = 0;
    }

    /// Begins a round that lasts until the first ready member has earned a quantum. Nobody waits if no member is ready.
    fn begin_round(&mut self, quantum: usize, weight_of: impl Fn(K) -> Option<u32>, mut on_leave: impl FnMut(K)) {
        if self.must_forgive_debts {
            self.must_forgive_debts = false;
            let position = self.ends;
            self.parked = self.parked.drain().map(|Reverse(member)| Reverse(Member { position, ..member })).collect();
        }

        // Members leave the heap in the order of their positions, and each one can only move the end closer. So all
        // members that stay parked are at or beyond the end.
        self.quantum = quantum.max(1);
        let mut ends = Position::MAX;
        while let Some(&Reverse(member)) = self.parked.peek()
            && member.position < ends
        {
            self.parked.pop();
            let Some(weight) = weight_of(member.key) else {
                on_leave(member.key);
                continue;
            };
            ends = ends.min(member.position + distance(self.quantum, step_of(weight)));
            self.waiting.push_back(member);
        }

        match self.waiting.front() {
            Some(first) => (self.begins, self.ends) = (first.position, ends),
            None => self.ends = 0,
        }
    }

    /// Lets a member wait for a later round. It loses its unused credit.
    fn park(&mut self, key: K, position: Position) {
        self.tickets += 1;
        self.parked.push(Reverse(Member { position: position.max(self.ends), ticket: self.tickets, key }));
    }

    /// Converts a member's distance from the end of the round into bytes.
    fn credit_of(&self, member: Member<K>, step: u64) -> Credit<K> {
        let left = u64::try_from(self.ends.saturating_sub(member.position)).unwrap_or(u64::MAX);
        Credit { key: member.key, bytes: usize::try_from(left.div_ceil(step)).unwrap_or(usize::MAX) }
    }
}

/// Returns the distance that one byte advances a member. A weight of zero counts as one.
fn step_of(weight: u32) -> u64 {
    SCALE / u64::from(weight.max(1))
}

fn distance(bytes: usize, step: u64) -> Position {
    bytes as Position * Position::from(step)
}
