//! Metrics in the OpenMetrics text format. They are rendered from the counters on request, so messages need no lookups.
//! Labels with tenants appear on the operators' listener only.
//!
//! No counter decreases while the broker runs. Tenants and edges that were removed keep their counters, but lose their
//! gauges.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use glocal_core::count::{ClassCounters, Drop as DropReason};
use glocal_core::deny::{Access, Deny};
use glocal_core::listener::Listener;
use glocal_core::name::Class;
use glocal_core::tenant::Tenant;
use glocal_engine::shared::link::EdgeLanes;
use glocal_host::Figures;
use glocal_protocol::certificates::EndingCertificates;
use glocal_protocol::health::Reason;
use glocal_protocol::problems::Problem;
use glocal_protocol::routes::KnownEdge;
use glocal_protocol::status::Outlook;
use glocal_stream::home::Survey;
use glocal_stream::keeper::Storage;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::problems::look::Inspection;
use super::telemetry;
use crate::context::Context;
use crate::context::controller::enroll_proxy::Outcome;
use crate::context::edges::attach::AttachRefusal;
use crate::context::edges::status::{EdgeStatus, Failure};
use crate::context::reloader::BundleRefusal;
use crate::reload::awaited;

mod brokers;
mod costs;
mod grace;
mod lines;
mod mqtt;
mod sites;

/// Renders all metrics of the node.
///
/// # Errors
/// The formatter's error, which a string never causes.
pub(crate) fn render(context: &Context, streams: Figures, inspection: Inspection) -> Result<String, fmt::Error> {
    let Inspection { facts, findings, edges } = inspection;
    let refusals = facts.remarks.iter().filter(|remark| remark.reason == Reason::StreamsRefused).count();
    let in_grace = grace::InGrace::of(&facts);
    let mut registry = Registry::with_prefix("glocal");
    registry.register_collector(Box::new(NodeCollector {
        context: context.clone(),
        streams,
        // Report no figures instead of stale ones if the store does not respond.
        survey: if facts.store.silent_ms.is_none() { facts.store.survey } else { Arc::default() },
        outlook: facts.store.outlook,
        refusals,
        ending_certificates: facts.clients.expiring,
        problems: findings.problems,
        in_grace,
        known_edges: edges,
    }));
    let mut out = String::new();
    text::encode(&mut out, &registry)?;
    Ok(out)
}

/// Converts a page to the Prometheus text format, in which a counter is described under its name with `_total`. The
/// descriptions under the shorter name stay for tools that read them. Parsers drop them, because they have no samples.
pub(crate) fn for_prometheus(page: &str) -> String {
    let mut out = String::with_capacity(page.len());
    let mut help = "";
    for line in page.lines() {
        out.extend([line, "\n"]);
        if let Some((_, text)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
            help = text;
        } else if let Some(name) = line.strip_prefix("# TYPE ").and_then(|rest| rest.strip_suffix(" counter")) {
            out += &format!("# HELP {name}_total {help}\n# TYPE {name}_total counter\n");
        }
    }
    out
}

#[derive(Debug)]
struct NodeCollector {
    context: Context,
    streams: Figures,
    survey: Arc<Survey>,
    outlook: Option<Outlook>,
    refusals: usize,
    ending_certificates: Vec<EndingCertificates>,
    problems: Vec<Problem>,
    in_grace: grace::InGrace,
    known_edges: Vec<KnownEdge>,
}

type Labels = Vec<(&'static str, String)>;
type Samples = Vec<(Labels, u64)>;

fn counters(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, samples: Samples) -> fmt::Result {
    let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    for (labels, value) in samples {
        metric.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&value, None)?;
    }
    Ok(())
}

fn gauges(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, samples: Samples) -> fmt::Result {
    let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (labels, value) in samples {
        metric.encode_family(&labels)?.encode_gauge(&i64::try_from(value).unwrap_or(i64::MAX))?;
    }
    Ok(())
}

/// Returns a single sample without labels.
fn one(value: u64) -> Samples {
    vec![(Vec::new(), value)]
}

