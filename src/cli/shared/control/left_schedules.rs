//! Lists the schedules that revoked clients have left behind. A schedule belongs to its stream, so it keeps publishing
//! under the revoked client's identity, which a new device may reuse.
//!
//! Only a client of the tenant can list schedules. The operator therefore needs a saved context of that tenant, and
//! gets only a general hint without one.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use glocal_client::{Client, ConnectOptions};
use glocal_core::name::{NodeId, SiteName, TenantId};
use glocal_core::text::shell_word;
use glocal_enroll::{Chain, Controller, api};
use glocal_fabric::apply::now;
use glocal_fabric::words::join_first_few;
use glocal_tenant::site_mark;
use serde_json::{Value, json};

use super::actor::Actor;
use crate::shared::connection::context_store::{Store, saved_options};
use crate::shared::streams::home::Home;
use crate::shared::streams::{at_sites, schedule_list};
use crate::shared::terminal::output::{complain, escape};
use crate::shared::terminal::runtime::block_on;

/// Timeout for each store. It is short because the revocation is already in force.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of schedules that are listed individually.
const LISTED_MAX: usize = 10;

/// Schedules of revoked clients, and the stores that could not be searched for them.
#[derive(Debug, Default)]
pub(crate) struct LeftSchedules {
    /// Schedules in the format of `glocal stream schedules --json`, each with its store and the command that cancels
    /// it. `None` if no store could be queried.
    schedules: Option<Vec<Value>>,
    unchecked_stores: Vec<String>,
}

impl LeftSchedules {
    /// Queries the home and the sites for the schedules of `clients`.
    pub(crate) fn of(actor: &Actor, tenant: &TenantId, clients: &[NodeId]) -> Self {
        let Some((options, flag)) = client_of_tenant(actor, tenant) else { return Self::default() };
        let authors = BTreeSet::from_iter(clients.iter().map(NodeId::to_string));
        block_on(async { Ok(search(options, &authors, &flag).await) }).ok().flatten().unwrap_or_default()
    }

    pub(crate) const fn is_unknown(&self) -> bool {
        self.schedules.is_none()
    }

    /// Adds the result to the JSON of a revocation.
    pub(crate) fn add_to(&self, document: &mut Value) {
        let Some(document) = document.as_object_mut() else { return };
        document.insert("schedules_left".to_owned(), json!(self.schedules));
        document.insert("schedules_unchecked_at".to_owned(), json!(self.unchecked_stores));
    }

    /// Warns about each schedule, and lists the stores that could not be checked.
    pub(crate) fn warn(&self) {
        let schedules = self.schedules.as_deref().unwrap_or_default();
        for schedule in schedules.iter().take(LISTED_MAX) {
            let text = |key: &str| escape(schedule.get(key).and_then(Value::as_str).unwrap_or_default().as_bytes());
            let [author, pattern, target, store, cancel] =
                ["author", "schedule", "target", "store", "cancel"].map(text);
            complain(
                "warning",
                &format!("{author} has left the schedule '{pattern}' for {target} at {store}; '{cancel}' cancels it"),
            );
        }
        if schedules.len() > LISTED_MAX {
            let more = schedules.len() - LISTED_MAX;
            complain("warning", &format!("{more} more remain; 'glocal stream schedules' lists those of one store"));
        }
        if !self.unchecked_stores.is_empty() {
            complain(
                "note",
                &format!("schedules were not checked at {}", join_first_few(self.unchecked_stores.iter())),
            );
        }
    }
}

/// Returns the options of a client of the tenant, and the flag that selects it for another command.
fn client_of_tenant(actor: &Actor, tenant: &TenantId) -> Option<(ConnectOptions, String)> {
    if let Actor::Administrator(options) = actor {
        return Some(((**options).clone(), String::new()));
    }
    let store = Store::open().ok()?;
    let mut names = store.current().ok().flatten().into_iter().chain(store.names().unwrap_or_default());
    names.find_map(|name| {
        let options = saved_options(&name, store.load(&name).ok()?).ok()?;
        let chain = Chain::of(&options).ok()?;
        // Skip an expired certificate, because the broker would report its use as a critical problem.
        if chain.name().tenant != *tenant || chain.ends() <= now() {
            return None;
        }
        Some((options, format!(" --context {name}")))
    })
}

