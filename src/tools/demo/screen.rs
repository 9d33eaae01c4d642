//! Drawings for the short output of the demo, which fits 30 lines of 100 columns.

/// The brokers and edges of the plan, with the clients that the short output names.
pub(super) const MESH: &str = "
  tenantA  alice ─┐                edge-a              edge-b                ┌─ anna
                  ├─ [ region-a ] ════════ [ global ] ════════ [ region-b ] ─┤
  tenantB    bob ─┘                                                          └─ berta";

/// Width of a bar at 100 %, in columns.
const BAR_WIDTH: usize = 50;

/// Draws a share of at most 100 % as a bar of constant width.
pub(super) fn bar(percent: usize) -> String {
    let filled = (percent * BAR_WIDTH).div_ceil(100).min(BAR_WIDTH);
    "█".repeat(filled) + &"░".repeat(BAR_WIDTH - filled)
}