impl Collector for NodeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.node(&mut encoder)?;
        self.edges(&mut encoder)?;
        costs::encode(&self.known_edges, &mut encoder)?;
        lines::encode(&self.context, &mut encoder)?;
        self.streams(&mut encoder)?;
        self.cell(&mut encoder)?;
        self.storage(&mut encoder)?;
        self.copies(&mut encoder)?;
        self.sites(&mut encoder)?;
        self.mqtt(&mut encoder)?;
        self.problems(&mut encoder)?;
        self.in_grace.encode(&mut encoder)?;
        self.brokers(&mut encoder)?;
        self.memory(&mut encoder)?;
        self.tenants(&mut encoder)
    }
}

impl NodeCollector {
    fn node(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let context = &self.context;
        let node = &self.context.counters;
        gauges(e, "sessions", "Open sessions", one(node.sessions.value() as u64))?;
        let places = context.places();
        gauges(
            e,
            "sessions_max",
            "Maximum sessions with the limits for file descriptors and memory",
            one(places.sessions as u64),
        )?;
        gauges(
            e,
            "sessions_parked",
            "MQTT sessions without a connection",
            one(context.clients.parking.count(None) as u64),
        )?;
        counters(
            e,
            "parkings_refused",
            "MQTT sessions not parked at a limit",
            one(context.clients.parking.refused.value()),
        )?;
        counters(e, "log_lines_lost", "Log lines that were not read in time", one(telemetry::lost_lines()))?;
        counters(e, "sessions_opened", "Sessions accepted", one(node.sessions_opened.value()))?;
        counters(e, "handshakes_failed", "Handshakes that failed or timed out", one(node.handshakes_failed.value()))?;
        counters(e, "connections_refused", "Connections refused at a limit", one(node.connections_refused.value()))?;
        counters(e, "page_refused", "Refused requests to the page", one(context.ops.page_keys.refused.value()))?;
        counters(e, "protocol_errors", "Sessions closed for protocol errors", one(node.protocol_errors.value()))?;
        counters(e, "bridge_faults", "Bridges closed for protocol violations", one(node.bridge_faults.value()))?;
        let polls = [("hit", &context.clients.busy_polls.hits), ("miss", &context.clients.busy_polls.misses)];
        let polls = polls.map(|(outcome, count)| (vec![("outcome", outcome.to_owned())], count.value())).to_vec();
        counters(e, "busy_polls", "Active waits for the next message of a session", polls)?;
        let duplicates = one(node.duplicate_nodes.value());
        let incarnations = one(node.incarnations_exceeded.value());
        counters(e, "lives_exceeded", "Later incarnations of this broker that it had to replace", incarnations)?;
        counters(e, "duplicate_nodes", "Connections ended because two brokers have one name", duplicates)?;
        self.trust(e)
    }

    /// Adds the metrics of the bundle and of certificates.
    fn trust(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let context = &self.context;
        let trust = context.trust();
        let head = trust.bundle().head();
        gauges(e, "bundle_version", "Version of the bundle in force", one(head.version))?;
        let expires = u64::try_from(head.expires.0).unwrap_or(0);
        gauges(e, "bundle_expires_seconds", "Expiry of the bundle, seconds since 1970", one(expires))?;
        let expires = u64::try_from(trust.identity_ends().0).unwrap_or(0);
        gauges(
            e,
            "certificate_expires_seconds",
            "Expiry of this broker's certificate or of a CA above it, seconds since 1970",
            one(expires),
        )?;
        let reload = &context.reloader.refusals;
        counters(e, "bundle_alarms", "Different bundles with the same version", one(reload.alarms.value()))?;
        let refused =
            BundleRefusal::ALL.iter().map(|reason| (vec![("reason", reason.code().to_owned())], reload.count(*reason)));
        counters(e, "bundle_refused", "Refused bundles and rules of tenants", nonzero(refused))?;
        let pending = u64::try_from(context.reloader.pending.texts().len()).unwrap_or(u64::MAX);
        gauges(e, "files_pending", "Files that were refused or not stored, and are tried again", one(pending))?;
        let awaited = awaited(context);
        let stale = awaited.iter().filter(|section| section.in_force).count();
        gauges(e, "bundle_stale_sections", "Tenants whose old rules are still in force", one(stale as u64))?;
        let awaited = awaited.into_iter().map(|section| {
            let labels = vec![("tenant", section.tenant), ("from", section.from.join(","))];
            (labels, u64::try_from(section.until).unwrap_or(0))
        });
        let help = "End of a tenant's old rules while the new ones have not arrived, seconds since 1970";
        gauges(e, "bundle_awaited_section_seconds", help, awaited.collect())?;
        self.resigner(e)?;
        self.enrolment(e)?;
        self.ending_certificates(e)?;
        let refusals = trust.refusals();
        let refused =
            Deny::ALL.iter().map(|reason| (vec![("reason", reason.code().to_owned())], refusals.count(*reason)));
        counters(e, "handshakes_refused", "Refused certificates", nonzero(refused))
    }

