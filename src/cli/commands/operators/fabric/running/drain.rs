//! Lets the homes take the last messages of sites that are about to be removed.
//!
//! A site that still has clients is never empty for certain. So the sites are first *paused*: their brokers admit no
//! client of the tenant, and serve their other tenants as before. The removal ends the pause. If the command fails or
//! is killed, the pause ends, too.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use glocal_controller::directory::reports::{self, Membership};
use glocal_controller::directory::{Change, Changed};
use glocal_core::access::bundle::{PAUSED_SITES, Site};
use glocal_core::time::UnixTime;
use glocal_fabric::Plan;
use glocal_fabric::apply::{Pause, now};
use glocal_fabric::plan::{NodePlan, TenantPlan};

use crate::commands::operators::fabric::caution::status_of_home;
use crate::shared::control::controller::{Control, TIMEOUT, advised};
use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::output::{complain, counted, note};

/// Time for which the sites must have nothing left. It exceeds the time for which a site on a metered edge holds
/// messages back.
const QUIET: Duration = Duration::from_secs(5);
/// Longest wait for a backlog, before the pause unless `--wait` is given, and again within it.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(30);
/// Length of a pause, in seconds. It outlasts all waits within it.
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
    site: &'p Site,
    broker: &'p NodePlan,
}

/// Reasons why a home may lack messages of a site.
#[derive(Default)]
struct Obstacles {
    /// Those that waiting does not remove.
    lasting: Vec<String>,
    /// Messages that are on their way.
    passing: Vec<String>,
}

impl<'d> Drain<'d> {
    /// Finds the sites that the `new` plan lacks. One that is only moved or renamed takes its streams along, and one
    /// whose broker has never joined has none.
    pub(super) fn between(control: &'d Control, old: &'d Plan, new: &Plan, is_forced: bool) -> anyhow::Result<Self> {
        let mut sites = Vec::new();
        for tenant in &old.tenants {
            let Some(next) = new.tenant(tenant.id.as_str()) else { continue };
            for site in tenant.sites.iter().filter(|site| next.site(&site.name).is_none()) {
                let broker = site.broker().filter(|broker| next.site_at(broker).is_none());
                sites.extend(broker.and_then(|broker| old.node(broker)).map(|broker| LeavingSite {
                    tenant,
                    site,
                    broker,
                }));
            }
        }
        if !sites.is_empty() {
            let bundle = control.directory.bundle()?;
            sites
                .retain(|one| reports::standing(&control.directory, old, &bundle, one.broker) != Membership::NotJoined);
        }
        Ok(Self { control, sites, is_forced })
    }

