//! Describes a store of MQTT sessions that is near or at a limit, with the clients that use most of it and the remedy.

use std::sync::Arc;

use glocal_core::outcome::{ClientNames, StoreResource};
use glocal_core::text::shell_word;
use glocal_engine::inquiry::usage::{NOTABLE_PERCENT, is_client};
use glocal_stream::keeper::{HolderReport, RefusalReport, SessionsReport};

/// Usage of a limit from which it is reported as a problem. Full queues that drop messages stay above this level.
const NEARLY_FULL_PERCENT: u64 = 90;

/// Problem of one tenant's store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    /// A limit is nearly used up. The value names the client or peer store that uses most, unless many share it.
    Full(Limit, Option<Arc<str>>),
    /// Clients that exceed their shares of a limit were recently refused.
    Refused(Limit, ClientNames),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Limit {
    Memory,
    Queues,
    Retained,
}

impl Shortage {
    /// Returns a shortage for each limit of a store that is nearly used up.
    pub(crate) fn of_limits(store: &SessionsReport) -> impl Iterator<Item = Self> {
        [Limit::Memory, Limit::Queues, Limit::Retained].into_iter().filter_map(|limit| Self::if_full(limit, store))
    }

    /// Returns the shortage behind a refusal, if clients were above their shares of this store. Full queues drop
    /// messages, so only the other two limits refuse.
    pub(crate) fn of_refusal(refusal: &RefusalReport) -> Option<Self> {
        let limit = match refusal.resource {
            _ if refusal.is_within_share || refusal.clients.is_empty() => return None,
            StoreResource::SessionMemory => Limit::Memory,
            StoreResource::Retained => Limit::Retained,
            _ => return None,
        };
        Some(Self::Refused(limit, refusal.clients.clone()))
    }

    /// Returns the clients that the shortage concerns.
    pub(crate) fn clients(&self) -> ClientNames {
        match self {
            Self::Full(_, name) => name.iter().filter(|name| is_client(name)).map(ToString::to_string).collect(),
            Self::Refused(_, clients) => clients.clone(),
        }
    }

    /// Returns the problem as a sentence without a period. The text has no figures, because each change of it would
    /// trigger another health report.
    pub(crate) fn title(&self, tenant: &str) -> String {
        match self {
            Self::Full(limit, None) => {
                format!("{tenant} has nearly used up {}, which many clients share", limit.description())
            }
            Self::Full(limit, Some(name)) => {
                format!(
                    "{tenant} has nearly used up {}, and {} holds most",
                    limit.description(),
                    holder_name(tenant, name)
                )
            }
            Self::Refused(limit, clients) => match clients.names.as_slice() {
                [name] => format!("{} was refused more of {}", holder_name(tenant, name), limit.description()),
                _ => format!("clients of {tenant} were refused more of {}: {clients}", limit.description()),
            },
        }
    }

    /// Returns the remedy as a sentence without a period. With several clients, it names only the first.
    pub(crate) fn remedy(&self, tenant: &str) -> String {
        let (limit, name) = match self {
            Self::Full(limit, name) => (*limit, name.as_deref()),
            Self::Refused(limit, clients) => (*limit, clients.names.first().map(String::as_str)),
        };
        let key = match limit {
            Limit::Memory => "the tenant's memory_bytes, or the broker's",
            Limit::Queues => "queues_percent in the plan",
            Limit::Retained if matches!(self, Self::Refused(..)) => "retained_agent_percent in the plan",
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

    fn if_full(limit: Limit, store: &SessionsReport) -> Option<Self> {
        let (used_bytes, _) = limit.usage(store);
        if limit.percent(used_bytes, store) < NEARLY_FULL_PERCENT {
            return None;
        }
        let largest = store.holders.iter().max_by_key(|holder| limit.held_by(holder));
        let notable = largest.filter(|holder| limit.percent(limit.held_by(holder), store) >= NOTABLE_PERCENT);
        Some(Self::Full(limit, notable.map(|holder| Arc::clone(&holder.name))))
    }
}

impl Limit {
    /// Returns the used bytes, and their maximum.
    const fn usage(self, store: &SessionsReport) -> (u64, u64) {
        match self {
            Self::Memory => (store.memory_bytes, store.memory_bytes_max),
            Self::Queues => (store.bytes, store.bytes_max),
            Self::Retained => (store.retained_bytes, store.retained_bytes_max),
        }
    }

    fn percent(self, bytes: u64, store: &SessionsReport) -> u64 {
        let (_, bytes_max) = self.usage(store);
        bytes.saturating_mul(100) / bytes_max.max(1)
    }

    const fn held_by(self, holder: &HolderReport) -> u64 {
        match self {
            Self::Memory => holder.memory_bytes,
            Self::Queues => holder.queued_bytes,
            Self::Retained => holder.retained_bytes,
        }
    }

    const fn description(self) -> &'static str {
        match self {
            Self::Memory => "the memory for stored MQTT sessions",
            Self::Queues => "the room for MQTT queues",
            Self::Retained => "the room for retained messages",
        }
    }
}

/// Formats a client identity, or the name of a peer store, which begins with `@`.
fn holder_name(tenant: &str, name: &str) -> String {
    match name.strip_prefix('@') {
        Some(store) => format!("the store '{store}' of {tenant}"),
        None => format!("{tenant}/{name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(shortage: &Shortage) -> String {
        format!("{}; {}", shortage.title("acme"), shortage.remedy("acme"))
    }

    #[test]
    fn a_nearly_full_limit_names_its_largest_holder_unless_many_share_it() {
        let line = |bytes, name: &str, queued_bytes| {
            let other = HolderReport { name: "plant/other".into(), memory_bytes: 500, ..HolderReport::default() };
            let holder = HolderReport { name: name.into(), queued_bytes, ..HolderReport::default() };
            let store = SessionsReport {
                holders: vec![other, holder],
                bytes,
                bytes_max: 1000,
                memory_bytes_max: 1000,
                retained_bytes_max: 1000,
                ..SessionsReport::default()
            };
            Shortage::of_limits(&store).map(|shortage| line(&shortage)).collect::<String>()
        };
        assert_eq!(line(899, "plant/press", 899), "");
        assert!(line(900, "plant/press", 100).contains("'glocal disconnect --stored acme/plant/press --all'"));
        assert!(line(900, "plant/press", 99).ends_with("which many clients share; raise queues_percent in the plan"));
        assert!(line(900, "@north", 800).contains("the store 'north' of acme holds most; restore the link"));
    }

    #[test]
    fn every_refused_client_is_named() {
        let refused =
            |names: &[&str]| Shortage::Refused(Limit::Retained, names.iter().map(ToString::to_string).collect());
        let one = "acme/plant/large was refused more of the room for retained messages; delete some with \
                   \"glocal stream purge MQTT_retained --subject '$MQTT.retained.NAME.>'\", or raise retained_agent_percent in the plan";
        assert_eq!(line(&refused(&["plant/large"])), one);
        assert!(line(&refused(&["plant/large", "plant/small"])).contains(": plant/large, plant/small; delete some"));
    }
}