    /// Adds this broker's state in its cell, if it belongs to one.
    fn cell(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let Some(cell) = self.context.streams.store().cell_status() else { return Ok(()) };
        let is_active = cell.role != glocal_stream::store::Role::Standby;
        gauges(e, "cell_active", "1 if this broker is the active one of its cell", one(is_active.into()))?;
        gauges(e, "cell_answers", "1 if it is active and its lease holds", one(cell.may_answer.into()))?;
        gauges(
            e,
            "cell_ready",
            "1 if it serves the streams or could take them over",
            one(cell.problem.is_none().into()),
        )?;
        counters(e, "cell_takeovers", "Times that this broker has become active", one(cell.takeovers))?;
        counters(e, "cell_errors", "Failed calls of the database", one(cell.errors))
    }

    fn streams(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let streams = &self.context.streams;
        let Figures { totals, faults } = self.streams;
        gauges(e, "stream_refusals", "Tenants, or a whole cell, whose streams are refused", one(self.refusals as u64))?;
        gauges(e, "streams", "Stored streams", one(totals.streams))?;
        gauges(e, "stream_consumers", "Consumers of streams", one(totals.consumers))?;
        gauges(e, "stream_messages", "Stored messages", one(totals.messages))?;
        gauges(e, "stream_bytes", "Size of the stored messages", one(totals.bytes))?;
        gauges(e, "stream_memory_bytes", "Estimated memory of streams and consumers", one(totals.memory_bytes))?;
        gauges(
            e,
            "stream_disk_full",
            "1 if the disk is too full for new messages, else 0",
            one(streams.store().is_full().into()),
        )?;
        counters(e, "stream_published", "Messages that were stored", one(totals.published))?;
        counters(e, "stream_delivered", "Deliveries of stored messages", one(totals.delivered))?;
        counters(e, "stream_acknowledged", "Stored messages that were acknowledged", one(totals.acknowledged))?;
        counters(e, "stream_dead", "Stored messages that were given up", one(totals.dead))?;
        counters(e, "stream_stale_acknowledgements", "Invalid acknowledgements", one(totals.stale_acknowledgements))?;
        let lost = [
            ("refused", faults.lost.refused),
            ("unavailable", faults.lost.unavailable),
            ("not-owed", faults.lost.not_owed),
        ];
        let lost = lost.map(|(reason, count)| (vec![("reason", reason.to_owned())], count)).to_vec();
        counters(e, "stream_lost", "Publishes and acknowledgements that were dropped without an answer", lost)?;
        counters(e, "stream_damaged", "Damaged rows that the home has met", one(faults.damaged))?;
        counters(e, "stream_commits", "Commits of the store", one(streams.commits.value()))?;
        let late = one(streams.late_checkpoints.value());
        counters(e, "stream_checkpoints_late", "Checkpoints that still ran when the next one was due", late)?;
        counters(e, "stream_commits_failed", "Commits that failed", one(streams.failed_commits.value()))
    }

