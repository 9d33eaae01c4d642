//! Parses a plan from TOML. Each table is read after the tables that it refers to: regions first, then brokers and
//! tenants, then the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::Path;

use glocal_core::access::bundle::{AgentRule, EdgeTerms, Grant, GrantAccess, Home, MqttTerms};
use glocal_core::limits::{
    AGENT_RULES_MAX, CLASS_WEIGHT_MAX, EDGE_CAP_BYTES_MIN, MAX_PAYLOAD_BYTES_CEILING, MAX_PAYLOAD_BYTES_DEFAULT,
    MEMORY_BYTES_MAX, NODES_MAX, PLAN_BYTES_MAX, RATE_BURST_MS_MAX, RATE_BYTES_MAX, RATE_MESSAGES_MAX, REVOCATIONS_MAX,
    SERIAL_BYTES_MAX, TENANT_MEMORY_BYTES_MIN, TENANT_WEIGHT_MAX, TENANTS_MAX,
};
use glocal_core::name::{Class, Label, NodeId, TenantId};
use glocal_core::quota::rate::RateLimits;
use glocal_core::text::parse_hex;
use glocal_settings::units::MILLISECOND;
use glocal_settings::{At, ConfigErrors, Findings, Location, Parsed, Problem, Reader};

use super::away::{Lifetimes, read_lifetimes};
use super::ca::{check_own_cas, read_ca};
use super::controller::check_controller;
use super::grace::{check_grace_periods, read_grace_period};
use super::homes::{check_homes, read_home, read_streams};
use super::mqtt::read_mqtt;
use super::names::{ReadName as _, label_name, namespace_name, node_name, tenant_name};
use super::omitted::Omitted;
use super::reach::warn_of_loopback;
use super::rules::{PlanOrigin, read_grant_filter, read_rules, read_unlisted};
use super::sealed::{check_sealed, read_sealed_at};
use super::served::read_served;
use super::sites::{check_sites, read_sites};
use super::topology::{read_edges, read_nodes};
use super::{AgentPlan, NodePlan, Plan, RevocationPlan, Revoked, TenantPlan};
use crate::plan::sections_of;
use crate::plan::values::known_node;
use crate::plan::values::{OFF, declared_names_hint, distinct, insert_unique, keyword, read_tables};

/// Minimum of `max_payload`, in bytes. Ordinary messages need this much.
const MAX_PAYLOAD_BYTES_MIN: u32 = 1024;

/// Declared tenants by id.
type Tenants<'p> = BTreeMap<&'p TenantId, &'p TenantPlan>;

pub(super) fn parse(text: &str, file: &Path, source: PlanOrigin) -> Result<Plan, ConfigErrors> {
    parse_with(text, file, |root| read_root(root, source))
}

