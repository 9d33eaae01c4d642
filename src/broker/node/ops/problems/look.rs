//! Inspects a running broker: gathers its [`Facts`], and finds the problems in them. One inspection is called a *look*.

mod absences;
pub(crate) mod edges;
mod incidents;
mod paths;
mod publishers;
mod remarks;
mod routing;
mod store;

use std::sync::Arc;
use std::time::Duration;

use glocal_core::access::bundle::BundleState;
use glocal_core::name::TenantId;
use glocal_core::tenant::{Tenant, Tenants};
use glocal_core::text::shell_word;
use glocal_core::time::Time;
use glocal_host::HomeRefusal;
use glocal_os::clock::unix_now;
use glocal_protocol::brokers::BrokerStatus;
use glocal_protocol::last_backup::LastBackup;
use glocal_protocol::routes::KnownEdge;
use glocal_protocol::status::{BundleStatus, Outlook};

use super::facts::{ControllerRelation, Facts, LimitUsage, Load, Log, Mesh, OwnCertificate, TenantLoad};
use super::{Findings, find};
use crate::context::Context;
use crate::context::problems::absences::Grace;
use crate::limits::PROBLEM_CHECK_MS_MAX;
use crate::ops::outlook::outlook;
use crate::reload::awaited;
use crate::state_dir::restored_clock::RestoredClock;
use crate::trust::Trust;

/// Time for which an operator's request waits for the home's task. It is well below the deadline of the request.
const SHORT_WAIT: Duration = Duration::from_secs(1);

/// Time for which an inspection waits for a busy store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreWait {
    /// At most one second, because an operator is waiting.
    Short,
    /// The store's full timeout for each step.
    Long,
}

/// Result of an inspection.
#[derive(Debug, Default)]
pub(crate) struct Inspection {
    pub(crate) facts: Facts,
    pub(crate) findings: Findings,
    /// All edges of the fabric.
    pub(crate) edges: Vec<KnownEdge>,
}

/// State of the broker that one inspection reads. With `only`, the result may name no other tenant.
struct View<'c> {
    context: &'c Context,
    trust: Arc<Trust>,
    tenants: Arc<Tenants>,
    only: Option<&'c Tenant>,
    now: Time,
    grace: Grace,
}

/// Responses of other tasks.
struct Answers {
    has_survey: bool,
    refusals: Vec<HomeRefusal>,
    outlook: Option<Outlook>,
}

/// Inspects the broker whenever no other caller has done so for a while, until the node stops. Regular inspections date
/// the refusals, and measure the growth of a site.
pub(crate) async fn keep_inspecting(context: Context) {
    let looking = async {
        loop {
            look(&context, None, StoreWait::Long).await;
            let mut due = context.clock.now().plus_millis(PROBLEM_CHECK_MS_MAX);
            // Each inspection by another caller records a survey, which postpones the next one here.
            while context.clock.now() < due {
                tokio::time::sleep_until(context.clock.instant(due)).await;
                due = due.max(context.ops.problem_history.survey().0.plus_millis(PROBLEM_CHECK_MS_MAX));
            }
        }
    };
    let both = async { tokio::join!(looking, absences::keep_sampling(&context)) };
    context.stop.run_until_cancelled(Box::pin(both)).await;
}

/// Returns the state and the problems of the broker, or those that concern `only` one tenant. Returns `None` while the
/// broker is stopping.
pub(crate) async fn look(context: &Context, only: Option<Arc<Tenant>>, patience: StoreWait) -> Option<Inspection> {
    let began = context.clock.now();
    let (survey, refusals, outlook, edges) = tokio::join!(
        within(patience, context.streams.survey()),
        within(patience, context.streams.refusals()),
        outlook(context, only.as_deref().map(|tenant| tenant.id())),
        context.control.edges()
    );
    let answers = Answers { has_survey: survey.is_some(), refusals, outlook };
    if let Some(survey) = survey {
        context.ops.problem_history.note_survey(survey, began);
    }
    let context = context.clone();
    // The work grows with the number of tenants, so it stays outside the threads of sessions.
    let looked = tokio::task::spawn_blocking(move || {
        let (trust, tenants) = (context.trust(), context.shared.tenants());
        let grace = absences::sample(&context, &trust.bundle().grace_periods(), &edges);
        let view = View { context: &context, trust, tenants, only: only.as_deref(), now: context.clock.now(), grace };
        let facts = view.facts(answers, &edges);
        Inspection { findings: find(&facts), facts, edges }
    });
    looked.await.ok()
}

async fn within<T: Default>(patience: StoreWait, answer: impl Future<Output = T>) -> T {
    match patience {
        StoreWait::Short => tokio::time::timeout(SHORT_WAIT, answer).await.unwrap_or_default(),
        StoreWait::Long => answer.await,
    }
}