    /// Adds the storage of each tenant with stored messages, and the backlog of each that has one.
    fn storage(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        type Read = fn(&Storage) -> u64;
        let tenants = self.context.shared.tenants();
        // Returns `read` for each tenant for which `needed` is not zero.
        let each = |needed: Read, read: Read| -> Samples {
            let shown = self.survey.tenants.iter().filter(|(_, storage)| needed(storage) > 0);
            shown
                .filter_map(|(key, storage)| {
                    Some((vec![("tenant", tenants.by_key(*key)?.id().to_string())], read(storage)))
                })
                .collect()
        };
        let bytes: Read = |storage| storage.bytes;
        let backlog: Read = |storage| storage.backlog;
        gauges(e, "tenant_stream_bytes", "Size of a tenant's stored messages", each(bytes, bytes))?;
        gauges(e, "tenant_stream_quota_bytes", "Limit for this size", each(bytes, |storage| storage.quota.bytes))?;
        gauges(e, "tenant_stream_backlog", "Messages that a tenant's consumers must finish", each(backlog, backlog))?;
        gauges(e, "tenant_stream_stuck", "Consumers that make no progress", each(backlog, |storage| storage.stuck))
    }

    fn resigner(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let Some(resigner) = self.context.reloader.resigner() else { return Ok(()) };
        counters(e, "bundle_resigned", "Bundles that this broker has renewed", one(resigner.signed.value()))?;
        let failures = resigner.failures().map(|(code, count)| (vec![("reason", code.to_owned())], count));
        counters(e, "bundle_resign_failures", "Failed renewals of the bundle", nonzero(failures))?;
        let next = resigner.next().and_then(|next| u64::try_from(next.0).ok()).unwrap_or(0);
        gauges(e, "bundle_resign_seconds", "Next renewal of the bundle, seconds since 1970, or 0", one(next))
    }

    fn enrolment(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let enrolment = &self.context.controller.enrolment;
        let warnings = enrolment.warnings().len() as u64;
        gauges(e, "enrolment_warnings", "Problems of the controller, or of the contact to it", one(warnings))?;
        if self.context.config().ports.get(Listener::EnrollProxy).is_some() {
            let proxy = &self.context.controller.enroll_proxy;
            let sample = |outcome: &Outcome| (vec![("result", outcome.code().to_owned())], proxy.counted(*outcome));
            let outcomes = Outcome::ALL.iter().map(sample).collect();
            counters(e, "enroll_proxy_connections", "Connections to enroll_proxy_port, by result", outcomes)?;
            counters(e, "enroll_proxy_bytes", "Bytes that enroll_proxy_port has passed", one(proxy.bytes.value()))?;
        }
        if self.context.config().controller.is_none() {
            return Ok(());
        }
        let results =
            [("enrolled", &enrolment.enrolled), ("renewed", &enrolment.renewed), ("refused", &enrolment.refused)];
        let results = results.map(|(result, counter)| (vec![("result", result.to_owned())], counter.value()));
        counters(e, "enrolment_requests", "Requests on enroll_port, by result", results.to_vec())
    }

    /// Adds the clients whose certificates expire soon. The listener needs no credentials, so no label names a client.
    fn ending_certificates(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let reports = &self.ending_certificates;
        let each = |read: fn(&EndingCertificates) -> usize| -> Samples {
            reports.iter().map(|report| (vec![("tenant", report.tenant.clone())], read(report) as u64)).collect()
        };
        let connections = each(|report| report.connections);
        gauges(e, "ending_certificate_connections", "Open connections whose certificate ends soon", connections)?;
        let clients = each(|report| report.clients);
        gauges(e, "ending_certificate_clients", "Clients with such a connection, now or within a day", clients)
    }

