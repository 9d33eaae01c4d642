//! Answers *inquiries*: diagnostic requests about a tenant, such as a list of its sessions or a step of `glocal trace`.
//! They come from the operators' socket, or as messages from clients. [`glocal_engine::inquiry`] makes the decisions.
//!
//! Work that grows with the number of sessions or filters runs outside the threads of sessions. All tenants together
//! get one thread for it, in turns, and each pays for its time with its share of the processor.

pub(crate) mod responder;
pub(crate) mod stored;

use std::collections::BTreeSet;
use std::sync::Arc;

use glocal_core::access::identity::Principal;
use glocal_core::listener::Listener;
use glocal_core::policy::{Administer, Permit};
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_engine::driver::Command;
use glocal_engine::inquiry::reach::{ConfinementEffects, Edges, Reach};
use glocal_engine::inquiry::trace::{Probe, Step, Tracer};
use glocal_engine::inquiry::usage::{Query, Report, Row, run_id, shown_filter};
use glocal_engine::inquiry::{InquiryRequester, OwnSite, Question};
use glocal_engine::shared::session_registry::{Samples, SessionRegistry};
use glocal_os::clock::{Stopwatch, unix_now};
use glocal_protocol::encode;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::context::Context;

/// Returns the JSON response to an inquiry on the operators' socket.
///
/// # Errors
/// A text for the operator.
pub(crate) async fn answer_operator(
    context: &Context,
    permit: &Permit<Administer<'_>>,
    question: Question,
) -> Result<String, String> {
    let tenant = permit.tenant();
    Ok(match (question, tenant) {
        (Question::Usage(query), _) => encode(&InquiryJob::of_operator(context).usage(tenant, query).await?),
        (Question::Disconnect { session, run }, _) => {
            encode(&disconnect(context, tenant, session, run.as_deref(), "the operator")?)
        }
        (Question::EndStored(selection), Some(tenant)) => {
            encode(&InquiryJob::of_operator(context).end_stored(tenant, selection, "the operator".to_owned()).await?)
        }
        (Question::Trace(probe), Some(tenant)) => encode(&trace_as_operator(context, tenant, probe).await?),
        (Question::Confinement, Some(tenant)) => encode(&InquiryJob::of_operator(context).confinement(tenant).await?),
        (Question::Brokers, Some(tenant)) => encode(&InquiryJob::of_operator(context).brokers(tenant, false).await?),
        (Question::Site, Some(tenant)) => encode(&own_site(context, tenant)),
        (
            Question::EndStored(_) | Question::Trace(_) | Question::Brokers | Question::Site | Question::Confinement,
            None,
        ) => {
            return Err("this question needs a tenant".to_owned());
        }
    })
}

fn own_site(context: &Context, tenant: &Tenant) -> OwnSite {
    let serves_mqtt = context.config().ports.get(Listener::Mqtt).is_some();
    OwnSite { serves_mqtt, ..OwnSite::of(tenant, &context.shared.node) }
}

/// Returns the operator's report about all connections. Without a recent sample, it waits for a second one.
///
/// # Errors
/// A text for the operator.
pub(crate) async fn usage(context: &Context, query: Query) -> Result<Report, String> {
    InquiryJob::of_operator(context).report(|session_registry, now| session_registry.sample(None, now), query).await
}

/// Works as [`usage`], for the agents of all tenants for which `keep` returns true.
pub(crate) async fn usage_of(
    context: &Context,
    keep: impl Fn(&Principal) -> bool + Clone + Send + 'static,
    query: Query,
) -> Result<Report, String> {
    InquiryJob::of_operator(context)
        .report(move |session_registry, now| session_registry.sample(None, now).retain_agents(&keep), query)
        .await
}

/// Returns this broker's step in the trace of a message, for the operator.
///
/// # Errors
/// A text for the operator.
pub(crate) async fn trace_as_operator(context: &Context, tenant: &Arc<Tenant>, probe: Probe) -> Result<Step, String> {
    InquiryJob::of_operator(context).trace(tenant, InquiryRequester::operator(tenant), probe).await
}

/// Closes a session of one tenant, or of any tenant. `by` names the requester in the log.
fn disconnect(
    context: &Context,
    tenant: Option<&Arc<Tenant>>,
    session: u64,
    run: Option<&str>,
    by: &str,
) -> Result<Row, String> {
    if run.is_some_and(|run| run != run_id(&context.shared)) {
        return Err(format!(
            "session {session} is of another run of the broker; 'glocal sessions' lists those of this run"
        ));
    }
    let session_registry = &context.shared.session_registry;
    let tenants = session_registry.tenants(tenant.map(|tenant| tenant.key()));
    // A session of another tenant gets the same error as an unknown one, so that its existence is not revealed.
    let found = tenants.into_iter().find_map(|tenant| session_registry.find(tenant, session));
    let among = tenant.map(|tenant| format!(" of '{}'", tenant.id())).unwrap_or_default();
    let (handle, since) = found.ok_or_else(|| format!("there is no session {session}{among}"))?;
    if !handle.is_disconnected() {
        tracing::warn!(session, "{by} disconnects {}", handle.principal());
    }
    handle.disconnect();
    Ok(Row::of_session(&context.shared, &handle, since, context.clock.now()))
}

/// Work for one inquiry.
struct InquiryJob<'j> {
    context: &'j Context,
    /// Tenant that is charged for the work, and the semaphore that all tenants share. `None` for the operator.
    payer: Option<(&'j Arc<Tenant>, &'j Semaphore)>,
}

