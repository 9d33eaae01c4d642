//! Orders the four message classes of one tenant by their weights, with a [`Round`].
//!
//! A tenant usually has a backlog in only one class. That class needs no round, so it costs neither time nor memory.

use smallvec::SmallVec;

use super::round::{Credit, Round};
use crate::name::Class;

/// Classes of one tenant that have a backlog or a debt.
#[derive(Debug, Default)]
pub(super) struct ClassRound {
    round: Round<Class>,
    /// Classes that may have a backlog, but have no place in `round`, in the order of their arrival.
    outside: SmallVec<[Class; 4]>,
    /// True for each class in `round` or `outside`.
    is_known: [bool; 4],
    /// Class that has last sent without a round. It has had its turn when a second class arrives.
    was_alone: Option<Class>,
}

impl ClassRound {
    /// Notes that a class has a backlog.
    #[inline]
    pub(super) fn add(&mut self, class: Class) {
        let is_known = class.of_mut(&mut self.is_known);
        if !*is_known {
            *is_known = true;
            self.outside.push(class);
        }
    }

    /// Returns the class that may send now, or `None` if no class is ready. `weight_of` returns `None` for a class that
    /// is not ready.
    pub(super) fn next(&mut self, quantum: usize, weight_of: impl Fn(Class) -> Option<u32>) -> Option<Credit<Class>> {
        let is_ready = |class: Class| weight_of(class).is_some();
        if self.round.is_empty() {
            let mut ready = self.outside.iter().filter(|class| is_ready(**class));
            let first = *ready.next()?;
            if ready.next().is_none() {
                // Fast path: a single ready class has no competitor, so its turn has no limit.
                self.was_alone = Some(first);
                return Some(Credit { key: first, bytes: usize::MAX });
            }
            // The class that was sending alone has had its turn, so it joins the round last.
            let was_alone = self.was_alone.take();
            self.outside.sort_by_key(|class| Some(*class) == was_alone);
        }

        for class in self.outside.iter().filter(|class| is_ready(**class)) {
            self.round.join_first(*class);
        }
        self.outside.retain(|class| !is_ready(*class));
        self.round.next(quantum, &weight_of, |class| self.outside.push(class))
    }

    /// Charges sent bytes to a class.
    pub(super) fn charge(&mut self, class: Class, bytes: usize) {
        self.round.charge(class, bytes);
    }

    /// See [`Round::forgive_debts`].
    pub(super) const fn forgive_debts(&mut self) {
        self.round.forgive_debts();
    }

    /// Forgets all classes and their debts, because the tenant has no backlog.
    pub(super) fn clear(&mut self) {
        if !self.round.is_empty() {
            self.round.clear(Class::ALL.len(), |_| ());
        }
        self.outside.clear();
        self.is_known = [false; 4];
        self.was_alone = None;
    }
}