    fn edges(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let context = &self.context;
        let edges = context.edges.list();
        let each = |value: &dyn Fn(&EdgeStatus) -> u64| -> Samples {
            let label = |s: &EdgeStatus| vec![("edge", s.edge().name().to_string())];
            edges.iter().map(|s| (label(s), value(s))).collect()
        };
        gauges(e, "edge_up", "1 if the edge is up, else 0", each(&|s| u64::from(s.edge().is_up())))?;
        gauges(e, "edge_silent", "1 if the edge is up but its peer is silent", each(&|s| s.state().is_silent.into()))?;
        gauges(e, "edge_tenants", "Tenants that the edge carries", each(&|s| s.edge().effective().len() as u64))?;
        gauges(e, "edge_rtt_microseconds", "Smoothed round-trip time of the edge", each(&|s| s.state().rtt_micros))?;
        let transport = |s: &EdgeStatus| {
            Some((
                vec![("edge", s.edge().name().to_string()), ("transport", s.state().transport?.code().to_owned())],
                1,
            ))
        };
        let transports = edges.iter().filter_map(|s| transport(s)).collect();
        gauges(e, "edge_transport", "1 for the transport of an edge that is up", transports)?;
        gauges(e, "tunnels", "Open tunnels", vec![(Vec::new(), context.bridges.tunnels.open_count() as u64)])?;
        // Counters include removed edges, so that they never decrease.
        let ever = context.edges.list_with_removed();
        let sum = |value: fn(&EdgeStatus) -> u64| {
            summed(ever.iter().map(|s| (vec![("edge", s.edge().name().to_string())], value(s))))
        };
        counters(e, "edge_refused", "Frames that the edge does not allow", sum(|s| s.edge().refused.value()))?;
        counters(e, "edge_dials", "Attempts to dial the peer", sum(|s| s.dials.value()))?;
        counters(e, "edge_ups", "Bridges that came up", sum(|s| s.ups.value()))?;
        counters(e, "edge_silences", "Times that the peer of a bridge fell silent", sum(|s| s.silences.value()))?;
        counters(e, "edge_sent_bytes", "Bytes sent on the edge", sum(|s| s.sent_bytes.value()))?;
        counters(e, "edge_received_bytes", "Bytes received on the edge", sum(|s| s.received_bytes.value()))?;
        let failures = ever.iter().flat_map(|status| {
            Failure::ALL.iter().map(|failure| {
                let labels = vec![("edge", status.edge().name().to_string()), ("state", failure.code().to_owned())];
                (labels, status.failures(*failure))
            })
        });
        counters(e, "edge_failures", "Bridges that ended or failed to start", summed(nonzero(failures)))?;
        self.tenant_connections(e, &edges)?;
        self.edge_queues(e, &edges)
    }

    /// Adds the backlog of each edge's lanes, and the frames that they have dropped.
    fn edge_queues(&self, e: &mut DescriptorEncoder<'_>, edges: &[Arc<EdgeStatus>]) -> fmt::Result {
        let context = &self.context;
        let links = context.shared.links();
        let each = |read: fn(&EdgeLanes) -> usize| -> Samples {
            let mut samples = Samples::new();
            for status in edges {
                let link = context.shared.link(status.edge().key());
                let value = link.map_or(0, |link| link.inbox().with(|lanes| read(lanes)) as u64);
                samples.push((vec![("edge", status.edge().name().to_string())], value));
            }
            samples
        };
        gauges(e, "edge_queued_bytes", "Queued bytes of the edge", each(|lanes| lanes.sched().backlog_bytes()))?;
        let resting = each(|lanes| lanes.sched().throttled_count());
        gauges(e, "edge_capped_tenants", "Tenants with queued messages above a rate cap", resting)?;
        let tenants = context.shared.tenants();
        let lost = links.iter().flat_map(|link| {
            let lost: Vec<_> = link.inbox().with(|lanes| lanes.lost().collect());
            let tenants = &tenants;
            lost.into_iter().filter_map(move |(tenant, class, reason, frames)| {
                let mut labels = class_labels(tenants.by_key(tenant)?, class);
                labels.extend([("edge", link.edge().name().to_string()), ("reason", reason.to_owned())]);
                Some((labels, frames))
            })
        });
        counters(e, "edge_dropped", "Frames dropped before they were sent on the edge", summed(lost))
    }

