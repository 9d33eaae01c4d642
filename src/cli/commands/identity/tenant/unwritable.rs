//! Warns of a stream at the sites to which no device may publish. The usual cause is a mistyped topic in the stream or
//! in a rule.

use std::time::Duration;

use glocal_client::{ConnectOptions, StreamConfig};
use glocal_core::access::bundle::AgentRule;
use glocal_core::name::NodeId;
use glocal_enroll::Chain;
use glocal_fabric::words::join_first_few;
use glocal_tenant::declared::{Declared, is_bucket_stream};
use glocal_tenant::site_mark;
use glocal_tenant::steps::Steps;
use glocal_tenant::stream_settings::{covers, filters_overlap, own_subjects};

use super::streams;
use crate::shared::connection::connect::connect;
use crate::shared::control::desk::AdminSession;
use crate::shared::streams::home::Home;
use crate::shared::terminal::output::{complain, escape};

/// Timeout for reading the current rules or streams, if the file does not state them. After the timeout, the apply
/// continues without the warning.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Data that distinguishes the rules for devices from the rules for the headquarters.
struct DeviceScope {
    /// Regions with a site. Empty if there is no site yet, or if no controller has responded.
    site_regions: Vec<String>,
    administrators: Vec<NodeId>,
}

/// Prints the warnings for a file with these rules and steps. If the file has only rules or only streams, the current
/// state is used for the other part.
pub(super) async fn warn(
    options: &ConnectOptions,
    rules: Option<(&AdminSession, &[AgentRule])>,
    steps: Option<&Steps>,
) {
    let streams =
        steps.map(|steps| Vec::from_iter(steps.streams.values().filter(|stream| is_collected(stream)).cloned()));
    if streams.as_ref().is_some_and(Vec::is_empty) {
        return;
    }
    let lines = match (rules, streams) {
        (Some((session, rules)), Some(streams)) => {
            Some(DeviceScope::read(session, options).await.warnings(rules, &streams))
        }
        (Some((session, rules)), None) => with_timeout(warnings_for_rules(options, session, rules)).await,
        (None, Some(streams)) => with_timeout(warnings_for_streams(options, &streams)).await,
        (None, None) => None,
    };
    for line in lines.unwrap_or_default() {
        complain("warning", &escape(line.as_bytes()));
    }
}

fn is_collected(stream: &StreamConfig) -> bool {
    site_mark::is_marked(stream) && !is_bucket_stream(&stream.name)
}

async fn with_timeout(lines: impl Future<Output = Option<Vec<String>>>) -> Option<Vec<String>> {
    tokio::time::timeout(TIMEOUT, Box::pin(lines)).await.ok().flatten()
}

async fn warnings_for_rules(
    options: &ConnectOptions,
    session: &AdminSession,
    rules: &[AgentRule],
) -> Option<Vec<String>> {
    let places = DeviceScope::read(session, options).await;
    if places.site_regions.is_empty() {
        return None;
    }
    let home = Home::new(connect(options.clone()).await.ok()?, TIMEOUT, false);
    let held = streams::read(&home, Some(&Declared::default())).await;
    home.client.close().await;
    let streams = Vec::from_iter(held.ok()?.streams.into_values().filter(is_collected));
    Some(places.warnings(rules, &streams))
}

async fn warnings_for_streams(options: &ConnectOptions, streams: &[StreamConfig]) -> Option<Vec<String>> {
    let session = AdminSession::open(options.clone(), TIMEOUT).await.ok()?;
    let lines = match session.ask(None).await {
        Ok(held) => Some(DeviceScope::read(&session, options).await.warnings(&held.part.rules, streams)),
        Err(_) => None,
    };
    session.close().await;
    lines
}

impl DeviceScope {
    async fn read(session: &AdminSession, options: &ConnectOptions) -> Self {
        let reach = session.reach().await.unwrap_or_default();
        let listed = reach.administrators.iter().filter_map(|name| NodeId::parse(name).ok());
        let administrators = listed.chain(own_name(options)).collect();
        Self { site_regions: reach.sites.into_values().collect(), administrators }
    }

