//! `glocal disconnect --stored`: deletes the MQTT sessions that a tenant's stores keep for one client.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use glocal_core::limits::MQTT_CLIENT_ID_BYTES_MAX;
use glocal_core::name::{NodeId, TenantId};
use glocal_engine::inquiry::Question;
use glocal_engine::inquiry::reach::Reach;
use glocal_engine::inquiry::stored::{Ended, Selection};
use serde::Serialize;

use crate::shared::connection::inquire::{Inquirer, InquiryArgs, InquiryRoute, Prefer, Socket, UnresponsiveBroker};
use crate::shared::terminal::failure::{usage, with_hint};
use crate::shared::terminal::input::require_consent;
use crate::shared::terminal::output::{self, counted};
use crate::shared::terminal::runtime::block_on;

/// Flags that name stored sessions.
#[derive(Debug, clap::Args)]
pub(super) struct Flags {
    /// Deletes stored MQTT sessions of this client instead. For a client without a name, give TENANT/UID, with the uid
    /// from 'glocal sessions --json'.
    #[arg(long, value_name = "TENANT/REGION/NAME", value_parser = client)]
    stored: Option<Client>,
    /// Client id of the stored session.
    #[arg(long, value_name = "ID", requires = "stored", value_parser = client_id)]
    client_id: Option<String>,
    /// Deletes all stored sessions of the client.
    #[arg(long, requires = "stored", conflicts_with = "client_id")]
    all: bool,
    /// Asks only the store of this broker. Without it, a context asks all stores of the tenant.
    #[arg(long, value_name = "REGION/BROKER", requires = "stored", value_parser = broker)]
    at: Option<String>,
    /// Does not ask for confirmation. A script needs this flag for --stored.
    #[arg(short, long, requires = "stored")]
    yes: bool,
}

#[derive(Clone, Debug)]
struct Client {
    tenant: String,
    agent: String,
}

/// Responses of the stores.
#[derive(Debug, Default, Serialize)]
struct Outcome {
    /// Stores that have confirmed the deletion.
    stores: Vec<Confirmed>,
    /// Brokers of the stores that have not confirmed it.
    silent: Vec<UnresponsiveBroker>,
}

#[derive(Debug, Serialize)]
struct Confirmed {
    node: String,
    #[serde(flatten)]
    ended: Ended,
}

fn client(text: &str) -> Result<Client, String> {
    let (tenant, agent) = text.split_once('/').unwrap_or_default();
    let selection = Selection { agent: agent.to_owned(), client_id: None };
    if TenantId::check(tenant).is_err() || selection.check().is_err() {
        return Err("a client such as acme/plant/press-7 is needed; 'glocal sessions' lists them".to_owned());
    }
    Ok(Client { tenant: tenant.to_owned(), agent: selection.agent })
}

fn client_id(text: &str) -> Result<String, String> {
    if (1..=MQTT_CLIENT_ID_BYTES_MAX).contains(&text.len()) {
        return Ok(text.to_owned());
    }
    Err(format!("a client id has 1 to {MQTT_CLIENT_ID_BYTES_MAX} bytes"))
}

fn broker(text: &str) -> Result<String, String> {
    NodeId::parse(text).map(|node| node.to_string()).map_err(|_| "a broker such as plant/b1 is needed".to_owned())
}

