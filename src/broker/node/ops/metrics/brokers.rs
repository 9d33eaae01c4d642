//! Metrics of this broker's problems and backups. The *controller*, which manages the fabric, also exports the health
//! of the other brokers. No label contains text that one of those brokers has chosen.

use std::collections::BTreeMap;
use std::fmt;

use glocal_os::clock::unix_now;
use glocal_protocol::brokers::{BrokerState, BrokerStatus};
use glocal_protocol::health::Kind;
use glocal_protocol::last_backup::LastBackup;
use glocal_protocol::problems::Level;
use prometheus_client::encoding::DescriptorEncoder;

use super::{NodeCollector, Samples, gauges, one};

impl NodeCollector {
    pub(super) fn problems(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let counts = by_kind_and_level(self.problems.iter().map(|problem| (problem.kind, problem.level)));
        gauges(e, "problems", "Entries in this broker's list of problems", counts)
    }

    pub(super) fn brokers(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let backup = LastBackup::read(&self.context.config().state_dir, unix_now());
        let age = backup.age_s.map(one).unwrap_or_default();
        gauges(e, "backup_age_seconds", "Time since this broker's last complete backup", age)?;

        let brokers = self.context.controller.brokers.list(self.context.clock.now());
        let each = |read: fn(&BrokerStatus) -> Option<u64>| -> Samples {
            brokers.iter().filter_map(|status| Some((vec![("broker", status.broker.clone())], read(status)?))).collect()
        };
        let silent = each(|status| Some(u64::from(status.state == BrokerState::Silent)));
        gauges(e, "broker_silent", "1 if a broker has stopped calling this controller", silent)?;
        // For example, release 1.2.3 becomes 1002003.
        let release =
            each(|status| Some(status.release?.into_iter().fold(0, |sum, number| sum * 1000 + u64::from(number))));
        gauges(e, "broker_release", "Release of a broker, with three digits for its minor and patch number", release)?;
        let age = each(|status| status.backup_age_s);
        gauges(e, "broker_backup_age_seconds", "Time since a broker's last complete backup", age)?;
        gauges(e, "broker_problems", "Problems in a broker's last report", brokers.iter().flat_map(problems).collect())
    }
}

fn problems(of: &BrokerStatus) -> Samples {
    let level = |is_critical| if is_critical { Level::Critical } else { Level::Warning };
    let mut samples = by_kind_and_level(of.problems.iter().map(|problem| (problem.kind, level(problem.critical))));
    for (labels, _) in &mut samples {
        labels.insert(0, ("broker", of.broker.clone()));
    }
    samples
}

fn by_kind_and_level(problems: impl Iterator<Item = (Kind, Level)>) -> Samples {
    let mut counts = BTreeMap::<_, u64>::new();
    for problem in problems {
        *counts.entry(problem).or_default() += 1;
    }
    let labels =
        |(kind, level): (Kind, Level)| vec![("kind", kind.code().to_owned()), ("level", level.code().to_owned())];
    counts.into_iter().map(|(key, count)| (labels(key), count)).collect()
}
