//! Rate limiter of a session, which charges each publish before any other check. So a flood of
//! forbidden names is limited, too.

use std::sync::Arc;

use glocal_core::access::naming::written_raw;
use glocal_core::count::Drop as DropReason;
use glocal_core::deny::{Access, Deny};
use glocal_core::home::{ACK_PREFIX, FLOW_PREFIX};
use glocal_core::name::Class;
use glocal_core::quota::rate::{Admission, Excess, LineLimit, OverLimit, RateLimiter, SessionCommands};
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;

use super::pulls::addressed;
use super::{Client, Outgoing, Unpublished};
use crate::limits::RATE_TEXTS_PER_SECOND;

/// Rate limiter of one session, with its tenant's counters.
#[derive(Debug)]
pub(super) struct PublishQuota {
    pub(super) tenant: Arc<Tenant>,
    pub(super) limiter: RateLimiter,
    pub(super) commands: SessionCommands,
    /// Limit on the rate of error responses to publishes without a number.
    error_limit: LineLimit,
}

impl PublishQuota {
    pub(super) fn new(tenant: Arc<Tenant>, now: Time) -> Self {
        let limiter = RateLimiter::new(Arc::clone(tenant.ingress()));
        let commands = SessionCommands::new(now);
        Self { tenant, limiter, commands, error_limit: LineLimit::new(RATE_TEXTS_PER_SECOND) }
    }

    /// Charges the current publish, once. A refusal is counted. Clients that number their publishes get an error for
    /// each refusal, other clients for a few per second.
    #[inline]
    pub(super) fn pay(&mut self, outgoing: &Outgoing<'_>, class: Class, now: Time) -> Result<(), Unpublished<'static>> {
        let class = written_class(outgoing.name).unwrap_or(class);
        let paid = self.limiter.pay_with(class, bytes(outgoing), now, || excess(&self.tenant, outgoing));
        paid.map_err(|over| self.refuse(over, class, outgoing, now))
    }

    fn refuse(&mut self, over: OverLimit, class: Class, outgoing: &Outgoing<'_>, now: Time) -> Unpublished<'static> {
        let retry_after_ms = match over {
            OverLimit::Wait(until) => return Unpublished::Wait(Some(until)),
            OverLimit::Refused(retry_after_ms) => retry_after_ms,
        };
        let counters = self.tenant.counters();
        counters.class(class).dropped(DropReason::Rate, 1);
        let is_reported = outgoing.number.is_some() || self.error_limit.allow(now);
        if !is_reported {
            counters.deny(Access::Write, Deny::Rate);
        }
        Unpublished::Over { retry_after_ms, is_reported }
    }
}

impl Client {
    /// See [`RateLimiter::admit_by`].
    pub(crate) fn admit_by(&mut self, admission: Arc<Admission>) {
        self.quota.limiter.admit_by(admission);
    }
}

/// Returns the treatment of a publish above the rate limit. Only requests and acknowledgements of a tenant with streams
/// differ from the rest of their class.
fn excess(tenant: &Tenant, outgoing: &Outgoing<'_>) -> Excess {
    // A lost response to flow control would stall its consumer.
    let raw = written_raw(outgoing.name);
    let is_ack = [ACK_PREFIX, FLOW_PREFIX].iter().any(|prefix| raw.starts_with(prefix.as_bytes()))
        || addressed(raw).is_some_and(|name| name.starts_with(FLOW_PREFIX));
    if (!is_ack && outgoing.reply.is_empty()) || tenant.section().streams.is_none() {
        Excess::ByClass
    } else if is_ack {
        Excess::Acknowledges
    } else {
        Excess::Waits
    }
}

fn bytes(outgoing: &Outgoing<'_>) -> u64 {
    (outgoing.name.len() + outgoing.reply.len() + outgoing.headers.len() + outgoing.payload.len()) as u64
}

/// Returns the class in a qualified name, without checking the name.
#[inline]
fn written_class(name: &[u8]) -> Option<Class> {
    let rest = name.strip_prefix(b"T.")?;
    Class::from_name(std::str::from_utf8(rest.split(|b| *b == b'.').nth(1)?).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_class_of_a_qualified_name_is_the_one_it_is_paid_as() {
        for (name, class) in [
            (&b"T.acme.ctrl.x"[..], Some(Class::Ctrl)),
            (b"T.other.bulk", Some(Class::Bulk)),
            (b"T.acme.nonsense.x", None),
            (b"T.acme", None),
            (b"acme.ctrl.x", None),
            (b"T", None),
            (b"T.acme.\xff.x", None),
        ] {
            assert_eq!(written_class(name), class, "{name:?}");
        }
    }
}
