//! Metrics of the costs of this broker's edges.

use std::fmt;

use glocal_protocol::routes::KnownEdge;
use prometheus_client::encoding::DescriptorEncoder;

use super::{Samples, gauges};

pub(super) fn encode(edges: &[KnownEdge], e: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let [mut costs, mut additions, mut losses] = [const { Samples::new() }; 3];
    for edge in edges {
        let Some(parts) = edge.cost_parts else { continue };
        let label = || ("edge", edge.name.clone());
        costs.extend(edge.cost.map(|cost| (vec![label()], u64::from(cost))));
        losses.push((vec![label()], u64::from(parts.loss_permille)));
        for (part, addition) in parts.named().into_iter().filter(|(_, addition)| *addition > 0) {
            additions.push((vec![label(), ("part", part.to_owned())], u64::from(addition)));
        }
    }
    gauges(e, "edge_cost", "Cost of an edge that routes may use", costs)?;
    gauges(e, "edge_cost_part", "Additions to the cost of the edge that are not zero", additions)?;
    gauges(e, "edge_loss_permille", "Packets lost on the edge without congestion, in thousandths", losses)
}
