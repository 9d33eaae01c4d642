//! Counts of a session's publishes. Messages in a row of one tenant and class are added to the tenant's shared counters
//! in one step.

use std::sync::Arc;

use glocal_core::name::Class;
use glocal_core::queue::meter::Meter;
use glocal_core::tenant::Tenant;
use glocal_core::usage::Volume;

/// Accepted publishes that are not in the tenant's counters yet.
#[derive(Debug)]
pub(super) struct Accepted {
    /// Tenant of the session.
    own: Arc<Tenant>,
    meter: Arc<Meter>,
    /// Hash of the client's identity.
    client: u64,
    /// See [`glocal_core::outcome::FailingPublishers::note_accepted`].
    seen_runs: u64,
    /// Tenant and class to which all the counts below belong. It is set whenever `messages` is not zero.
    target: Option<(Arc<Tenant>, Class)>,
    messages: u64,
    bytes: u64,
    unmatched: u64,
    /// Publishes that do not count in the usage. They never exceed `messages` and `bytes`, which include them.
    exempt: Volume,
}

impl Accepted {
    /// Returns an empty count for a session of the tenant `own`.
    pub(super) const fn new(own: Arc<Tenant>, meter: Arc<Meter>, client: u64) -> Self {
        Self {
            own,
            meter,
            client,
            seen_runs: 0,
            target: None,
            messages: 0,
            bytes: 0,
            unmatched: 0,
            exempt: Volume { messages: 0, bytes: 0 },
        }
    }

    /// Counts one publish.
    #[inline(always)]
    pub(super) fn add(&mut self, tenant: &Arc<Tenant>, class: Class, bytes: usize, matched: bool) {
        let same =
            self.target.as_ref().is_some_and(|(last, last_class)| Arc::ptr_eq(last, tenant) && *last_class == class);
        if !same {
            self.flush_counters();
            self.target = Some((Arc::clone(tenant), class));
        }
        self.messages += 1;
        self.bytes += bytes as u64;
        self.unmatched += u64::from(!matched);
    }

    /// Takes the last publish out of the usage.
    pub(super) const fn exempt(&mut self, payload: &[u8]) {
        self.exempt.add(Volume::of(payload));
    }

    /// Adds the counts to the counters of the tenant and the session.
    pub(super) fn flush_counters(&mut self) {
        if self.messages == 0 {
            return;
        }
        let Some((tenant, class)) = &self.target else { return };
        let counters = tenant.counters().class(*class);
        let exempt = std::mem::take(&mut self.exempt);
        self.own.usage().accept(Volume { messages: self.messages - exempt.messages, bytes: self.bytes - exempt.bytes });
        if let Some(lines) = self.own.lines_so_far()
            && self.messages > exempt.messages
        {
            lines.publishers.note_accepted(self.client, &mut self.seen_runs);
        }
        if self.own.key() != tenant.key() {
            tenant.counters().foreign_published.add(self.messages);
        }
        self.meter.published.add(self.messages);
        self.meter.published_bytes.add(self.bytes);
        counters.published.add(std::mem::take(&mut self.messages));
        counters.published_bytes.add(std::mem::take(&mut self.bytes));
        counters.unmatched.add(std::mem::take(&mut self.unmatched));
    }
}

impl Drop for Accepted {
    fn drop(&mut self) {
        self.flush_counters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Node;

    #[test]
    fn every_publish_is_counted_once_where_it_belongs() {
        let node = Node::new(0);
        let a = node.tenant("tenantA");
        let b = node.tenant("tenantB");
        let counted = |tenant: &Tenant, class| {
            let counters = tenant.counters().class(class);
            (counters.published.value(), counters.published_bytes.value(), counters.unmatched.value())
        };
        let meter = Arc::<Meter>::default();
        let mut accepted = Accepted::new(Arc::clone(&a), Arc::clone(&meter), 0);
        accepted.flush_counters();
        accepted.add(&a, Class::Live, 10, true);
        accepted.add(&a, Class::Live, 5, false);
        assert_eq!(counted(&a, Class::Live), (0, 0, 0));
        accepted.add(&a, Class::Bulk, 1, true);
        assert_eq!(counted(&a, Class::Live), (2, 15, 1), "another class");
        accepted.add(&b, Class::Bulk, 2, true);
        assert_eq!(counted(&a, Class::Bulk), (1, 1, 0), "another tenant");
        accepted.flush_counters();
        accepted.flush_counters();
        assert_eq!(counted(&b, Class::Bulk), (1, 2, 0), "once");
        accepted.add(&b, Class::Bulk, 3, true);
        drop(accepted);
        assert_eq!(counted(&b, Class::Bulk), (2, 5, 0), "with the session's end");
        assert_eq!((meter.published.value(), meter.published_bytes.value()), (5, 21));
        let foreign = [&a, &b].map(|tenant| tenant.counters().foreign_published.value());
        assert_eq!(foreign, [0, 2], "only messages for another tenant");
        assert_eq!([&a, &b].map(|tenant| tenant.usage().take()[0]), [5, 0], "the publisher's tenant pays");
    }
}
