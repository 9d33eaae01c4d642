//! `glocal trace`: shows the route that a message would take through the brokers, without sending it.
//!
//! The first broker reports the next *edges*, its links to other brokers, and the target brokers behind them. The
//! command then sends the same query to the broker at the end of each edge. If that broker does not respond, or only
//! relays a sealed tenant, the command queries its targets directly.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use glocal_client::Class;
use glocal_engine::inquiry::Question;
use glocal_engine::inquiry::reach::Reach;
use glocal_engine::inquiry::trace::{Onward, Probe, Step, Subscriber};
use glocal_settings::human::show_size;
use serde::Serialize;

use crate::shared::connection::inquire::{
    Inquirer, InquiryArgs, InquiryRoute, Prefer, TenantInquiries, UnresponsiveBroker, warn_of_unresponsive,
};
use crate::shared::messages::{message, topic};
use crate::shared::terminal::failure::usage;
use crate::shared::terminal::output::{self, Out, counted, escape};
use crate::shared::terminal::runtime::block_on;

const EXAMPLES: &str = "\
Examples:
  glocal trace orders.new                          your own message, across all brokers
  glocal trace orders.new --as plant/press-7       that of another client, for administrators
  glocal trace --topic readings/press-7            an MQTT topic
  glocal trace orders.new --tenant acme            on a broker's machine: only this broker's hop
  glocal trace orders.new --json | jq '.steps[].stops[]'

Exit codes: 0 the message has a receiver, 1 it has none or the trace has failed, 2 wrong usage.";

/// Timeout for the home's response with the name of the stream. The trace is complete without that name.
const STREAM_TIMEOUT: Duration = Duration::from_secs(2);

/// Arguments of `glocal trace`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Subject, as its publisher writes it.
    #[arg(required_unless_present = "topic")]
    subject: Option<String>,
    /// MQTT topic, in place of the subject.
    #[arg(long, value_name = "TOPIC", value_parser = topic::name, conflicts_with = "subject")]
    topic: Option<String>,
    /// Class of the message: live, tele, ctrl or bulk.
    #[arg(long, value_name = "CLASS", value_parser = message::class, default_value = "live")]
    class: Class,
    /// Traces the message of this client of the tenant, from its broker and with its rules.
    #[arg(long = "as", visible_alias = "client", value_name = "REGION/NAME", value_parser = agent)]
    agent: Option<String>,
    #[command(flatten)]
    common: InquiryArgs,
}

/// Accepts a client identity with or without its tenant. The broker validates the parts.
fn agent(text: &str) -> Result<String, &'static str> {
    if text.contains('/') {
        Ok(text.to_owned())
    } else {
        Err("a name with its region is needed, such as plant/press-7")
    }
}