    fn warnings(&self, rules: &[AgentRule], streams: &[StreamConfig]) -> Vec<String> {
        let rules = Vec::from_iter(rules.iter().filter(|rule| rule.write && self.is_for_devices(rule)));
        let describe = |stream: &StreamConfig| {
            // The topic `a/#` gives the subjects `a` and `a.>`, and devices need only one of them.
            let is_used = |subject: &str| {
                let stem = subject.strip_suffix(".>").unwrap_or(subject);
                let mut pair = stream.subjects.iter().filter(|other| other.strip_suffix(".>").unwrap_or(other) == stem);
                pair.any(|other| is_writable(other, &rules))
            };
            let unused = join_first_few(own_subjects(stream).filter(|subject| !is_used(subject)));
            if unused.is_empty() {
                return None;
            }
            Some(format!(
                "the stream {} is at the sites, but no rule lets a device there write {unused}; compare its topics with \
                     those of the write rules",
                stream.name
            ))
        };
        streams.iter().filter_map(describe).collect()
    }

    fn is_for_devices(&self, rule: &AgentRule) -> bool {
        let is_for_administrator =
            self.administrators.iter().any(|identity| rule.agent_text().as_deref() == Some(identity.agent().as_str()));
        let is_at_site = match &rule.region {
            None => true,
            // Without known sites, every region without an administrator is assumed to have a site.
            Some(region) if self.site_regions.is_empty() => {
                self.administrators.iter().all(|identity| identity.region() != region)
            }
            Some(region) => self.site_regions.iter().any(|site| site == region.as_str()),
        };
        is_at_site && !is_for_administrator
    }
}

fn own_name(options: &ConnectOptions) -> Option<NodeId> {
    let chain = Chain::of(options).ok()?;
    let name = chain.name();
    Some(NodeId::new(name.region.clone()?, name.agent.clone()?))
}

/// Returns true if the write rules for devices let at least one device publish to some part of `subject`.
fn is_writable(subject: &str, rules: &[&AgentRule]) -> bool {
    let is_for_all = |rule: &AgentRule| rule.region.is_none() && rule.agent.is_none();
    if rules.iter().any(|rule| rule.deny && is_for_all(rule) && covers(rule.filter.as_str(), subject)) {
        return false;
    }
    let allowing = || rules.iter().filter(|rule| !rule.deny);
    // A client without an allow rule may write everything. Rules for single clients do not restrict the other devices.
    let are_devices_limited = allowing().any(|rule| rule.agent.is_none() || rule.is_for_fleet());
    !are_devices_limited || allowing().any(|rule| !rule.is_closing() && filters_overlap(subject, &widest_filter(rule)))
}

/// Returns a filter that covers every subject that a rule allows to any of its clients.
fn widest_filter(rule: &AgentRule) -> String {
    let region = rule.region.as_ref().map_or("*", |region| region.as_str());
    rule.filter.as_str().replace("{region}", region).replace("{agent}", "*")
}

#[cfg(test)]
mod tests {
    use glocal_fabric::plan::parse_tenant_file;

    use super::*;
    use glocal_tenant::steps::HomeState;

    fn warnings(text: &str, site_regions: &[&str]) -> String {
        let (file, declared) = parse_tenant_file(text, "f", Declared::read).unwrap();
        let steps = Steps::between(&HomeState::default(), &declared);
        let streams = Vec::from_iter(steps.streams.into_values().filter(is_collected));
        let site_regions = site_regions.iter().map(ToString::to_string).collect();
        let places = DeviceScope { site_regions, administrators: vec![NodeId::parse("hq/admin").unwrap()] };
        places.warnings(&file.part.rules, &streams).concat()
    }

    #[test]
    fn a_typo_on_either_side_is_found_although_the_administrator_may_write_everything() {
        for sites in [&[][..], &["plant"]] {
            let with = |old, new| warnings(&glocal_tenant::EXAMPLE.replace(old, new), sites);
            assert_eq!(warnings(glocal_tenant::EXAMPLE, sites), "");
            assert_eq!(with("readings/#", "readings/plant/+/bar"), "");
            assert!(with("readings/#", "reading/#").contains("write reading, reading.>;"));
            assert!(with("readings/{region}", "reading/{region}").contains("write readings, readings.>;"));
            assert!(with("\"readings/#\"", "'readings/#', 'alarm/+'").contains("write alarm.*;"));
        }
    }

    #[test]
    fn an_open_tenant_is_warned_only_if_its_rules_limit_the_devices() {
        let with = |rule: &str| {
            let stream = "[[stream]]\nname = 's'\ntopics = ['r/#']\nat_sites = true\n";
            warnings(&format!("{stream}[[rule]]\naccess = 'write'\n{rule}"), &["plant"])
        };
        assert_eq!(with("effect = 'allow'\nagent = 'camera'\nfilter = 'x'"), "");
        assert_ne!(with("effect = 'allow'\nagent = 'press-*'\nfilter = 'x'"), "");
        assert_ne!(with("effect = 'deny'\ntopic = 'r/#'"), "");
    }
}
