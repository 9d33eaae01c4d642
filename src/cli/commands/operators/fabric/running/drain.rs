//! Drains the sites that are about to be removed, so that their homes receive their last messages. The MQTT session
//! store of a broker is drained in the same way.
//!
//! A site that still has clients is never certain to be empty. So the sites are first *paused*: their brokers admit no
//! client of the tenant, and serve their other tenants as before. The removal ends the pause. The pause also ends if
//! the command fails, and expires if the command is killed.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use glocal_controller::directory::reports::{self, Membership};
use glocal_controller::directory::{Change, Changed};
use glocal_core::access::bundle::{Bundle, Site};
use glocal_core::name::SiteName;
use glocal_core::time::UnixTime;
use glocal_fabric::Plan;
use glocal_fabric::apply::{Pause, now};
use glocal_fabric::plan::{NodePlan, TenantPlan};
use glocal_fabric::words::join_first_few;
use glocal_protocol::remote::{Query, Uncollected};

use crate::commands::operators::fabric::caution::status_of_home;
use crate::shared::control::controller::{Control, TIMEOUT, advised};
use crate::shared::machine::report::remote;
use crate::shared::machine::socket::Broker;
use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::output::{complain, counted, escape, note};

/// Time for which the sites must have no backlog. It exceeds the time for which a site on a metered edge delays
/// messages.
const QUIET_PERIOD: Duration = Duration::from_secs(5);
/// Timeout for a backlog to drain. It applies once before the pause, unless `--wait` is given, and once during it.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(30);
/// Length of a pause, in seconds. It exceeds the sum of all timeouts during the pause.
const PAUSE_SECONDS: i64 = 120;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The sites that a change removes.
pub(super) struct Drain<'d> {
    control: &'d Control,
    sites: Vec<LeavingSite<'d>>,
    is_forced: bool,
}

struct LeavingSite<'p> {
    tenant: &'p TenantPlan,
    site: Site,
    broker: &'p NodePlan,
    /// False for a session store.
    has_streams: bool,
    /// True if the broker keeps the site's MQTT sessions in a session store.
    keeps_sessions: bool,
}

impl LeavingSite<'_> {
    fn title(&self) -> String {
        if self.has_streams {
            format!("site {} of {}", self.site.name, self.tenant.id)
        } else {
            format!("the MQTT session store of {} at {}", self.tenant.id, self.broker.id)
        }
    }

    fn ask(&self, control: &Control) -> Result<Uncollected, String> {
        let controller = Broker::at(control.installation.socket());
        let query = Query::Uncollected(self.tenant.id.to_string());
        let received = remote::ask(&controller, &self.broker.id, query).map_err(|error| error.to_string())?;
        Ok(received.report)
    }
}

/// Reasons why a home may lack messages of a site.
#[derive(Default)]
struct Obstacles {
    /// Problems that waiting does not solve.
    permanent: Vec<String>,
    /// Backlogs that are still being replicated.
    temporary: Vec<String>,
}

impl<'d> Drain<'d> {
    /// Finds the stores that the `new` plan removes. A site that is only moved or renamed keeps its streams. A store
    /// whose broker has never joined has nothing, like a session store that has never had a client.
    pub(super) fn between(control: &'d Control, old: &'d Plan, new: &Plan, is_forced: bool) -> anyhow::Result<Self> {
        let (old_brokers, new_brokers) = (old.session_brokers(), new.session_brokers());
        let mut sites = Vec::new();
        for tenant in &old.tenants {
            let Some(next) = new.tenant(tenant.id.as_str()) else { continue };
            let removed = tenant.sites.iter().filter(|site| next.site(&site.name).is_none());
            let of_sessions = old_brokers.get(&tenant.id).into_iter().flatten();
            let of_sessions = of_sessions.map(|id| (Site::new(SiteName::of_broker(id), (*id).clone()), false));
            for (site, has_streams) in removed.map(|site| (site.clone(), true)).chain(of_sessions) {
                let Some(broker) = site.broker().and_then(|id| old.node(id)) else { continue };
                let keeps_sessions = new_brokers.get(&tenant.id).is_some_and(|ids| ids.contains(&&broker.id));
                if next.site_at(&broker.id).is_none() && (has_streams || !keeps_sessions) {
                    sites.push(LeavingSite { tenant, site, broker, has_streams, keeps_sessions });
                }
            }
        }
        if !sites.is_empty() {
            let bundle = control.directory.bundle()?;
            sites.retain_mut(|leaving| {
                let has_joined =
                    reports::membership(&control.directory, old, &bundle, leaving.broker) != Membership::NotJoined;
                has_joined && (leaving.has_streams || find_used_session_store(control, &bundle, leaving))
            });
        }
        Ok(Self { control, sites, is_forced })
    }