/// Complete route of a message.
#[derive(Debug, Default, Serialize)]
struct Trace {
    /// True if a subscriber or a stream matches, at a broker that the message can reach.
    has_receiver: bool,
    /// Steps, by their distance from the first broker.
    steps: Vec<Step>,
    /// Stream that stores the message, if the home reveals its name to this client.
    stream: Option<String>,
    silent: Vec<UnresponsiveBroker>,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Args { subject, topic, class, agent, common } = args;
    topic::warn_of(&subject, "--topic");
    let subject = subject.or(topic).unwrap_or_default();
    let probe = Probe { subject, class: Some(class.as_str().to_owned()), agent: agent.clone(), ..Probe::default() };
    // Without a tenant, the command traces the message that 'glocal pub' would send.
    let prefer = if common.tenant.is_some() { Prefer::Socket } else { Prefer::Context };
    let (mut trace, is_local) = block_on(async {
        let route = common.open(prefer, false).await?;
        let is_local = matches!(route, InquiryRoute::Socket(_));
        let trace = trace(&route, common.tenant.as_deref(), probe).await;
        route.close().await;
        Ok((trace?, is_local))
    })?;
    let is_revoked = trace.steps.iter().flat_map(|step| &step.stops).any(|stop| stop.cause == "revoked");
    if is_revoked {
        trace.has_receiver = false;
    }
    output::print(common.json, &serde_json::to_value(&trace)?, |out| show(out, &trace, agent.as_deref(), is_local))?;
    warn_of_unresponsive(&trace.silent);
    Ok(if trace.has_receiver { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn trace(way: &InquiryRoute, tenant: Option<&str>, probe: Probe) -> anyhow::Result<Trace> {
    let inquirer = match way {
        InquiryRoute::Session(inquirer) => inquirer,
        InquiryRoute::Socket(socket) => {
            let tenant = tenant.ok_or_else(|| usage("no tenant is given", "pass --tenant, or a client's --context"))?;
            let step: Step = socket.ask(Some(tenant), &Question::Trace(probe)).await?;
            let has_receiver = receives(&step) || !step.onward.is_empty();
            return Ok(Trace { has_receiver, steps: vec![step], ..Trace::default() });
        }
    };
    let mut desk = inquirer.open_inbox(tenant).await?;
    let mut first: Step = desk.ask(None, Question::Trace(probe.clone())).await?;
    if first.lacks_publisher {
        first = at_publisher(&mut desk, &probe, first).await?;
    }
    let mut trace = follow(&mut desk, &probe, first).await;
    if trace.steps.iter().any(|step| step.home.is_some() && step.site.is_none() && !step.is_request)
        && desk.tenant == inquirer.client.whoami().tenant
    {
        trace.stream = stream_of(inquirer, &probe.subject).await;
    }
    Ok(trace)
}

/// Returns the first step of a trace for another publisher. It prefers the broker that has the publisher's session, and
/// then any broker in the publisher's region. `nearest` is the step at this client's broker.
async fn at_publisher(desk: &mut TenantInquiries, probe: &Probe, nearest: Step) -> anyhow::Result<Step> {
    let region = probe.agent.as_deref().and_then(|agent| agent.rsplit('/').nth(1));
    let is_in_region = |node: &str| node.split('/').next() == region;
    let Reach { brokers, .. } = desk.ask(None, Question::Brokers).await?;
    let others = brokers.into_iter().filter(|node| is_in_region(node) && *node != nearest.node);
    let questions = others.map(|node| (node, Question::Trace(probe.clone()))).collect();
    let steps = desk.ask_all::<Step>(questions).await.into_iter().flatten();
    let rank = |step: &Step| (step.lacks_publisher, !is_in_region(&step.node));
    let mut first = steps.fold(nearest, |best, step| if rank(&step) < rank(&best) { step } else { best });
    if first.lacks_publisher && !is_in_region(&first.node) {
        let region = region.unwrap_or_default();
        first.notes.push(format!(
            "no broker of {region} answers, so the trace begins here; the region is cut off or mistyped"
        ));
    }
    Ok(first)
}

/// Queries the brokers after the first one in breadth-first order, each at most once.
async fn follow(desk: &mut TenantInquiries, probe: &Probe, first: Step) -> Trace {
    let mut visited = BTreeSet::from([first.node.clone()]);
    let mut next = next_brokers(&first);
    let probe = Probe { has_site: first.site.is_some(), ..probe.clone() };
    let mut trace = Trace { steps: vec![first], ..Trace::default() };
    while !next.is_empty() {
        let round: Vec<_> = next.drain(..).filter(|(node, _)| visited.insert(node.clone())).collect();
        let question = |targets: &[String]| Question::Trace(Probe { targets: Some(targets.to_vec()), ..probe.clone() });
        let questions = round.iter().map(|(node, targets)| (node.clone(), question(targets))).collect();
        for (response, (node, targets)) in desk.ask_all::<Step>(questions).await.into_iter().zip(round) {
            match response {
                Ok(step) => {
                    next.extend(next_brokers(&step));
                    trace.steps.push(step);
                }
                Err(reason) => {
                    // If the silent broker is a target, an earlier broker has already reported subscribers there.
                    trace.has_receiver |= targets.contains(&node);
                    next.extend(directly(&targets));
                    trace.silent.push(UnresponsiveBroker { node, reason });
                }
            }
        }
    }
    trace.has_receiver |= trace.steps.iter().any(receives);
    trace
}

/// Returns the brokers to query after a step, each with the targets for which it receives the message.
fn next_brokers(step: &Step) -> Vec<(String, Vec<String>)> {
    let behind = |next: &Onward| {
        if next.is_relay { directly(&next.targets) } else { vec![(next.to.clone(), next.targets.clone())] }
    };
    step.onward.iter().flat_map(behind).collect()
}

fn directly(targets: &[String]) -> Vec<(String, Vec<String>)> {
    targets.iter().map(|target| (target.clone(), vec![target.clone()])).collect()
}

fn receives(step: &Step) -> bool {
    step.subscriber_count + step.observer_count > 0 || step.home.as_ref() == Some(&step.node)
}

/// Returns the stream that stores a subject. The home checks this client's permissions.
async fn stream_of(inquirer: &Inquirer, subject: &str) -> Option<String> {
    inquirer.client.streams(STREAM_TIMEOUT).stream_of(subject).await.ok()?
}

fn show(out: &mut Out, trace: &Trace, agent: Option<&str>, is_local: bool) -> anyhow::Result<()> {
    let mut lines = Vec::new();
    let from = agent.map(|agent| format!(", from {agent}")).unwrap_or_default();
    lines.extend(
        trace.steps.first().map(|step| format!("{} in {}, class {}{from}", step.subject, step.tenant, step.class)),
    );
    for step in &trace.steps {
        lines.push(String::new());
        lines.push(step.node.clone());
        lines.extend(step_lines(step, trace.stream.as_deref()).into_iter().map(|line| format!("  {line}")));
    }
    if is_local && trace.steps.iter().any(|step| !step.onward.is_empty()) {
        lines.push(String::new());
        lines.push("with the --context of a client, the trace follows these edges".to_owned());
    }
    // Lines are escaped, so that a line feed in a name cannot start a new line.
    out.lines(lines.iter().map(|line| escape(line.as_bytes())))
}

fn step_lines(step: &Step, stream: Option<&str>) -> Vec<String> {
    let mut lines: Vec<_> = step.subscribers.iter().map(subscriber_line).collect();
    let named_members = step.subscribers.iter().filter(|subscriber| subscriber.queue.is_some()).count();
    let members = step.member_count.saturating_sub(named_members);
    let plain = step.subscriber_count.saturating_sub(step.subscribers.len() + members);
    let other = if lines.is_empty() { "" } else { "other " };
    if plain > 0 {
        lines.push(format!("delivers to {}", counted(plain, &format!("{other}subscriber"))));
    }
    if members > 0 {
        lines.push(format!("may deliver to {} of queue groups", counted(members, &format!("{other}member"))));
    }
    if step.observer_count > 0 {
        lines.push(format!("delivers to {} of other tenants", counted(step.observer_count, "observer")));
    }
    if let Some(rule) = &step.allowed_by {
        lines.insert(0, format!("the publisher may write this name: {rule}"));
    }
    let stream = stream.map_or_else(|| "a stream".to_owned(), |name| format!("the stream {name}"));
    let (store, stream) = match &step.site {
        Some(site) => (format!("the site {site}"), format!("{stream} of the site {site}")),
        None => ("the home of the tenant's streams".to_owned(), stream),
    };
    match &step.home {
        Some(home) if step.is_request => lines.push(format!("{store}, {home}, answers it")),
        Some(home) if *home == step.node => lines.push(format!("stores it in {stream}")),
        Some(home) => lines.push(format!("{stream} at {home} wants it")),
        None => {}
    }
    lines.extend(step.onward.iter().map(onward_line));
    lines.extend(step.queues.iter().map(|queue| format!("QUEUE: {}", queue.text)));
    lines.extend(step.stops.iter().map(|stop| format!("STOP {}: {}", stop.cause, stop.text)));
    if step.stops_omitted > 0 {
        lines.push(format!("STOP and {} more of these kinds", step.stops_omitted));
    }
    lines.extend(step.notes.iter().map(|note| format!("CAUTION: {note}")));
    if !step.similar.is_empty() {
        lines.push(format!("did you mean {}?", step.similar.join(" or ")));
    }
    lines
}

fn subscriber_line(subscriber: &Subscriber) -> String {
    let Subscriber { agent, session_name: session, filter, queue, .. } = subscriber;
    let agent = agent.as_deref().unwrap_or("a client without a name");
    match queue {
        Some(queue) => format!("may deliver to {agent}, session {session}, for {filter} in the queue group {queue}"),
        None => format!("delivers to {agent}, session {session}, for {filter}"),
    }
}

fn onward_line(onward: &Onward) -> String {
    let Onward { edge, to, is_relay, targets, queued_bytes } = onward;
    let sealed = if *is_relay { " sealed" } else { "" };
    let targets =
        if targets == std::slice::from_ref(to) { String::new() } else { format!(", for {}", targets.join(", ")) };
    let queued =
        if *queued_bytes == 0 { String::new() } else { format!(", behind {}", show_size(*queued_bytes as u64)) };
    format!("sends it{sealed} over the edge {edge} to {to}{targets}{queued}")
}