    /// Adds the metrics of tenants' connections on dedicated edges.
    fn tenant_connections(&self, e: &mut DescriptorEncoder<'_>, edges: &[Arc<EdgeStatus>]) -> fmt::Result {
        let tenants = self.context.shared.tenants();
        let up = edges.iter().flat_map(|status| {
            status.tenants().into_iter().filter_map(|(key, state)| {
                let tenant = tenants.by_key(key)?.id().to_string();
                Some((vec![("edge", status.edge().name().to_string()), ("tenant", tenant)], u64::from(state.up)))
            })
        });
        gauges(e, "edge_tenant_up", "1 if the tenant's dedicated connection is up, else 0", up.collect())?;
        let ever = self.context.edges.list_with_removed();
        let of = |value: fn(&EdgeStatus) -> u64| -> Samples {
            let dedicated = ever.iter().filter(|status| status.edge().is_dedicated() || value(status) > 0);
            summed(dedicated.map(|status| (vec![("edge", status.edge().name().to_string())], value(status))))
        };
        let ups = of(|status| status.tenant_ups.value());
        let failures = of(|status| status.tenant_failures.value());
        counters(e, "edge_tenant_ups", "Dedicated connections of tenants that came up", ups)?;
        counters(e, "edge_tenant_failures", "Dedicated connections of tenants that ended or failed", failures)?;
        let refused = AttachRefusal::ALL.iter().zip(&self.context.counters.attaches_refused);
        let refused = refused.map(|(reason, count)| (vec![("reason", reason.code().to_owned())], count.value()));
        counters(e, "attaches_refused", "Refused dedicated connections of tenants", nonzero(refused))
    }

    fn memory(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let tenants = self.context.shared.tenants();
        let bounds = tenants.memory().limits();
        let used = one(tenants.memory().used() as u64);
        gauges(e, "memory_used_bytes", "Memory of queued messages", used)?;
        gauges(e, "memory_max_bytes", "Memory limit of the broker", one(bounds.node_bytes as u64))?;
        let reserved = one(tenants.memory().reserved() as u64);
        gauges(e, "memory_reserved_bytes", "Memory of sessions, subscriptions and remote interest", reserved)?;
        let aside = one(tenants.memory().aside() as u64);
        gauges(
            e,
            "memory_aside_bytes",
            "Memory set aside for buffers of sessions, handshakes, the store and the allocator",
            aside,
        )?;
        let of_tenant = one(bounds.tenant_bytes as u64);
        gauges(e, "tenant_memory_max_bytes", "Memory limit of each tenant's queued messages", of_tenant)?;
        let tenants: Vec<_> = tenants.iter().collect();
        let each = |read: fn(&Tenant) -> u64| of_tenants(&tenants, read);
        let used = each(|tenant| tenant.memory().used() as u64);
        let reserved = each(|tenant| tenant.memory().reserved() as u64);
        gauges(e, "tenant_memory_used_bytes", "Memory of a tenant's queued messages", used)?;
        gauges(e, "tenant_memory_reserved_bytes", "Reserved memory of a tenant", reserved)?;
        let limits =
            each(|tenant| if tenant.section().memory_bytes.is_some() { tenant.memory().max() as u64 } else { 0 });
        gauges(e, "tenant_memory_bound_bytes", "Memory limit of a tenant with its own limit", limits)
    }

