//! Rate limiter of one session. It takes tokens from the session's own buckets and from those of its tenant.
//!
//! Every message is charged once, even if the session retries it several times. Messages of classes without
//! acknowledgements are granted or refused at once, unless a stream may store them or they acknowledge a stored
//! message. All other messages wait: their tokens are reserved, and the session learns the exact time at which they are
//! valid. So a waiting session cannot be starved by other sessions. When a session closes or the limits change,
//! reserved and unused tokens are refunded.

use std::sync::Arc;

use super::ingress::{Demand, Ingress, Lease, Response, rate_and_burst};
use super::{Admission, BucketPair, RateLimits};
use crate::limits::RELIABLE_WAIT_MS_MAX;
use crate::name::Class;
use crate::time::Time;

/// Reason why a message cannot proceed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OverLimit {
    /// The session must try the message again at this time.
    Wait(Time),
    /// The message is refused. It would be granted after this number of milliseconds, at least one, if no other session
    /// takes the tokens.
    Refused(u32),
}

/// Treatment of a message above the rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Excess {
    /// The message waits in a reliable class, and is refused in the others.
    ByClass,
    /// The message waits in every class, because a stream may store it.
    Waits,
    /// The message acknowledges a stored message. It is never refused, and costs only its bytes if a delivery has paid
    /// for it.
    Acknowledges,
}

/// Rate limiter of one session.
#[derive(Debug)]
pub struct RateLimiter {
    ingress: Arc<Ingress>,
    /// Value of [`Ingress::state`] when the limits were last adopted.
    adopted_state: u32,
    /// The session's buckets.
    own: BucketPair,
    /// Unused tokens from the tenant's buckets, by class.
    leases: [Option<Lease>; 4],
    /// Cache of refusals: for each class, the smallest message size that was refused in this turn.
    refusals: [Option<Refusal>; 4],
    /// Tokens that are reserved for the current message.
    reserved: Option<Reservation>,
    /// Time since which the current message has been waiting.
    waiting_since: Option<Time>,
    /// True if the last wait ended with a refusal. The next message then waits only if its tokens can be reserved.
    last_wait_failed: bool,
    /// True if the current message has been charged.
    paid: bool,
    admission: Option<Arc<Admission>>,
}

/// Cached refusal: messages of at least `bytes` are refused until the time `until`.
#[derive(Clone, Copy, Debug)]
struct Refusal {
    bytes: u64,
    until: Time,
}

/// Tokens that are already taken, and become valid at the time `until`.
#[derive(Clone, Copy, Debug)]
struct Reservation {
    class: Class,
    tokens: [u64; 2],
    until: Time,
}

impl RateLimiter {
    /// Returns the limiter of a new session of a tenant.
    #[must_use]
    pub fn new(ingress: Arc<Ingress>) -> Self {
        Self {
            // Differs from the current state, so that the first message adopts the limits.
            adopted_state: ingress.state().wrapping_add(1),
            ingress,
            own: BucketPair::default(),
            leases: [None; 4],
            refusals: [None; 4],
            reserved: None,
            waiting_since: None,
            last_wait_failed: false,
            paid: false,
            admission: None,
        }
    }

    /// Grants or refuses whole requests from now on, see [`Admission`].
    pub fn admit_by(&mut self, admission: Arc<Admission>) {
        self.admission = Some(admission);
    }

    /// Charges the current message of `bytes`, unless it is already charged. If the message must wait, the caller
    /// repeats the call for the same message at the returned time.
    ///
    /// # Errors
    /// [`OverLimit`].
    #[inline]
    pub fn pay(&mut self, class: Class, bytes: u64, now: Time) -> Result<(), OverLimit> {
        self.pay_with(class, bytes, now, || Excess::ByClass)
    }

    /// Same as [`Self::pay`]. `excess` is called only if there are limits.
    ///
    /// # Errors
    /// [`OverLimit`].
    #[inline]
    pub fn pay_with(
        &mut self,
        class: Class,
        bytes: u64,
        now: Time,
        excess: impl FnOnce() -> Excess,
    ) -> Result<(), OverLimit> {
        let state = self.ingress.state();
        if state == self.adopted_state && !Ingress::is_limited(state) {
            Ok(())
        } else {
            self.pay_limited(state, class, bytes, excess(), now)
        }
    }

    /// Slow path of [`Self::pay_with`], for a tenant whose limits exist or have changed.
    fn pay_limited(
        &mut self,
        state: u32,
        class: Class,
        bytes: u64,
        excess: Excess,
        now: Time,
    ) -> Result<(), OverLimit> {
        if state != self.adopted_state {
            self.adopt_limits(state, now);
        }
        if self.paid || !Ingress::is_limited(state) {
            return Ok(());
        }
        if let Some(reserved) = self.reserved {
            if now < reserved.until {
                return Err(OverLimit::Wait(reserved.until));
            }
            self.reserved = None;
            return self.granted();
        }
        // The first message of a request never waits, and decides about the whole request.
        if excess != Excess::Acknowledges
            && let Some(admission) = self.admission.as_ref()
            && admission.is_undecided()?
        {
            let admission = Arc::clone(admission);
            let result = self.charge(class, bytes, excess, false, now);
            admission.decide(result);
            return result;
        }
        let waits = class.is_reliable() || excess != Excess::ByClass;
        self.charge(class, bytes, excess, waits, now)
    }

