//! Metrics of the routing costs of this broker's edges: each cost, the penalties that it includes, and the packet loss.

use std::fmt;

use glocal_protocol::routes::KnownEdge;
use prometheus_client::encoding::DescriptorEncoder;

use super::{Samples, gauges};

/// Adds the metrics of the edges whose cost components this broker knows.
pub(super) fn encode(edges: &[KnownEdge], e: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let mut costs = Samples::new();
    let mut additions = Samples::new();
    let mut losses = Samples::new();
    for edge in edges {
        let Some(parts) = edge.cost_parts else { continue };
        let label = || ("edge", edge.name.clone());
        if let Some(cost) = edge.cost {
            costs.push((vec![label()], u64::from(cost)));
        }
        losses.push((vec![label()], u64::from(parts.loss_permille)));
        for (part, addition) in parts.named().into_iter().filter(|(_, addition)| *addition > 0) {
            additions.push((vec![label(), ("part", part.to_owned())], u64::from(addition)));
        }
    }
    gauges(e, "edge_cost", "Cost of an edge that routes may use", costs)?;
    gauges(e, "edge_cost_part", "Additions to the cost of the edge that are not zero", additions)?;
    gauges(e, "edge_loss_permille", "Packets lost on the edge without congestion, in thousandths", losses)
}