/// Runs the command.
pub(super) fn run(Flags { stored, client_id, all, at, yes }: Flags, common: &InquiryArgs) -> anyhow::Result<ExitCode> {
    let has_selection = all || client_id.is_some();
    let (Some(Client { tenant, agent }), true) = (stored, has_selection) else {
        return Err(usage("--stored does not say which sessions of the client end", "pass --client-id ID, or --all"));
    };
    if let Some(other) = &common.tenant
        && *other != tenant
    {
        return Err(usage(format!("the client is of '{tenant}', but --tenant is '{other}'"), "leave --tenant out"));
    }
    let which = if all { "all stored sessions" } else { "a stored session" };
    require_consent(&[format!("this deletes {which} of {tenant}/{agent}, with the waiting messages")], yes)?;
    let selection = Selection { agent, client_id };
    let question = Question::EndStored(selection.clone());
    let (outcome, is_local) = block_on(async {
        let route = common.open(Prefer::Socket, false).await?;
        let outcome = match &route {
            InquiryRoute::Socket(socket) => ask_socket(socket, &tenant, at, &question).await,
            InquiryRoute::Session(inquirer) => ask_stores(inquirer, &tenant, at, &question).await,
        };
        let is_local = matches!(route, InquiryRoute::Socket(_));
        route.close().await;
        Ok((outcome?, is_local))
    })?;

    let name = format!("{tenant}/{}", selection.agent);
    if outcome.total().sessions == 0 && outcome.silent.is_empty() {
        return Err(no_session(&name, &selection, &outcome, is_local));
    }
    let Ended { sessions, messages } = outcome.total();
    let document = serde_json::json!({
        "tenant": tenant,
        "agent": selection.agent,
        "client_id": selection.client_id,
        "sessions": sessions,
        "messages": messages,
        "stores": outcome.stores,
        "silent": outcome.silent,
    });
    let printed = output::print(common.json, &document, |out| out.lines(outcome.lines(&name)))?;
    if outcome.silent.is_empty() { Ok(printed) } else { Err(unconfirmed(&outcome.silent)) }
}

async fn ask_socket(socket: &Socket, tenant: &str, at: Option<String>, question: &Question) -> anyhow::Result<Outcome> {
    let node = socket.node()?;
    if let Some(at) = at.filter(|at| *at != node) {
        return Err(usage(
            format!("the store is at {at}, but the broker of this machine is {node}"),
            "pass the --context of an administrator, or run the command on that broker's machine",
        ));
    }
    let ended = socket.ask(Some(tenant), question).await?;
    Ok(Outcome { stores: vec![Confirmed { node, ended }], silent: Vec::new() })
}

async fn ask_stores(
    inquirer: &Inquirer,
    tenant: &str,
    at: Option<String>,
    question: &Question,
) -> anyhow::Result<Outcome> {
    let mut desk = inquirer.open_inbox(Some(tenant)).await?;
    let reach: Reach = desk.ask(None, Question::Brokers).await?;
    let stores = stores(&reach, tenant, at)?;
    let reachable: Vec<_> = stores.iter().flatten().filter(|node| reach.brokers.contains(node)).cloned().collect();
    let responses = desk.ask_all(reachable.iter().map(|node| (node.clone(), question.clone())).collect()).await;
    Ok(Outcome::of(stores, reachable.into_iter().zip(responses).collect(), &reach))
}

/// Returns the brokers of each store that must respond. A cell is one store with several brokers.
fn stores(reach: &Reach, tenant: &str, at: Option<String>) -> anyhow::Result<Vec<Vec<String>>> {
    let mut stores = reach.session_stores.clone().context("the broker does not list the tenant's stores")?;
    stores.sort();
    stores.dedup();
    if stores.is_empty() {
        let hint = "'glocal sessions' lists its sessions in memory, and 'glocal disconnect SESSION' closes one";
        return Err(with_hint(anyhow!("'{tenant}' has no stored sessions"), hint));
    }
    let Some(at) = at else { return Ok(stores) };
    let named = stores.into_iter().find(|brokers| brokers.contains(&at));
    let hint = "'glocal sessions' shows the broker of each stored session";
    named.map(|brokers| vec![brokers]).ok_or_else(|| with_hint(anyhow!("{at} is no store of '{tenant}'"), hint))
}

