//! Metrics of this broker's backups. The *controller*, which manages the fabric, also exports the health of the other brokers. No
//! label contains text that one of those brokers has chosen.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::encoding::DescriptorEncoder;

use super::{NodeCollector, Samples, gauges, one};
use crate::controller::brokers::{BrokerState, BrokerStatus};
use crate::os::last_backup::LastBackup;
use crate::trust::unix_now;

impl NodeCollector {
    pub(super) fn brokers(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let backup = LastBackup::read(&self.context.config().state_dir, unix_now());
        let age = backup.age_s.map(one).unwrap_or_default();
        gauges(e, "backup_age_seconds", "Time since this broker's last complete backup", age)?;

        let brokers = self.context.controller.brokers.list(self.context.clock.now());
        let each = |read: fn(&BrokerStatus) -> Option<u64>| -> Samples {
            brokers.iter().filter_map(|of| Some((vec![("broker", of.broker.clone())], read(of)?))).collect()
        };
        let silent = each(|of| Some(u64::from(of.state == BrokerState::Silent)));
        gauges(e, "broker_silent", "1 if a broker has stopped calling this controller", silent)?;
        let release = each(|of| Some(of.release?.into_iter().fold(0, |sum, number| sum * 1000 + u64::from(number))));
        gauges(e, "broker_release", "Release of a broker, with three digits for its minor and patch number", release)?;
        let age = each(|of| of.backup_age_s);
        gauges(e, "broker_backup_age_seconds", "Time since a broker's last complete backup", age)?;
        gauges(e, "broker_problems", "Problems in a broker's last report", brokers.iter().flat_map(problems).collect())
    }
}

fn problems(of: &BrokerStatus) -> Samples {
    let mut counts = BTreeMap::<_, u64>::new();
    for problem in &of.problems {
        *counts.entry((problem.kind.code(), if problem.critical { "critical" } else { "warning" })).or_default() += 1;
    }
    let labels = |(kind, level): (&str, &str)| {
        vec![("broker", of.broker.clone()), ("kind", kind.to_owned()), ("level", level.to_owned())]
    };
    counts.into_iter().map(|(key, count)| (labels(key), count)).collect()
}
