//! Describes the send queues (*lanes*) that a message would enter, for a *trace*, the dry run of a publish.
//!
//! A lane that drops messages is reported as a stop. Any other backlog only delays the message, and is reported as a
//! queue.

use std::collections::BTreeSet;

use glocal_core::limits::LIVE_AGE_MS_MAX;
use glocal_core::mesh::routes::EdgeTargets;
use glocal_core::name::Class;
use glocal_core::queue::sched::Backlog;
use glocal_core::text::BitRate;

use super::{Onward, Queue, Step, Tracer};
use crate::deliver::home::HomeCopy;
use crate::limits::{TRACE_LISTED_MAX, TRACE_WAITED_MS};
use crate::shared::link::Link;

/// Minimum delay in an edge's lane that a trace reports, in milliseconds. It is low, because the windows of the
/// reliable classes keep the lanes short even on a saturated edge.
const EDGE_DELAY_MS_MIN: u64 = 50;

/// Delay from which a `live` lane counts as dropping expired messages, in milliseconds. Such a lane keeps its oldest
/// message just below the age limit.
const EXPIRING_MS: u64 = LIVE_AGE_MS_MAX / 10 * 9;

impl Step {
    fn queue(&mut self, queue: Queue) {
        if self.queues.len() < TRACE_LISTED_MAX {
            self.queues.push(queue);
        }
    }
}

impl Tracer<'_> {
    /// Lists a next edge with the state of its lanes. The copy for the `home` may have a different class.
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
        let link = match self.shared.link(edge.key()) {
            Some(link) if edge.may_send(key) => link,
            _ => {
                let (cause, what) =
                    if edge.is_up() { ("edge-tenant", "does not carry the tenant") } else { ("edge-down", "is down") };
                step.stop(cause, format!("the edge {} to {} {what}", edge.name(), edge.peer()));
                return;
            }
        };
        step.onward.push(Onward {
            edge: edge.name().to_string(),
            to: edge.peer().to_string(),
            is_relay: self.tenant.section().is_sealed_against(edge.peer()),
            targets: brokers.iter().map(|broker| self.name(*broker)).collect(),
            queued_bytes: link.inbox().with(|lanes| lanes.sched().lane_backlog(key, class)),
        });

        let home = home.filter(|home| brokers.contains(&home.broker));
        for class in BTreeSet::from_iter(home.map(|home| home.class).into_iter().chain([class])) {
            self.list_lane(&link, class, step);
            if is_origin && class.is_reliable() {
                self.list_windows(class, next, step);
            }
        }
    }

    /// Reports the tenant's lane of an edge if it is full or slow.
    fn list_lane(&self, link: &Link, class: Class, step: &mut Step) {
        let key = self.tenant.key();
        let backlog = link.inbox().with(|lanes| lanes.sched().backlog(key, class, self.now));
        let is_near_share = class != Class::Live && link.inbox().with(|lanes| lanes.sched().is_near_its_share(key));
        let is_full = backlog.is_full || is_near_share;
        let delay_ms = self.waited_ms(backlog);
        if !is_full && delay_ms < EDGE_DELAY_MS_MIN {
            return;
        }
        let edge = link.edge();
        let place = format!("the edge {} to {}", edge.name(), edge.peer());
        let state = self.describe(class, Backlog { is_full, ..backlog });
        let share = self.describe_share(link, class);
        if (is_full && !class.is_reliable()) || self.is_expiring(class, backlog) {
            step.stop("lane-full", format!("{place} does not keep up: {state}; {share}"));
        } else {
            let text = format!("it waits for {place}: {state}; {share}");
            step.queue(Queue { edge: Some(edge.name().to_string()), delay_ms, text });
        }
    }

    /// Lists the targets whose acknowledgements are late. Their messages wait in a window, and not in a lane.
    fn list_windows(&self, class: Class, next: &EdgeTargets, step: &mut Step) {
        for (window_class, window) in self.shared.reliable.windows(self.tenant.key(), self.now) {
            let delay_ms = window.oldest_micros / 1_000;
            if window_class == class && next.brokers.contains(&window.target) && delay_ms >= TRACE_WAITED_MS {
                let text = format!(
                    "it follows {} messages of {} that {} has not acknowledged yet, the oldest for {delay_ms} ms",
                    window.unacknowledged,
                    class.as_str(),
                    self.name(window.target)
                );
                step.queue(Queue { edge: Some(next.edge.name().to_string()), delay_ms, text });
            }
        }
    }

    /// Returns true if a subscriber's backlog is large enough to report.
    pub(super) fn is_behind(&self, backlog: Backlog) -> bool {
        backlog.is_full || self.waited_ms(backlog) >= TRACE_WAITED_MS
    }

    /// Lists a subscriber with a backlog. Unlike an edge, a subscriber whose lane stays full also loses messages of the
    /// reliable classes.
    pub(super) fn list_slow_subscriber(&self, who: &str, class: Class, backlog: Backlog, step: &mut Step) {
        let text = format!("{who} does not read fast enough: {}", self.describe(class, backlog));
        if backlog.is_full || self.is_expiring(class, backlog) {
            step.stop("lane-full", text);
        } else {
            step.queue(Queue { edge: None, delay_ms: self.waited_ms(backlog), text });
        }
    }

    fn waited_ms(&self, backlog: Backlog) -> u64 {
        backlog.since.map_or(0, |since| self.now.micros_since(since) / 1_000)
    }

    /// Returns true if a `live` lane is dropping expired messages.
    fn is_expiring(&self, class: Class, backlog: Backlog) -> bool {
        class == Class::Live && backlog.expires && self.waited_ms(backlog) >= EXPIRING_MS
    }

    fn describe(&self, class: Class, backlog: Backlog) -> String {
        let consequence = match class {
            _ if self.is_expiring(class, backlog) => ", and the lane drops messages of about that age",
            _ if !backlog.is_full => "",
            Class::Live if backlog.is_gapless => ", and a full lane closes the session",
            Class::Live => ", and a full lane drops its oldest messages",
            Class::Tele => ", and a full lane drops new messages",
            Class::Ctrl | Class::Bulk => ", and a full lane makes publishers wait",
        };
        let kib = backlog.bytes.div_ceil(1024);
        let waited_ms = self.waited_ms(backlog);
        format!("{kib} KiB wait in its lane {}, the oldest for {waited_ms} ms{consequence}", class.as_str())
    }

    /// Describes the tenant's rate, weight and cap on an edge. The requester must learn nothing about other tenants.
    fn describe_share(&self, link: &Link, class: Class) -> String {
        let key = self.tenant.key();
        let loads = link.inbox().with(|lanes| lanes.loads(|tenant| *tenant == key, self.now));
        let rate = BitRate::measured(loads.get(&key).map_or(0, |load| load.bytes_per_s));
        let terms = link.inbox().with(|lanes| lanes.sched().terms(key));
        let of_class = terms.class_bytes_per_s.get(class as usize).copied().flatten();
        let cap = match of_class.into_iter().chain(terms.bytes_per_s).min() {
            Some(cap) => format!(", and the edge caps the tenant at {cap} bytes a second"),
            None => String::new(),
        };
        format!("the tenant gets {rate} with weight {}{cap}", self.tenant.section().weight)
    }
}