    /// Fails if messages cannot reach a home, or if a broker could not confirm the pause. Changes nothing.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        let mut found = self.permanent_obstacles();
        // A broker without any report does not contact the controller.
        found.extend(self.unconfirmed_lines(self.sites.iter(), 0, "any bundle, so it could not confirm the pause"));
        self.ensure_no_obstacles(&found, "nothing was changed")
    }

    /// Same as [`Self::check`], for sites whose clients will be revoked and that therefore need no pause.
    pub(super) fn check_links(&self) -> anyhow::Result<()> {
        self.ensure_no_obstacles(&self.permanent_obstacles(), "nothing was changed")
    }

    /// Pauses the sites, and waits until the homes have their messages. `state` describes the state of the fabric in
    /// the hint of an error.
    pub(super) fn run(&self, state: &str) -> anyhow::Result<()> {
        if self.sites.is_empty() {
            return Ok(());
        }
        // An existing backlog drains before the pause, so that clients are not locked out meanwhile.
        poll(self.control.wait().unwrap_or(BACKLOG_TIMEOUT), || self.backlogs().temporary.is_empty());
        note(
            "waiting for the last messages of the stores that end; their brokers admit no client of the tenant meanwhile",
        );
        let version = match self.sign(Some(self.pause())) {
            Ok(changed) => changed.applied.bundle_version,
            Err(error) => return self.ensure_no_obstacles(&[format!("the stores cannot be paused: {error:#}")], state),
        };
        let mut left = self.await_brokers(version, "the pause");
        if left.is_empty() {
            left = self.await_quiet();
        }
        // Messages may have arrived since the first check.
        if left.is_empty() && !self.is_forced {
            left = self.uncollected();
        }
        let result = self.ensure_no_obstacles(&left, state);
        if result.is_err() {
            self.sign(None)?;
        }
        result
    }

    /// Fails unless the brokers have received the removal. A broker that has not would store messages again after the
    /// pause, and nothing would collect them.
    pub(super) fn confirm(&self, changed: &Changed) -> anyhow::Result<()> {
        for LeavingSite { tenant, site, broker, .. } in self.sites.iter().filter(|leaving| leaving.has_streams) {
            let (name, id, broker) = (&site.name, &tenant.id, &broker.id);
            let text = format!("the streams and stored MQTT sessions of site {name} of {id} stay on {broker}");
            complain("note", &text);
        }
        if self.is_forced {
            return Ok(());
        }
        // A broker that is removed with its site does not report any more, and the user is told to stop it.
        let staying = self.sites.iter().filter(|site| changed.plan.node(&site.broker.id).is_some());
        let lacking = || self.unconfirmed_lines(staying.clone(), changed.applied.bundle_version, "the removal");
        if poll(TIMEOUT, || lacking().is_empty()) {
            return Ok(());
        }
        let hint = "the site is removed, but its broker stores messages again until it gets the change; \
                    'glocal fabric add site' recovers those messages";
        Err(with_hint(anyhow!(lacking().join("\n")), hint))
    }

    /// Prints the obstacles, and fails if there are any, unless the user abandons the messages with `--force`.
    pub(super) fn ensure_no_obstacles(&self, obstacles: &[String], state: &str) -> anyhow::Result<()> {
        obstacles.iter().for_each(|obstacle| complain("warning", obstacle));
        if obstacles.is_empty() || self.is_forced {
            return Ok(());
        }
        let hint =
            format!("{state}; remove the cause and run the command again, or abandon these messages with --force");
        Err(with_hint(anyhow!("messages may be left at a store that ends"), hint))
    }

    fn pause(&self) -> Pause {
        let sites = self.sites.iter().map(|leaving| (leaving.tenant.id.clone(), leaving.site.name.clone())).collect();
        Pause { sites, end: UnixTime(now().0 + PAUSE_SECONDS) }
    }

    /// Signs the current plan again, with or without a pause.
    fn sign(&self, pause: Option<Pause>) -> anyhow::Result<Changed> {
        let changed = self.control.turn()?.apply(Change { pause, ..self.control.change() }).map_err(advised)?;
        self.control.await_controller_with(&changed)?;
        Ok(changed)
    }

    /// Waits for the sites' brokers. Returns a line for each one that lacks the version.
    fn await_brokers(&self, version: u64, what: &str) -> Vec<String> {
        let lacking = || self.unconfirmed_lines(self.sites.iter(), version, what);
        poll(TIMEOUT, || !self.control.installation.is_running() || lacking().is_empty());
        lacking()
    }

    fn unconfirmed_lines<'l>(
        &self,
        sites: impl Iterator<Item = &'l LeavingSite<'l>>,
        version: u64,
        what: &str,
    ) -> Vec<String> {
        let has_version = |broker: &NodePlan| {
            let report = reports::read(&self.control.directory, &broker.id);
            broker.is_controller() || report.is_some_and(|report| report.version >= version)
        };
        let lacking = sites.filter(|site| !has_version(site.broker));
        lacking.map(|site| format!("{} has not confirmed {what}", site.broker.id)).collect()
    }

    /// Waits until there has been no backlog for [`QUIET_PERIOD`]. Returns the obstacles that remain.
    fn await_quiet(&self) -> Vec<String> {
        let began = Instant::now();
        let mut quiet_since = began;
        loop {
            let Obstacles { permanent, temporary } = self.obstacles();
            if !temporary.is_empty() {
                quiet_since = Instant::now();
            }
            let is_hopeless = !permanent.is_empty() && !self.is_forced;
            let is_overdue = !temporary.is_empty() && began.elapsed() > BACKLOG_TIMEOUT;
            if is_hopeless || is_overdue || quiet_since.elapsed() > QUIET_PERIOD {
                return [permanent, temporary, Vec::from_iter(self.early_end_of_pause())].concat();
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns an obstacle if the pause has ended early.
    fn early_end_of_pause(&self) -> Option<String> {
        let bundle = self.control.directory.bundle().ok();
        let is_paused = |leaving: &LeavingSite<'_>| {
            let section = bundle.as_ref().and_then(|bundle| bundle.section(leaving.tenant.id.as_str()));
            section.and_then(|section| section.pause_of(&leaving.site.name)).is_some_and(|end| now() < end)
        };
        if self.sites.iter().all(is_paused) {
            return None;
        }
        Some("another change, or the clock, has ended the pause".to_owned())
    }

    /// Returns the obstacles that a drain would not remove.
    fn permanent_obstacles(&self) -> Vec<String> {
        // The home's knowledge comes first, because a site that is cut off takes long not to respond.
        let known = self.obstacles().permanent;
        if !known.is_empty() {
            return known;
        }
        let found = self.uncollected();
        if found.is_empty() || self.is_forced {
            return found;
        }
        // The home needs a moment to begin collecting a new stream, or to resume after a restart.
        std::thread::sleep(QUIET_PERIOD);
        self.uncollected()
    }

    /// Asks each site for the messages that its home does not collect. The home knows nothing about them.
    fn uncollected(&self) -> Vec<String> {
        let mut found = Vec::new();
        for leaving in &self.sites {
            let title = leaving.title();
            let Uncollected { in_streams, streams, in_sessions, .. } = match leaving.ask(self.control) {
                Ok(report) => report,
                Err(error) => {
                    found.push(format!("{title} may have messages that the home does not collect ({error})"));
                    continue;
                }
            };
            if in_streams > 0 && leaving.has_streams {
                let names = join_first_few(streams.iter().map(|name| escape(name.as_bytes())));
                let messages = counted(in_streams, "message");
                found.push(format!("{title} may have {messages} in streams that the home does not collect: {names}"));
            }
            if in_sessions > 0 && !leaving.keeps_sessions {
                let messages = counted(in_sessions, "message");
                found.push(format!("{title} holds {messages} for MQTT clients that are not connected"));
            }
        }
        found
    }

    /// Returns the obstacles in the replication of streams, and in the MQTT queues.
    fn obstacles(&self) -> Obstacles {
        self.survey(true)
    }

    /// Returns only the obstacles in the replication of streams. An MQTT queue is never empty while devices publish.
    fn backlogs(&self) -> Obstacles {
        self.survey(false)
    }

    fn survey(&self, with_queues: bool) -> Obstacles {
        let mut found = Obstacles::default();
        for leaving @ LeavingSite { tenant, site: Site { name, .. }, .. } in &self.sites {
            let title = leaving.title();
            if !leaving.has_streams {
                if with_queues && !leaving.ask(self.control).is_ok_and(|report| report.for_home == Some(0)) {
                    found.temporary.push(format!("{title} may have messages that the home lacks"));
                }
                continue;
            }
            let Some(status) = status_of_home(self.control, tenant) else {
                found
                    .permanent
                    .push(format!("only the home knows if {title} has a backlog; 'glocal stream list' shows it"));
                continue;
            };
            let copies = status.waiting_copies.iter().flatten().filter(|copy| copy.site == name.as_str());
            // A source for all sites also lists sites without the stream. These have no messages to lose.
            for copy in copies.filter(|copy| copy.state != "missing" || copy.lag > 0) {
                let lag = if copy.lag == 0 { "messages".to_owned() } else { counted(copy.lag, "message") };
                let list = if copy.cause.is_none() { &mut found.temporary } else { &mut found.permanent };
                list.push(format!("{title} may have {lag} in {} that the home lacks ({})", copy.origin, copy.state));
            }
            let is_drained = status.drained_sites.contains(&format!("{}/{name}", tenant.id));
            if with_queues && !leaving.keeps_sessions && !is_drained {
                found.temporary.push(format!("{title} may have MQTT messages that the home lacks"));
            }
        }
        found
    }
}

/// Gives a session store its name from the bundle. Returns false if it has nothing that its home could collect.
fn find_used_session_store(control: &Control, bundle: &Bundle, leaving: &mut LeavingSite<'_>) -> bool {
    let section = bundle.section(leaving.tenant.id.as_str());
    let Some(store) = section.and_then(|section| section.session_store_at(&leaving.broker.id)) else { return false };
    leaving.site = store.site.clone();
    !store.is_isolated && !leaving.ask(control).is_ok_and(|found| found.for_home.is_none())
}

/// Polls until a condition holds. Returns false if it does not hold within `patience`.
fn poll(patience: Duration, condition: impl Fn() -> bool) -> bool {
    let began = Instant::now();
    while !condition() {
        if began.elapsed() > patience {
            return false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    true
}
