//! One client of the matrix and its cells.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use glocal_core::name::Class;

use super::cells::{Cell, Operation};
use super::entry::{Entry, Protocol};
use super::oracle::Role;
use super::stage::NODES;

/// Subscriptions of each client besides those of its cells.
const END: u32 = 0;
const GROUP: u32 = u32::MAX;
const ANSWERS: u32 = u32::MAX - 1;
/// Payload of requests that all responders answer.
pub(super) const EVERYBODY: &str = "everybody";
/// Time limit for messages that must arrive.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Observed result of a cell.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Outcome {
    /// Qualified names under which the client's own message arrived.
    pub(super) arrived: BTreeSet<String>,
    /// True if the broker accepted the subscription.
    pub(super) accepted: bool,
    /// Samples or answers that the subscription received.
    pub(super) heard: BTreeSet<String>,
}

/// Step that all clients take at the same time.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Publish,
    Mark(usize),
    Subscribe,
    AwaitGroup(usize),
    Request,
    AskAll,
    Collect,
    /// Reads the broker's pings. It ends a session that leaves them unanswered for a minute.
    AnswerPings,
}

pub(super) struct Actor {
    pub(super) role: &'static Role,
    pub(super) protocol: Protocol,
    /// Cells of the client, with their expected outcomes.
    pub(super) cells: Vec<(Cell, Outcome)>,
    entry: Entry,
    /// Number of the client.
    index: usize,
    outcomes: BTreeMap<u32, Outcome>,
    /// Number of the last message that ended a wait.
    ends: usize,
}

impl Actor {
    pub(super) async fn new(role: &'static Role, protocol: Protocol, mut entry: Entry, index: usize) -> Self {
        assert!(entry.subscribe(END, &format!("{}.end.{index}", role.tenant), None).await);
        Self { role, protocol, cells: Vec::new(), entry, index, outcomes: BTreeMap::new(), ends: 0 }
    }

    /// Takes a step. The last step returns the outcomes.
    pub(super) async fn perform(mut self, step: Step) -> (Self, BTreeMap<u32, Outcome>) {
        match step {
            Step::Publish => self.publish().await,
            Step::Mark(number) => {
                for (class, name) in self.marks() {
                    self.entry.publish(class, &name, "", &format!("mark {number}")).await;
                }
                self.entry.flush().await;
            }
            Step::Subscribe => self.subscribe().await,
            Step::AwaitGroup(number) if self.leads() => {
                assert!(self.entry.subscribe(GROUP, &self.group_name(), Some("group")).await);
                self.await_all(GROUP, &format!("again {number} ")).await;
            }
            Step::AskAll if self.leads() => self.ask_all().await,
            Step::AwaitGroup(_) | Step::AskAll => {}
            Step::AnswerPings => self.entry.flush().await,
            Step::Request => self.request().await,
            Step::Collect => self.collect().await,
        }
        let is_last = matches!(step, Step::Collect);
        let outcomes = if is_last { std::mem::take(&mut self.outcomes) } else { BTreeMap::new() };
        (self, outcomes)
    }

    async fn publish(&mut self) {
        for (cell, _) in &self.cells {
            if let Operation::Publish(class, (text, _)) = cell.operation {
                let text = match class {
                    Class::Ctrl if text.starts_with("T.") => text.replace(".live.", ".ctrl."),
                    _ => (*text).to_owned(),
                };
                self.entry.publish(class, &text, "", &cell.canary()).await;
            }
        }
        self.entry.flush().await;
    }

    /// Returns all places where the client may write, each with a beginning of names: `T.acme.live.acme.desk.` or
    /// `acme.`.
    fn places(&self) -> impl Iterator<Item = (String, String)> {
        let own = format!("{}.", self.role.tenant);
        let elsewhere = self.role.elsewhere.iter();
        let elsewhere = elsewhere.map(|(tenant, names)| (format!("T.{tenant}.live.{names}"), (*names).to_owned()));
        [(own.clone(), own), ("global.event.".to_owned(), "global.event.".to_owned())].into_iter().chain(elsewhere)
    }

    /// Returns true for the one client of each role that takes the steps for the end of a wait.
    pub(super) fn leads(&self) -> bool {
        self.protocol == Protocol::Tls
    }