/// Parses a file. `read` may return a value even if problems were reported.
pub(super) fn parse_with<T>(
    text: &str,
    file: &Path,
    read: impl FnOnce(&Reader<'_>) -> Option<T>,
) -> Result<T, ConfigErrors> {
    if text.len() > PLAN_BYTES_MAX {
        let message = format!("the file is larger than {PLAN_BYTES_MAX} bytes");
        return Err(ConfigErrors::one(Problem::new(Location::line(file, 1), "", message)));
    }
    let Parsed { entries, problems } = glocal_settings::parse(text, file)?;
    let findings = Findings::new(file, problems);
    let root = Reader::root(&entries, &findings);
    let value = read(&root);
    root.finish();
    let problems = findings.take_errors();
    match value {
        Some(value) if problems.is_empty() => Ok(value),
        _ => Err(ConfigErrors::sorted(problems)),
    }
}

/// Reads the whole plan. May return a plan even if problems were reported.
fn read_root(root: &Reader<'_>, source: PlanOrigin) -> Option<Plan> {
    let fabric = label(root, "fabric", true);
    let operator = tenant(root, "operator");
    let names = read_tables(root, "region", NODES_MAX, |table| table.required("name")?.declaration(label_name));
    let regions = distinct(&names, "region");
    let nodes = read_nodes(root, &regions);
    let (tenants, (homes, sites)): (Vec<_>, (Vec<_>, Vec<_>)) =
        read_tenants(root, &regions, &nodes, operator.as_ref().map(|at| &at.value)).into_iter().unzip();
    let known: Tenants<'_> = tenants.iter().map(|tenant| (&tenant.id, tenant)).collect();
    let superusers = parse_list(root.strings("superusers"), |text| text.name(tenant_name));
    for id in &superusers {
        known_tenant(id, &known);
    }
    let resigner = match root.string("resigner") {
        None => nodes.iter().min_by_key(|node| node.role),
        Some(text) if text.value == OFF => None,
        Some(text) => text.name(node_name).and_then(|at| known_node(&at, &nodes)),
    };
    let max_payload = u64::from(MAX_PAYLOAD_BYTES_MIN)..=u64::from(MAX_PAYLOAD_BYTES_CEILING);
    let Lifetimes { away, leaf_days, leaf_days_max, bundle_days } = read_lifetimes(root, resigner.is_some());
    let mut plan = Plan {
        superusers: distinct(&superusers, "superuser"),
        max_payload_bytes: root
            .size("max_payload", max_payload)
            .and_then(|bytes| u32::try_from(bytes).ok())
            .unwrap_or(MAX_PAYLOAD_BYTES_DEFAULT),
        leaf_days,
        leaf_days_max,
        bundle_days,
        away,
        grace_period_s: read_grace_period(root).unwrap_or(0),
        resigner: resigner.map(|node| node.id.clone()),
        resigner_is_default: root.value("resigner").is_none(),
        agents: read_agents(root, &regions, &known),
        edges: read_edges(root, &nodes, &tenants),
        grants: read_grants(root, &known, source),
        rules: read_tenant_rules(root, &regions, &known, source),
        revocations: read_tables(root, "revocation", REVOCATIONS_MAX, |table| {
            read_revocation(table, operator.as_ref().map(|at| &at.value), &regions, &known)
        }),
        fabric: fabric?.value,
        operator: operator?.value,
        regions,
        nodes,
        tenants,
        omitted: Omitted::default(),
        warnings: Vec::new(),
    };
    read_served(root, &mut plan);

    check_resigner(root, &plan);
    check_controller(root, &plan);
    check_tenant_names(root, &plan);
    check_homes(&mut plan, &homes);
    check_sites(&plan, &sites);
    check_own_cas(root, &plan);
    check_grace_periods(root, &plan);
    check_sealed(root, &plan);

    plan.omitted = Omitted::of(root, &plan);
    plan.add_homes_for_mqtt();
    warn_of_loopback(root, &plan);
    plan.warnings = root.at.findings().take_warnings();
    Some(plan)
}

/// Reports tenants with administrators whose section the re-signer lacks, because it could not sign their changes.
fn check_resigner(root: &Reader<'_>, plan: &Plan) {
    let Some(resigner) = &plan.resigner else { return };
    let served = sections_of(plan, resigner);
    for tenant in plan.tenants.iter().filter(|tenant| !tenant.administrators.is_empty() && !served.contains(&tenant.id))
    {
        let text = format!(
            "has neither clients nor edges of tenant '{}', which has administrators; name a broker that has",
            tenant.id
        );
        root.at_key("resigner").report_reference(text);
    }
}

/// Reports tenant names that equal another tenant's id or name, because commands could not distinguish them.
fn check_tenant_names(root: &Reader<'_>, plan: &Plan) {
    let tables = root.tables("tenant");
    // Tables and tenants have the same order only if every table was valid.
    if tables.len() != plan.tenants.len() {
        return;
    }
    let mut taken: BTreeSet<&str> = plan.tenants.iter().map(|tenant| tenant.id.as_str()).collect();
    for (table, tenant) in tables.iter().zip(&plan.tenants) {
        if let Some(name) = &tenant.name
            && !taken.insert(name)
        {
            table.at_key("name").report(format!("'{}' is already a tenant's id or name", name.escape_debug()));
        }
    }
}

fn text<'a>(table: &Reader<'a>, key: &'static str, required: bool) -> Option<At<'a, String>> {
    if required { table.required(key) } else { table.string(key) }
}

pub(super) fn label<'a>(table: &Reader<'a>, key: &'static str, required: bool) -> Option<At<'a, Label>> {
    text(table, key, required)?.name(label_name)
}

pub(super) fn tenant<'a>(table: &Reader<'a>, key: &'static str) -> Option<At<'a, TenantId>> {
    table.required(key)?.name(tenant_name)
}

/// Parses the texts of a list, if there is one. Reports failures.
fn parse_list<'a, T>(list: Option<Vec<At<'a, String>>>, parse: impl Fn(At<'a, String>) -> Option<T>) -> Vec<T> {
    list.into_iter().flatten().filter_map(parse).collect()
}

fn known_region(at: &At<'_, Label>, regions: &[Label]) -> Option<Label> {
    if regions.contains(&at.value) {
        return Some(at.value.clone());
    }
    at.report_reference(format!("unknown region '{}'; {}", at.value, declared_names_hint(regions.iter())));
    None
}

/// Returns the region if it is declared. Reports a region in which the tenant may have no agents.
fn region_of(at: &At<'_, Label>, regions: &[Label], owner: Option<&TenantPlan>) -> Option<Label> {
    let region = known_region(at, regions)?;
    if let Some(owner) = owner.filter(|owner| !owner.regions.contains(&region)) {
        at.report_reference(format!("region '{region}' is not among the regions of tenant '{}'", owner.id));
    }
    Some(region)
}

fn known_tenant<'a>(at: &At<'_, TenantId>, known: &Tenants<'a>) -> Option<&'a TenantPlan> {
    let found = known.get(&at.value).copied();
    if found.is_none() {
        at.report_reference(format!("unknown tenant '{}'; {}", at.value, declared_names_hint(known.keys())));
    }
    found
}

/// A tenant's `home` setting, and the `broker` setting of each of its sites.
type StoreKeys<'a> = (Option<At<'a, Home>>, Vec<At<'a, NodeId>>);

/// Returns each tenant with the settings that name its stores.
fn read_tenants<'a>(
    root: &Reader<'a>,
    regions: &[Label],
    nodes: &[NodePlan],
    operator: Option<&TenantId>,
) -> Vec<(TenantPlan, StoreKeys<'a>)> {
    let mut seen = BTreeSet::new();
    let mqtt = read_mqtt(root, MqttTerms::default());
    read_tables(root, "tenant", TENANTS_MAX, |table| {
        let id = table.required("id").and_then(|id| id.declaration(namespace_name));
        let is_shared = id.as_ref().is_some_and(|id| id.value.is_shared());
        let named = table.strings("regions");
        match &named {
            None if !is_shared => {
                table.at.report_key("regions", "missing; list the regions whose CAs may issue its clients");
            }
            Some(_) if is_shared => {
                let text =
                    format!("'{}' has no clients: it stands for the names that all tenants share", TenantId::SHARED);
                table.at.report_key("regions", text);
            }
            _ => {}
        }
        let named = parse_list(named, |text| text.declaration(label_name));
        for region in &named {
            known_region(region, regions);
        }
        let is_operator = id.as_ref().is_some_and(|id| Some(&id.value) == operator);
        let administrators = read_administrators(root, table, &named, is_operator);
        let home = read_home(table, nodes);
        let (sites, brokers) = read_sites(table, nodes);
        let plan = TenantPlan {
            sites,
            name: table.string("name").map(|name| name.value),
            streams: read_streams(table, home.as_ref(), nodes),
            administrators: distinct(&administrators, "administrator"),
            weight: table.number("weight", 1..=TENANT_WEIGHT_MAX).unwrap_or(1),
            regions: distinct(&named, "region"),
            mqtt: read_mqtt(table, mqtt),
            compress: table.flag("compress"),
            confines_sites: table.flag("confine_sites").unwrap_or(false),
            ca: read_ca(table),
            sealed_at: read_sealed_at(table, nodes),
            owner_only_replies: table.flag("owner_only_replies").unwrap_or(false),
            is_closed: read_unlisted(table),
            sessions_max: table.number("sessions_max", 0..=u32::MAX).unwrap_or(0),
            limits: read_limits(table),
            terms: read_terms(table),
            memory_bytes: table.size("memory_bytes", TENANT_MEMORY_BYTES_MIN as u64..=MEMORY_BYTES_MAX as u64),
            id: id.as_ref()?.value.clone(),
        };
        if insert_unique(&id?, &mut seen, "tenant") { Some((plan, (home, brokers))) } else { None }
    })
}