    fn tenants(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        type Read = fn(&ClassCounters) -> u64;
        let families: [(&str, &str, Read); 9] = [
            ("published", "Messages accepted from clients", |c| c.published.value()),
            ("published_bytes", "Payload bytes accepted from clients", |c| c.published_bytes.value()),
            ("copies", "Copies for sessions: delivered, dropped or queued", |c| c.delivered.value()),
            ("delivered", "Copies written to sessions", |c| c.written.value()),
            ("relayed_out", "Copies for other brokers, including dropped ones", |c| c.relayed_out.value()),
            (
                "retransmitted_bytes",
                "Payload bytes that this broker has sent again",
                ClassCounters::retransmitted_bytes,
            ),
            ("relayed_in", "Copies received from other brokers", |c| c.relayed_in.value()),
            ("unmatched", "Messages without a subscriber in the fabric", |c| c.unmatched.value()),
            ("lost", "Copies for other brokers that were lost on the way, at this or another broker", |c| {
                c.lost.value()
            }),
        ];
        let tenants = self.context.shared.tenants();
        let tenants: Vec<_> = tenants.iter_with_removed().collect();
        let each = |read: fn(&Tenant) -> u64| of_tenants(&tenants, read);
        for (name, help, read) in families {
            let mut samples = Vec::new();
            for tenant in &tenants {
                for class in Class::ALL {
                    let value = read(tenant.counters().class(class));
                    if value > 0 {
                        samples.push((class_labels(tenant, class), value));
                    }
                }
            }
            counters(e, name, help, samples)?;
        }
        let published = each(|tenant| tenant.counters().foreign_published.value());
        counters(e, "foreign_published", "Messages accepted from other tenants: grants and superusers", published)?;
        let subscribed = each(|tenant| tenant.counters().foreign_subscribed.value());
        counters(e, "foreign_subscribed", "Subscriptions of other tenants: grants and superusers", subscribed)?;
        counters(e, "dropped", "Accepted messages that this broker dropped", dropped(&tenants))?;
        counters(e, "denied", "Operations refused by policy", denied(&tenants))?;
        counters(e, "withheld", "Copies that a subscriber may not read", withheld(&tenants))
    }
}

/// Returns one sample for each tenant with a non-zero value. Zeros are skipped before the labels are built, which would
/// take seconds for all counters of 100,000 tenants.
fn of_tenants(tenants: &[&Arc<Tenant>], read: fn(&Tenant) -> u64) -> Samples {
    let nonzero = tenants.iter().filter(|tenant| read(tenant) > 0);
    nonzero.map(|tenant| (vec![("tenant", tenant.id().to_string())], read(tenant))).collect()
}

fn dropped(tenants: &[&Arc<Tenant>]) -> Samples {
    let mut samples = Vec::new();
    for tenant in tenants {
        for class in Class::ALL {
            for reason in DropReason::ALL {
                let messages = tenant.counters().class(class).drops(*reason);
                if messages > 0 {
                    let mut labels = class_labels(tenant, class);
                    labels.push(("reason", reason.code().to_owned()));
                    samples.push((labels, messages));
                }
            }
        }
    }
    samples
}

fn denied(tenants: &[&Arc<Tenant>]) -> Samples {
    let mut samples = Vec::new();
    for tenant in tenants {
        for access in [Access::Read, Access::Write] {
            for reason in Deny::ALL {
                let operations = tenant.counters().denials(access, *reason);
                if operations > 0 {
                    let labels = vec![
                        ("tenant", tenant.id().to_string()),
                        ("access", access.as_str().to_lowercase()),
                        ("reason", reason.code().to_owned()),
                    ];
                    samples.push((labels, operations));
                }
            }
        }
    }
    samples
}

fn withheld(tenants: &[&Arc<Tenant>]) -> Samples {
    let mut samples = Vec::new();
    for tenant in tenants {
        for reason in Deny::ALL {
            let copies = tenant.counters().withheld(*reason);
            if copies > 0 {
                samples.push((vec![("tenant", tenant.id().to_string()), ("reason", reason.code().to_owned())], copies));
            }
        }
    }
    samples
}

/// Adds up samples with equal labels. An edge that gets another peer keeps its name, but has new counters.
fn summed(samples: impl IntoIterator<Item = (Labels, u64)>) -> Samples {
    let mut sums = BTreeMap::new();
    for (labels, value) in samples {
        *sums.entry(labels).or_default() += value;
    }
    sums.into_iter().collect()
}

fn class_labels(tenant: &Tenant, class: Class) -> Labels {
    vec![("tenant", tenant.id().to_string()), ("class", class.as_str().to_owned())]
}

/// Removes samples with the value zero. Most reasons never occur.
fn nonzero(samples: impl Iterator<Item = (Labels, u64)>) -> Samples {
    samples.filter(|(_, value)| *value > 0).collect()
}