async fn search(mut options: ConnectOptions, authors: &BTreeSet<String>, flag: &str) -> Option<LeftSchedules> {
    options.reconnect.enabled = false;
    let sites = planned_sites(&options).await.unwrap_or_default();
    let client = tokio::time::timeout(TIMEOUT, Client::connect(options)).await.ok()?.ok()?;
    let home = Home::new(client, TIMEOUT, false);
    let left = search_stores(&home, sites, authors, flag).await;
    home.client.close().await;
    left
}

/// Returns all sites of the tenant. Only the controller lists them, and only for an administrator.
async fn planned_sites(options: &ConnectOptions) -> Option<BTreeSet<String>> {
    let controller = Controller::of(options).ok()?;
    let path = format!("{}?version=0", api::REACH);
    let reach: api::Reach = tokio::time::timeout(TIMEOUT, controller.get(&path)).await.ok()?.ok()?;
    Some(reach.sites.into_keys().collect())
}

/// Searches the home, `sites`, and the sites from which the home replicates.
async fn search_stores(
    home: &Home,
    mut sites: BTreeSet<String>,
    authors: &BTreeSet<String>,
    flag: &str,
) -> Option<LeftSchedules> {
    let streams = home.streams.list_streams().await.ok()?;
    if let Some(marked) = streams.iter().find(|info| site_mark::is_marked(&info.config)) {
        sites.extend(at_sites::sites_of(&home.optional_stream_info(&marked.config.name).await?));
    }
    let origins = streams.iter().flat_map(|info| info.config.sources.iter().chain(&info.config.mirror));
    sites.extend(
        origins.filter_map(|origin| origin.site_name()).filter(|site| !["*", "home"].contains(site)).map(str::to_owned),
    );

    let sites = Vec::from_iter(sites.iter().filter_map(|site| home.at_site(site)));
    let stores = Vec::from_iter(std::iter::once(home).chain(&sites));
    let results = join_all(stores.iter().map(|store| search_store(store, authors, flag))).await;
    let (mut schedules, mut unchecked_stores) = (Vec::new(), Vec::new());
    for (store, result) in stores.into_iter().zip(results) {
        match result {
            Some(found) => schedules.extend(found),
            None => unchecked_stores.push(store_name(store)),
        }
    }
    Some(LeftSchedules { schedules: Some(schedules), unchecked_stores })
}

/// Returns the schedules of `authors` in one store. Returns `None` if the store does not respond, or if its release
/// does not report authors.
async fn search_store(store: &Home, authors: &BTreeSet<String>, flag: &str) -> Option<Vec<Value>> {
    let all = tokio::time::timeout(TIMEOUT, schedule_list::list(store, None, ">")).await.ok()?.ok()?;
    let mut found = Vec::new();
    for schedule in &all {
        if schedule.get("author")?.as_str().is_some_and(|author| authors.contains(author)) {
            found.push(describe(store, schedule, flag));
        }
    }
    Some(found)
}

fn describe(store: &Home, schedule: &Value, flag: &str) -> Value {
    let stream = shell_word(schedule.get("stream").and_then(Value::as_str).unwrap_or_default().as_bytes());
    let seq = schedule.get("seq").and_then(Value::as_u64).unwrap_or(0);
    let cancel = format!("glocal stream delete {stream} --message {seq}{}{flag}", store.site_flag());
    let mut described = schedule.as_object().cloned().unwrap_or_default();
    described.insert("store".to_owned(), store_name(store).into());
    described.insert("cancel".to_owned(), cancel.into());
    described.into()
}

fn store_name(store: &Home) -> String {
    store.site().unwrap_or(SiteName::HOME).to_owned()
}
