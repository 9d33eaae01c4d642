//! Finds the stores of MQTT sessions that are short of room, and the names that hold it, for `glocal status` and the page.

use std::sync::Arc;

use glocal_core::keys::TenantKey;
use glocal_core::text::shell_word;
use glocal_core::time::Time;
use glocal_engine::inquiry::usage::{NOTABLE_PERCENT, is_client};
use glocal_stream::keeper::{HolderReport, SessionsReport};

use super::recent::{Count, Recent};

/// Use of a limit from which it is a problem. Full queues shrink by less than the rest.
const NEARLY_FULL_PERCENT: u64 = 90;

/// The refusals of each holder.
#[derive(Debug, Default)]
pub(crate) struct Shortages(Recent);

/// Problem of one tenant's store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Shortage {
    pub(crate) tenant: TenantKey,
    kind: Kind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Kind {
    /// A limit is nearly used up. It has the name that holds most, unless many share it.
    Full(Limit, Option<Arc<str>>),
    /// A name was refused lately. It has the limit of which that name holds much, if there is one.
    Refused(Arc<str>, Option<Limit>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limit {
    Memory,
    Queues,
    Retained,
}

impl Shortages {
    /// Takes a survey, which is sorted by tenant. A store has one shortage for each limit at most, and one for its largest refused name.
    pub(crate) fn review(&self, survey: &[(TenantKey, SessionsReport)], now: Time) -> Vec<Shortage> {
        let holders = survey.iter().flat_map(|(tenant, store)| store.holders.iter().map(|holder| (*tenant, holder)));
        let counts = holders.filter(|(_, holder)| holder.refused > 0).map(|(tenant, holder)| Count {
            tenant,
            name: &holder.name,
            value: holder.refused,
            may_be_new: true,
        });
        let mut refused = self.0.review(counts, now);
        refused.dedup_by_key(|count| count.tenant);
        let mut refused = refused.into_iter().peekable();

        let mut found = Vec::new();
        for (tenant, store) in survey {
            let full = [Limit::Memory, Limit::Queues, Limit::Retained].map(|limit| Kind::if_full(limit, store));
            let name = refused.next_if(|count| count.tenant == *tenant).map(|count| count.name);
            let holder = store.holders.iter().find(|holder| Some(&*holder.name) == name);
            let kinds = full.into_iter().flatten().chain(holder.map(|holder| Kind::of_refused(holder, store)));
            found.extend(kinds.map(|kind| Shortage { tenant: *tenant, kind }));
        }
        found
    }
}

impl Shortage {
    /// Returns the problem, as a sentence without a period. It has no figure, so a broker need not report it again and again.
    pub(crate) fn title(&self, tenant: &str) -> String {
        match &self.kind {
            Kind::Full(limit, None) => {
                format!("{tenant} has nearly used up {}, which many clients share", limit.room())
            }
            Kind::Full(limit, Some(name)) => {
                format!("{tenant} has nearly used up {}, and {} holds most", limit.room(), shown(tenant, name))
            }
            Kind::Refused(name, Some(limit)) => format!("{} was refused more of {}", shown(tenant, name), limit.room()),
            Kind::Refused(name, None) => {
                format!("{} was refused room in the store of MQTT sessions", shown(tenant, name))
            }
        }
    }

    /// Returns the next step, in the same form.
    pub(crate) fn remedy(&self, tenant: &str) -> String {
        let (limit, name) = match &self.kind {
            Kind::Full(limit, name) => (*limit, name.as_deref()),
            Kind::Refused(name, Some(limit)) => (*limit, Some(&**name)),
            Kind::Refused(_, None) => return format!("compare the holders in 'glocal sessions --tenant {tenant}'"),
        };
        let key = match limit {
            Limit::Memory => "the tenant's memory_bytes, or the broker's",
            Limit::Queues => "queues_percent in the plan",
            Limit::Retained if matches!(self.kind, Kind::Refused(..)) => "retained_agent_percent in the plan",
            Limit::Retained => "retained_percent in the plan",
        };
        match name {
            Some(_) if limit == Limit::Retained => format!(
                "delete some with \"glocal stream purge MQTT_retained --subject '$MQTT.retained.NAME.>'\", or raise {key}"
            ),
            Some(name) if is_client(name) => {
                let client = shell_word(format!("{tenant}/{name}"));
                format!("end its sessions with 'glocal disconnect --stored {client} --all', or raise {key}")
            }
            Some(_) if limit == Limit::Queues => format!("restore the link to it, or raise {key}"),
            _ => format!("raise {key}"),
        }
    }
}

impl Kind {
    fn if_full(limit: Limit, store: &SessionsReport) -> Option<Self> {
        let (used_bytes, _) = limit.of(store);
        if limit.percent(used_bytes, store) < NEARLY_FULL_PERCENT {
            return None;
        }
        let largest = store.holders.iter().max_by_key(|holder| limit.held_by(holder));
        let notable = largest.filter(|holder| limit.percent(limit.held_by(holder), store) >= NOTABLE_PERCENT);
        Some(Self::Full(limit, notable.map(|holder| Arc::clone(&holder.name))))
    }

    /// Full queues drop messages, so only the other two limits can have caused a refusal.
    fn of_refused(holder: &HolderReport, store: &SessionsReport) -> Self {
        let parts = [Limit::Memory, Limit::Retained].map(|limit| (limit, limit.percent(limit.held_by(holder), store)));
        let notable = parts.into_iter().filter(|(_, percent)| *percent >= NOTABLE_PERCENT);
        Self::Refused(Arc::clone(&holder.name), notable.max_by_key(|(_, percent)| *percent).map(|(limit, _)| limit))
    }
}

impl Limit {
    /// Returns the used bytes, and their maximum.
    const fn of(self, store: &SessionsReport) -> (u64, u64) {
        match self {
            Self::Memory => (store.memory_bytes, store.memory_bytes_max),
            Self::Queues => (store.bytes, store.bytes_max),
            Self::Retained => (store.retained_bytes, store.retained_bytes_max),
        }
    }

    fn percent(self, bytes: u64, store: &SessionsReport) -> u64 {
        let (_, bytes_max) = self.of(store);
        bytes.saturating_mul(100) / bytes_max.max(1)
    }

    const fn held_by(self, holder: &HolderReport) -> u64 {
        match self {
            Self::Memory => holder.memory_bytes,
            Self::Queues => holder.queued_bytes,
            Self::Retained => holder.retained_bytes,
        }
    }

    const fn room(self) -> &'static str {
        match self {
            Self::Memory => "the memory for stored MQTT sessions",
            Self::Queues => "the room for MQTT queues",
            Self::Retained => "the room for retained messages",
        }
    }
}

fn shown(tenant: &str, name: &str) -> String {
    name.strip_prefix('@')
        .map_or_else(|| format!("{tenant}/{name}"), |store| format!("the store '{store}' of {tenant}"))
}

#[cfg(test)]
mod tests {
    use glocal_core::limits::PAGE_HISTORY_MS;

    use super::*;

    fn store(holders: Vec<HolderReport>) -> SessionsReport {
        SessionsReport {
            holders,
            bytes_max: 1000,
            memory_bytes_max: 1000,
            retained_bytes_max: 1000,
            ..SessionsReport::default()
        }
    }

    fn lines(shortages: &Shortages, store: SessionsReport, millis: u64) -> Vec<String> {
        let survey = [(TenantKey(0), SessionsReport::default()), (TenantKey(1), store)];
        let found = shortages.review(&survey, Time::from_millis(millis));
        assert!(found.iter().all(|one| one.tenant == TenantKey(1)));
        found.iter().map(|one| format!("{}; {}", one.title("acme"), one.remedy("acme"))).collect()
    }

    #[test]
    fn a_nearly_full_limit_names_its_largest_holder_unless_many_share_it() {
        let line = |bytes, name: &str, queued_bytes| {
            let other = HolderReport { name: "plant/other".into(), memory_bytes: 500, ..HolderReport::default() };
            let holder = HolderReport { name: name.into(), queued_bytes, ..HolderReport::default() };
            lines(&Shortages::default(), SessionsReport { bytes, ..store(vec![other, holder]) }, 0).concat()
        };
        assert_eq!(line(899, "plant/press", 899), "");
        assert!(line(900, "plant/press", 100).contains("'glocal disconnect --stored acme/plant/press --all'"));
        assert!(line(900, "plant/press", 99).ends_with("which many clients share; raise queues_percent in the plan"));
        assert!(line(900, "@north", 800).contains("the store 'north' of acme holds most; restore the link"));
    }

    #[test]
    fn the_largest_refused_name_is_a_problem_while_its_count_has_lately_grown() {
        let shortages = Shortages::default();
        let lines = |refused, millis| {
            let small = HolderReport { name: "plant/small".into(), refused, ..HolderReport::default() };
            let large = HolderReport { name: "plant/large".into(), retained_bytes: 250, ..small };
            lines(&shortages, store(vec![large, small]), millis)
        };
        assert!(lines(0, 0).is_empty());
        let line = "acme/plant/large was refused more of the room for retained messages; delete some with \
                    \"glocal stream purge MQTT_retained --subject '$MQTT.retained.NAME.>'\", or raise retained_agent_percent in the plan";
        assert_eq!(lines(1, 1), [line]);
        assert!(lines(1, PAGE_HISTORY_MS + 1).is_empty());
    }
}