impl View<'_> {
    fn facts(&self, Answers { has_survey, refusals, outlook }: Answers, edges: &[KnownEdge]) -> Facts {
        let context = self.context;
        let date = unix_now();
        let state_dir = context.config().state_dir.clone();
        let backup = if self.covers_all_tenants() { Some(LastBackup::read(&state_dir, date)) } else { None };
        let state_dir = std::fs::canonicalize(&state_dir).unwrap_or(state_dir);
        let mesh = edges::mesh(self, edges);
        let store = store::store(self, &mesh, has_survey, outlook);
        let mut facts = Facts {
            is_for_one_tenant: !self.covers_all_tenants(),
            date,
            uptime_ms: self.now.as_millis(),
            directory: shell_word(state_dir.as_os_str().as_encoded_bytes()),
            log: log_destination(),
            controller_relation: self.controller_relation(&mesh),
            remarks: remarks::all(self, &store, &refusals, backup.as_ref()),
            backup,
            certificate: self.trust.certificate_advice(date).map(|remark| OwnCertificate {
                remark,
                ends: self.trust.identity_ends(),
                is_ahead: self.trust.future_not_before(date).is_some(),
            }),
            bundle: Some(self.bundle()),
            clients: self.trust.ending().report(&context.shared, self.trust.bundle(), self.only, date),
            brokers: Vec::new(),
            incidents: incidents::recent(self, &store),
            load: self.load(),
            grace: self.grace.clone(),
            publishers: publishers::failing(self),
            clock_skew: context.controller.enrolment.clock.skew(),
            restored_clock: if context.controller.enrolment.clock.agrees() { None } else { RestoredClock::read() },
            mesh,
            store,
        };
        facts.brokers = self.brokers(&facts);
        facts
    }

    /// Returns the brokers that report to this one. In a view of one tenant, they list only that tenant's problems.
    fn brokers(&self, facts: &Facts) -> Vec<BrokerStatus> {
        let known = &self.context.controller.brokers;
        let Some(only) = self.only else {
            known.note_lost(|broker| facts.mesh.lost.contains(broker) && !facts.is_starting());
            return known.list(self.now);
        };
        let mut brokers = known.list(self.now);
        for broker in &mut brokers {
            broker.problems.retain(|problem| problem.tenant.as_deref() == Some(only.id().as_str()));
        }
        brokers
    }

    /// Returns true if the inspection covers all tenants.
    const fn covers_all_tenants(&self) -> bool {
        self.only.is_none()
    }

    fn shows(&self, tenant: &TenantId) -> bool {
        self.only.is_none_or(|only| only.id() == tenant)
    }

    fn shown_tenants(&self) -> impl Iterator<Item = &Tenant> {
        self.tenants.iter().map(Arc::as_ref).filter(|tenant| self.shows(tenant.id()))
    }

    fn millis_since(&self, time: Time) -> u64 {
        self.now.micros_since(time) / 1000
    }

    fn controller_relation(&self, mesh: &Mesh) -> ControllerRelation {
        if self.context.config().controller.is_some() {
            return ControllerRelation::Controller;
        }
        if self.trust.identity().controller().is_none() {
            return ControllerRelation::Alone;
        }
        let controller = self.trust.bundle().head().resigner.as_ref();
        ControllerRelation::Follower {
            reaches_controller: controller.is_none_or(|node| !mesh.lost.contains(&node.to_string())),
        }
    }

    fn bundle(&self) -> BundleStatus {
        let reloader = &self.context.reloader;
        let head = self.trust.bundle().head();
        let state = match self.trust.bundle().state(unix_now()) {
            BundleState::Fresh => "fresh",
            BundleState::Ageing => "ageing",
            BundleState::Grace => "grace",
            BundleState::Dead => "dead",
        };
        let mut awaited = awaited(self.context);
        awaited.retain(|section| self.only.is_none_or(|only| only.id().as_str() == section.tenant));
        let undone = reloader.tenants_with_lost_changes().into_iter().filter(|tenant| self.shows(tenant));
        let mut refused = reloader.refusals.unresolved();
        // The details can name other tenants.
        if !self.covers_all_tenants() {
            for bundle in &mut refused {
                bundle.detail.clear();
            }
        }
        BundleStatus {
            epoch: head.epoch,
            version: head.version,
            expires: head.expires.0,
            state: state.to_owned(),
            awaited,
            refused,
            undone: undone.map(|tenant| tenant.to_string()).collect(),
            revocations: Vec::new(),
        }
    }

    fn load(&self) -> Load {
        let pool = self.tenants.memory();
        let of_tenant = |tenant: &Tenant| {
            let account = tenant.memory();
            let memory = LimitUsage::of(account.used() + account.reserved(), account.max());
            let sessions =
                LimitUsage { used: tenant.session_count().into(), max: tenant.section().sessions_max.into() };
            if memory.used == 0 {
                return None;
            }
            Some(TenantLoad { tenant: tenant.id().to_string(), memory, sessions })
        };
        Load {
            memory: LimitUsage::of(pool.taken(), pool.limits().node_bytes),
            is_mostly_queued: pool.used() > pool.reserved(),
            sessions: LimitUsage::of(self.context.counters.sessions.value(), self.context.places().sessions),
            tenants: self.shown_tenants().filter_map(of_tenant).collect(),
        }
    }
}

/// Detects the destination of the broker's standard error.
fn log_destination() -> Log {
    match std::fs::read_link("/proc/self/fd/2").ok().filter(|path| path.is_file()) {
        Some(file) => Log::File(shell_word(file.as_os_str().as_encoded_bytes())),
        // systemd sets this if the journal gets the output.
        None if std::env::var_os("JOURNAL_STREAM").is_some() => Log::Journal,
        None => Log::Unknown,
    }
}
