//! Metrics of stored MQTT sessions. The listener needs no credentials, so no label names a client.

use std::fmt;

use glocal_core::name::SiteName;
use glocal_stream::keeper::{Receiver, SessionReport, SessionsReport};
use prometheus_client::encoding::DescriptorEncoder;

use super::{NodeCollector, Samples, gauges};

impl NodeCollector {
    /// Adds the sums of each tenant's sessions, and the figures of its peer sessions.
    pub(super) fn mqtt(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let tenants = self.context.shared.tenants();
        let named =
            self.survey.mqtt.iter().filter_map(|(key, report)| Some((tenants.by_key(*key)?.id().to_string(), report)));
        let reports: Vec<_> = named.collect();
        let each = |read: fn(&SessionsReport) -> u64| -> Samples {
            reports.iter().map(|(tenant, report)| (vec![("tenant", tenant.clone())], read(report))).collect()
        };
        gauges(e, "mqtt_stored_sessions", "Persistent MQTT sessions in the store", each(|report| report.persistent))?;
        gauges(e, "mqtt_absent_sessions", "Those without a connection", each(|report| report.absent))?;
        gauges(e, "mqtt_backlog_messages", "Messages that wait for them", each(|report| report.backlog))?;
        gauges(e, "mqtt_queue_bytes", "Size of the queues of sessions and peers", each(|report| report.bytes))?;
        gauges(e, "mqtt_queue_limit_bytes", "Size from which they drop messages", each(|report| report.bytes_max))?;

        let mut peers = Vec::new();
        for (tenant, report) in &reports {
            for peer in &report.peers {
                let Receiver::Store(site) = &peer.receiver else { continue };
                let name = SiteName::store_name(site.as_ref()).to_owned();
                peers.push((vec![("tenant", tenant.clone()), ("peer", name)], peer));
            }
        }
        let each = |read: fn(&SessionReport) -> u64| -> Samples {
            peers.iter().map(|(labels, peer)| (labels.clone(), read(peer))).collect()
        };
        gauges(
            e,
            "mqtt_peer_connected",
            "1 if the other store reads its queue",
            each(|peer| peer.is_connected.into()),
        )?;
        gauges(e, "mqtt_peer_lag", "Entries that the other store has not confirmed", each(|peer| peer.backlog))?;
        gauges(e, "mqtt_peer_lag_bytes", "Size of these entries", each(|peer| peer.backlog_bytes))?;
        gauges(e, "mqtt_peer_dropped", "Messages that a limit has kept from the other store", each(|peer| peer.dropped))
    }
}