    /// Returns the class and name of each of the client's markers.
    pub(super) fn marks(&self) -> Vec<(Class, String)> {
        let places = self.places().filter(|_| self.leads()).flat_map(|(place, _)| {
            let ctrl = Some((Class::Ctrl, format!("{}mark", place.replace(".live.", ".ctrl."))));
            [(Class::Live, format!("{place}mark"))].into_iter().chain(ctrl.filter(|_| place != "global.event."))
        });
        let shared = (Class::Ctrl, "T.tn-shared.ctrl.mark".to_owned());
        places.chain(Some(shared).filter(|_| self.leads() && self.role.is_superuser)).collect()
    }

    /// Returns the qualified name for a queue group that other brokers must know.
    pub(super) fn group_name(&self) -> String {
        format!("T.{0}.live.{0}.group.{1}", self.role.tenant, self.index)
    }

    /// Waits for a message from every broker, and ends the subscription.
    async fn await_all(&mut self, number: u32, text: &str) {
        let mut awaited: BTreeSet<_> = (0..NODES.len()).map(|hops| format!("{text}{hops}")).collect();
        while !awaited.is_empty() {
            awaited.remove(&self.entry.next(number).await.1);
        }
        self.entry.end(number).await;
    }

    async fn subscribe(&mut self) {
        for (cell, _) in &self.cells {
            if let Operation::Subscribe { queue, text: (filter, _) } = cell.operation {
                let group = queue.then(|| format!("group-{}", cell.number));
                let accepted = self.entry.subscribe(cell.number, filter, group.as_deref()).await;
                self.outcomes.insert(cell.number, Outcome { accepted, ..Outcome::default() });
            }
        }
    }

    async fn request(&mut self) {
        for (cell, _) in &self.cells {
            if let Operation::Request(request) = cell.operation {
                let fill = |text: &str| text.replace('~', self.role.tenant).replace('#', &cell.number.to_string());
                let name = fill(request.0);
                let reply = fill(request.1);
                let filter = fill(request.2);
                let accepted = self.entry.subscribe(cell.number, &filter, None).await;
                self.outcomes.insert(cell.number, Outcome { accepted, ..Outcome::default() });
                self.entry.publish(Class::Live, &name, &reply, &cell.canary()).await;
            }
        }
        self.entry.flush().await;
    }

    /// Sends requests to all responders where the client may write, and waits for their answers.
    async fn ask_all(&mut self) {
        self.ends += 1;
        let answer = format!("answer.{}.{}", self.index, self.ends);
        for (place, names) in self.places().collect::<Vec<_>>() {
            assert!(self.entry.subscribe(ANSWERS, &format!("{place}{answer}"), None).await, "{place}");
            let name = format!("{place}ask");
            let reply = format!("{names}{answer}");
            self.entry.publish(Class::Live, &name, &reply, EVERYBODY).await;
            self.await_all(ANSWERS, &format!("answer {EVERYBODY} ")).await;
        }
    }

    /// Waits for the messages that must arrive, and then for markers behind all others. Ends the subscriptions of all
    /// cells.
    async fn collect(&mut self) {
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        for (cell, expected) in &self.cells {
            let Some(outcome) = self.outcomes.get_mut(&cell.number) else { continue };
            while outcome.accepted && !expected.heard.is_subset(&outcome.heard) {
                let next = tokio::time::timeout_at(deadline, self.entry.next(cell.number)).await;
                let Ok((_, payload)) = next else { break };
                outcome.heard.extend(cell.heard(&payload));
            }
        }
        self.ends += 1;
        let name = format!("{}.end.{}", self.role.tenant, self.index);
        // The queue of a session serves the messages of other tenants between two messages of its own tenant.
        for class in [Class::Live, Class::Ctrl] {
            let text = format!("end {} {class}", self.ends);
            self.entry.publish(class, &name, "", &text).await;
            while self.entry.next(END).await.1 != text {}
        }
        for (cell, _) in &self.cells {
            if let Some(outcome) = self.outcomes.get_mut(&cell.number) {
                let rest = self.entry.end(cell.number).await;
                outcome.heard.extend(rest.iter().filter_map(|(_, payload)| cell.heard(payload)));
            }
        }
    }
}