/// Reads a tenant's `administrators`, each of which must be in one of the tenant's `regions`.
fn read_administrators<'a>(
    root: &Reader<'_>,
    table: &Reader<'a>,
    regions: &[At<'_, Label>],
    is_operator: bool,
) -> Vec<At<'a, NodeId>> {
    let administrators = parse_list(table.strings("administrators"), |text| text.name(node_name));
    for at in administrators.iter().filter(|at| !regions.iter().any(|region| region.value == *at.value.region())) {
        at.report_reference(format!("region '{}' is not among the regions of this tenant", at.value.region()));
    }
    if let Some(first) = administrators.first() {
        if root.value("resigner").is_some_and(|at| at.value.text() == Some(OFF)) {
            first.report("needs a resigner, the broker that signs their changes");
        }
        // The operator's section can also revoke brokers, so administrators must not change it.
        if is_operator {
            first.report("the operator's own tenant has no administrators; change the plan instead");
        }
    }
    administrators
}

fn read_terms(table: &Reader<'_>) -> EdgeTerms {
    let mut terms = EdgeTerms::DEFAULT;
    const CAPS: RangeInclusive<u64> = EDGE_CAP_BYTES_MIN..=RATE_BYTES_MAX;
    terms.bytes_per_s = table.size("edge_bytes_per_s", CAPS);
    if let Some(weights) = table.table("class_weights") {
        for (class, weight) in Class::ALL.iter().zip(&mut terms.class_weights) {
            *weight = weights.number(class.as_str(), 1..=CLASS_WEIGHT_MAX).unwrap_or(*weight);
        }
        weights.finish();
    }
    if let Some(caps) = table.table("edge_class_bytes_per_s") {
        for (class, cap) in Class::ALL.iter().zip(&mut terms.class_bytes_per_s) {
            *cap = caps.size(class.as_str(), CAPS);
        }
        caps.finish();
    }
    terms
}

