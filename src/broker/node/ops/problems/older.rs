//! Derives the facts from the status of a broker before release 0.9.0, which has no list of problems. After an upgrade,
//! the command line is newer than the broker until the broker restarts. Such a status includes no refusals.

use glocal_core::time::UnixTime;
use glocal_os::clock::unix_now;
use glocal_protocol::health::Reason;
use glocal_protocol::status::{EdgeSummary, Status, WaitingCopy};

use super::copies::stopped;
use super::facts::{ControllerRelation, Facts, Mesh, Outage, OwnCertificate, OwnEdge, Remark, Store};
use crate::context::edges::status::Failure;
use crate::trust::ending::Certificates;

pub(super) fn facts(status: &Status) -> Facts {
    let certificate =
        |remark: &String| OwnCertificate { remark: remark.clone(), ends: UnixTime(i64::MAX), is_ahead: false };
    Facts {
        date: unix_now(),
        uptime_ms: status.uptime_s.saturating_mul(1000),
        directory: "DIR".to_owned(),
        controller_relation: if status.brokers.is_empty() {
            ControllerRelation::Alone
        } else {
            ControllerRelation::Controller
        },
        remarks: remarks(status),
        certificate: status.certificate.as_ref().map(certificate),
        bundle: Some(status.bundle.clone()),
        clients: Certificates { expiring: status.ending_certificates.clone(), ..Certificates::default() },
        mesh: Mesh { own_edges: status.edges.iter().filter_map(failed_edge).collect(), ..Mesh::default() },
        brokers: status.brokers.clone(),
        store: Store {
            has_failed: status.store_failed,
            is_disk_full: status.disk_full,
            damaged_rows: status.damaged_rows,
            cell: status.cell.clone(),
            outlook: status.outlook.clone(),
            ..Store::default()
        },
        ..Facts::default()
    }
}

fn remarks(status: &Status) -> Vec<Remark> {
    let copy = |WaitingCopy { tenant, stream, origin, site, state, cause, .. }: &WaitingCopy| {
        Some(stopped(&format!("{origin}@{site}"), stream, tenant, state, cause.as_ref()?))
    };
    let copies = status.waiting_copies.iter().flatten().filter_map(copy).collect();
    let backup = status.backup.iter().filter_map(|backup| backup.problem.clone()).collect();
    let lists: [(Reason, &Vec<String>); 16] = [
        (Reason::FileRefused, &status.pending),
        (Reason::Duplicate, &status.duplicates),
        (Reason::Enrolment, &status.enrolment),
        (Reason::StreamsMissing, &status.stream_warnings),
        (Reason::StreamsLeft, &status.left_streams),
        (Reason::StreamsRefused, &status.refused_streams),
        (Reason::StreamExpected, &status.expected_streams),
        (Reason::QueueDrops, &status.dropping_queues),
        (Reason::SessionCapacity, &status.session_shortages),
        (Reason::CopyStopped, &copies),
        (Reason::SiteGap, &status.site_gaps),
        (Reason::RestartAwaited, &status.awaits_restart),
        (Reason::System, &status.system_advice),
        (Reason::FarTopics, &status.device_advice),
        (Reason::DeviceFailing, &status.failing_devices),
        (Reason::BackupUnknown, &backup),
    ];
    let each = lists.into_iter().flat_map(|(reason, texts)| texts.iter().map(move |text| (reason, text.clone())));
    each.map(|(reason, text)| Remark::new(reason, None, text)).collect()
}

/// Returns the outage of an edge, or `None` if the edge is up or its state is not a failure.
fn failed_edge(EdgeSummary { bridge, up, .. }: &EdgeSummary) -> Option<OwnEdge> {
    if *up {
        return None;
    }
    let failure = *Failure::ALL.iter().find(|failure| failure.code() == bridge.state)?;
    let outage =
        Outage { failure: Some(failure), detail: bridge.detail.clone(), since_ms: bridge.since_s.saturating_mul(1000) };
    Some(OwnEdge { name: bridge.name.clone(), peer: bridge.peer.clone(), outage: Some(outage), ..OwnEdge::default() })
}
