//! Metrics of the line that this broker's edges share. A series exists only for a direction with a known rate.

use std::fmt;

use glocal_protocol::edges::{Line, LineShare};
use prometheus_client::encoding::DescriptorEncoder;

use super::{Samples, gauges};
use crate::context::Context;
use crate::ops::reports::lines;

pub(super) fn encode(context: &Context, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let lines = lines(context, None);
    let of_lines = |value: fn(&Line) -> u64| -> Samples {
        lines.iter().map(|line| (vec![("direction", line.direction.clone())], value(line))).collect()
    };
    let of_shares = |value: fn(&LineShare) -> u64| -> Samples {
        let mut samples = Samples::new();
        for line in &lines {
            let labels =
                |share: &LineShare| vec![("direction", line.direction.clone()), ("tenant", share.tenant.clone())];
            samples.extend(line.shares.iter().map(|share| (labels(share), value(share))));
        }
        samples
    };
    gauges(e, "line_rate_bits_per_second", "Stated or found rate of the line", of_lines(|line| line.rate_bits_per_s))?;
    gauges(
        e,
        "line_found",
        "1 if the broker has found the line's rate by itself",
        of_lines(|line| line.is_found.into()),
    )?;
    let used = of_lines(|line| line.used_bits_per_s.unwrap_or(0));
    gauges(e, "line_used_bits_per_second", "Recent rate of all packets on the line", used)?;
    let guaranteed = of_shares(|share| share.guaranteed_bits_per_s);
    gauges(e, "line_guaranteed_bits_per_second", "Part of the line that the tenant's weight guarantees", guaranteed)?;
    let achieved = of_shares(|share| share.achieved_bits_per_s);
    gauges(e, "line_achieved_bits_per_second", "Recent rate of the tenant on the line", achieved)
}