fn read_limits(table: &Reader<'_>) -> RateLimits {
    let none = RateLimits::NONE;
    RateLimits {
        messages_per_s: table.number("messages_per_s", 1..=RATE_MESSAGES_MAX),
        bytes_per_s: table.size("bytes_per_s", 1..=RATE_BYTES_MAX),
        burst_ms: table.duration("burst_ms", MILLISECOND, 1..=RATE_BURST_MS_MAX).unwrap_or(none.burst_ms),
        live_percent: table.number("live_percent", 1..=100).unwrap_or(none.live_percent),
        ctrl_percent: table.number("ctrl_percent", 1..=100).unwrap_or(none.ctrl_percent),
        session_messages_per_s: table.number("session_messages_per_s", 1..=RATE_MESSAGES_MAX),
        session_bytes_per_s: table.size("session_bytes_per_s", 1..=RATE_BYTES_MAX),
    }
}

fn read_agents(root: &Reader<'_>, regions: &[Label], known: &Tenants<'_>) -> Vec<AgentPlan> {
    let mut seen = BTreeSet::new();
    read_tables(root, "agent", TENANTS_MAX, |table| {
        let name = label(table, "name", true);
        let region = label(table, "region", true);
        let owner = tenant(table, "tenant").and_then(|at| known_tenant(&at, known));
        let place = region.and_then(|region| region_of(&region, regions, owner));
        let name = name?;
        let place = place?;
        let owner = owner?;
        if !owner.has_region_cas() {
            let text =
                "only its own CAs issue the clients of this tenant; add \"regions\" to its ca, or remove this client";
            table.at_key("tenant").report(text);
        }
        if !seen.insert((owner.id.clone(), place.clone(), name.value.clone())) {
            let text =
                format!("client '{}' of tenant '{}' in region '{place}' is declared twice", name.value, owner.id);
            name.report(text);
        }
        Some(AgentPlan { name: name.value, region: place, tenant: owner.id.clone() })
    })
}

fn read_grants(root: &Reader<'_>, known: &Tenants<'_>, source: PlanOrigin) -> Vec<(TenantId, Grant)> {
    let mut seen = BTreeSet::new();
    read_tables(root, "grant", TENANTS_MAX, |table| {
        let to = tenant(table, "to");
        let giver = tenant(table, "from").and_then(|at| known_tenant(&at, known));
        let receiver = to.as_ref().and_then(|at| known_tenant(at, known));
        let grant = read_grant(table, receiver.map(|receiver| receiver.id.clone()), &mut seen, source);
        let giver = giver?;
        let receiver = receiver?;
        if giver.id == receiver.id {
            to?.report("a tenant does not need a grant for its own names");
        }
        Some((giver.id.clone(), grant?))
    })
}

