//! Builds the dashboard's tables of the streams and buckets on this broker, and of their sources and mirrors.

use std::collections::BTreeMap;

use glocal_core::keys::TenantKey;
use glocal_core::name::{NodeId, SiteName};
use glocal_core::tenant::Tenants;
use glocal_stream::home::Survey;
use glocal_stream::keeper::{CopyReport, CopyState, StreamReport};
use serde_json::Value;

use super::table::{self, Cell, Column, Query};
use super::tenants::name;
use crate::ops::problems::copies::origin;

struct StreamRow<'s> {
    tenant: &'s str,
    site: Option<SiteName>,
    stream: &'s StreamReport,
    /// State of the stream's most urgent source or mirror, if the survey lists one.
    state: Option<CopyState>,
}

struct CopyRow<'s> {
    tenant: &'s str,
    copy: &'s CopyReport,
    /// Position in the survey, which begins with the most urgent source or mirror.
    rank: usize,
}

/// Returns the table of the streams that the survey lists.
pub(super) fn table(tenants: &Tenants, node: &NodeId, survey: &Survey, query: &Query) -> Result<Value, String> {
    let columns: &[Column<StreamRow<'_>>] = &[
        ("tenant", |row| Cell::text(row.tenant)),
        ("store", |row| Cell::text(SiteName::store_name(row.site.as_ref()))),
        ("stream", |row| Cell::text(&row.stream.name)),
        ("kind", |row| Cell::text(kind(&row.stream.name))),
        ("messages", |row| Cell::count(row.stream.messages)),
        ("bytes", |row| Cell::count(row.stream.bytes)),
        ("consumers", |row| Cell::count(row.stream.consumers)),
        ("copies", |row| match row.stream.sources {
            _ if row.stream.is_mirror => Cell::text("mirror"),
            0 => Cell::Unknown,
            1 => Cell::text("1 source"),
            sources => Cell::text(format!("{sources} sources")),
        }),
        ("state", |row| row.state.map_or(Cell::Unknown, |state| Cell::text(state.code()))),
    ];
    let mut states = BTreeMap::new();
    // The survey lists the most urgent source or mirror of a stream first.
    for (tenant, copy) in &survey.copies {
        states.entry((*tenant, copy.stream.as_str())).or_insert(copy.state);
    }
    let rows = survey.streams.iter().map(|(tenant, stream)| StreamRow {
        tenant: name(tenants, *tenant),
        site: own_site(tenants, *tenant, node),
        stream,
        state: states.get(&(*tenant, stream.name.as_str())).copied(),
    });
    let streams: u64 = survey.tenants.iter().map(|(_, storage)| storage.streams).sum();
    table::select(rows, columns, query, streams.saturating_sub(survey.streams.len() as u64))
}

/// Returns the table of the sources and mirrors that the survey lists.
pub(super) fn copies(tenants: &Tenants, survey: &Survey, query: &Query) -> Result<Value, String> {
    let columns: &[Column<CopyRow<'_>>] = &[
        ("urgency", |row| Cell::Number(-(row.rank as f64))),
        ("tenant", |row| Cell::text(row.tenant)),
        ("stream", |row| Cell::text(&row.copy.stream)),
        ("kind", |row| Cell::text(if row.copy.is_mirror { "mirror" } else { "source" })),
        ("origin", |row| Cell::text(origin(row.copy))),
        ("state", |row| Cell::text(row.copy.state.code())),
        ("lag", |row| Cell::count(row.copy.lag)),
        ("silence", |row| Cell::count_if_known(row.copy.silent_ms.map(|ms| ms / 1000))),
        ("missed", |row| Cell::count(row.copy.missed)),
        ("restarts", |row| Cell::count(row.copy.restarts)),
    ];
    let rows = survey.copies.iter().enumerate();
    let rows = rows.map(|(rank, (tenant, copy))| CopyRow { tenant: name(tenants, *tenant), copy, rank });
    let copies: u64 = survey.copy_sums.iter().map(|(_, _, sums)| sums.copies).sum();
    table::select(rows, columns, query, copies.saturating_sub(survey.copies.len() as u64))
}

/// Returns the name of a tenant's site on a broker, or `None` if the broker is not one of the tenant's sites.
fn own_site(tenants: &Tenants, tenant: TenantKey, node: &NodeId) -> Option<SiteName> {
    tenants.by_key(tenant)?.section().store_at(node)?.site.cloned()
}

fn kind(stream: &str) -> &'static str {
    match stream.split_once('_') {
        Some(("KV", _)) => "bucket",
        Some(("OBJ", _)) => "object store",
        _ => "stream",
    }
}