impl Outcome {
    /// Combines the responses. Among the brokers of a cell, only the active one must confirm.
    fn of(stores: Vec<Vec<String>>, mut answers: BTreeMap<String, Result<Ended, String>>, reach: &Reach) -> Self {
        let mut outcome = Self::default();
        for brokers in stores {
            let mut silent = Vec::new();
            let confirmed_before = outcome.stores.len();
            for node in brokers {
                match answers.remove(&node).unwrap_or_else(|| Err(out_of_reach(reach, &node))) {
                    Ok(ended) => outcome.stores.push(Confirmed { node, ended }),
                    Err(reason) => silent.push(UnresponsiveBroker { node, reason }),
                }
            }
            let is_confirmed = outcome.stores.len() > confirmed_before;
            if !is_confirmed {
                outcome.silent.append(&mut silent);
            }
        }
        outcome
    }

    fn total(&self) -> Ended {
        let sum =
            |count: fn(&Ended) -> u64| self.stores.iter().map(|store| count(&store.ended)).fold(0, u64::saturating_add);
        Ended { sessions: sum(|ended| ended.sessions), messages: sum(|ended| ended.messages) }
    }

    fn lines(&self, name: &str) -> Vec<String> {
        let line = |Confirmed { node, ended }: &Confirmed| {
            let (sessions, messages) =
                (counted(ended.sessions, "stored session"), counted(ended.messages, "waiting message"));
            format!("ended {sessions} of {name} at {node}, with {messages}")
        };
        self.stores.iter().filter(|store| store.ended.sessions > 0).map(line).collect()
    }
}

fn out_of_reach(reach: &Reach, node: &String) -> String {
    let outage = reach.cuts.iter().find(|outage| outage.behind.contains(node));
    format!("it is out of reach{}", outage.map(|outage| format!(": {}", outage.text)).unwrap_or_default())
}

fn no_session(name: &str, selection: &Selection, outcome: &Outcome, is_local: bool) -> anyhow::Error {
    let id = selection.client_id.as_ref().map(|id| format!(" '{}'", id.escape_debug())).unwrap_or_default();
    let place = match outcome.stores.as_slice() {
        [only] => only.node.clone(),
        stores => counted(stores.len(), "store"),
    };
    let elsewhere = if is_local { "; the --context of an administrator also reaches the other stores" } else { "" };
    let hint = format!("'glocal sessions --sort backlog' lists the stored sessions{elsewhere}");
    with_hint(anyhow!("{name} has no stored session{id} at {place}"), hint)
}

fn unconfirmed(silent: &[UnresponsiveBroker]) -> anyhow::Error {
    let lines: Vec<_> = silent
        .iter()
        .map(|UnresponsiveBroker { node, reason }| format!("{node} may still have such sessions: {reason}"))
        .collect();
    let hint = "repeat the command later or on that broker's machine; --at selects a single store";
    with_hint(anyhow!(lines.join("\n")), hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn one_broker_confirms_for_its_cell_and_each_other_store_for_itself() {
        let stores = vec![names(&["hq/a", "hq/b", "hq/c"]), names(&["plant/busy"]), names(&["plant/cut"])];
        let ended = Ended { sessions: 2, messages: 5 };
        let answers =
            [("hq/a", Err("standby".to_owned())), ("hq/b", Ok(ended)), ("plant/busy", Err("busy".to_owned()))];
        let outcome =
            Outcome::of(stores, answers.map(|(node, answer)| (node.to_owned(), answer)).into(), &Reach::default());
        assert_eq!(outcome.lines("t/r/n"), ["ended 2 stored sessions of t/r/n at hq/b, with 5 waiting messages"]);
        let silent: Vec<_> = outcome.silent.iter().map(|one| (one.node.as_str(), one.reason.as_str())).collect();
        assert_eq!(silent, [("plant/busy", "busy"), ("plant/cut", "it is out of reach")]);
    }

    #[test]
    fn only_the_listed_stores_are_asked() {
        let unlisted = Reach { brokers: names(&["hq/a", "hq/b"]), ..Reach::default() };
        assert!(stores(&unlisted, "t", None).is_err());
        let reach = Reach { session_stores: Some(vec![names(&["hq/a"])]), ..unlisted };
        assert_eq!(stores(&reach, "t", None).unwrap(), [["hq/a"]]);
        assert!(stores(&reach, "t", Some("hq/b".to_owned())).is_err());
    }
}