/// Reads the terms of a grant to `receiver`. Its name must be new.
pub(super) fn read_grant(
    table: &Reader<'_>,
    receiver: Option<TenantId>,
    seen: &mut BTreeSet<Label>,
    source: PlanOrigin,
) -> Option<Grant> {
    let name = label(table, "name", true);
    let accesses = [GrantAccess::Read, GrantAccess::Write, GrantAccess::Any, GrantAccess::Request];
    let access = keyword(table, "access", &accesses.map(|access| (access.as_str(), access)));
    let filter = read_grant_filter(table, source);
    let expires = table.time("expires");
    if let Some(name) = &name {
        insert_unique(name, seen, "grant");
    }
    let access = access?;
    let expires = expires.map(|end| end.value);
    let name = name?;
    let grant = Grant { name: name.value.clone(), tenant: receiver?, access, filter: filter?, expires };
    if grant.encoded().is_none() {
        name.report("the filter of this grant is too long for requests");
    }
    // An older file may have a grant for requests in its encoded form.
    Some(grant.decoded())
}

fn read_tenant_rules(
    root: &Reader<'_>,
    regions: &[Label],
    known: &Tenants<'_>,
    source: PlanOrigin,
) -> Vec<(TenantId, AgentRule)> {
    let tables = read_tables(root, "rule", AGENT_RULES_MAX, |table| {
        let owner = tenant(table, "tenant").and_then(|at| known_tenant(&at, known));
        let region = label(table, "region", false).and_then(|region| region_of(&region, regions, owner));
        let rules = read_rules(table, region.as_ref(), source);
        let owner = &owner?.id;
        match rules.iter().flatten().find_map(AgentRule::grantor) {
            Some(grantor) if grantor == owner.as_str() => {
                table.at_key("from").report("this is the rule's own tenant; leave this setting out");
            }
            // The rule may outlive its grantor, because deleting a client's last allow rule would allow it everything.
            Some(grantor) if !known.keys().any(|id| id.as_str() == grantor) => {
                table.at_key("from").warn(format!("the plan has no tenant '{grantor}', so this rule matches nothing"));
            }
            _ => {}
        }
        Some(rules?.into_iter().map(|rule| (owner.clone(), rule)).collect::<Vec<_>>())
    });
    let closed = known.values().filter(|tenant| tenant.is_closed);
    let closing =
        closed.flat_map(|tenant| AgentRule::closing_rules().into_iter().map(|rule| (tenant.id.clone(), rule)));
    tables.into_iter().flatten().chain(closing).collect()
}

fn read_revocation(
    table: &Reader<'_>,
    operator: Option<&TenantId>,
    regions: &[Label],
    known: &Tenants<'_>,
) -> Option<RevocationPlan> {
    let tenant = tenant(table, "tenant").and_then(|tenant| {
        // If the operator is invalid, that is already reported. This tenant may be the operator, so it gets no second
        // error.
        let is_operator = operator.is_none_or(|operator| *operator == tenant.value);
        if is_operator || known_tenant(&tenant, known).is_some() { Some(tenant.value) } else { None }
    });
    let region = label(table, "region", true).and_then(|at| known_region(&at, regions));
    let agent = label(table, "agent", false);
    let before = table.time("before");
    let serial = table.string("serial").and_then(|at| at.parse(|text| parse_serial(text)));
    // Check which settings are present, because a setting with an invalid value was parsed as `None`.
    let what = match ["serial", "before", "agent"].map(|key| table.value(key).is_some()) {
        [true, false, false] => Revoked::Serial(serial?.value),
        [false, true, _] => Revoked::IssuedBefore { agent: agent.map(|at| at.value), before: before?.value },
        _ => {
            table.at.report_key("serial", "set either serial, or before with or without agent");
            return None;
        }
    };
    Some(RevocationPlan { tenant: tenant?, region: region?, what })
}

/// Parses a serial number in hex digits, with or without colons. Removes leading zeros.
fn parse_serial(text: &str) -> Result<Vec<u8>, &'static str> {
    const WRONG: &str = "is not a serial number in hex digits, as 'glocal pki show' prints it";
    let bytes = parse_hex(&text.replace(':', "")).ok_or(WRONG)?;
    let serial: Vec<u8> = bytes.into_iter().skip_while(|byte| *byte == 0).collect();
    if serial.is_empty() || serial.len() > SERIAL_BYTES_MAX { Err(WRONG) } else { Ok(serial) }
}
