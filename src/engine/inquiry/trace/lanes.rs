//! Describes the send queues (*lanes*) that a message would enter, for a *trace*, the dry run of a publish.

use std::collections::BTreeSet;

use glocal_core::mesh::routes::{BrokerIndex, EdgeTargets};
use glocal_core::name::Class;
use glocal_core::queue::sched::Backlog;

use super::{Onward, Step, Tracer};
use crate::deliver::home::HomeCopy;
use crate::limits::TRACE_WAITED_MS;

impl Tracer<'_> {
    /// Lists a next edge with the state of its lanes. The copy for the `home` has a class of its own.
    pub(super) fn list_edge(
        &self,
        next: &EdgeTargets,
        class: Class,
        home: Option<HomeCopy>,
        is_origin: bool,
        step: &mut Step,
    ) {
        let EdgeTargets { edge, brokers } = next;
        let key = self.tenant.key();
        let Some(link) = self.shared.link(edge.key()).filter(|_| edge.may_send(key)) else {
            let (cause, what) =
                if edge.is_up() { ("edge-tenant", "does not carry the tenant") } else { ("edge-down", "is down") };
            return step.stop(cause, format!("the edge {} to {} {what}", edge.name(), edge.peer()));
        };
        let backlog = |class| link.inbox().with(|lanes| lanes.sched().backlog(key, class));
        step.onward.push(Onward {
            edge: edge.name().to_string(),
            to: edge.peer().to_string(),
            is_relay: self.tenant.section().is_sealed_against(edge.peer()),
            targets: brokers.iter().map(|broker| self.name(*broker)).collect(),
            queued_bytes: backlog(class).bytes,
        });

        let home = home.filter(|home| brokers.contains(&home.broker));
        for class in BTreeSet::from_iter(home.map(|home| home.class).into_iter().chain([class])) {
            let backlog = backlog(class);
            if self.is_full(backlog) {
                let (state, cap) = (self.describe(class, backlog), self.describe_cap(class).unwrap_or_default());
                step.stop(
                    "lane-full",
                    format!("the edge {} to {} does not keep up: {state}{cap}", edge.name(), edge.peer()),
                );
            } else if is_origin && class.is_reliable() {
                self.list_windows(class, brokers, step);
            }
        }
    }

    /// Lists the targets whose acknowledgements are overdue. Their messages wait in a window, and not in a lane.
    fn list_windows(&self, class: Class, brokers: &[BrokerIndex], step: &mut Step) {
        for (of, window) in self.shared.reliable.windows(self.tenant.key(), self.now) {
            let waited_ms = window.oldest_micros / 1_000;
            if of == class && brokers.contains(&window.target) && waited_ms >= TRACE_WAITED_MS {
                let (target, count, class) = (self.name(window.target), window.unacknowledged, class.as_str());
                let text = format!("{target} has not taken {count} messages of {class}, the oldest for {waited_ms} ms");
                step.stop("lane-full", text);
            }
        }
    }

    fn waited_ms(&self, backlog: Backlog) -> u64 {
        backlog.since.map_or(0, |since| self.now.micros_since(since) / 1_000)
    }

    pub(super) fn is_full(&self, backlog: Backlog) -> bool {
        backlog.is_full || self.waited_ms(backlog) >= TRACE_WAITED_MS
    }

    pub(super) fn describe(&self, class: Class, backlog: Backlog) -> String {
        let consequence = match class {
            Class::Live => "drops its oldest messages",
            Class::Tele => "drops new messages",
            Class::Ctrl | Class::Bulk => "makes publishers wait",
        };
        let (kib, waited_ms) = (backlog.bytes.div_ceil(1024), self.waited_ms(backlog));
        format!(
            "{kib} KiB wait in its lane {}, the oldest for {waited_ms} ms, and a full lane {consequence}",
            class.as_str()
        )
    }

    fn describe_cap(&self, class: Class) -> Option<String> {
        let terms = self.tenant.section().terms;
        let of_class = terms.class_bytes_per_s.get(class as usize).copied().flatten();
        let cap = of_class.into_iter().chain(terms.bytes_per_s).min()?;
        Some(format!("; the plan caps the tenant at {cap} bytes a second there"))
    }
}