    /// Takes the tokens for one message, from the lease of its class if that suffices. `waits` is true if the message
    /// may wait for them.
    fn charge(&mut self, class: Class, bytes: u64, excess: Excess, waits: bool, now: Time) -> Result<(), OverLimit> {
        let is_free = excess == Excess::Acknowledges && self.ingress.take_free_ack();
        let tokens = [u64::from(!is_free), bytes];
        let own_micros = self.own.wait_micros(tokens, waits, now);
        let lease = class.of_mut(&mut self.leases).as_mut();
        if own_micros == 0
            && let Some(lease) = lease
            && lease.spend(tokens)
        {
            self.own.charge(tokens, now);
            return self.granted();
        }
        let demand = Demand { class, tokens, waits, own_micros, wait_micros_max: 0 };
        if waits { self.wait(demand, excess, now) } else { self.try_now(demand, now) }
    }

    /// Completes the current message. The next call of [`Self::pay`] is for a new message.
    pub const fn done(&mut self) {
        self.paid = false;
    }

    /// Refunds unused tokens. Must be called when the session has processed all its input.
    pub fn refund(&mut self) {
        self.refusals = [None; 4];
        for (class, lease) in Class::ALL.iter().zip(&mut self.leases) {
            if let Some(lease) = lease.take() {
                self.ingress.refund(*class, lease.unused());
            }
        }
    }

    fn granted(&mut self) -> Result<(), OverLimit> {
        self.waiting_since = None;
        self.last_wait_failed = false;
        self.paid = true;
        Ok(())
    }

    /// Grants or refuses a message that cannot wait.
    fn try_now(&mut self, demand: Demand, now: Time) -> Result<(), OverLimit> {
        let Demand { class, tokens: [_, bytes], own_micros, .. } = demand;
        if let Some(refusal) = class.of(&self.refusals).filter(|refusal| now < refusal.until && bytes >= refusal.bytes)
        {
            return Err(refused(refusal.until.micros_since(now).max(own_micros)));
        }
        if own_micros > 0 {
            return Err(refused(own_micros));
        }
        match self.request(demand, now) {
            Response::Granted(_) | Response::Reserved(_) => self.granted(),
            Response::Over(micros) => {
                *class.of_mut(&mut self.refusals) = Some(Refusal { bytes, until: now.plus_micros(micros) });
                Err(refused(micros))
            }
        }
    }

    /// Grants a message or makes it wait. Only an acknowledgement may wait longer than [`RELIABLE_WAIT_MS_MAX`].
    fn wait(&mut self, demand: Demand, excess: Excess, now: Time) -> Result<(), OverLimit> {
        let until = self.waiting_since.unwrap_or(now).plus_millis(RELIABLE_WAIT_MS_MAX);
        let wait_micros_max = if excess == Excess::Acknowledges { u64::MAX } else { until.micros_since(now) };
        match self.request(Demand { wait_micros_max, ..demand }, now) {
            Response::Granted(_) => self.granted(),
            Response::Reserved(micros) => {
                let until = now.plus_micros(micros);
                self.waiting_since.get_or_insert(now);
                self.reserved = Some(Reservation { class: demand.class, tokens: demand.tokens, until });
                Err(OverLimit::Wait(until))
            }
            // The tokens are too far away to reserve. Waiting until the deadline still slows the publisher down.
            Response::Over(_) if wait_micros_max > 0 && !self.last_wait_failed => {
                self.waiting_since.get_or_insert(now);
                Err(OverLimit::Wait(until))
            }
            Response::Over(micros) => {
                self.waiting_since = None;
                self.last_wait_failed = true;
                Err(refused(micros))
            }
        }
    }

    /// Requests tokens from the tenant's buckets, and charges the session's buckets if the request was granted.
    fn request(&mut self, demand: Demand, now: Time) -> Response {
        let Demand { class, tokens, .. } = demand;
        let lease = class.of_mut(&mut self.leases).take();
        let mut answer = self.ingress.request(&demand, lease.unwrap_or_default(), now);
        if matches!(answer, Response::Over(_)) && self.leases.iter().any(Option::is_some) {
            // Unused tokens of another class may be enough.
            self.refund();
            answer = self.ingress.request(&demand, Lease::default(), now);
        }
        if let Response::Granted(lease) = answer {
            *class.of_mut(&mut self.leases) = Some(lease);
        }
        if !matches!(answer, Response::Over(_)) {
            self.own.charge(tokens, now);
        }
        answer
    }

    /// Refunds all tokens, and adopts the tenant's changed limits.
    fn adopt_limits(&mut self, state: u32, now: Time) {
        self.refund();
        self.cancel();
        let RateLimits { session_messages_per_s, session_bytes_per_s, burst_ms, .. } = self.ingress.limits();
        let rates = [session_messages_per_s, session_bytes_per_s];
        self.own.set_limits(rates.map(|rate| rate.map(|rate| rate_and_burst(rate, burst_ms))), now);
        self.adopted_state = state;
    }

    /// Refunds the tokens of a waiting message.
    fn cancel(&mut self) {
        if let Some(Reservation { class, tokens, .. }) = self.reserved.take() {
            self.ingress.refund(class, tokens);
            self.own.refund(tokens);
        }
    }
}

impl Drop for RateLimiter {
    fn drop(&mut self) {
        self.refund();
        self.cancel();
    }
}

/// Returns a refusal with the time until the next attempt.
fn refused(micros: u64) -> OverLimit {
    OverLimit::Refused(u32::try_from(micros.div_ceil(1000)).unwrap_or(u32::MAX).max(1))
}

#[cfg(test)]
mod tests;