impl<'j> InquiryJob<'j> {
    /// Returns a job of the operator, which is charged to no tenant and does not wait for a turn.
    const fn of_operator(context: &'j Context) -> Self {
        Self { context, payer: None }
    }

    async fn usage(&self, tenant: Option<&Arc<Tenant>>, query: Query) -> Result<Report, String> {
        let one = tenant.map(|tenant| tenant.key());
        let mut report = self.report(move |session_registry, now| session_registry.sample(one, now), query).await?;
        self.add_stored(&mut report, one, query).await;
        Ok(report)
    }

    /// Returns the report about the samples that `take` returns.
    async fn report(
        &self,
        take: impl Fn(&SessionRegistry, Time) -> Samples + Clone + Send + 'static,
        query: Query,
    ) -> Result<Report, String> {
        let sample = move |context: &Context| {
            let now = context.clock.now();
            let samples = take(&context.shared.session_registry, now);
            (Report::of(&context.shared, &samples.ready, query, now), samples.complete_at)
        };
        let (mut report, complete_at) = self.run(sample.clone()).await?;
        // Rates need two samples. If a session has none yet, wait until a second one can be taken.
        if let Some(time) = complete_at {
            tokio::time::sleep_until(self.context.clock.instant(time)).await;
            (report, _) = self.run(sample).await?;
        }

        let mut sessions: Vec<_> = report.sessions.iter_mut().filter_map(|row| row.session.as_mut()).collect();
        let _turn = self.turn().await;
        let subscriptions =
            self.context.control.subscriptions(sessions.iter().map(|session| session.id).collect()).await;
        for (session, subscriptions) in sessions.iter_mut().zip(subscriptions) {
            session.filters =
                subscriptions.iter().map(|subscription| shown_filter(subscription, self.payer.is_some())).collect();
        }
        Ok(report)
    }

    async fn brokers(&self, tenant: &Arc<Tenant>, with_tenants: bool) -> Result<Reach, String> {
        let up = self.edges_up().await;
        let tenant = Arc::clone(tenant);
        self.run(move |context| {
            let trust = context.trust();
            let reach = Reach::of(&context.shared, &tenant, Edges { head: trust.bundle().head(), up: &up });
            if with_tenants { reach.with_tenants(&context.shared) } else { reach }
        })
        .await
    }

    async fn confinement(&self, tenant: &Arc<Tenant>) -> Result<ConfinementEffects, String> {
        let tenant = Arc::clone(tenant);
        self.run(move |context| ConfinementEffects::of(context.trust().bundle().head(), &tenant.section())).await
    }

    async fn trace(&self, tenant: &Arc<Tenant>, asker: InquiryRequester, probe: Probe) -> Result<Step, String> {
        let mut up = BTreeSet::new();
        // Only the first step of a trace has no targets. It chooses them, so it needs the subscribers and the edges.
        if probe.targets.is_none() {
            self.learn_interest(tenant).await;
            up = self.edges_up().await;
        }
        let tenant = Arc::clone(tenant);
        self.run(move |context| {
            let trust = context.trust();
            let edges = Edges { head: trust.bundle().head(), up: &up };
            let role = trust.role_of(tenant.id());
            let now = context.clock.now();
            let tracer =
                Tracer { shared: &context.shared, tenant: &tenant, asker: &asker, role, edges, now, date: unix_now() };
            let mut step = tracer.step(&probe).map_err(|mistake| mistake.to_string())?;
            tracer.warn_of_absent_publisher(&probe, trust.bundle(), &mut step);
            Ok(step)
        })
        .await?
    }

    /// Waits until the table has the subscribers at other brokers, as the first publish of a session does.
    async fn learn_interest(&self, tenant: &Tenant) {
        let session = self.context.shared.numbers.next_session(tenant.id());
        let control = self.context.control.clone();
        let tenant = tenant.key();
        // A separate task completes both commands, even if the requester has disconnected.
        let learn = self.context.tasks.spawn(async move {
            control.apply_for(tenant, vec![Command::PublishFrom { session, tenant }]).await;
            control.apply_for(tenant, vec![Command::CloseSession { session }]).await;
        });
        let _ = learn.await;
    }

    async fn edges_up(&self) -> BTreeSet<String> {
        let _turn = self.turn().await;
        let edges = self.context.control.edges().await;
        edges.into_iter().filter(|edge| edge.cost.is_some()).map(|edge| edge.name).collect()
    }

    /// Waits until no other tenant has a job at the thread or at the control task.
    async fn turn(&self) -> Option<SemaphorePermit<'j>> {
        let (_, thread) = self.payer?;
        thread.acquire().await.ok()
    }

    /// Runs work on a thread for blocking tasks, and charges the payer.
    async fn run<T: Send + 'static>(&self, work: impl FnOnce(&Context) -> T + Send + 'static) -> Result<T, String> {
        let _turn = self.turn().await;
        let context = self.context.clone();
        let timed = tokio::task::spawn_blocking(move || {
            let watch = Stopwatch::start();
            (work(&context), watch.nanos())
        });
        let (result, nanos) = timed.await.map_err(|_| "the broker has failed to make the report")?;
        if let Some((tenant, _)) = self.payer {
            self.context.turns.charge(tenant, nanos);
        }
        Ok(result)
    }
}