    /// Fails if messages cannot reach a home, or if a broker cannot pause. It changes nothing.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        let mut found = self.obstacles().lasting;
        for one in self.sites.iter().filter(|one| !self.can_pause(one)) {
            let broker = &one.broker.id;
            found.push(format!(
                "{broker} has not reported release 0.9.0, so it would store new messages until its removal"
            ));
        }
        self.require_none(&found, "nothing was changed")
    }

    /// Works as [`Self::check`] for sites whose clients will be revoked, so that they need no pause.
    pub(super) fn check_links(&self) -> anyhow::Result<()> {
        self.require_none(&self.obstacles().lasting, "nothing was changed")
    }

    /// Pauses the sites, and waits until the homes have their messages. `state` says what holds if that fails.
    pub(super) fn run(&self, state: &str) -> anyhow::Result<()> {
        if self.sites.is_empty() {
            return Ok(());
        }
        // The clients need not wait for a backlog that is already there.
        poll(self.control.wait().unwrap_or(BACKLOG_TIMEOUT), || self.backlogs().passing.is_empty());
        note("waiting for the last messages of the sites; their brokers admit no client of the tenant meanwhile");
        let version = match self.sign(Some(self.pause())) {
            Ok(changed) => changed.applied.bundle_version,
            Err(error) => return self.require_none(&[format!("the sites cannot be paused: {error:#}")], state),
        };
        let mut left = self.await_brokers(version, "the pause");
        if left.is_empty() {
            left = self.await_quiet();
        }
        let result = self.require_none(&left, state);
        if result.is_err() {
            self.sign(None)?;
        }
        result
    }

    /// Fails unless the brokers have learned of the removal. Otherwise they store again after the pause, and nobody
    /// collects that.
    pub(super) fn confirm(&self, changed: &Changed) -> anyhow::Result<()> {
        for LeavingSite { tenant, site, broker } in &self.sites {
            let (name, id, broker) = (&site.name, &tenant.id, &broker.id);
            let text = format!(
                "stored MQTT sessions of site {name} of {id}, and streams that no home collects, stay on {broker}"
            );
            complain("note", &text);
        }
        if self.is_forced {
            return Ok(());
        }
        // A broker that is removed with its site does not report any more, and the user is told to stop it.
        let staying = self.sites.iter().filter(|one| changed.plan.node(&one.broker.id).is_some());
        let lacking = || self.lacking(staying.clone(), changed.applied.bundle_version, "the removal");
        if poll(TIMEOUT, || lacking().is_empty()) {
            return Ok(());
        }
        let hint = "the site is removed, but its broker stores messages again until it gets the change; \
                    'glocal fabric add site' recovers those messages";
        Err(with_hint(anyhow!(lacking().join("\n")), hint))
    }

    /// Prints the obstacles, and fails unless the user gives these messages up.
    pub(super) fn require_none(&self, obstacles: &[String], state: &str) -> anyhow::Result<()> {
        obstacles.iter().for_each(|obstacle| complain("warning", obstacle));
        if obstacles.is_empty() || self.is_forced {
            return Ok(());
        }
        let hint =
            format!("{state}; remove the cause and run the command again, or abandon these messages with --force");
        Err(with_hint(anyhow!("messages may be left at a site"), hint))
    }

    fn can_pause(&self, one: &LeavingSite<'_>) -> bool {
        let report = reports::read(&self.control.directory, &one.broker.id);
        one.broker.is_controller() || report.is_some_and(|report| report.extensions.contains(&PAUSED_SITES))
    }

    fn pause(&self) -> Pause {
        let sites = self.sites.iter().map(|one| (one.tenant.id.clone(), one.site.name.clone())).collect();
        Pause { sites, end: UnixTime(now().0 + PAUSE_SECONDS) }
    }

    /// Signs the present plan again, with a pause or without it.
    fn sign(&self, pause: Option<Pause>) -> anyhow::Result<Changed> {
        let changed = self.control.turn()?.apply(Change { pause, ..self.control.change() }).map_err(advised)?;
        self.control.await_controller_with(&changed)?;
        Ok(changed)
    }

    /// Waits for the sites' brokers. Returns a line for each one that lacks the version.
    fn await_brokers(&self, version: u64, what: &str) -> Vec<String> {
        let lacking = || self.lacking(self.sites.iter(), version, what);
        poll(TIMEOUT, || !self.control.installation.is_running() || lacking().is_empty());
        lacking()
    }

    fn lacking<'l>(&self, sites: impl Iterator<Item = &'l LeavingSite<'l>>, version: u64, what: &str) -> Vec<String> {
        let has_it = |broker: &NodePlan| {
            let report = reports::read(&self.control.directory, &broker.id);
            broker.is_controller() || report.is_some_and(|report| report.version >= version)
        };
        let lacking = sites.filter(|one| !has_it(one.broker));
        lacking.map(|one| format!("{} has not confirmed {what}", one.broker.id)).collect()
    }

    /// Waits until nothing has been on its way for some time. Returns the obstacles that remain.
    fn await_quiet(&self) -> Vec<String> {
        let began = Instant::now();
        let mut quiet_since = began;
        loop {
            let Obstacles { lasting, passing } = self.obstacles();
            if !passing.is_empty() {
                quiet_since = Instant::now();
            }
            let is_hopeless = !lasting.is_empty() && !self.is_forced;
            let is_overdue = !passing.is_empty() && began.elapsed() > BACKLOG_TIMEOUT;
            if is_hopeless || is_overdue || quiet_since.elapsed() > QUIET {
                return [lasting, passing, Vec::from_iter(self.end_of_pause())].concat();
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns an obstacle if the pause has not lasted.
    fn end_of_pause(&self) -> Option<String> {
        let bundle = self.control.directory.bundle().ok();
        let is_paused = |one: &LeavingSite<'_>| {
            let section = bundle.as_ref().and_then(|bundle| bundle.section(one.tenant.id.as_str()));
            section.and_then(|section| section.pause_of(&one.site.name)).is_some_and(|end| now() < end)
        };
        (!self.sites.iter().all(is_paused)).then(|| "another change, or the clock, has ended the pause".to_owned())
    }

    /// Returns the obstacles in the copies of streams, and in the queues of MQTT.
    fn obstacles(&self) -> Obstacles {
        self.survey(true)
    }

    /// Returns only the obstacles in the copies of streams. A queue of MQTT is not empty while devices publish.
    fn backlogs(&self) -> Obstacles {
        self.survey(false)
    }

    fn survey(&self, with_queues: bool) -> Obstacles {
        let bundle = self.control.directory.bundle().ok();
        let mut found = Obstacles::default();
        for LeavingSite { tenant, site: Site { name, .. }, .. } in &self.sites {
            let title = format!("site {name} of {}", tenant.id);
            let Some(status) = status_of_home(self.control, tenant) else {
                found
                    .lasting
                    .push(format!("only the home knows if {title} has a backlog; 'glocal stream list' shows it"));
                continue;
            };
            let copies = status.waiting_copies.iter().flatten().filter(|copy| copy.site == name.as_str());
            // A source for all sites also lists those that lack the stream. They have nothing to lose.
            for copy in copies.filter(|copy| copy.state != "missing" || copy.lag > 0) {
                let lag = if copy.lag == 0 { "messages".to_owned() } else { counted(copy.lag, "message") };
                let list = if copy.cause.is_none() { &mut found.passing } else { &mut found.lasting };
                list.push(format!("{title} may have {lag} in {} that the home lacks ({})", copy.origin, copy.state));
            }
            let has_queue = bundle.as_ref().and_then(|bundle| bundle.section(tenant.id.as_str())?.mqtt()).is_some();
            if with_queues && has_queue && !status.drained_sites.contains(&format!("{}/{name}", tenant.id)) {
                found.passing.push(format!("{title} may have MQTT messages that the home lacks"));
            }
        }
        found
    }
}

/// Waits until a condition holds. Returns false if it has not within this time.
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
