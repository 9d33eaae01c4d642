//! Reports the permissions of confined sites under new rules, and warns of the clients and the replication that stop
//! when the sites become confined.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use glocal_client::{Client, ConnectOptions};
use glocal_core::access::bundle::Section;
use glocal_core::jetstream::AT_SITES_KEY;
use glocal_core::limits::USAGE_ROWS_MAX;
use glocal_core::name::{Label, NodeId, SiteName};
use glocal_engine::inquiry::usage::{Query, Row};
use glocal_fabric::confinement;
use glocal_fabric::words::join_first_few;
use serde_json::Value;

use crate::shared::connection::connect::connect;
use crate::shared::connection::inquire::{Inquirer, InquiryRoute};
use crate::shared::control::desk::AdminSession;
use crate::shared::ranking::survey::Surveyor;
use crate::shared::terminal::output::{complain, escape};

/// Timeout for the responses of the sites. An unreachable site must not delay the apply.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Prints the permissions of confined sites under new rules, and warns of the access that a stolen site would have.
pub(super) async fn report(session: &AdminSession, options: &ConnectOptions, before: &Section, after: &Section) {
    if !after.confines_sites() || before.rules == after.rules {
        return;
    }
    let reach = session.reach().await;
    if reach.is_none() {
        complain("note", "the regions of sites and administrators were not checked; only the controller knows them");
    }
    let reach = reach.unwrap_or_default();
    let regions: Vec<_> = reach.site_regions.iter().filter_map(|name| Label::parse(name).ok()).collect();
    let administrators: Vec<_> = reach.administrators.iter().filter_map(|name| NodeId::parse(name).ok()).collect();
    for line in confinement::permissions(after, &regions) {
        complain("note", &line);
    }
    for line in confinement::warnings(after, &regions, &administrators) {
        complain("warning", &line);
    }
    if before.confines_sites() || regions.is_empty() {
        return;
    }
    let names = join_first_few(regions.iter());
    complain("warning", &format!("the brokers in {names} become confined, and admit only clients of their own region"));
    let Ok(client) = connect(options.clone()).await else {
        return complain("note", "their clients and copies were not checked, because no broker admits this client");
    };
    let confined = reach.sites.into_iter().filter(|(_, region)| reach.site_regions.contains(region));
    warn_of_stopped_replication(&client, &Vec::from_iter(confined.map(|(site, _)| site))).await;
    warn_of_refused_clients(client, &regions).await;
}

async fn warn_of_refused_clients(client: Client, regions: &[Label]) {
    let mut surveyor = Surveyor::new(InquiryRoute::Session(Inquirer::new(client, TIMEOUT)), None);
    let survey = surveyor.survey(Query { limit: USAGE_ROWS_MAX - 1, ..Query::default() }).await;
    surveyor.close().await;
    let Ok(survey) = survey else {
        return complain("note", "their clients were not checked; 'glocal sessions' lists them");
    };
    let foreign_clients: BTreeSet<_> =
        survey.report.agents.iter().flat_map(|row| refused_sessions(row, regions)).collect();
    warn_of("these clients lose their sessions there", foreign_clients.iter());
    if !survey.silent.is_empty() {
        let silent = join_first_few(survey.silent.iter().map(|silent| escape(silent.node.as_bytes())));
        complain("note", &format!("the clients of {silent} were not checked, for lack of an answer"));
    }
    if survey.report.counts.agents > survey.report.agents.len() {
        complain("note", &format!("only the {} busiest clients were checked", survey.report.agents.len()));
    }
}

/// Returns `<client> at <broker>` for each broker of a client that is in one of `regions`, but not in the client's
/// region.
fn refused_sessions(row: &Row, regions: &[Label]) -> Vec<String> {
    let identity = row.agent.as_deref().and_then(|name| NodeId::parse(name).ok());
    let refuses = |broker: &NodeId| {
        regions.contains(broker.region())
            && identity.as_ref().is_none_or(|identity| identity.region() != broker.region())
    };
    let name = match &identity {
        Some(identity) => identity.to_string(),
        None => "a client without a name".to_owned(),
    };
    let brokers = row.nodes.iter().filter_map(|node| NodeId::parse(node).ok());
    brokers.filter(refuses).map(|broker| format!("{name} at {broker}")).collect()
}

/// Warns of the streams at these sites whose replication from another store will stop.
async fn warn_of_stopped_replication(client: &Client, sites: &[String]) {
    let list = async |site: &String| {
        let streams = client.streams(TIMEOUT).at_site(site).ok()?;
        tokio::time::timeout(TIMEOUT, streams.list("STREAM.LIST", "streams")).await.ok()?.ok()
    };
    let (mut from_sites, mut from_home, mut silent) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    for (site, streams) in sites.iter().zip(join_all(sites.iter().map(list)).await) {
        let Some(streams) = streams else {
            silent.push(escape(site.as_bytes()));
            continue;
        };
        for stream in &streams {
            let name = stream.pointer("/config/name").and_then(Value::as_str).unwrap_or_default();
            for origin in origins(stream).filter(|origin| origin != site) {
                let copies = if origin == SiteName::HOME { &mut from_home } else { &mut from_sites };
                copies.insert(escape(format!("{name} at {site}").as_bytes()).to_string());
            }
        }
    }
    warn_of("these streams stop copying from other sites", from_sites.iter());
    warn_of(
        "these streams stop copying from the home, unless a client of their region has made them",
        from_home.iter(),
    );
    if !silent.is_empty() {
        complain(
            "note",
            &format!("the copies at {} were not checked, for lack of an answer", join_first_few(silent.iter())),
        );
    }
}

/// Returns the stores from which a stream replicates. Returns none for a stream that the home has defined for all
/// sites.
fn origins(stream: &Value) -> impl Iterator<Item = &str> {
    let is_defined_by_home = stream
        .pointer("/config/metadata")
        .and_then(|metadata| metadata.get(AT_SITES_KEY))
        .is_some_and(|mark| mark == "true");
    let mut inputs: Vec<&Value> = Vec::new();
    if !is_defined_by_home {
        inputs.extend(stream.get("sources").and_then(Value::as_array).into_iter().flatten());
        inputs.extend(stream.get("mirror"));
    }
    inputs.into_iter().filter_map(|input| input.get("site")?.as_str())
}

fn warn_of<'n>(effect: &str, names: impl Iterator<Item = &'n String>) {
    let names = join_first_few(names);
    if !names.is_empty() {
        complain("warning", &format!("{effect}: {names}"));
    }
}
