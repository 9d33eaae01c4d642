//! Names the schedules that revoked clients have left. They belong to their streams and keep publishing, under the name that a new device
//! may get.
//!
//! Only a client of the tenant can list them. So the operator needs a saved context of that tenant, and gets a general hint without one.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use glocal_client::{Client, ConnectOptions};
use glocal_core::name::{NodeId, TenantId};
use glocal_core::text::shell_word;
use glocal_enroll::Chain;
use glocal_fabric::words::some;
use serde_json::Value;

use crate::context_store::{Store, saved_options};
use crate::output::{complain, escape};
use crate::runtime::block_on;
use crate::stream::{Home, at_sites, schedules};
use crate::token::Actor;

/// Longest wait for each store. The revocation is in force already.
const PATIENCE: Duration = Duration::from_secs(3);
/// Number of schedules that get a line each.
const NAMED_MAX: usize = 10;

/// Result of the search in all stores.
#[derive(Debug, Default)]
struct Left {
    /// Descriptions of the schedules, each with the command that cancels it.
    schedules: Vec<String>,
    unchecked_stores: Vec<String>,
}

/// Warns of each schedule of these clients, and of the stores that have not told. Returns false if it could ask no store.
pub(crate) fn name(actor: &Actor, tenant: &TenantId, clients: &[NodeId]) -> bool {
    let Some((options, flag)) = reader(actor, tenant) else { return false };
    let authors = BTreeSet::from_iter(clients.iter().map(NodeId::to_string));
    let Ok(Some(left)) = block_on(async { Ok(search(options, &authors, &flag).await) }) else { return false };
    for schedule in left.schedules.iter().take(NAMED_MAX) {
        complain("warning", schedule);
    }
    if let Some(more) = left.schedules.len().checked_sub(NAMED_MAX).filter(|more| *more > 0) {
        complain("warning", &format!("{more} more remain; 'glocal stream schedules{flag}' lists those of one store"));
    }
    if !left.unchecked_stores.is_empty() {
        complain("note", &format!("schedules were not checked at {}", some(left.unchecked_stores.iter())));
    }
    true
}

/// Returns the options of a client of the tenant, and the flag that selects it for another command.
fn reader(actor: &Actor, tenant: &TenantId) -> Option<(ConnectOptions, String)> {
    if let Actor::Administrator(options) = actor {
        return Some(((**options).clone(), String::new()));
    }
    let store = Store::open().ok()?;
    let mut names = store.current().ok().flatten().into_iter().chain(store.names().unwrap_or_default());
    names.find_map(|name| {
        let options = saved_options(&name, store.load(&name).ok()?).ok()?;
        (Chain::of(&options).ok()?.name().tenant == *tenant).then(|| (options, format!(" --context {name}")))
    })
}

async fn search(mut options: ConnectOptions, authors: &BTreeSet<String>, flag: &str) -> Option<Left> {
    options.reconnect.enabled = false;
    let client = tokio::time::timeout(PATIENCE, Client::connect(options)).await.ok()?.ok()?;
    let home = Home::new(client, PATIENCE, false);
    let left = search_stores(&home, authors, flag).await;
    home.client.close().await;
    left
}

async fn search_stores(home: &Home, authors: &BTreeSet<String>, flag: &str) -> Option<Left> {
    let streams = home.streams.list_streams().await.ok()?;
    let mut sites = BTreeSet::new();
    if let Some(marked) = streams.iter().find(|info| at_sites::is_marked(&info.config)) {
        sites.extend(at_sites::sites_of(&home.info_if_told(&marked.config.name).await?));
    }
    let origins = streams.iter().flat_map(|info| info.config.sources.iter().chain(&info.config.mirror));
    sites.extend(
        origins.filter_map(|origin| origin.site_name()).filter(|site| !["*", "home"].contains(site)).map(str::to_owned),
    );

    let sites = Vec::from_iter(sites.iter().filter_map(|site| home.at_site(site)));
    let stores = Vec::from_iter(std::iter::once(home).chain(&sites));
    let answers = join_all(stores.iter().map(|store| search_store(store, authors, flag))).await;
    let mut left = Left::default();
    for (store, answer) in stores.into_iter().zip(answers) {
        match answer {
            Some(schedules) => left.schedules.extend(schedules),
            None => left.unchecked_stores.push(store.store()),
        }
    }
    Some(left)
}

/// Returns `None` if the store has not answered, or is of a release that names no authors.
async fn search_store(store: &Home, authors: &BTreeSet<String>, flag: &str) -> Option<Vec<String>> {
    let all = tokio::time::timeout(PATIENCE, schedules::list(store, None, ">")).await.ok()?.ok()?;
    let mut found = Vec::new();
    for schedule in &all {
        if schedule.get("author")?.as_str().is_some_and(|author| authors.contains(author)) {
            found.push(describe(store, schedule, flag));
        }
    }
    Some(found)
}

fn describe(store: &Home, schedule: &Value, flag: &str) -> String {
    let text = |key: &str| schedule.get(key).and_then(Value::as_str).unwrap_or_default().as_bytes();
    let [author, pattern, target] = ["author", "schedule", "target"].map(|key| escape(text(key)));
    let seq = schedule.get("seq").and_then(Value::as_u64).unwrap_or(0);
    let cancel =
        format!("glocal stream delete {} --message {seq}{}{flag}", shell_word(text("stream")), store.site_flag());
    format!("{author} has left the schedule '{pattern}' for {target} at {}; '{cancel}' cancels it", store.store())
}
