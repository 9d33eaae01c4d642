//! Divides a rate among the accounts that use it, so that the debt of one account does not block another.
//!
//! Each account has a virtual clock. Work advances the clock by the time that the work takes at the full rate,
//! multiplied by the number of accounts in debt. An account pauses while its clock is more than one burst ahead.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::time::Time;

use super::AccountId;

#[derive(Debug, Default)]
pub(in crate::keeper) struct VirtualClocks {
    /// Time at which the debt of each account is repaid.
    paid_at: BTreeMap<AccountId, Time>,
    in_order: BTreeSet<(Time, AccountId)>,
}

impl VirtualClocks {
    /// Charges work that takes `micros` at the full rate.
    pub(in crate::keeper) fn charge(&mut self, id: AccountId, micros: u64, now: Time) {
        while let Some(&(time, paid)) = self.in_order.first()
            && time <= now
        {
            self.in_order.pop_first();
            self.paid_at.remove(&paid);
        }
        if micros == 0 {
            return;
        }
        let old = self.paid_at.remove(&id).unwrap_or(now);
        self.in_order.remove(&(old, id));
        let debtors = self.paid_at.len() as u64 + 1;
        let new = old.plus_micros(micros.saturating_mul(debtors));
        self.paid_at.insert(id, new);
        self.in_order.insert((new, id));
    }

    /// Returns the time until which an account must pause, or `None` if it may continue.
    pub(in crate::keeper) fn pauses_until(&self, id: AccountId, burst_micros: u64, now: Time) -> Option<Time> {
        let excess_micros = self.paid_at.get(&id)?.micros_since(now).saturating_sub(burst_micros);
        if excess_micros > 0 { Some(now.plus_micros(excess_micros)) } else { None }
    }
}
